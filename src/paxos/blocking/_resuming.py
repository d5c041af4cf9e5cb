"""Lets the callers that were woken together make their next calls together.

Waking the event loop takes a system call, which hands it the GIL. It would then send each caller's
request on its own, and the nodes would handle them one by one. So the loop first waits until all of
those callers have run again. It could hardly run meanwhile, because they need the GIL.
"""

import _thread
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from paxos.runtime._process.native_threads import unpatched

MAX_WAIT: Final = 0.001
"""Seconds that the loop waits at most. A caller may be descheduled, or have been interrupted."""


class Resuming:
    """The calls that have ended, and whose callers have not run since."""

    def __init__(self) -> None:
        """Start without any."""
        self._calls: set[object] = set()
        self._allocate_lock: Callable[[], _thread.LockType] = unpatched("allocate_lock")
        self._all_resumed: _thread.LockType | None = None

    def is_awaited(self) -> bool:
        """Whether the loop has yet to return from `wait`, so that nobody needs to wake it."""
        return self._all_resumed is not None

    def add(self, call: object) -> bool:
        """Add a call, before its caller is woken. Return True if the loop must call `wait` soon."""
        self._calls.add(call)
        if len(self._calls) < 2 or self._all_resumed is not None:
            return False
        lock = self._allocate_lock()
        lock.acquire()
        self._all_resumed = lock
        return True

    def remove(self, call: object) -> None:
        """Record, in its caller's thread, that a call has returned."""
        self._calls.discard(call)
        lock = self._all_resumed
        if lock is not None and not self._calls:
            with suppress(RuntimeError):  # another caller has released it
                lock.release()

    def wait(self) -> None:
        """Block until the last caller has resumed. It keeps the GIL until it blocks again."""
        if self._calls and self._all_resumed is not None:
            self._all_resumed.acquire(timeout=MAX_WAIT)
        self._calls.clear()
        self._all_resumed = None
