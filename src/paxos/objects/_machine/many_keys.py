"""Reads and writes of many keys of one object."""

from itertools import chain, islice
from typing import Final

from paxos.objects._machine.fitting import FittingStore
from paxos.objects._machine.state import SAFE_DEFAULTS, size_of
from paxos.objects._machine.timers import KEY
from paxos.state_machine._classes.application import command, query, validates_first

SAMPLES: Final = 16
"""How many of the oldest keys, and how many of the newest, stand for all keys of an object."""


class ManyKeys(FittingStore):
    """Handles up to a page of keys in one call."""

    @validates_first()
    @command(since=SAFE_DEFAULTS)
    def put_many(
        self, name: str, kind: str, entries: list[tuple[bytes, bytes]], ttl: int, must_fit: bool
    ) -> list[int]:
        """Set keys, and return the indexes of those that were skipped.

        With `must_fit`, those are the keys that `put_fitting` would not set.
        """
        stored = self._get_or_create(name, kind)
        skipped: list[int] = []
        for index, (key, value) in enumerate(entries):
            found = self.get(name, kind, key) if must_fit else None
            if found is not None and not self._covers(value, found):
                skipped.append(index)
                continue
            self._set(stored, name, key, value)
            if ttl:
                self._set_timer((KEY, name, key), ttl)
        return skipped

    @validates_first()
    @query
    def values_since(
        self, name: str, kind: str, keys: list[bytes], number: int
    ) -> tuple[int | None, list[bytes | None]] | None:
        """Return the number of the object's latest change, and the result of `get_many`.

        A missing object has no number. Return None if this node lacks the change `number`.
        """
        if number > self.last:
            return None
        stored = self._lookup(name, kind)
        return None if stored is None else stored.changed, self.get_many(name, kind, keys)

    @validates_first()
    @query
    def sample_keys(self, name: str, kind: str) -> list[bytes]:
        """Return the oldest and the newest keys, so that a client can check their fields."""
        stored = self._lookup(name, kind)
        if stored is None:
            return []
        ends = zip(stored.entries, reversed(stored.entries), strict=True)
        keys = dict.fromkeys(chain.from_iterable(islice(ends, SAMPLES)))
        return self._page((size_of("", key, None), key) for key in keys)
