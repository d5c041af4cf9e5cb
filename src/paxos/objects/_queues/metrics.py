"""Selects the queues whose lengths a node exports."""

import asyncio
from collections.abc import Callable, Iterator
from heapq import nlargest
from typing import Final

from paxos.objects.machine import Objects
from paxos.runtime._queue_lengths import QueueLengths

MAX_QUEUES: Final = 200
"""This bounds the number of series."""

_MAX_NAME_LENGTH: Final = 256
_OBJECTS_PER_STEP: Final = 500


async def longest_queues(current: Callable[[], Objects]) -> QueueLengths:
    """Count the jobs of the longest queues, in steps. Among equals, the oldest queues are kept.

    Args:
        current: Returns the objects, which a snapshot can replace between two steps.
    """
    names = list(current().objects)
    longest: list[tuple[str, dict[str, int]]] = []
    total = 0
    for start in range(0, len(names), _OBJECTS_PER_STEP):
        for name, jobs in _count_jobs(current(), names[start : start + _OBJECTS_PER_STEP]):
            total += 1
            if len(name) <= _MAX_NAME_LENGTH:
                longest.append((name, jobs))
        longest = nlargest(MAX_QUEUES, longest, key=lambda queue: sum(queue[1].values()))
        await asyncio.sleep(0)
    return QueueLengths(dict(longest), omitted=total - len(longest))


def _count_jobs(machine: Objects, names: list[str]) -> Iterator[tuple[str, dict[str, int]]]:
    for name in names:
        stored = machine.objects.get(name)
        if stored is not None and stored.kind.startswith("queue"):
            stats = machine.stats(name, stored.kind)
            jobs = {
                "ready": stats.ready,
                "delayed": stats.delayed,
                "in_progress": stats.in_progress,
            }
            yield name, jobs
