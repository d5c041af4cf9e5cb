"""The entry points of the explorer, with their options and results."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any, Self

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.invariants import IN_ORDER, INVARIANTS, NO_CONFLICT
from paxos.proof.verify.counterexample import (
    Counterexample,
    LogCounterexample,
    actions_to,
    counterexample,
)
from paxos.proof.verify.decision_model import Bounds, DecisionModel
from paxos.proof.verify.log_bounds import LogBounds
from paxos.proof.verify.log_invariants import BELIEVED, SAFE_REMOVAL
from paxos.proof.verify.log_node_model import model_of
from paxos.proof.verify.model import Action, NodeModel
from paxos.proof.verify.search import Progress, Search, Watch
from paxos.proof.verify.symmetry import NamesMatterError, Symmetry
from paxos.proof.verify.table import Table
from paxos.proof.verify.verdicts import DECIDES, NO_ERROR, Violation


class Always(Immutable):
    """A property that must hold in every state, and whether it held in all visited states."""

    id: str
    sentence: str
    holds: bool
    tested: bool = True
    """Whether the search reached a situation that tests it. If not, `holds` proves little."""


class Sometimes(Immutable):
    """A coverage condition: a situation that the search should reach, and whether it did."""

    id: str
    sentence: str
    reached: bool


@dataclass(frozen=True)
class Explored[AnyBounds, AnyCounterexample]:
    """The result of exploring a single decision (`Result`) or a log (`LogResult`)."""

    bounds: AnyBounds
    progress: Progress
    stopped: str | None
    """Why the search was incomplete, or None if it was complete or found a violation."""

    local_states: int
    messages: int
    """The number of distinct messages and facts."""

    steps: int
    """How many times the library's real code was run."""

    renamings: int
    """The maximum number of symmetric states that one visited state represents."""

    always: tuple[Always, ...]
    sometimes: tuple[Sometimes, ...]
    violation: Violation | None
    counterexample: AnyCounterexample | None
    """A shortest path to the violation, or None."""

    @property
    def exhausted(self) -> bool:
        """Whether every state within the bounds was visited. Only then is the result a proof."""
        return self.stopped is None and self.violation is None

    @classmethod
    def by(cls, search: Search, counterexample: AnyCounterexample | None = None) -> Self:
        """Summarize a search."""
        table = search.table
        model = table.model
        violation = None if search.broken is None else search.broken.violation
        # A search is incomplete if it stopped early, or if it found nothing and its bounds omit
        # some cases, which `left_out` describes.
        why_incomplete = search.stopped
        if not why_incomplete:
            why_incomplete = None if violation else model.bounds.left_out

        # Report the model's own invariants, and two that apply to every model.
        descriptions = dict(model.always)
        for invariant in (NO_CONFLICT, NO_ERROR):
            descriptions[invariant.id] = invariant.always
        invariants: list[Always] = []
        for claim_id, description in descriptions.items():
            # `judge.only` names the only invariant that was checked, or is None for all.
            if table.judge.only in (None, claim_id):
                holds = violation is None or violation.invariant != claim_id
                tested = not holds or _is_tested(claim_id, table)
                invariants.append(Always(claim_id, description, holds, tested))
        coverage = [
            Sometimes(claim_id, description, claim_id in table.reached)
            for claim_id, description in model.sometimes.items()
        ]
        return cls(
            bounds=model.bounds,
            progress=search.progress,
            stopped=why_incomplete,
            local_states=sum(len(states) for states in table.encoding.locals),
            messages=len(table.encoding.bits),
            steps=table.steps,
            renamings=1 if search.symmetry is None else search.symmetry.order,
            always=tuple(invariants),
            sometimes=tuple(coverage),
            violation=violation,
            counterexample=counterexample,
        )


_TESTED_BY = {
    BELIEVED.id: "learns-what-is-chosen",
    IN_ORDER.id: "learns-what-is-chosen",
    NO_CONFLICT.id: "learns-what-is-chosen",
    SAFE_REMOVAL.id: "released",
}
"""The coverage conditions of the invariants that have none under their own ID."""


