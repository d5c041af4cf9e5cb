"""Running totals of the memory that keys and queue items take.

They are local to a node, and no command reads them, so they never affect the replicated state.
The overheads are those of 64-bit CPython: `benchmarks/full_cluster.py` checks them.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from paxos.objects._machine.structs import LockLease, Stored, Taken
from paxos.state_machine._classic.journal import Journal

ENTRY_BYTES: Final = 150
"""The headers of a key and its value, and their place in a dict."""

TAKEN_BYTES: Final = 500
"""The struct of a taken item, and its claim."""

LARGE_BYTES: Final = 64 << 10
"""Smaller objects are never listed among the largest, so that listing need not visit them."""


class Sizes:
    """The bytes of each object's entries and delayed items, and of all taken items."""

    def __init__(self, journal: Journal) -> None:
        self.total = 0
        self.loaded = 0
        self.loaded_changes = 0
        """The total and the `change_bytes` of the snapshot that the objects were restored from."""

        self.by_name: dict[str, int] = {}
        self.large: dict[str, None] = {}
        """The objects that have reached `LARGE_BYTES` since they were last empty."""

        self.queues: dict[str, None] = {}
        """The names of all queues, so that their metrics visit no other object."""

        self._journal = journal
        journal.untrack(self.by_name)

    def count(self, objects: Mapping[str, Stored], leases: Iterable[LockLease]) -> None:
        """Add a whole state, which was loaded from a snapshot."""
        for name, stored in objects.items():
            if stored.kind.startswith("queue"):
                self.queues[name] = None
            entries = stored.entries
            contents = sum(map(len, entries)) + sum(map(len, entries.values()))
            self._change(name, contents + ENTRY_BYTES * len(entries), is_final=True)
            for key, (item, _) in stored.delayed.items():
                self.replace(name, key, None, item)
        for lease in leases:
            for taken in lease.taken.values():
                self.take(taken)
        self.loaded = self.total

    def replace(self, name: str | None, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Record the change of an entry or a delayed item. None means that the key is missing."""
        if old is None:
            if new is not None:
                self._change(name, ENTRY_BYTES + len(key) + len(new))
        elif new is None:
            self._change(name, -ENTRY_BYTES - len(key) - len(old))
        elif len(new) != len(old):
            self._change(name, len(new) - len(old))

    def delete(self, name: str) -> None:
        """Record that an object was deleted."""
        self._change(name, -self.by_name.get(name, 0))
        if name in self.queues:
            self.set_queue(name, exists=False)

    def set_queue(self, name: str, exists: bool, is_final: bool = False) -> None:
        """Record that a queue was created or deleted."""
        if self._journal.is_open and not is_final:
            self._journal.undo.append((Sizes.set_queue, self, name, not exists, True))
        if exists:
            self.queues[name] = None
        else:
            self.queues.pop(name, None)

    def take(self, taken: Taken) -> None:
        """Record that a lease holds an item."""
        self._change(None, TAKEN_BYTES + len(taken.item))

    def release(self, taken: Taken) -> None:
        """Record that a lease no longer holds an item."""
        self._change(None, -TAKEN_BYTES - len(taken.item))

    def replace_call(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Record the change of a timer's command, which belongs to no object."""
        self.replace(None, key, old, new)

    def _change(self, name: str | None, growth: int, is_final: bool = False) -> None:
        if self._journal.is_open and not is_final:
            self._journal.undo.append((Sizes._change, self, name, -growth, True))
        self.total += growth
        if name is None:
            return
        size = self.by_name[name] = self.by_name.get(name, 0) + growth
        if size >= LARGE_BYTES:
            self.large[name] = None
        elif not size:
            del self.by_name[name]
            self.large.pop(name, None)
