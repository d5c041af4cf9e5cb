"""The induction: the lemmas hold at first, every step preserves them, and they imply the theorems.

The only way to a proof is for the solver to rule out every violation. Anything else is a `Failure`.
"""

import enum
import pathlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice, pairwise
from traceback import extract_tb

from paxos._own_files import text_of_error
from paxos.errors import MisuseError
from paxos.proof.induction.audit import Audit, is_covered
from paxos.proof.induction.counterexample import Example, describe
from paxos.proof.induction.formulas import (
    FALSE,
    TRUE,
    Term,
    and_,
    any_of_all,
    equal,
    for_all,
    less,
    not_,
    or_,
)
from paxos.proof.induction.invariant import (
    LEMMAS,
    NEVER_RAISES,
    QUANTIFIED,
    THEOREMS,
    Proposition,
    StateClaim,
)
from paxos.proof.induction.roles import Roles
from paxos.proof.induction.solver import Solver, UndecidedError
from paxos.proof.induction.state import PHASES, State, arbitrary_state, initial_state, node_named
from paxos.proof.induction.steps import NONMEMBER, STEPS, Transition
from paxos.proof.induction.symbols import NotModeledError, Path, all_paths
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.quorum import Quorums

PACKAGE = pathlib.Path(__file__).parent

TIMEOUT = 120.0
"""The default limit for each question to the solver, in seconds."""

MAX_PATHS = 500_000
"""The limit for one step."""


class Cause(enum.StrEnum):
    """Why a proof has failed."""

    VIOLATION = "violation"
    """A claim does not hold in some state, which may be unreachable."""

    UNSUPPORTED = "unsupported"
    """The code does something that the proof cannot follow."""

    UNDECIDED = "undecided"
    """The solver has timed out or given up."""


@dataclass(frozen=True)
class Failure:
    """The reason why there is no proof."""

    cause: Cause
    step: str | None = None
    claim: Proposition | None = None
    detail: str = ""
    example: Example | None = None


@dataclass(frozen=True)
class Attempt:
    """The result of trying to prove one cluster."""

    paths: dict[str, int]
    """The number of paths through each step that was checked."""

    failure: Failure | None
    """None if the proof is complete."""


@dataclass(frozen=True)
class Settings:
    """How to run a proof."""

    timeout: float = TIMEOUT
    lemmas: Sequence[StateClaim] = tuple(LEMMAS)

    finds_example: bool = True
    """Whether to search for a small state in which a failed claim is false."""

    on_step: Callable[[str, int], None] | None = None
    """Called with the name of each step that is proved, and its number of paths."""


def prove(
    quorums: Quorums, breakage: Breakage = UNBROKEN, settings: Settings | None = None
) -> Attempt:
    """Try to prove that the roles are safe with these quorums.

    Args:
        quorums: The members and their quorums.
        breakage: Classes that replace the library's.
        settings: Limits and callbacks.

    Raises:
        MisuseError: Z3 is not installed, or a member's name is not alphanumeric.
    """
    # Member names become part of the solver's variable names, and `NONMEMBER` is reserved.
    for member in quorums.members:
        if not (member.isascii() and member.isalnum()) or member == NONMEMBER:
            raise MisuseError(f"the proof cannot use {member!r} as a member: use A, B, C and so on")
    # `_prove` fills this step by step, so it also shows how far a failed proof got.
    path_counts: dict[str, int] = {}
    try:
        _prove(quorums, breakage, settings or Settings(), path_counts)
    except _NotProvedError as error:
        return Attempt(path_counts, error.failure)
    except NotModeledError as error:
        return Attempt(path_counts, Failure(Cause.UNSUPPORTED, detail=str(error)))
    except UndecidedError as error:
        return Attempt(path_counts, Failure(Cause.UNDECIDED, detail=str(error)))
    return Attempt(path_counts, failure=None)


def _prove(quorums: Quorums, breakage: Breakage, settings: Settings, paths: dict[str, int]) -> None:
    """Run the proof, and record each step's number of paths in `paths`. Raise if it fails."""
    # `breakage` has the classes that replace the library's. The proof covers only some of them.
    covered = Breakage(tuple(cls for cls in breakage.classes if is_covered(cls)))
    uncovered = [cls for cls in breakage.classes if cls not in covered.classes]
    # Check the covered classes even if there are uncovered ones, because a violation in them is
    # more informative than the error below.
    if covered.classes or not uncovered:
        induction = _Induction(quorums, covered, settings)
        induction.check_base_case()
        induction.check_theorems()
        for name in induction.steps_in_order():
            paths[name] = induction.check_step(name)
            if settings.on_step is not None:
                settings.on_step(name, paths[name])
    if uncovered:
        raise NotModeledError(
            f"{uncovered[0].__name__} changes code that the proof does not cover. It covers the "
            "roles, Quorums, Node.durable and Node.recover"
        )


