"""Reads of many objects at once: their list, and the contents of small ones."""

from collections.abc import Iterator
from operator import attrgetter
from typing import Final

from paxos.objects._machine.keys import TRANSIENT, KeyStore
from paxos.objects._machine.queue_admin import QueueAdminStore
from paxos.objects._machine.queues import item_key
from paxos.objects._machine.state import ITEM_BYTES, ONLY, size_of
from paxos.objects._machine.structs import Exported, ObjectInfo, Stored
from paxos.state_machine._classes.application import query, validates_first

MAX_SKIPPED: Final = 20_000
"""How many names a page may skip. A dict cannot start in the middle, so later ones use a copy."""

POSITIONS: Final = 1 << 32
LABELS: Final = (1 << 31) - 1
"""A cursor is a position, plus `POSITIONS` times the label of the copy that it refers to."""


class Listing(QueueAdminStore, KeyStore):
    """Serves pages whose cost does not depend on the number of objects."""

    @validates_first()
    @query
    def catalog(self, cursor: int | None) -> tuple[int, list[ObjectInfo]]:
        """Return the cursor for the next call, and one page of objects, backward as in `page`.

        A page may be empty. The last one has the cursor 0.
        """
        label, end, names = self._names_at(cursor)
        has_overdue = next(self._overdue_candidates(), None) is not None
        page = self._page(self._sized_info(name, has_overdue=has_overdue) for name in names)
        end -= len(page)
        if not end:
            self._views.names.pop(label, None)
        return end and label * POSITIONS + end, [info for info in page if info is not None]

    def _names_at(self, cursor: int | None) -> tuple[int, int, list[str]]:
        """Return the label and the position of a cursor, and the names before it, in reverse.

        A deletion only moves names forward, so a position in a copy is also valid without it.
        """
        label, end = divmod(len(self.objects) if cursor is None else cursor, POSITIONS)
        names = self._views.names.get(label, [])
        if len(names) < end:
            if len(self.objects) - end <= MAX_SKIPPED:
                end, newest = self._names_before(end, self.objects)
                return 0, end, list(newest)
            label = self.last % LABELS + 1  # each deletion is a change, so all nodes agree
            names = self._views.copy_names(label, self.objects)
        return label, end, names[max(end - self.page_items, 0) : end][::-1]

    def _sized_info(self, name: str, *, has_overdue: bool) -> tuple[int, ObjectInfo | None]:
        stored = self.objects.get(name)
        if stored is None:
            return 0, None
        size = self.size(name, stored.kind) if has_overdue else len(stored.entries)
        return size_of(name + stored.kind, None, None), ObjectInfo(name, stored.kind, size)

    @query
    def kind_of(self, name: str) -> str | None:
        """Return the declared type of an object, or None if it does not exist."""
        stored = self.objects.get(name)
        return None if stored is None else stored.kind

    @validates_first()
    @query
    def export(self, names: list[str]) -> list[list[Exported] | None]:
        """Return the contents of the first of these objects, without ephemeral keys.

        None stands for an object that needs pages of its own, or has jobs in progress.
        """
        sizes = self.sizes.by_name
        fitting = self._page(
            (ITEM_BYTES + (sizes.get(name, 0) if self._is_small(name) else 0), name)
            for name in names[: self.page_items]
        )
        return [self._contents(name) if self._is_small(name) else None for name in fitting]

    @validates_first()
    @query
    def has_lifetimes(self, name: str, kind: str) -> bool:
        """Return whether any key of an object may be ephemeral, or have a TTL."""
        stored = self._lookup(name, kind)
        return stored is not None and self._has_lifetimes(stored)

    def _has_lifetimes(self, stored: Stored) -> bool:
        """`timers_of` cannot tell, because it lacks the timers of early versions."""
        return bool(stored.leased or self.starting or self.deadlines)

    def _is_small(self, name: str) -> bool:
        return self.sizes.by_name.get(name, 0) <= self.page_bytes

    def _contents(self, name: str) -> list[Exported] | None:
        stored = self.objects.get(name)
        if stored is None:
            return []
        if stored.kind.startswith("queue"):
            is_busy = self._takers.count(name, self.leases) > 0
            return None if is_busy else list(self._waiting_jobs(stored, name))
        if not self._has_lifetimes(stored):
            return [Exported(key, value) for key, value in stored.entries.items()]
        lifetimes = (self._lifetime(stored, name, key) for key in stored.entries)
        entries = map(Exported, stored.entries, stored.entries.values(), lifetimes)
        return [entry for entry in entries if entry.ttl != TRANSIENT]

    def _waiting_jobs(self, queue: Stored, name: str) -> Iterator[Exported]:
        for number in reversed([*self._numbers_below(queue, name, queue.end)]):
            key = item_key(number)
            if key in queue.entries:
                yield Exported(ONLY, queue.entries[key], attempts=queue.attempts.get(key, 0))
        delayed = (self._delayed_item(queue, name, key) for key in queue.delayed)
        for job in sorted(delayed, key=attrgetter("delay", "number")):
            yield Exported(ONLY, job.item, delay=job.delay, attempts=job.attempts)
