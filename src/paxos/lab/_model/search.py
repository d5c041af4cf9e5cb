"""Searches for a failure from the current step, using the explorer of `paxos.proof.verify`.

Pyodide has no threads, so each request runs one slice of the search, and the page polls for the
next. Any other click cancels the search.
"""

from dataclasses import replace
from typing import Any

from paxos.errors import MisuseError
from paxos.lab._model.disjoint import AllQuorums, OppositeQuorums
from paxos.lab._model.finish import make_quiet
from paxos.lab._model.log_search import can_search_log
from paxos.lab._model.recording import DRINKS, Recording
from paxos.lab._text.captions import text_of_broken
from paxos.proof.rules.rule import FoundBy
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.trace import Broke
from paxos.proof.verify import Bounds, bounds_of
from paxos.proof.verify.counterexample import counterexample
from paxos.proof.verify.decision_model import DecisionModel
from paxos.proof.verify.explore import invariant_of
from paxos.proof.verify.search import Search
from paxos.proof.verify.table import Table
from paxos.proof.verify.verdicts import DECIDES

KNOWN = (commands.ProposeValue, commands.Deliver, commands.Crash, commands.Restart)
"""The commands that the explorer can replay before it starts."""

SKIPPED = (commands.Lose, commands.LoseAll, commands.Cut, commands.Heal, commands.TickNode)
"""The commands that the explorer skips: it already covers delayed and duplicated messages."""


STATES_PER_REQUEST = 8_000
"""How many states one request explores: about 0.1 s of work."""

MAX_STATES = 800_000
"""Enough to find the failure of each rule that the explorer can check, from a new cluster."""

MIN_RIVALS = 2
"""A conflict takes at least this many proposals and ballots."""


def can_search(run: Recording) -> bool:
    """Whether the explorer can check these nodes, and can notice the rule that they lack."""
    if run.is_log:
        return can_search_log(run)
    if run.has_time:
        return False
    if not run.cluster.breaks or run.own_code:
        return True
    return rule_of(run.cluster.breaks).found_by is FoundBy.EXPLORER


class FailureSearch:
    """An incremental search."""

    def __init__(self, run: Recording, at: int) -> None:
        """Prepare the search. Raises `MisuseError` if the explorer cannot start there."""
        if run.has_time:
            raise MisuseError("the search needs nodes without timers: start over")
        if not can_search(run):
            raise MisuseError("the explorer cannot check this rule: watch its story instead")
        steps: list[Any] = []
        for line in run.steps_until(at)[1:]:  # the first line only creates the cluster
            step = commands.parse(line)
            if isinstance(step, KNOWN):  # the explorer can replay it
                steps.append(step)
            elif not isinstance(step, SKIPPED):
                raise MisuseError(f"the search cannot start after “{line}”: go back first")
        bounds, invariant = _bounds(run, steps)
        for violated, (step, sentence) in run.broken.items():
            if step <= at and invariant in (None, violated):
                raise MisuseError(f"This run has already failed, in step {step}. {sentence}")
        models = (OppositeQuorums, AllQuorums) if run.has_disjoint_quorums else (DecisionModel,)
        self._tables = [Table(model(bounds), only=invariant, after=steps) for model in models]
        self._begin_next()
        self._before = run.text_until(at)
        self._earlier_lines = run.steps_until(at)
        if run.beats[at].cut:  # the explorer ignores cuts, so its messages need whole links
            self._before += "heal\n"
            self._earlier_lines.append("heal")
        self._is_other_cluster = bounds.cluster.node_ids != run.cluster.node_ids
        self.is_over = False
        self.start = at
        """The beat after which the steps that were found begin."""
        self.scenario = ""
        self.violation = ""
        """The shortest run that fails, and a sentence about it, if one was found."""

    @property
    def description(self) -> str:
        """A sentence about the search's progress."""
        states = self._search.progress.states
        ballots = self._search.table.model.bounds.ballots
        tried = f"{states:,} reachable states were checked, with up to {ballots} ballots"
        if not self.is_over:
            return f"{tried}: no failure yet."
        if states > MAX_STATES:
            return f"{tried}: no failure, but the search stopped at its limit."
        return f"{tried}: no failure."

    def _begin_next(self) -> None:
        self._search = Search(self._tables.pop(0), look_after=STATES_PER_REQUEST)
        # This generator pauses after every `look_after` states.
        self._parts = self._search.parts()

    def go_on(self) -> None:
        """Run one slice of the search."""
        self.is_over = next(self._parts, self) is self or self._search.progress.states > MAX_STATES
        if self._search.broken is not None:
            failure = counterexample(self._search, self._search.broken)
            before = failure.opening if self._is_other_cluster else self._before
            lines = [str(command) for command in failure.commands]
            if failure.violation.invariant == DECIDES:
                lines += self._lines_until_quiet(failure.opening, lines)
            self.scenario = "\n".join([str(before), *lines])
            self.violation = text_of_broken(Broke(*failure.violation))
            if self._is_other_cluster:
                self.violation += " The search has added nodes that only propose."
                self.start = 0
        elif self.is_over and self._tables:
            self.is_over = False
            self._begin_next()

    def _lines_until_quiet(self, cluster: ClusterModel, found: list[str]) -> list[str]:
        """Return the deliveries that the explorer leaves out, because they change nothing.

        They show that the nodes are stuck, and correct nodes would react to them.
        """
        opening, *earlier = [str(cluster)] if self._is_other_cluster else self._earlier_lines
        run = Recording(opening)
        for line in (*earlier, *found):
            run.perform(line)
        return make_quiet(run)


