"""The replicated state of all objects of a log: a typed state machine like any other.

Keys and values are bytes here, because only clients know their types. Each call names the type that
its program declares. So two programs that disagree get an error instead of each other's bytes.
"""

from typing import Any, ClassVar

from msgspec.msgpack import decode

from paxos.engine.long_poll import Topic, Topics
from paxos.objects._machine.leases import LONGEST_TICK, QUEUE, LeaseStore, line_of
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


class Objects(LeaseStore, Topics):
    """Dicts, counters, sets, queues and locks, by name.

    Commands with `since` need all nodes to know that version. The first use activates it.
    """

    version: ClassVar[int] = 3

    def topics_of(self, query: bytes) -> list[Topic] | None:
        """Return the lease or the names on which a waiting query depends."""
        call: list[Any] = decode(query)
        if call[0] in {"tokens", "line"}:
            return call[1:]
        names: list[Topic] = [watched[0] for watched in call[1]] if call[0] == "news" else []
        # A watcher of a missing object moves on with the changes of all others.
        return names if names and all(name in self.objects for name in names) else None

    def take_touched(self) -> list[Topic] | None:
        """Return the leases and names that commands have changed since the previous call."""
        return self._touched.take()

    def begin_anew(self, position: int) -> None:
        """End all leases with all that depends on them, and count all changes as dropped.

        Tokens and numbers of changes go on from `position`, so that none of the lost log's returns.
        """
        self.locks.clear()  # first, so that nobody is next in line
        taken = [each for lease in self.leases.values() for each in lease.taken.values()]
        for each in sorted(taken, key=lambda it: it.token, reverse=True):
            self._put_back(each)
        for lease in self.leases.values():
            lease.taken.clear()
        self._end(*self.leases)
        while self.ended:
            self._remove_keys(self.max_removed)
        self.changes.clear()
        self.change_bytes = 0
        self.last, self.token = max(self.last, position), max(self.token, position)
        for stored in self.objects.values():
            stored.changed = stored.dropped = self.last
