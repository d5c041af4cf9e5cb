"""Runs the jobs that have the user's code. A real node gives each a thread."""

import threading
from random import Random
from typing import TypeAlias

from paxos._engine.calls.query_job import RunQueries
from paxos._engine.once.evaluate import Evaluate
from paxos.proof.scenario.trace import AtNode

UserJob: TypeAlias = Evaluate | RunQueries

ABANDONED = "abandoned"
"""The thread of the latest job that has run out of time. It may still end."""


class _Draws(threading.local):
    """What a simulated class uses in place of `uuid4` or the clock. A call sees no `ContextVar`."""

    source: Random | None = None
    """Only a job has one."""


DRAWS = _Draws()


class CodeBegan(AtNode, gc=True):
    """A node has started a job, which waits for `compute` or `stall`."""

    job: UserJob


def thread_of(job: UserJob) -> str:
    """Return the name that scenarios have for the thread of a job that is not abandoned."""
    return "queries" if job.is_query else "commands"


def size_of(job: UserJob) -> int:
    """Return how many commands or queries a job has."""
    return len(job.tasks if isinstance(job, Evaluate) else job.queries)


def perform_job(job: UserJob, count: int, seed: str) -> bool:
    """Run up to `count` calls of a job. Return whether it would have gone on with another."""
    ended = 0

    def must_stop() -> bool:
        nonlocal ended
        ended += 1
        return ended >= count

    if count:
        DRAWS.source = Random(seed)  # noqa: S311 - it must be reproducible
        try:
            job.perform(must_stop)
        finally:
            DRAWS.source = None
    return ended == count < size_of(job)