def _bounds(run: Recording, steps: list[Any]) -> tuple[Bounds, str | None]:
    """Return the search bounds, and the ID of the invariant to violate (None for any)."""
    # Hints are Nacks and announcements of the decision, which would add many states.
    base = Bounds(run.cluster, proposals=(), ballots=1, hints=False)
    invariant = None
    if run.has_disjoint_quorums:
        invariant = "agreement"
    elif run.cluster.breaks and not run.own_code:  # one of the library's rules is removed
        rule = rule_of(run.cluster.breaks)
        invariant = invariant_of(rule)
        base = bounds_of(rule)  # known to be enough to find this rule's failure
        fits = run.cluster in (base.cluster, replace(base.cluster, proposers=()))
        if fits and not steps:
            return _with_drinks(base), invariant

    # The steps so far must not use up the bounds, so they are added to them.
    proposed = [step for step in steps if isinstance(step, commands.ProposeValue)]
    crashed = [step for step in steps if isinstance(step, commands.Crash)]
    bounds = replace(
        base,
        cluster=run.cluster,
        proposals=_proposals(run, proposed, base),
        number=None,  # no limit on ballot numbers
        ballots=max(MIN_RIVALS, base.ballots + len(proposed)),
        crashes=base.crashes + len(crashed),
    )
    return bounds, invariant


def _proposals(
    run: Recording, proposed: list[commands.ProposeValue], base: Bounds
) -> tuple[tuple[str, str], ...]:
    """Return the distinct proposals so far, and add rivals until there are enough values."""
    proposals = list(dict.fromkeys((step.node_id, step.value) for step in proposed))
    proposers = [name for name, _ in proposals]
    names = [*run.cluster.proposers, *run.cluster.members]
    rivals = [name for name in names if name not in proposers]
    needs_change_of_mind = len(dict(base.proposals)) < len(base.proposals)
    rivals = proposers + rivals if needs_change_of_mind else rivals + proposers
    for name in rivals:
        values = {value for _, value in proposals}
        if len(values) >= max(MIN_RIVALS, len(base.proposals)):
            break
        drink = next(drink for drink in (run.drink(name), *DRINKS) if drink not in values)
        proposals.append((name, drink))
    return tuple(proposals)


def _with_drinks(bounds: Bounds) -> Bounds:
    """Replace the proposed values with the page's default values, preserving their order."""
    values = sorted({value for _, value in bounds.proposals})
    drinks = dict(zip(values, sorted(DRINKS[: len(values)]), strict=True))
    return replace(bounds, proposals=tuple((name, drinks[v]) for name, v in bounds.proposals))
