"""Explore a cluster within bounds: `explore`, its plan and its result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Generic, Self, TypeVar

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.invariants import NO_CONFLICT
from paxos.proof.verify.counterexample import Counterexample, counterexample
from paxos.proof.verify.decision_model import Bounds, DecisionModel
from paxos.proof.verify.model import Action, NodeModel
from paxos.proof.verify.search import Progress, Search, Watch
from paxos.proof.verify.symmetry import NamesMatterError, Symmetry
from paxos.proof.verify.table import Table
from paxos.proof.verify.verdicts import NO_ERROR, Violation

AnyBounds = TypeVar("AnyBounds")
AnyCounterexample = TypeVar("AnyCounterexample")


class Always(Immutable):
    """A property that must hold in every state, and whether it held in all states seen."""

    id: str
    sentence: str
    holds: bool


class Sometimes(Immutable):
    """A situation that a good exploration reaches, and whether this one did."""

    id: str
    sentence: str
    reached: bool


@dataclass(frozen=True)
class Explored(Generic[AnyBounds, AnyCounterexample]):
    """The result of an exploration, of one decision (`Result`) or of a log (`LogResult`)."""

    bounds: AnyBounds
    progress: Progress
    stopped: str | None
    """Why some states were not seen. None if all were, or if there is a violation."""

    local_states: int
    messages: int
    """Different messages and facts."""

    steps: int
    """How often the library's own code ran."""

    renamings: int
    """The most states, different only in names, for which one seen state stands."""

    always: tuple[Always, ...]
    sometimes: tuple[Sometimes, ...]
    violation: Violation | None
    counterexample: AnyCounterexample | None
    """A shortest path to the violation, or None."""

    @property
    def exhausted(self) -> bool:
        """Whether every state within the bounds was seen. Only that is a proof."""
        return self.stopped is None and self.violation is None

    @classmethod
    def by(
        cls,
        search: Search,
        only: object = None,  # noqa: ARG003 - like the next two: the search knows them by now
        always: object = None,  # noqa: ARG003 - as above
        sometimes: object = None,  # noqa: ARG003 - as above
        counterexample: AnyCounterexample | None = None,
    ) -> Self:
        """Sum up a search. `only`, `always` and `sometimes` have no effect."""
        table, violation = search.table, search.broken and search.broken.violation
        model, judged = table.model, table.judge.only
        sentences = model.always | {each.id: each.always for each in (NO_CONFLICT, NO_ERROR)}
        return cls(
            model.bounds,
            search.progress,
            search.stopped or (None if violation else model.bounds.left_out),
            sum(map(len, table.encoding.locals)),
            len(table.encoding.bits),
            table.steps,
            1 if search.symmetry is None else search.symmetry.order,
            tuple(
                Always(id, text, violation is None or violation.invariant != id)
                for id, text in sentences.items()
                if judged in (None, id)
            ),
            tuple(Sometimes(id, text, id in table.reached) for id, text in model.sometimes.items()),
            violation,
            counterexample,
        )


class Result(Explored[Bounds, Counterexample]):
    """The result of `explore`."""


@dataclass(frozen=True)
class SearchPlan:
    """The plan of a search. It changes the cost of an exploration, not its findings.

    `depth_first`, `forgetting`, `workers`, `checkpoint` and `resume` have no effect.
    """

    only: str | None = None
    """The ID of the only invariant to check; None for all. A mutant may break others first."""

    depth_first: bool = False
    symmetry: bool = True
    """Whether one state may stand for all that differ only in names, if that saves time."""

    forgetting: bool = True
    watch: Watch = field(default=lambda _: None)
    workers: int = 1
    checkpoint: Path | None = None
    resume: Path | None = None
    after: tuple[Action, ...] = ()
    """The actions before the search begins. They count for the bounds."""


Plan = SearchPlan


def explore(bounds: Bounds, plan: SearchPlan | None = None) -> Result:
    """See every state within the bounds, or the first violation."""
    search = run(lambda: DecisionModel(bounds), plan or SearchPlan())
    found = search.broken and counterexample(search, search.broken)
    return Result.by(search, counterexample=found)


def run(new_model: Callable[[], NodeModel], plan: SearchPlan) -> Search:
    """Search as planned."""
    table = Table(new_model(), plan.only, plan.after)
    try:
        is_alike = plan.symmetry and table.model.alike
        symmetry = Symmetry(table, table.model.alike) if is_alike else None
        search = Search(table, plan.watch, symmetry)
        search.run()
        if symmetry is not None and search.stopped is None:
            symmetry.check_no_flaw()
    except NamesMatterError:  # a mutant may tell names apart
        return run(new_model, replace(plan, symmetry=False))
    return search


def bounds_of(rule: Rule, *, broken: bool = True) -> Bounds:
    """Return the bounds that a rule names: for its mutant, or for the unmutated code.

    Raises `MisuseError` for a rule whose mutant no exploration finds.
    """
    if rule.found_by is not FoundBy.EXPLORER:
        raise MisuseError(
            f"no exploration shows {rule.id}: it is found by {rule.found_by.value} ({rule.test})"
        )
    named: dict[str, Any] = {
        "members": ("A", "B", "C"),
        "proposers": (),
        "proposals": (("A", "a"), ("B", "b")),
        "ballots": 2,
        "hints": False,  # most mutants show without them, and sooner
        **rule.bounds,
    }
    members, proposers = named.pop("members"), named.pop("proposers")
    cluster = ClusterModel(members, proposers=proposers, breaks=rule.id if broken else None)
    return Bounds(cluster, **named)