def _is_tested(claim_id: str, table: Table) -> bool:
    bounds = table.model.bounds
    has_one_value = isinstance(bounds, Bounds) and len({v for _, v in bounds.proposals}) < 2
    if has_one_value and claim_id in ("agreement", "one-value-an-id", NO_CONFLICT.id):
        return False
    if claim_id == DECIDES:
        return table.model.was_decision_due
    return claim_id == NO_ERROR.id or _TESTED_BY.get(claim_id, claim_id) in table.reached


class Result(Explored[Bounds, Counterexample]):
    """The result of `explore`."""


@dataclass(frozen=True)
class SearchPlan:
    """Options for a search."""

    only: str | None = None
    """The ID of the only invariant to check, or None for all. Use it when a mutant violates other
    invariants first.
    """

    symmetry: bool = True
    """Whether to merge states that differ only in node names, where that saves time."""

    watch: Watch = field(default=lambda _: None)
    after: tuple[Action, ...] = ()
    """Actions to apply before the search starts. They count toward the bounds."""


def explore(bounds: Bounds, plan: SearchPlan | None = None) -> Result:
    """Visit every state within the bounds, or stop at the first violation.

    Args:
        bounds: The cluster, and the limits on its events.
        plan: Search options. By default, all invariants are checked.
    """
    search = run(lambda: DecisionModel(bounds), plan or SearchPlan())
    found = search.broken and counterexample(search, search.broken)
    return Result.by(search, counterexample=found)


def run(new_model: Callable[[], NodeModel], plan: SearchPlan) -> Search:
    """Run a search, and repeat it without symmetry if node names turn out to matter."""
    table = Table(new_model(), plan.only, plan.after)
    try:
        is_alike = plan.symmetry and table.model.alike
        symmetry = Symmetry(table, table.model.alike) if is_alike else None
        search = Search(table, plan.watch, symmetry)
        search.run()
        if symmetry is not None and search.stopped is None:
            symmetry.check_no_flaw()
    except NamesMatterError:  # a mutant may depend on node names
        return run(new_model, replace(plan, symmetry=False))
    return search


def bounds_of(rule: Rule, *, broken: bool = True) -> Bounds:
    """Return the bounds within which the explorer finds a rule's mutant.

    Args:
        rule: The rule.
        broken: Whether the cluster runs the mutant. If False, it runs the real code.

    Raises:
        MisuseError: The rule's mutant is not one that the explorer finds.
    """
    if rule.found_by is not FoundBy.EXPLORER:
        raise MisuseError(
            f"the explorer cannot detect a violation of {rule.id}: "
            f"it is found by {rule.found_by.value} ({rule.test})"
        )
    # These are the defaults, which the rule's own bounds override. Most mutants are found without
    # hints (delivering nacks and decisions), and sooner.
    options: dict[str, Any] = {"proposals": (("A", "a"), ("B", "b")), "ballots": 2, "hints": False}
    options |= rule.bounds
    members = options.pop("members", ("A", "B", "C"))
    proposers = options.pop("proposers", ())
    cluster = ClusterModel(members, proposers=proposers, breaks=rule.id if broken else None)
    return Bounds(cluster, **options)


def invariant_of(rule: Rule) -> str | None:
    """Return the invariant that a rule's mutant must violate, or None if any will do."""
    if rule.breaks == "progress":
        return DECIDES
    return rule.breaks if rule.breaks in {invariant.id for invariant in INVARIANTS} else None


class LogResult(Explored[LogBounds, LogCounterexample]):
    """The result of `explore_log`."""


def explore_log(bounds: LogBounds, plan: SearchPlan | None = None) -> LogResult:
    """Visit every state of a log within the bounds, or stop at the first violation."""
    search = run(lambda: model_of(bounds), plan or SearchPlan())
    way = search.broken and actions_to(search, search.broken)
    return LogResult.by(search, counterexample=way and LogCounterexample(tuple(way[0]), way[1]))
