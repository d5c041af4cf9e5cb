"""Waiting for results with long polls."""

import math
import time
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from paxos import FaultError, blocking
from paxos.contrib.celery._read_ahead import ReadAhead

_WINDOW_KEYS: Final = 100
_WINDOW_BYTES: Final = 100_000
"""The limits of one long poll, which the node evaluates again whenever a result is stored."""

_SCAN_PERIOD: Final = 1.0
"""The minimum seconds between two reads of all keys, while they do not fit into one long poll."""

_SCAN_KEYS_PER_SECOND: Final = 5000

_SHORT_WAIT: Final = 1.0
"""A long poll of fewer seconds may end before it has returned even the results that exist."""


class ResultWatcher:
    """Follows the stored states of some tasks."""

    def __init__(
        self,
        results: Callable[[], blocking.Dict[str, bytes]],
        keys: Iterable[str],
        read_ahead: ReadAhead,
    ) -> None:
        self.pending: dict[str, bytes | None] = dict.fromkeys(keys)
        """The latest value of each key. The caller removes the keys that it is done with."""

        self.is_from_memory = False
        """Whether the latest changes were read ahead, and so may be outdated."""

        self._results = results
        self._next_scan = 0.0
        self._needs_answer = True
        self._read_ahead = read_ahead
        self._is_first = True

    def next_changes(self, until: float) -> dict[str, bytes | None]:
        """Return the keys that have changed, or none at the monotonic time `until`."""
        self.is_from_memory = False
        now = time.monotonic()
        window = self._window()
        is_partial = len(window) < len(self.pending)
        if is_partial:
            until = min(until, self._next_scan)
        is_scan_due = is_partial and now >= self._next_scan
        if is_scan_due or (self._needs_answer and until - now < _SHORT_WAIT):
            changes = self._scan()
        elif self._is_first and len(self.pending) == 1:
            changes = self._poll_ahead(next(iter(window)), until - now)
        else:
            changes = self._poll(window, until - now)
        self._is_first = False
        self.pending.update(changes)
        return changes

    def _window(self) -> dict[str, bytes | None]:
        window: dict[str, bytes | None] = {}
        size = 0
        for key, value in islice(self.pending.items(), _WINDOW_KEYS):
            size += len(key) + len(value or b"")
            if window and size > _WINDOW_BYTES:
                break
            window[key] = value
        return window

    def _scan(self) -> dict[str, bytes | None]:
        self._needs_answer = False
        found = self._results().get_many(self.pending)
        pause = max(_SCAN_PERIOD, len(self.pending) / _SCAN_KEYS_PER_SECOND)
        self._next_scan = time.monotonic() + pause
        return {key: value for key, value in found.items() if value != self.pending[key]}

    def _poll_ahead(self, key: str, seconds: float) -> dict[str, bytes | None]:
        """Wait for one key, unless it was read ahead. Read those that may be wanted next, too."""
        value = self._read_ahead.take(key)
        self.is_from_memory = value is not None
        if value is None:
            keys = [key, *self._read_ahead.keys_after(key)]
            found = self._poll(dict.fromkeys(keys), seconds)
            value = found.pop(key, None)
            self._read_ahead.keep(found)
        if value is None:
            return {}
        return {key: value}

    def _poll(self, window: dict[str, bytes | None], seconds: float) -> dict[str, bytes | None]:
        try:
            if seconds > 0:  # with no time left, a slow answer would count as an outage
                timeout = None if seconds == math.inf else seconds
                return self._results().wait_for_change(window, timeout=timeout)
        except FaultError:  # some are timeouts too
            raise
        except TimeoutError:
            pass
        self._needs_answer = True
        return {}