class _NotProvedError(Exception):
    def __init__(self, failure: Failure) -> None:
        self.failure = failure


@dataclass(frozen=True)
class _Run:
    """One path through a step."""

    facts: Sequence[Term]
    transition: Transition
    reason: str = ""
    """Why the path has no result that can be trusted. Empty if it has one."""

    error: BaseException | None = None

    @property
    def is_complete(self) -> bool:
        """Whether the step has returned a result that can be trusted."""
        return self.error is None and not self.reason

    @property
    def detail(self) -> str:
        """What went wrong on this path, and on which line."""
        if self.error is None:
            return self.reason
        frames = extract_tb(self.error.__traceback__)
        outside = [frame for frame in frames if pathlib.Path(frame.filename).parent != PACKAGE]
        if not outside:
            return self.reason
        return f"{self.reason} ({outside[-1].filename}:{outside[-1].lineno}: `{outside[-1].line}`)"


@dataclass
class _Goal:
    """One way to fail: formulas that must hold, each with the paths on which it must."""

    failure: Failure
    runs: defaultdict[Term, list[_Run]] = field(default_factory=lambda: defaultdict(list))

    def require(self, formula: Term, runs: Iterable[_Run]) -> None:
        if formula != TRUE:
            self.runs[formula] += runs

    @property
    def violation(self) -> Term:
        """The condition under which a formula is false on one of its paths."""
        cases: list[Term] = []
        for formula, runs in self.runs.items():
            is_taken = any_of_all(run.facts for run in runs)
            cases.append(and_(not_(formula), is_taken))
        return or_(*cases)


