"""Tasks that span several disk jobs, written as generators so that they need no I/O."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeAlias

from paxos.codec.decision import MalformedError
from paxos.engine.events import AnyJob, JobDone, Note, Outbox
from paxos.state_machine.snapshots import SnapshotError
from paxos.store.disk_tasks import (
    JobRefusedError,
)

Steps: TypeAlias = Generator[AnyJob | None, Any, None]
"""A task as a generator: it yields a job to receive its result, or yields None to wait."""

REFUSALS = (JobRefusedError, SnapshotError, MalformedError)
"""Errors that abort a task without stopping the node."""


class Tasks:
    """Submits jobs to the disk, and resumes the tasks that wait for their results."""

    def __init__(self, out: Outbox) -> None:
        self.out = out
        self._waiting: dict[int, tuple[AnyJob, Steps]] = {}
        """The tasks, by the ID of the job that they wait for."""

    def step(self, task: Steps, given: object = None, error: Exception | None = None) -> None:
        """Resume a task with the result or error that it was waiting for."""
        try:
            job = task.send(given) if error is None else task.throw(error)
        except (StopIteration, *REFUSALS):
            return
        if job is not None:
            self._waiting[id(job)] = job, task
            self.out.jobs.append(job)

    def job_done(self, done: JobDone) -> None:
        """Resume the task that submitted this job. Raises errors that must stop the node."""
        if done.error is not None:
            if not isinstance(done.error, REFUSALS):
                raise done.error
            self.out.notes.append(Note(f"failed a background job: {done.error}", done.error))
        if id(done.job) in self._waiting:
            _, task = self._waiting.pop(id(done.job))
            self.step(task, done.result, done.error)
