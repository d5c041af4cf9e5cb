"""The job that runs commands on the leader's fork of the state. A world runs it on a thread."""

from collections.abc import Callable
from datetime import timedelta
from typing import Final, override

from msgspec import Struct

from paxos._engine.events import CodeJob
from paxos._engine.pacing.budget import Clock, stopped_clock
from paxos.errors import MisuseError
from paxos.state_machine._calls.error_outcomes import outcome_of_error
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._database.rows import Rows
from paxos.state_machine._declarations.effects import EPOCH, CancelTimer, Effect, PutJob, SetTimer
from paxos.state_machine._errors import MachineError
from paxos.state_machine._evaluation.evaluator import Context, Evaluation, Evaluator
from paxos.state_machine._evaluation.limits import release_memory, size_of_effect
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._once.host import Surroundings
from paxos.state_machine._once.records import (
    PART_BYTES,
    Cause,
    ClientCall,
    DueTimer,
    JobPut,
    NewCluster,
    RecordStep,
    StoredEffect,
    TimerCanceled,
    TimerSet,
)
from paxos.state_machine._operator.calls import COMMAND_HEADS
from paxos.state_machine._operator.running import run_correction
from paxos.state_machine._replica.tracing import RunningCall, Tracer
from paxos.state_machine._tree.tree import Tree

MAX_JOB_BYTES: Final = PART_BYTES // 2
"""A job ends once its steps are this large, so that most records fit into one part."""

OUT_OF_MEMORY: Final = (
    "the command has used up the leader's memory, and was undone: look for an endless loop, or do "
    "less work in one command"
)

_ANSWERED: Final = Verdict.ANSWERED


class Task(Struct, gc=False):
    """A command that has to run."""

    cause: Cause
    command: bytes
    request: bytes = b""
    """The request by which its clients wait, if it has any."""

    was_proposed: bool = False
    """Whether an earlier run is in the log, or on its way there."""

    migration_seconds: float = 0.0
    """The time limit of a `@migration`, which is the only task of its job and of its record."""


class Run(Struct, frozen=True):
    """What has become of a task."""

    step: RecordStep | None
    """None if it is not recorded: it would grow a full cluster, or the node cannot go on."""

    error: BaseException | None = None


class Conditions(Struct, frozen=True):
    """What the commands of a job run under."""

    active_version: int
    unix_time: int
    """In milliseconds."""

    surroundings: Surroundings
    is_full: bool
    room: float
    """The job ends once the state has grown by this many bytes, so that the quota decides again."""

    slot: int
    """The first one that the leader has not applied."""

    format_level: int
    tracer: Tracer | None
    rows: Rows | None = None
    clock: Clock = stopped_clock
    """Measures how long each command runs."""


