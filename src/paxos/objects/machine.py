"""The replicated state of all objects of a log: a typed state machine like any other.

Keys and values are bytes here, because only clients know their types. Each call names the type that
its program declares. So two programs that disagree get an error instead of each other's bytes.
"""

from typing import ClassVar

from paxos.objects._machine.leases import LONGEST_TICK, QUEUE, Leases, line_of
from paxos.objects._machine.store import (
    ITEM_BYTES,
    LARGEST,
    MAX_CHANGE_BYTES,
    MAX_CHANGES,
    MAX_SEARCHED,
    ONLY,
    PAGE_BYTES,
    digest_of,
)

__all__ = [
    "ITEM_BYTES",
    "LARGEST",
    "LONGEST_TICK",
    "MAX_CHANGES",
    "MAX_CHANGE_BYTES",
    "MAX_SEARCHED",
    "ONLY",
    "PAGE_BYTES",
    "QUEUE",
    "Objects",
    "digest_of",
    "line_of",
]


class Objects(Leases):
    """Dicts, counters, sets, queues and locks, by name.

    Commands with `since` need all nodes to know that version. The first use activates it.
    """

    version: ClassVar[int] = 3

    def begin_anew(self, position: int) -> None:
        """End all leases with all that depends on them, and count all changes as dropped.

        Tokens and numbers of changes go on from `position`, so that none of the lost log's returns.
        """
        self.locks.clear()  # first, so that nobody is next in line
        taken = [each for lease in self.leases.values() for each in lease.taken.values()]
        for each in sorted(taken, key=lambda it: it.token, reverse=True):
            self._put_back(each)
        for number, lease in list(self.leases.items()):
            lease.taken.clear()
            self._end(number)
        self.changes.clear()
        self.change_bytes = 0
        self.last, self.token = max(self.last, position), max(self.token, position)
        for stored in self.objects.values():
            stored.changed = stored.dropped = self.last
