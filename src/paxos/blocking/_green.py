"""Threads and waits that still work after gevent or eventlet has patched the standard library.

The event loop always gets a native thread. In a greenlet, it would look like a running loop to all
other greenlets, so Django would refuse their queries. It would also stall behind a busy request,
and keep running in a forked child.
"""

import _socket
import _thread
import logging
import os
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from paxos.runtime._process.native_threads import is_patched, stop_hub, unpatched

POLL_INTERVAL: Final = 0.05
"""Seconds between two polls of the relay greenlet for callbacks from the native thread."""

REREGISTER_INTERVAL: Final = 1.0
"""Seconds after which a waiting greenlet registers its socket with eventlet's hub again."""

HUB_TIMEOUT: Final = 5.0
"""Seconds that `join` waits for a thread's hub to stop, which a DNS lookup can delay."""

LOGGERS: Final = ("asyncio", "paxos.objects", "paxos.runtime")


def _wait_for_eof(green_socket: socket.socket) -> None:
    """Wait until the peer shuts down, even if the process forks meanwhile.

    Under eventlet, a forked child shares its parent's epoll instance. If the child's copy of this
    greenlet wakes up first, it unregisters the socket for both, and the parent gets no event.
    """
    if not type(green_socket).__module__.startswith("eventlet"):
        green_socket.recv(1)
        return
    while True:
        # Not a socket timeout, which looks like a `TimeoutError` from a signal handler.
        with sys.modules["eventlet"].Timeout(REREGISTER_INTERVAL, exception=False):
            green_socket.recv(1)
            return


class Wakeup:
    """Lets one thread or greenlet wait until another thread calls `set`."""

    def __init__(self) -> None:
        """Start unset."""
        self._lock: _thread.LockType | None = None
        self._reader: _socket.socket | None = None
        self._writer: _socket.socket | None = None
        if is_patched():  # a native lock would block all greenlets, and a green one is unsafe
            self._reader, self._writer = _socket.socketpair()
        else:
            self._lock = _thread.allocate_lock()
            self._lock.acquire()

    def set(self) -> None:
        """End the wait. This is idempotent."""
        if self._writer is not None:
            with suppress(OSError):  # already set, or the waiter is gone
                self._writer.shutdown(socket.SHUT_WR)  # a forked child could steal a byte
            self._writer.close()
        elif self._lock is not None:
            with suppress(RuntimeError):  # already set
                self._lock.release()

    def wait(self) -> None:
        """Wait for `set`. Call this once."""
        if self._reader is not None:
            with socket.socket(fileno=self._reader.detach()) as green_socket:
                green_socket.settimeout(None)
                _wait_for_eof(green_socket)
        elif self._lock is not None:
            self._lock.acquire()


class NativeThread:
    """A daemon OS thread, even in a monkey-patched process."""

    def __init__(self, target: Callable[[], None], name: str) -> None:
        """Prepare the thread."""
        self._target = target
        self._get_ident: Callable[[], int] = unpatched("get_ident")
        self._ident: int | None = None
        self._is_green = is_patched()
        self._relay_until = inf
        """When the relay greenlet may exit, which ends `join`."""

        self._relayed = deque[Callable[[], None]]()
        """Callbacks that the relay greenlet runs on behalf of this thread."""

        # In a patched process, `threading` starts a greenlet, which then starts the OS thread.
        entry_point = self._relay if self._is_green else self._run
        self._thread = threading.Thread(target=entry_point, name=name, daemon=True)

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in this thread."""
        return self._get_ident() == self._ident

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def join(self) -> None:
        """Wait until the thread has exited, if it was started."""
        if self._thread.is_alive():
            self._thread.join()

    def spawn(self, function: Callable[[], object]) -> None:
        """Run a function in a new thread, or in a greenlet if the process is monkey-patched."""

        def start() -> None:
            threading.Thread(target=function, name="paxos callback", daemon=False).start()

        if self._is_green:
            self._relayed.append(start)
        else:
            start()

    def spawn_cleanup(self, function: Callable[[], object]) -> None:
        """Like `spawn`, for a function that may run while the program forks.

        A greenlet survives a fork, and then fails if `threading` has started it.
        """

        def start() -> None:
            _thread.start_new_thread(function, ())

        if self._is_green:
            self._relayed.append(start)
        else:
            self.spawn(function)

    def _run(self) -> None:
        self._ident = self._get_ident()
        try:
            self._target()
        finally:
            self._ident = None

    def _run_beside_greenlets(self) -> None:
        try:
            self._run()
        finally:
            # The process can segfault if it exits while this thread is inside a greenlet.
            self._relay_until = time.monotonic() + HUB_TIMEOUT
            try:
                stop_hub()
            finally:
                self._relay_until = time.monotonic()

    def _needs_relay(self) -> bool:
        return time.monotonic() < self._relay_until or bool(self._relayed)

    def _relay(self) -> None:
        """Start the thread, and log on its behalf: a handler's green lock would deadlock there."""
        loggers = [logging.getLogger(name) for name in LOGGERS]
        for logger in loggers:
            logger.filters = [*logger.filters, self._divert]
        start_native_thread = unpatched("start_new_thread")
        start_native_thread(self._run_beside_greenlets, ())
        original_pid = os.getpid()  # a greenlet survives a fork
        while self._needs_relay() and os.getpid() == original_pid:
            if self._relayed:
                callback = self._relayed.popleft()
                callback()
            else:
                time.sleep(POLL_INTERVAL)
        for logger in loggers:
            logger.filters = [other for other in logger.filters if other != self._divert]
        if os.getpid() != original_pid:
            # In a forked child, `threading` has forgotten this thread, and fails if it exits. So
            # block forever.
            threading.Event().wait()

    def _divert(self, record: logging.LogRecord) -> bool:
        """Filter out a log record of this thread, and let the relay greenlet emit it instead."""
        if not self.is_current:
            return True
        self._relayed.append(lambda: logging.getLogger(record.name).callHandlers(record))
        return False
