"""Procedures that span several disk tasks, written as generators so that they need no I/O."""

from collections.abc import Generator
from typing import Any, TypeAlias

from paxos._engine.events import AnyTask, JobDone, Note, Outputs
from paxos.codec._decision import MalformedError
from paxos.state_machine._replica.snapshots import SnapshotError
from paxos.store._task_results import TaskRefusedError

Steps: TypeAlias = Generator[AnyTask | None, Any]
"""A procedure as a generator: it yields a task to receive its result, or yields None to wait."""

REFUSALS = (TaskRefusedError, SnapshotError, MalformedError)
"""Errors that abort a procedure without stopping the node."""


class Procedures:
    """Submits tasks to the disk, and resumes the procedures that wait for their results."""

    def __init__(self, out: Outputs) -> None:
        self.out = out
        self._waiting: dict[int, tuple[AnyTask, Steps]] = {}
        """The procedures, by the ID of the task that they wait for."""

    def step(self, procedure: Steps, given: object = None, error: Exception | None = None) -> None:
        """Resume a procedure with the result or error that it was waiting for."""
        try:
            task = procedure.send(given) if error is None else procedure.throw(error)
        except (StopIteration, *REFUSALS):
            return
        if task is not None:
            self._waiting[id(task)] = task, procedure
            self.out.jobs.append(task)

    def task_done(self, done: JobDone) -> None:
        """Resume the procedure that submitted this task. Raises errors that must stop the node."""
        if done.error is not None:
            if not isinstance(done.error, REFUSALS):
                raise done.error
            self.out.notes.append(Note(f"failed a background job: {done.error}", done.error))
        if id(done.job) in self._waiting:
            _, procedure = self._waiting.pop(id(done.job))
            self.step(procedure, done.result, done.error)