class _Induction:
    def __init__(self, quorums: Quorums, breakage: Breakage, settings: Settings) -> None:
        self._audit = Audit(breakage)
        self._breakage = breakage
        self._settings = settings
        try:
            # If `breakage` replaces `Quorums`, convert the quorums to that class.
            self._quorums = breakage.made_part(Quorums, quorums)
            self._state = arbitrary_state(self._quorums)
        except Exception as error:
            raise NotModeledError(f"its quorums raise {text_of_error(error)}") from error
        self._solver = Solver(self._state.relations, settings.timeout)
        self._assumed: set[Term] = set()  # the lemmas' formulas for the state before a step

        # What is true by construction: names are ordered and distinct, and a phase is a Phase.
        names = ["0", *map(node_named, quorums.members)]  # "0" is the empty node ID
        for lower, higher in pairwise(names):
            self._solver.assume(less(lower, higher))
        proposer_nodes = [proposer.node for proposer in self._state.proposers]
        self._solver.assume(not_(equal(*proposer_nodes)))  # the two proposers are different nodes
        for proposer in self._state.proposers:
            self._solver.assume(less("0", proposer.node))  # its node ID is not empty
            is_in_some_phase = or_(*(proposer.is_in(phase) for phase in PHASES))
            self._solver.assume(is_in_some_phase)

    def check_base_case(self) -> None:
        """Check the lemmas in a new cluster. This also shows that they are not contradictory."""
        state = initial_state(self._quorums)
        for lemma in self._settings.lemmas:
            self._check_state(state, lemma, "the initial state")

    def check_theorems(self) -> None:
        """Assume the lemmas from here on, and check that the theorems follow."""
        for lemma in self._settings.lemmas:
            for formula in lemma.formulas(self._state):
                self._assumed.add(formula)
                self._solver.assume(for_all(QUANTIFIED, formula))
        for theorem in THEOREMS:
            self._check_state(self._state, theorem, None)

    def steps_in_order(self) -> list[str]:
        """Return all steps. Those of replaced classes come first, as they are likeliest to fail."""
        replaced = {base.__name__ for kind in self._breakage.classes for base in kind.__mro__}
        return sorted(STEPS, key=lambda name: name.partition(".")[0] not in replaced)

    def check_step(self, name: str) -> int:
        """Check that a step preserves every lemma, and return its number of paths."""
        runs = self._runs_of(name)  # one for each path through the step's code
        completed = [run for run in runs if run.is_complete]
        runs_by_outcome: defaultdict[State, list[_Run]] = defaultdict(list)
        for run in completed:
            runs_by_outcome[run.transition.after].append(run)

        for lemma in self._settings.lemmas:
            goal = _Goal(failure=Failure(Cause.VIOLATION, step=name, claim=lemma))
            for after, runs_to_outcome in runs_by_outcome.items():
                for formula in lemma.formulas(after):
                    if formula not in self._assumed:  # otherwise the step does not affect it
                        goal.require(formula, runs_to_outcome)
            self._check(goal, before=self._state)
        self._check_obligations(name, completed)  # the claims about the step itself
        self._check_impossible(name, [run for run in runs if not run.is_complete])
        return len(runs)

    def _runs_of(self, name: str) -> list[_Run]:
        """Run a step on the symbolic state, once for each path through its code.

        A path that raises or is not modeled is recorded with the reason. It fails the proof only if
        `_check_impossible` cannot rule it out.
        """

        def run(path: Path) -> _Run:
            roles = Roles(path, self._breakage, self._quorums, tries_none=self._audit.tests_none)
            transition = Transition(roles, self._state)
            try:
                STEPS[name](transition)
            except NotModeledError as error:
                reason = path.unsupported or str(error)
                return _Run(path.facts, transition, reason=reason, error=error)
            except Exception as error:  # noqa: BLE001 - the path must be impossible
                reason = f"it raises {type(error).__name__}"
                return _Run(path.facts, transition, reason=reason, error=error)
            return _Run(path.facts, transition, reason=path.unsupported or "")

        # Take one path more than the limit, to detect that there are too many.
        runs = list(islice(all_paths(self._quorums.members, run), MAX_PATHS + 1))
        if len(runs) > MAX_PATHS:
            detail = f"it has more than {MAX_PATHS:,} paths"
            raise _NotProvedError(Failure(Cause.UNSUPPORTED, name, detail=detail))
        return runs

    def _check_obligations(self, name: str, runs: Iterable[_Run]) -> None:
        goals: dict[Proposition, _Goal] = {}
        for run in runs:
            for claim, formula in run.transition.obligations:
                if claim not in goals:
                    goals[claim] = _Goal(Failure(Cause.VIOLATION, name, claim))
                goals[claim].require(formula, [run])
        for goal in goals.values():
            self._check(goal, self._state)

    def _check_impossible(self, name: str, runs: Iterable[_Run]) -> None:
        """Check that the lemmas rule out each path that raises or is tainted."""
        unsupported = _Goal(Failure(Cause.UNSUPPORTED, name))
        raised = _Goal(Failure(Cause.VIOLATION, name, NEVER_RAISES))
        for run in runs:
            if run.error is None or isinstance(run.error, NotModeledError):
                unsupported.require(FALSE, [run])
            else:
                raised.require(FALSE, [run])
        self._check(unsupported, self._state)
        self._check(raised, self._state)

    def _check_state(self, state: State, claim: StateClaim, step: str | None) -> None:
        goal = _Goal(Failure(Cause.VIOLATION, step, claim))
        roles = Roles(Path(self._quorums.members, ()), UNBROKEN, self._quorums, tries_none=False)
        for formula in claim.formulas(state):
            goal.require(formula, [_Run((), Transition(roles, state))])
        self._check(goal, state)

    def _check(self, goal: _Goal, before: State) -> None:
        """Raise `_NotProvedError` unless the goal holds in every state that the assumptions allow.

        `before` is the state before the step. It is used only to describe a counterexample.
        """
        violation = goal.violation
        if violation == FALSE:
            return
        solver = self._solver
        try:
            with solver.scope():
                solver.assume(violation)
                if not solver.is_satisfiable():
                    return
                run = self._failed_run(goal)
                failure = replace(goal.failure, detail=run.detail)
                if self._settings.finds_example and failure.cause is Cause.VIOLATION:
                    with suppress(UndecidedError):  # the violation stands without an example
                        example = describe(solver, self._quorums.members, before, run.transition)
                        failure = replace(failure, example=example)
        except UndecidedError as error:
            failure = replace(goal.failure, cause=Cause.UNDECIDED, detail=str(error))
        raise _NotProvedError(failure)

    def _failed_run(self, goal: _Goal) -> _Run:
        """Return the path of the solver's solution, and rule out all other failures."""
        for formula, runs in goal.runs.items():
            if self._solver.evaluate(formula):
                continue
            for run in runs:
                if self._solver.evaluate(and_(*run.facts)):
                    self._solver.assume(and_(not_(formula), *run.facts))
                    return run
        raise UndecidedError("its solution belongs to no path")
