"""Searches for a failure of a log, in slices like `search`.

The explorer cannot continue a run that has timers. So it starts from empty logs, in a few clusters
that are small enough to finish in seconds.
"""

from collections.abc import Generator, Iterator
from dataclasses import replace

from paxos.errors import MisuseError
from paxos.lab._model.recording import Recording
from paxos.lab._text.captions import text_of_broken
from paxos.proof.rules.mutants import mutants_of_a_log
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.trace import Broke
from paxos.proof.verify.counterexample import LogCounterexample, actions_to
from paxos.proof.verify.log_bounds import LogBounds, LogRules
from paxos.proof.verify.log_node_model import model_of
from paxos.proof.verify.log_scenario import scenario_of
from paxos.proof.verify.search import Search
from paxos.proof.verify.table import Table

_TWO_LEADERS = LogBounds(("A",), ("P", "Q"), number=1)
_SAME_LEADER_TWICE = LogBounds(("A", "B"), ("P",), slots=1, taught=())
_ONE_LEADER = LogBounds(("A", "B"), ("A",), ballots=1, changes=(("A",),))

SMALL_LOGS = (
    replace(_TWO_LEADERS, taught=(), page=1),
    replace(_TWO_LEADERS, taught=(), window=1),
    replace(_TWO_LEADERS, taught=(), slots=1, crashes=1),
    replace(_SAME_LEADER_TWICE, members=("A",), crashes=1),
    _SAME_LEADER_TWICE,
    _TWO_LEADERS,
    replace(_ONE_LEADER, members=("A",), window=1, changes=(("A", "B"),)),
    replace(_ONE_LEADER, slots=1, window=1),
    replace(_ONE_LEADER, again=True),
    replace(_TWO_LEADERS, members=("A", "B", "C"), slots=1, taught=("A", "P")),
)
"""The clusters that `paxos explore --kind log` checks, with the largest one last."""

STATES_PER_REQUEST = 200
MAX_STATES = 30_000
"""The limit for each cluster."""

AGREEMENT = "agreement"


def can_search_log(run: Recording) -> bool:
    """Whether the explorer can notice what this log lacks. It has no sessions or snapshots."""
    return not run.cluster.breaks or bool(run.own_code or rule_of(run.cluster.breaks).way)


class LogFailureSearch:
    """An incremental search, with the code that the nodes of a run use."""

    def __init__(self, run: Recording) -> None:
        """Prepare the search. Raises `MisuseError` if the explorer cannot check the rule."""
        if not can_search_log(run):
            raise MisuseError("the explorer cannot check this rule: cause the failure by hand")
        self.is_over = False
        self.start = 0
        self.scenario = ""
        self.violation = ""
        """As in `FailureSearch`."""
        self._states = 0
        self._reached_limit = False
        self._slices = self._search_all(run)

    @property
    def description(self) -> str:
        """A sentence about the search's progress."""
        tried = f"{self._states:,} states of small logs were checked, from their start"
        if not self.is_over:
            return f"{tried}: no failure yet."
        if self._reached_limit:
            return f"{tried}: no failure, but the search stopped at its limit."
        return f"{tried}: no failure. paxos explore can check larger ones."

    def go_on(self) -> None:
        """Run one slice of the search."""
        try:
            next(self._slices)
        except StopIteration:
            self.is_over = True

    def _search_all(self, run: Recording) -> Iterator[None]:
        breaks = run.cluster.breaks
        rules = LogRules(mutants_of_a_log(breaks)) if breaks else LogRules()
        rule = rule_of(breaks) if breaks and not run.own_code else None
        if rule is not None and rule.way is not None:
            yield from self._search(LogBounds(**rule.bounds, rules=rules), rule.way.broken)
            return
        for small_log in SMALL_LOGS:
            bounds = replace(small_log, rules=rules)
            has_failed = yield from self._search(bounds, invariant=None)
            if has_failed:
                # Two chosen entries are easier to understand than the bug that causes them.
                yield from self._search(bounds, AGREEMENT)
                return

    def _search(self, bounds: LogBounds, invariant: str | None) -> Generator[None, None, bool]:
        """Search one cluster, and return whether it fails."""
        search = Search(Table(model_of(bounds), invariant), look_after=STATES_PER_REQUEST)
        earlier_states = self._states
        for _ in search.parts():
            self._states = earlier_states + search.progress.states
            if search.progress.states > MAX_STATES:
                self._reached_limit = True
                return False
            yield
        if search.broken is None:
            return False
        actions, violation = actions_to(search, search.broken)
        example = LogCounterexample(tuple(actions), violation)
        self.scenario = scenario_of(bounds, example, "The shortest run that fails.")
        self.violation = text_of_broken(Broke(*violation), is_log=True)
        return True
