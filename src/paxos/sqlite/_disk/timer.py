"""A timer that fires even while SQLite blocks the calling thread."""

from collections.abc import Callable
from threading import TIMEOUT_MAX

from paxos.runtime._process.native_threads import unpatched


class NativeTimer:
    """Like a started `threading.Timer`, which gevent and eventlet would turn into a greenlet."""

    def __init__(self, seconds: float, function: Callable[[], object]) -> None:
        self._armed = unpatched("allocate_lock")()
        self._running = unpatched("allocate_lock")()
        self._armed.acquire()
        self._running.acquire()
        timeout = min(max(seconds, 0.0), TIMEOUT_MAX)
        unpatched("start_new_thread")(self._run, (timeout, function))

    def stop(self) -> None:
        """Cancel the call, or wait until it has returned. Call this once."""
        self._armed.release()
        self._running.acquire()

    def _run(self, timeout: float, function: Callable[[], object]) -> None:
        try:
            if not self._armed.acquire(timeout=timeout):
                function()
        finally:
            self._running.release()
