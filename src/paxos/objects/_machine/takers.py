"""An index of the leases that have taken items from each queue.

It is local to a node, and only queries use it. It may list leases that no longer have an item, so a
command that is undone does not make it wrong.
"""

from collections.abc import Mapping

from paxos.objects._machine.structs import LockLease

SPARE_ROOM = 1024
"""How many entries the index may gain, beyond one per lease, before it is discarded."""


class Takers:
    """Counts the items in progress of one queue, without visiting the leases of other clients."""

    def __init__(self) -> None:
        self._leases: dict[str, dict[int, None]] | None = None
        """The leases by queue, or None if the next query has to collect them."""

        self._room = 0
        """How many more entries may be added. Without queries, nothing else would remove them."""

    def add(self, queue: str, lease: int) -> None:
        """Record that a lease has taken an item."""
        if self._leases is None or lease in self._leases.get(queue, ()):
            return
        self._leases.setdefault(queue, {})[lease] = None
        self._room -= 1
        if self._room < 0:
            self._leases = None

    def count(self, queue: str, leases: Mapping[int, LockLease]) -> int:
        """Return how many items of this queue are taken. `leases` must be all that exist."""
        if self._leases is None:
            self._leases = _by_queue(leases)
            self._room = len(leases) + SPARE_ROOM
        total = 0
        takers = self._leases.get(queue, {})
        for lease in [*takers]:
            items = leases[lease].taken.values() if lease in leases else ()
            taken_count = sum(item.queue == queue for item in items)
            total += taken_count
            if not taken_count:
                del takers[lease]
                self._room += 1
        if not takers:
            self._leases.pop(queue, None)
        return total


def _by_queue(leases: Mapping[int, LockLease]) -> dict[str, dict[int, None]]:
    takers: dict[str, dict[int, None]] = {}
    for number, lease in leases.items():
        for item in lease.taken.values():
            if item.queue is not None:
                takers.setdefault(item.queue, {})[number] = None
    return takers
