"""Runs the leader's tasks, one job at a time, and follows their records through the log."""

from collections import deque
from itertools import compress
from operator import attrgetter, not_
from typing import Final, Protocol

from paxos._engine.events import Abandon, Client, Note, Outputs
from paxos._engine.once.bug_log import BugLog
from paxos._engine.once.chain import Chain, Proposed
from paxos._engine.once.evaluate import OUT_OF_MEMORY, Evaluate, Run, Task, failed_run
from paxos._engine.reports.calls import CallStats
from paxos.errors import MisuseError
from paxos.messages import NO_PROPOSAL, ProposalID
from paxos.state_machine._calls.sessions import Outcome, RecordPart, StepID, Verdict
from paxos.state_machine._errors import MachineError, words
from paxos.state_machine._inspection.logged_calls import name_of_call
from paxos.state_machine._once.applier import StepOutcomes
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._once.records import Migration, NewCluster, RecordStep, step_after
from paxos.timing import NEVER

OVERTIME: Final = 0.1
"""Seconds between two looks at an overdue job that is between two commands."""

_command_of: Final = attrgetter("command")
_request_of: Final = attrgetter("request")


class Callers(Protocol):
    """Those who wait for the tasks."""

    def client_of(self, task: Task) -> Client:
        """Return a client that waits for a task, or None."""

    def answer(self, requests: list[bytes], outcomes: list[Outcome]) -> None:
        """Reply with the outcomes that the log has given these requests."""

    def refuse(self, task: Task, error: BaseException | None) -> None:
        """Reply that a task was not recorded, because of this error, or else for lack of room."""


