"""The queue lengths that a node exports. The objects, which are a higher layer, supply them."""

from typing import NamedTuple


class QueueLengths(NamedTuple):
    """The longest queues of a replica."""

    jobs: dict[str, dict[str, int]]
    """The number of jobs, by queue and state."""

    omitted: int
    """How many other queues there are."""


async def no_queues() -> QueueLengths:
    """Return the lengths for a node without shared objects."""
    return QueueLengths({}, omitted=0)
