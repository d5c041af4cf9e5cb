"""Mutants that each break one rule of commands that run once. `_once.md` has the rules."""

# pyright: reportPrivateUsage=false
# A mutant replaces a private part of its real class.

from collections.abc import Callable, Iterator
from copy import copy
from typing import Any, ClassVar

from msgspec.structs import replace

from paxos._engine.boundary.crossing import Crossing
from paxos._engine.calls.class_queries import ClassQueries
from paxos._engine.calls.long_poll import Query
from paxos._engine.log_service import LogService
from paxos._engine.once.evaluate import Evaluate, Run
from paxos._engine.once.pipeline import Pipeline
from paxos._engine.once.runner import Runner
from paxos.messages import ProposalID
from paxos.state_machine._calls.sessions import Boundary, Outcome, RecordPart, Seal, StepID, Verdict
from paxos.state_machine._once.applier import Applier
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._once.records import ClientCall, DueTimer, RecordStep
from paxos.state_machine._replica.executor import Executor
from paxos.state_machine._replica.replica import Replica


class _ExecutorWithApplier(Executor[Any]):
    applier: type[Applier]

    def _apply_record(self, part: RecordPart) -> Outcome:
        recorded = recorded_of(self.machine)
        if recorded is None:
            return super()._apply_record(part)
        outcomes = self.applier(recorded, self.sessions, self.incidents, self._slot).apply(part)
        if self.on_record is not None:
            self.on_record(part, outcomes)
        return Outcome(None, len(outcomes), Verdict.ANSWERED)


class _ReplicaWithParts(Replica[Any]):
    _applier: ClassVar[type[Applier]] = Applier
    _recorded: ClassVar[type[Recorded]] = Recorded

    def _check_ready_to_apply(self, slot: int) -> None:
        self._executor.__class__ = _ExecutorWithApplier
        vars(self._executor)["applier"] = self._applier
        if recorded := recorded_of(self.machine):
            recorded.__class__ = self._recorded
        super()._check_ready_to_apply(slot)


class _ServiceWithRunner(LogService[Any]):
    _runner: ClassVar[type[Runner]] = Runner

    def _new_pipeline(self, max_command_seconds: float) -> Pipeline | None:
        pipeline = super()._new_pipeline(max_command_seconds)
        if pipeline is not None:
            pipeline._runner.__class__ = self._runner
        return pipeline


# The leader.


class _RunnerWithoutBallot(Runner):
    def begin(self, recorded: Recorded, ballot: ProposalID) -> None:
        super().begin(recorded, ProposalID(1, "any"))


class ReusesStepIDs(_ServiceWithRunner):
    """Names its steps by their numbers alone, as every other leader does."""

    _runner = _RunnerWithoutBallot


class _HastyRunner(Runner):
    def _record(self, job: Evaluate, runs: list[Run], now: float) -> None:
        for task, run in zip(job.tasks, runs, strict=False):
            call = task.cause
            step = run.step
            if step is not None and isinstance(call, ClientCall) and self._is_job_wanted:
                outcome = Outcome(call.session, call.sequence, step.verdict, step.answer)
                self._callers.answer([task.request], [outcome])
        super()._record(job, runs, now)


class AnswersAfterTheRun(_ServiceWithRunner):
    """Answers a call as soon as its command has run."""

    _runner = _HastyRunner


class _QueriesOfTheFork(ClassQueries):
    runner: Runner

    def _run(self, recorded: Recorded, queries: list[Query], now: float) -> None:
        if self.runner.chain is not None:
            recorded = copy(recorded)
            recorded.tree = self.runner.chain._fork
        super()._run(recorded, queries, now)


class QueriesTheFork(LogService[Any]):
    """Runs a leader's queries on the state that its commands see."""

    def _new_pipeline(self, max_command_seconds: float) -> Pipeline | None:
        pipeline = super()._new_pipeline(max_command_seconds)
        if pipeline is not None:
            self._requests.class_queries.__class__ = _QueriesOfTheFork
            vars(self._requests.class_queries)["runner"] = pipeline._runner
        return pipeline


# Every node.


class _ApplierWithoutBase(Applier):
    def _follows(self, base: StepID) -> bool:
        return True


class IgnoresTheBase(_ReplicaWithParts):
    """Applies a record to whatever state it finds."""

    _applier = _ApplierWithoutBase