class Runner:
    """The worker thread has at most one job, even across a change of the leader."""

    def __init__(
        self, callers: Callers, out: Outputs, time_limit: float, part_bytes: int, stats: CallStats
    ) -> None:
        """`time_limit` is in seconds. `part_bytes` is the size of a record's parts."""
        self.waiting = deque[Task]()
        """The tasks that have yet to run, in order."""

        self.chain: Chain | None = None
        self.job: Evaluate | None = None
        self.due = NEVER
        """When the job is overdue."""

        self.migration: Task | None = None
        """The task of the job, if that is a `@migration` or the scripts of an activation."""

        self.started_at = 0.0
        """When the latest migration began."""

        self._callers = callers
        self._out = out
        self._time_limit = time_limit
        self._part_bytes = part_bytes
        self._stats = stats
        self._bugs = BugLog(out)
        self._ballot = NO_PROPOSAL
        self._next_number = 0
        """The number of the next step. With the ballot, which no node reuses, it is unique."""

        self._is_job_wanted = False
        """False if the job runs on the fork of a chain that has ended."""

    @property
    def is_busy(self) -> bool:
        """Whether a task is running, or its record is in flight."""
        return self.job is not None or bool(self.chain and self.chain.records)

    @property
    def has_proposed_migration(self) -> bool:
        """Whether the record of a migration is in flight. No other record then is."""
        records = () if self.chain is None else self.chain.records
        return any(isinstance(each.steps[0].cause, Migration) for each in records)

    def begin(self, recorded: Recorded, ballot: ProposalID) -> None:
        """Start a chain on the present state."""
        self.chain = Chain(recorded, self._part_bytes)
        self._ballot = ballot

    def start_job(self, job: Evaluate, now: float) -> None:
        """Have the world run a job of the present chain."""
        self.job = job
        self._is_job_wanted = True
        self._out.jobs.append(job)
        task = job.tasks[0]
        if task.migration_seconds:
            job.time_limit = task.migration_seconds
            self.due = now + task.migration_seconds
            text = f"running the migration {name_of_task(task)}, for which commands wait"
            self._out.notes.append(Note(text))
        elif isinstance(task.cause, Migration):
            self.due = NEVER
        else:
            self.due = now + self._time_limit
            return
        self.migration = task
        self.started_at = now

    def end_job(self, job: Evaluate, now: float) -> None:
        """Record the runs of a job that has ended. Raises `MachineError` to stop the node."""
        if job is self.job:  # otherwise, it was abandoned
            self._record(job, job.runs, now)

    def abandon_job(self, now: float) -> None:
        """Fail the command that has run out of time. Its thread may still be running."""
        task = self.migration
        if task is not None:
            reason = f"it has run for more than {task.migration_seconds:g} s. Raise its max_seconds"
            self.abandon_migration(reason, now)
            return
        job = self.job
        index = None if job is None else job.running
        if job is None or index is None:
            self.due = now + OVERTIME
            return
        name = name_of_task(job.tasks[index])
        error = MisuseError(
            f"{name} has run for more than {self._time_limit:g} s, and was undone: "
            "do less work in one command, or raise max_command_seconds under [limits] in "
            "cluster.toml"
        )
        self._abandon(job, index, error, now)

    def abandon_migration(self, reason: str, now: float) -> None:
        """Fail the running `@migration`. If it has yet to begin, a later call must do that."""
        job = self.job
        if job is None or job.running is None:
            self.due = now + OVERTIME
            return
        error = MisuseError(f"the migration {name_of_task(job.tasks[0])} was undone: {reason}")
        self._abandon(job, 0, error, now)

    def on_low_memory(self, job: Evaluate, now: float) -> None:
        """Fail the running command. Scripts go on, as they do without a time limit."""
        index = job.running
        if job is self.job and index is not None and self.due != NEVER:
            self._abandon(job, index, MemoryError(OUT_OF_MEMORY), now)

    def _abandon(self, job: Evaluate, index: int, error: Exception, now: float) -> None:
        self._out.jobs.append(Abandon(job))
        if self.chain is not None and self._is_job_wanted:
            self.chain.close()
        self._record(job, [*job.runs[:index], failed_run(job.tasks[index], error)], now)

    def _record(self, job: Evaluate, runs: list[Run], now: float) -> None:
        self.job = None
        self.migration = None
        self.due = NEVER
        chain = self.chain
        if chain is None or not self._is_job_wanted:
            return
        if len(runs) < len(job.tasks):
            chain.is_closed |= job.is_fork_lost
            self._run_next(job.tasks[len(runs) :])
        tasks: list[Task] = []
        steps: list[RecordStep] = []
        self._stats.add_runs(list(map(_command_of, job.tasks[: len(runs)])), job.starts)
        for task, run in zip(job.tasks, runs, strict=False):
            if run.error is not None:
                self._stats.of(task.command).add_error(run.error)
                self._report(task, run.error, now)
            if run.step is None:
                self._callers.refuse(task, run.error)
                continue
            task.was_proposed = True
            tasks.append(task)
            steps.append(run.step)
        if steps:
            first = StepID(self._ballot.number, self._ballot.node_id, self._next_number)
            self._next_number += len(steps)
            chain.add(Proposed(first, step_after(first, len(steps) - 1), tasks, steps))

    def _report(self, task: Task, error: BaseException, now: float) -> None:
        if isinstance(error, MachineError):
            raise MachineError(
                f"{name_of_task(task)}: {words(error)}. This node is stopping, and the next leader "
                "runs the call. Fix the cause, and restart it"
            ) from error
        self._bugs.record(name_of_task(task), error, self._callers.client_of(task), now)

    def on_part(self, part: RecordPart, outcomes: StepOutcomes) -> None:
        """Answer the callers of a record that was applied, and run its void steps again."""
        chain = self.chain
        proposed = None if chain is None else chain.applied(part)
        if chain is None or proposed is None:
            return
        requests = [*map(_request_of, compress(proposed.tasks, outcomes))]
        answers = [
            _whole(outcome, step) if outcome.verdict is Verdict.TOO_LARGE else outcome
            for step, outcome in zip(proposed.steps, outcomes, strict=False)
            if outcome is not None
        ]
        self._callers.answer(requests, answers)
        void = [*compress(proposed.tasks, map(not_, outcomes))]
        if chain.recorded.last != proposed.last:
            void += proposed.tasks[len(outcomes) :]
            self.start_over()
        if void:
            self._run_next(void)

    def start_over(self) -> None:
        """End the chain, and run all its tasks again."""
        if self.job is not None and self._is_job_wanted:
            self._run_next(self.job.tasks)
        self._is_job_wanted = False
        if self.chain is not None:
            self.chain.close()
            while self.chain.records:
                self._run_next(self.chain.records.pop().tasks)
        self.chain = None

    def _run_next(self, tasks: list[Task]) -> None:
        """Put calls first in line. A timer stays due, and so gets a new task, behind the calls."""
        self.waiting.extendleft(task for task in reversed(tasks) if task.request)


def _whole(outcome: Outcome, step: RecordStep) -> Outcome:
    """Restore a result that is too large to cache, so that it is sent once."""
    if outcome.repeated:
        return outcome
    return Outcome(outcome.session, outcome.sequence, Verdict.ANSWERED, step.answer)


def name_of_task(task: Task) -> str:
    """Return what messages call a task."""
    if isinstance(task.cause, Migration):
        return f"migration {task.cause.last}"
    return "on_new_cluster" if isinstance(task.cause, NewCluster) else name_of_call(task.command)