class Evaluate(CodeJob):
    """Runs tasks in order. Only its own thread may touch the fork and the evaluator meanwhile."""

    def __init__(
        self, fork: Tree, evaluator: Evaluator, tasks: list[Task], conditions: Conditions
    ) -> None:
        self.tasks = tasks
        self.conditions = conditions
        self.runs: list[Run] = []
        """One for each of the first tasks. A job may end before it has run them all."""

        self.starts: list[float] = []
        """When each of those began, and when the last one ended."""

        self.running: int | None = None
        """The index of the task whose command is running right now."""

        self.growth = 0
        """About how many bytes the steps add to the state."""

        self.is_fork_lost = False
        """Whether the job has ended because its chain cannot go on."""

        self._fork = fork
        self._evaluator = evaluator
        self._bytes = 0

    @override
    def perform(self, must_stop: Callable[[], bool]) -> None:
        conditions = self.conditions
        now = EPOCH + timedelta(milliseconds=conditions.unix_time)
        context = Context(
            conditions.active_version,
            now,
            self._check_effect,
            conditions.rows,
            conditions.format_level,
            conditions.surroundings.names if conditions.format_level >= LEVEL_2 else None,
        )
        self.starts.append(conditions.clock())
        for index, task in enumerate(self.tasks):
            self.running = index
            run = self._run(task, index, context)
            self.starts.append(conditions.clock())
            self.running = None
            if self.is_fork_lost:
                return
            self.runs.append(run)
            if run.step is None:
                if run.error is not None:
                    return
            else:
                self._fork.apply(run.step.changes)
            if self._bytes >= MAX_JOB_BYTES or self.growth >= conditions.room or must_stop():
                return

    def _run(self, task: Task, index: int, context: Context) -> Run:
        tracer = self.conditions.tracer
        if tracer is None:
            return self._run_of(task, self._evaluate(task, context))
        return self._run_of(task, self._evaluate_traced(tracer, index, context))

    def _evaluate(self, task: Task, context: Context) -> Evaluation:
        if isinstance(task.cause, NewCluster):
            return self._evaluator.new_cluster(self._fork.root, task.cause.position, context)
        if task.command.startswith(COMMAND_HEADS) and isinstance(task.cause, ClientCall):
            return run_correction(self._evaluator, self._fork.root, task.command, context)
        return self._evaluator.command(self._fork.root, task.command, context)

    def _evaluate_traced(self, tracer: Tracer, index: int, context: Context) -> Evaluation:
        """Let the tracer name the call if it ends the process, as the log will not have it."""
        task = self.tasks[index]
        evaluations: list[Evaluation] = []

        def run(_command: bytes) -> bytes:
            evaluations.append(self._evaluate(task, context))
            return evaluations[0].result

        is_timer = isinstance(task.cause, DueTimer)
        tracer(RunningCall(self.conditions.slot, index, is_timer, task.command), run)
        return evaluations[0]

    def _run_of(self, task: Task, evaluation: Evaluation) -> Run:
        changes = evaluation.changes
        result = evaluation.result
        error = evaluation.error
        growth = evaluation.growth
        if error is not None:
            release_memory(error)
            if type(error) is MemoryError and not error.args:
                error.args = (OUT_OF_MEMORY,)
            if not _may_record(task, error):
                return Run(None, error)
        effects: tuple[StoredEffect, ...] = ()
        if evaluation.effects:
            effects = tuple(map(self._stored, evaluation.effects))
            effect_bytes = sum(map(size_of_effect, evaluation.effects))
            growth += effect_bytes
            self._bytes += effect_bytes
        if self.conditions.is_full and growth > 0 and _needs_room(task, evaluation):
            return Run(None)
        self.growth += growth
        self._bytes += len(changes) + len(result)
        if error is None:
            return Run(RecordStep(task.cause, _ANSWERED, result, changes, effects))
        verdict, message, details = outcome_of_error(error)
        return Run(RecordStep(task.cause, verdict, message, changes, effects, details), error)

    def _check_effect(self, effect: Effect) -> None:
        if reason := self.conditions.surroundings.obstacles.get(effect.attribute):
            raise MisuseError(reason)

    def _stored(self, effect: Effect) -> StoredEffect:
        name = self.conditions.surroundings.names[effect.attribute]
        match effect:
            case SetTimer(_, key, delay_ms, call):
                return TimerSet(name, key, delay_ms, call)
            case CancelTimer(_, key):
                return TimerCanceled(name, key)
            case PutJob(attribute, job):
                queue = self.conditions.surroundings.queues[attribute]
                return JobPut(name, queue.kind, queue.stored_form(job))


def failed_run(task: Task, error: BaseException) -> Run:
    """Return the run of a task that fails with this error, and changes nothing."""
    if not _may_record(task, error):
        return Run(None, error)
    verdict, message, details = outcome_of_error(error)
    return Run(RecordStep(task.cause, verdict, message, details=details), error)


def _needs_room(task: Task, evaluation: Evaluation) -> bool:
    """Whether a full cluster refuses a task that would grow it."""
    return evaluation.adds_data is not False and isinstance(task.cause, ClientCall)


def _may_record(task: Task, error: BaseException) -> bool:
    """Whether a failure is final. Otherwise, other code or another node must run the task."""
    return not isinstance(error, MachineError) and isinstance(task.cause, (ClientCall, DueTimer))
