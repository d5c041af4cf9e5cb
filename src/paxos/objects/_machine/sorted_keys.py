"""Sorted indexes of the keys of large dicts and sets, so that reading a prefix scans no others.

They are local to a node, and are not replicated. The first read of a prefix builds one while it
scans the object, a page at a time. From then on, it follows the change history.
"""

from collections.abc import Collection
from itertools import count, islice
from typing import Any, Final

from paxos.objects._machine.structs import RawChange

MAX_KEYS: Final = 2_000_000
"""The total keys of all indexes, at about 200 bytes each. Only a single larger one exceeds this."""

HEADER_BYTES: Final = {0xC4: 2, 0xC5: 3, 0xC6: 5, 0xD9: 2, 0xDA: 3, 0xDB: 5}
"""The msgpack header length of `bytes` and `str`, by first byte. A short `str` has 1."""


def text_of(key: bytes) -> bytes:
    """Return the contents of an encoded `str` or `bytes`."""
    return key[HEADER_BYTES.get(key[0], 1) :] if key else key


class SortedKeys:
    """The keys of one object, by their contents and by their order of insertion."""

    def __init__(self, keys: Collection[bytes]) -> None:
        # Only nodes need it, and it would slow down the start of each client.
        from sortedcontainers import SortedKeyList  # type: ignore[import-untyped]  # noqa: PLC0415 - see above; it has no stubs

        self._sorted: Any = SortedKeyList(key=text_of)
        self._ranks: dict[bytes, int] = {}
        self._next_ranks = count(len(keys))
        self._unindexed = enumerate(list(keys))
        self._remaining = len(keys)
        self._removed = set[bytes]()
        """The keys that were removed while the index was incomplete."""

    def __len__(self) -> int:
        return len(self._ranks) + self._remaining

    @property
    def is_abandoned(self) -> bool:
        """Whether it has stayed incomplete for so long that starting over takes less memory."""
        return len(self._removed) > len(self)

    def build(self, limit: int) -> None:
        """Index up to this many more of the initial keys."""
        for rank, key in islice(self._unindexed, limit):
            if key in self._removed:
                continue
            if key not in self._ranks:
                self._sorted.add(key)
            self._ranks[key] = rank
        self._remaining = max(self._remaining - limit, 0)
        if not self._remaining:
            self._unindexed = enumerate(())
            self._removed.clear()

    def add(self, key: bytes) -> None:
        """Record that a key was set."""
        if key not in self._ranks:
            self._ranks[key] = next(self._next_ranks)
            self._sorted.add(key)

    def remove(self, key: bytes) -> None:
        """Record that a key was removed."""
        if self._ranks.pop(key, None) is not None:
            self._sorted.remove(key)
        if self._remaining:
            self._removed.add(key)

    def with_prefix(self, prefix: bytes, limit: int) -> list[bytes] | None:
        """Return the matching keys in insertion order, or None if unknown or more than `limit`."""
        if self._remaining:
            return None
        start = self._sorted.bisect_key_left(prefix)
        end = len(self._sorted)
        if stem := prefix.rstrip(b"\xff"):
            end = self._sorted.bisect_key_left(stem[:-1] + bytes([stem[-1] + 1]))
        if end - start > limit:
            return None
        return sorted(self._sorted[start:end], key=self._ranks.__getitem__)


class KeyIndexes:
    """The sorted indexes of one node."""

    def __init__(self) -> None:
        self.by_name: dict[str, SortedKeys] = {}
        """Least recently used first."""

    def use(self, name: str, keys: Collection[bytes]) -> SortedKeys:
        """Return the index of an object. If there is none, start one with its current keys."""
        index = self.by_name.pop(name, None)
        if index is None:
            index = SortedKeys(keys)
            total = len(index) + sum(map(len, self.by_name.values()))
            while self.by_name and total > MAX_KEYS:
                total -= len(self.by_name.pop(next(iter(self.by_name))))
        self.by_name[name] = index
        return index

    def apply(self, change: RawChange) -> None:
        """Follow a change of an object that has an index."""
        index = self.by_name[change.name]
        if change.key is None or index.is_abandoned:
            del self.by_name[change.name]
        elif change.value is None:
            index.remove(change.key)
        else:
            index.add(change.key)
