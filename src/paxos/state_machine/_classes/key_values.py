"""The key-value state machine that `paxos node` runs in log mode."""

from collections.abc import Iterator
from itertools import islice
from typing import ClassVar

from paxos.state_machine._classes.application import TypedStateMachine, command, query
from paxos.state_machine._errors import CommandError

PAGE_KEYS = 1000
PAGE_BYTES = 500_000
"""The maximum number of keys in one reply, and their maximum total size."""


class KeyValues(TypedStateMachine):
    """A string-to-string map that counts its writes."""

    _is_inspected_late: ClassVar[bool] = True

    values: dict[str, str]
    writes: int = 0

    @command
    def put(self, key: str, value: str) -> int:
        """Store a value, and return the number of writes so far."""
        self.values[key] = value
        self.writes += 1
        return self.writes

    @command
    def remove(self, key: str) -> int:
        """Remove a key. Raises `CommandError` if it does not exist."""
        if key not in self.values:
            raise CommandError(f"there is no key {key!r}")
        del self.values[key]
        self.writes += 1
        return self.writes

    @query
    def get(self, key: str) -> str | None:
        """Return the value of a key, or None if it does not exist."""
        return self.values.get(key)

    @query
    def count(self) -> tuple[int, int]:
        """Return the number of keys and the number of writes."""
        return len(self.values), self.writes

    @query
    def keys(self, start: int) -> list[str]:
        """Return a page of keys in insertion order, starting at position `start`."""
        return _page(islice(self.values, start, None))

    @query
    def keys_before(self, end: int) -> list[str]:
        """Return a page of the keys before position `end`, in reverse order."""
        return _page(islice(reversed(self.values), max(0, len(self.values) - end), None))


def _page(keys: Iterator[str]) -> list[str]:
    """Take as many keys as fit in one reply, and at least one."""
    page: list[str] = []
    remaining = PAGE_BYTES
    for key in islice(keys, PAGE_KEYS):
        remaining -= len(key.encode())
        if page and remaining < 0:
            break
        page.append(key)
    return page
