"""Reading results ahead, for a program that sends many tasks, and then gets them one by one."""

import threading
import time
from typing import Final

_MAX_SENT: Final = 1000
"""How many sent tasks a thread remembers."""

_MAX_WINDOW: Final = 64
_MAX_BYTES: Final = 4096
"""After a larger result, nothing is read ahead."""

_MAX_AGE: Final = 1.0
"""Seconds for which a result that was read ahead may be used."""


class ReadAhead(threading.local):
    """The window doubles while a thread gets its results in the order of sending, as for a file."""

    def __init__(self) -> None:
        self._next: dict[str, str] = {}
        """For the key of each sent task, that of the one which was sent after it."""

        self._last_sent: str | None = None
        self._expected: str | None = None
        self._window = 0
        self._values: dict[str, bytes | None] = {}
        self._read_at = 0.0

    def note_sent(self, key: str) -> None:
        """Record that a task was sent."""
        self.discard(key)
        if self._last_sent is not None:
            self._next[self._last_sent] = key
        self._last_sent = key
        if len(self._next) > _MAX_SENT:
            del self._next[next(iter(self._next))]

    def keys_after(self, key: str) -> list[str]:
        """Return the keys to read along with one that the thread is about to wait for."""
        is_in_order = key == self._expected
        self._window = min(2 * self._window + 1, _MAX_WINDOW) if is_in_order else 0
        keys = [key]
        while len(keys) <= self._window and keys[-1] in self._next:
            keys.append(self._next[keys[-1]])
        return [each for each in keys if each != key]

    def keep(self, values: dict[str, bytes | None]) -> None:
        """Keep what was read ahead, in place of earlier values."""
        self._values = values
        self._read_at = time.monotonic()

    def take(self, key: str) -> bytes | None:
        """Return the value of a key, if it was read a moment ago."""
        value = self._values.pop(key, None)
        return value if time.monotonic() < self._read_at + _MAX_AGE else None

    def discard(self, key: str) -> None:
        """Forget the value of a key, which is about to change."""
        self._values.pop(key, None)

    def note_received(self, key: str, size: int) -> None:
        """Record that the thread has got a result."""
        following = self._next.pop(key, None)
        self._expected = following if size <= _MAX_BYTES else None
        if key == self._last_sent:
            self._last_sent = None
