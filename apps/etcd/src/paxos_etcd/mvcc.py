"""Ordered keys with their history: multi-version concurrency control, without I/O.

Records are immutable, so a reader can take its time, and a snapshot is two shallow copies.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from typing import NamedTuple, TypeAlias

RECORD_OVERHEAD = 256
"""The approximate memory of a record besides its key and value, in bytes."""

Position: TypeAlias = tuple[int, int]
"""The moment just before this revision and step."""


class Record(NamedTuple):
    """One change of a key. Records sort in the order of the changes."""

    mod_revision: int
    step: int
    """Which operation of the transaction made the change."""

    key: bytes
    create_revision: int = 0
    version: int = 0
    """0 marks a deletion."""

    value: bytes = b""
    lease: int = 0

    @property
    def size(self) -> int:
        """What the record counts toward the quota, in bytes."""
        return len(self.key) + len(self.value) + RECORD_OVERHEAD


class KeyRange(NamedTuple):
    """The keys from `start` up to, but not including, `end`. None is no upper bound."""

    start: bytes
    end: bytes | None

    @classmethod
    def of(cls, key: bytes, range_end: bytes) -> KeyRange:
        """Interpret the `key` and `range_end` of a request."""
        if range_end == b"\0":  # all keys from this one on
            return cls(key, None)
        if not range_end:  # only this key
            return cls(key, key + b"\0")
        return cls(key, range_end)

    def covers(self, key: bytes) -> bool:
        """Whether the key is in this range."""
        return self.start <= key and (self.end is None or key < self.end)

    @property
    def is_single_key(self) -> bool:
        """Whether no key but `start` fits into this range."""
        return self.end == self.start + b"\0"


def after(revision: int) -> Position:
    """Return the position that sees all of this revision, and nothing later."""
    return revision + 1, 0


class KeySpace:
    """All keys, and every change since revision `oldest`."""

    def __init__(self, oldest: int = 1, records: Iterable[Record] = ()) -> None:
        """Start empty, or from the `records` of another key space."""
        self.oldest = oldest
        self.size = 0
        """The total size of all records, in bytes."""

        self.live_size = 0
        """The part of `size` that the current keys take, and that no compaction frees."""

        self.live_count = 0
        self._history: list[Record] = []
        """Every change since `oldest`, in order."""

        self._base: dict[bytes, Record] = {}
        """For each key that existed before `oldest`, its record at that time."""

        self._versions: dict[bytes, list[Record]] = {}
        """For each key, all of its records, oldest first."""

        for record in records:
            self._add(record)
        self._keys = sorted(self._versions)

    def records(self) -> list[Record]:
        """Return everything, in the order that the constructor expects."""
        return [*self._base.values(), *self._history]

    @property
    def newest(self) -> Record | None:
        """The last change in the history."""
        return self._history[-1] if self._history else None

    def append(self, record: Record) -> None:
        """Record a change that is later than all others, or a key from before `oldest`."""
        if record.key not in self._versions:
            insort(self._keys, record.key)
        self._add(record)

    def _add(self, record: Record) -> None:
        if record.mod_revision < self.oldest:
            self._base[record.key] = record
        else:
            self._history.append(record)
        versions = self._versions.setdefault(record.key, [])
        if versions and versions[-1].version:
            self.live_size -= versions[-1].size
            self.live_count -= 1
        if record.version:
            self.live_size += record.size
            self.live_count += 1
        versions.append(record)
        self.size += record.size

    def get(self, key: bytes, at: Position | None = None) -> Record | None:
        """Return the key's record at a position (by default, now), or None if it is absent."""
        versions = self._versions.get(key)
        if versions is None:
            return None
        if at is None or versions[-1] < at:
            record = versions[-1]
        else:
            earlier_count = bisect_left(versions, at)
            if not earlier_count:
                return None
            record = versions[earlier_count - 1]
        return record if record.version else None

    def keys(self, keys: KeyRange, limit: int | None = None) -> list[bytes]:
        """Return the keys in a range that have any record, even a deletion."""
        first = bisect_left(self._keys, keys.start)
        last = len(self._keys) if keys.end is None else bisect_left(self._keys, keys.end, first)
        if limit is not None:
            last = min(last, first + limit)
        return self._keys[first:last]

    def live(self, keys: KeyRange) -> list[Record]:
        """Return the current records in a range, sorted by key."""
        return self._existing(self.keys(keys), None)

    def _existing(self, keys: list[bytes], at: Position | None) -> list[Record]:
        """Return the records of those of these keys that exist at a position."""
        records: list[Record] = []
        for key in keys:
            record = self.get(key, at)
            if record is not None:
                records.append(record)
        return records

    def scan(self, keys: KeyRange, at: Position, step: int) -> Iterator[list[Record]]:
        """Yield the records in a range at a position, visiting `step` keys at a time.

        The key space may change between two steps. The result is right while `at[0] > oldest`.
        """
        while True:
            page = self.keys(keys, step)
            yield self._existing(page, at)
            if len(page) < step:
                return
            keys = keys._replace(start=page[-1] + b"\0")

    def changes(self, revision: int, limit: int) -> list[Record]:
        """Return about `limit` changes from this revision on. A revision is never split."""
        first = bisect_left(self._history, (revision,))
        last = first + limit
        if last < len(self._history):
            last_revision = self._history[last - 1].mod_revision
            last = bisect_left(self._history, after(last_revision), last)
        return self._history[first:last]

    def sweep(self, revision: int, limit: int) -> None:
        """Move `oldest` toward this revision, by about `limit` changes."""
        candidates = self.changes(revision=0, limit=limit)
        # Records are tuples that start with their revision, so this counts the older ones.
        count = bisect_left(candidates, (revision,))
        swept = candidates[:count]
        del self._history[:count]
        for record in swept:
            self._forget_base(record.key)
            if record.version:
                self._base[record.key] = record
            else:  # a deletion
                self._forget(record)
        if self._history and self._history[0].mod_revision < revision:  # stopped by the limit
            self.oldest = self._history[0].mod_revision
        elif revision > self.oldest:
            # As in etcd, the events of this revision stay, but the values that they replaced go.
            self.oldest = revision
            end = bisect_left(self._history, after(revision))
            for record in self._history[:end]:
                self._forget_base(record.key)

    def _forget_base(self, key: bytes) -> None:
        replaced = self._base.pop(key, None)
        if replaced is not None:
            self._forget(replaced)

    def _forget(self, record: Record) -> None:
        """Remove the oldest record of its key."""
        self.size -= record.size
        versions = self._versions[record.key]
        del versions[0]
        if not versions:
            del self._versions[record.key]
            del self._keys[bisect_left(self._keys, record.key)]
