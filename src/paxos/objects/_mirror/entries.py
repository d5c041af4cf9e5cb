"""The encoded entries of a mirror. One thread writes them, and any thread reads them.

There is no lock, which would be unsafe across a fork and between greenlets and threads. Instead,
changes become visible in one `dict.update`. The keys are bytes, so that runs no Python code, and
neither another thread nor a fork can interrupt it.
"""

from contextlib import suppress
from itertools import islice

from paxos.objects._machine.structs import RawChange


class LocalEntries:
    """A state that a dict once had."""

    def __init__(self) -> None:
        self._entries: dict[bytes, bytes | None] = {}
        """A value of None marks a removed key, until `apply` has deleted it."""

        self._size: int | None = 0
        """None while `apply` runs."""

        self.number: int | None = None
        """The entries include all changes up to this one. None until they have been read.

        It is set last, so a forked child may repeat some changes, but never misses one.
        """

    def replace(self, entries: dict[bytes, bytes], number: int) -> None:
        """Take over a complete copy."""
        self._swap(entries)  # type: ignore[arg-type]  # the caller no longer uses it
        self.number = number

    def apply(self, changes: list[RawChange], number: int) -> None:
        """Publish these changes together. They must not end in the middle of a command."""
        updates: dict[bytes, bytes | None] = {}
        was_deleted = False
        for change in changes:
            if change.key is None:
                updates.clear()
                was_deleted = True
            else:
                updates[change.key] = change.value
        if was_deleted:
            self._swap({key: value for key, value in updates.items() if value is not None})
        else:
            self._update(updates)
        self.number = number

    def _swap(self, entries: dict[bytes, bytes | None]) -> None:
        self._size = None
        self._entries = entries
        self._size = len(entries)

    def _update(self, updates: dict[bytes, bytes | None]) -> None:
        self._size = None
        self._entries.update(updates)
        for key, value in updates.items():
            if value is None:
                del self._entries[key]
        self._size = len(self._entries)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it is missing."""
        return self._entries.get(key)

    def some_keys(self, count: int) -> list[bytes]:
        """Return this many of the oldest keys, and of the newest."""
        entries = self._entries
        while True:
            with suppress(RuntimeError):  # the other thread has changed the size
                return [*islice(entries, count), *islice(reversed(entries), count)]

    def size(self) -> int:
        """Return the number of keys."""
        size = self._size
        return len(self.copy()) if size is None else size

    def copy(self) -> dict[bytes, bytes]:
        """Return the entries at one point in time."""
        entries = self._entries.copy()
        return {key: value for key, value in entries.items() if value is not None}