class _PersistentApplier(Applier):
    def _apply_step(self, step: RecordStep) -> Outcome | None:
        outcome = super()._apply_step(step)
        self._has_taken_effect = True
        return outcome


class SkipsOnlyTheRefusedStep(_ReplicaWithParts):
    """Goes on with the steps that have seen the changes of a refused one."""

    _applier = _PersistentApplier


class _ApplierOfDuplicates(Applier):
    def _apply_step(self, step: RecordStep) -> Outcome | None:
        outcome = super()._apply_step(step)
        if outcome is not None and outcome.repeated:
            self._take_effect(step)
        return outcome


class AppliesEveryRun(_ReplicaWithParts):
    """Returns the first result of a request, but also applies the changes of its second run."""

    _applier = _ApplierOfDuplicates


class _ApplierOfAnyTimer(Applier):
    def _apply_timer(self, step: RecordStep, timer: DueTimer) -> Outcome | None:
        outcome = super()._apply_timer(step, timer)
        if outcome is None:
            self._take_effect(step)
        return outcome or Outcome(None, 0, Verdict.ANSWERED)


class FiresCanceledTimers(_ReplicaWithParts):
    """Applies the step of a timer that was canceled or replaced since the leader saw it."""

    _applier = _ApplierOfAnyTimer


class _ApplierWithoutFences(Applier):
    def _run_call(self, _command: bytes) -> bytes:
        self._fences = []
        return super()._run_call(_command)


class IgnoresRecordedFences(_ReplicaWithParts):
    """Applies a step although its caller has lost a lock."""

    _applier = _ApplierWithoutFences


class _RecordedWithCalls(Recorded):
    def apply(self, payload: bytes) -> bytes:
        evaluation = self.evaluator.command(self.tree.root, payload, self.context())
        self.tree.apply(evaluation.changes)
        return evaluation.result


class RunsStrayCalls(_ReplicaWithParts):
    """Runs a call that it finds among records, with its own code."""

    _recorded = _RecordedWithCalls


class _RecordedWithoutParts(Recorded):
    def snapshot(self) -> Iterator[bytes]:
        whole = copy(self)
        whole.parts = []
        return Recorded.snapshot(whole)


class SnapshotsWithoutParts(_ReplicaWithParts):
    """Leaves the first parts of an unfinished record out of its snapshots."""

    _recorded = _RecordedWithoutParts


# The boundary.


class _ServiceWithCrossing(LogService[Any]):
    _crossing_class: ClassVar[type[Crossing]] = Crossing

    def _new_pipeline(self, max_command_seconds: float) -> Pipeline | None:
        self._crossing.__class__ = self._crossing_class
        return super()._new_pipeline(max_command_seconds)


class _HastyCrossing(Crossing):
    @property
    def saved_digest(self) -> bytes:
        recorded = recorded_of(self._requests.replica.machine)
        if recorded is None or recorded.conversion is None:
            return b""
        return recorded.conversion.digest


class ReportsUnsavedDigests(_ServiceWithCrossing):
    """Reports the digest of its conversion before its snapshot is on the disk."""

    _crossing_class = _HastyCrossing


class _LoneCrossing(Crossing):
    def _seal(self, now: float) -> None:
        if self.saved_digest:
            self._propose(Seal(self.saved_digest), now)


class SealsAlone(_ServiceWithCrossing):
    """Seals its own digest, whatever the other members have."""

    _crossing_class = _LoneCrossing


class IgnoresTheSeal(Replica[Any]):
    """Goes on with a converted state that is not the quorum's."""

    def _check_ready_to_apply(self, slot: int) -> None:
        self._executor.switch.accepts_other_digest = True
        super()._check_ready_to_apply(slot)


class _ExecutorOfAnyBoundary(Executor[Any]):
    def _cross(self, boundary: Boundary, must_pause: Callable[[], bool] | None) -> bool:
        return super()._cross(replace(boundary, is_unanimous=True), must_pause)


class CrossesAnyBoundary(Replica[Any]):
    """Applies a boundary of a mere quorum, although the log has decided to keep calls."""

    def _check_ready_to_apply(self, slot: int) -> None:
        self._executor.__class__ = _ExecutorOfAnyBoundary
        super()._check_ready_to_apply(slot)
