"""The queue lengths that a node exports."""

import asyncio
from heapq import nlargest
from typing import Any, Final, NamedTuple

from paxos.state_machine._calls.combined import Combined
from paxos.state_machine._replica.replica import Replica

MAX_QUEUES: Final = 200
"""This bounds the number of series."""

_MAX_NAME_LENGTH: Final = 256
_QUEUES_PER_STEP: Final = 500


class QueueLengths(NamedTuple):
    """The longest queues of a replica."""

    jobs: dict[str, dict[str, int]]
    """The number of jobs, by queue and state."""

    omitted: int
    """How many other queues there are."""


async def longest_queues(replica: Replica[Any]) -> QueueLengths:
    """Count the jobs of the longest queues, in steps. Among equals, the oldest are kept."""
    if not isinstance(replica.machine, Combined):
        return QueueLengths({}, omitted=0)
    names = replica.machine.queue_names()
    longest: list[tuple[str, dict[str, int]]] = []
    total = 0
    for start in range(0, len(names), _QUEUES_PER_STEP):
        machine: Combined = replica.machine  # a snapshot can replace it between two steps
        for name, jobs in machine.count_jobs(names[start : start + _QUEUES_PER_STEP]):
            total += 1
            if len(name) <= _MAX_NAME_LENGTH:
                longest.append((name, jobs))
        longest = nlargest(MAX_QUEUES, longest, key=lambda queue: sum(queue[1].values()))
        await asyncio.sleep(0)
    return QueueLengths(dict(longest), omitted=total - len(longest))
