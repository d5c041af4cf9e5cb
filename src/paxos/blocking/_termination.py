"""Stops the nodes of `blocking.join` cleanly before an unhandled SIGTERM ends the process.

After a kill, the next start has less to check an edited class against. For the rest of the program,
the signal is still a kill: the main thread never returns from the handler, and no lock is released.

The signal may interrupt the main thread while it holds the lock of a log handler or of a stream.
So the nodes log nothing until they have stopped.

While the main thread is in a C function, no handler runs. A watchdog thread then does its work.
"""

# pyright: reportPrivateUsage=false

import _thread
import asyncio
import logging
import os
import signal
import time
from collections import deque
from contextlib import suppress
from typing import Any, Final, NoReturn

from paxos._forks import call_in_children
from paxos.blocking.base import Connected
from paxos.blocking.green import LOGGERS, unpatched
from paxos.objects.signals import StopOnlyNode, is_terminator_due, remove_terminator, set_terminator

STOP_TIMEOUT: Final = 10.0
"""Seconds that the nodes have to stop."""

LOG_TIMEOUT: Final = 0.5
"""Seconds that they then have to log."""

MAX_RECORDS: Final = 1000
"""How many log records are kept until then."""

POLL_INTERVAL: Final = 0.25
"""Seconds between two checks of the watchdog."""

_joined: list[Connected] = []
"""The open clusters that have a node. This also keeps them from being garbage collected."""

_watchdogs: list[_thread.LockType] = []
"""For each watchdog thread, a lock whose release ends it."""

_terminating_threads: list[int] = []
"""The threads that have begun to end the process. The first one stops the nodes."""

call_in_children(_joined.clear)
call_in_children(_watchdogs.clear)
call_in_children(_terminating_threads.clear)


def register(cluster: Connected) -> None:
    """Stop this cluster's node on SIGTERM, unless the application handles that signal."""
    _joined.append(cluster)
    is_handled = set_terminator(_on_sigterm)
    if is_handled and not _watchdogs:
        running = _held_lock()
        _watchdogs.append(running)
        unpatched("start_new_thread")(_watch, (running,))


def forget_closed() -> None:
    """Forget the clusters whose nodes have stopped. After the last one, remove the handler."""
    for cluster in _joined.copy():
        if _has_stopped(cluster):
            with suppress(ValueError):  # another thread was faster
                _joined.remove(cluster)
    if not _joined:
        remove_terminator()
        with suppress(IndexError):  # there is none, or another thread was faster
            _watchdogs.pop().release()


def _has_stopped(cluster: Connected) -> bool:
    task = cluster._portal.root.task
    return task is None or task.done()


def _watch(running: _thread.LockType) -> None:
    while not running.acquire(timeout=POLL_INTERVAL):
        if is_terminator_due():
            _terminate()


def _on_sigterm() -> NoReturn:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # for a second signal
    _terminate()


def _terminate() -> NoReturn:
    """Stop all nodes, and end the process. SIGTERM must have its default action again."""
    try:
        thread = unpatched("get_ident")()
        _terminating_threads.append(thread)
        if _terminating_threads[0] != thread:
            _held_lock().acquire()  # until the other thread ends the process
        records = _hold_back_logs()
        stops = [_Stop(cluster, records) for cluster in _joined if not _has_stopped(cluster)]
        _wait_for([stop.stopping for stop in stops], STOP_TIMEOUT)
        _wait_for([stop.logging for stop in stops], LOG_TIMEOUT)
    finally:
        signal.raise_signal(signal.SIGTERM)
        os._exit(128 + signal.SIGTERM)  # PID 1 of a container ignores the default action


def _hold_back_logs() -> deque[logging.LogRecord]:
    """Collect the library's log records from now on, instead of handling them."""
    records = deque[logging.LogRecord](maxlen=MAX_RECORDS)

    def hold_back(record: logging.LogRecord) -> bool:
        records.append(record)
        return False

    for name in LOGGERS:
        logger = logging.getLogger(name)
        logger.filters = [hold_back, *logger.filters]
    return records


def _wait_for(locks: list[_thread.LockType], timeout: float) -> None:
    deadline = time.monotonic() + timeout
    for lock in locks:
        lock.acquire(timeout=max(0.0, deadline - time.monotonic()))


class _Stop:
    """The stop of one node, on its event loop. Each lock is held until its step is complete."""

    def __init__(self, cluster: Connected, records: deque[logging.LogRecord]) -> None:
        self.stopping = _held_lock()
        self.logging = _held_lock()
        self._root = cluster._portal.root
        self._records = records
        cluster._portal.soon(self._run())

    async def _run(self) -> None:
        request = StopOnlyNode()
        # A cluster that is already closing ignores the request, and stops its node anyway.
        leaving = asyncio.create_task(self._root.leave(request))
        either: list[asyncio.Future[Any]] = [leaving, request.done]
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        self.stopping.release()
        try:
            while self._records:
                record = self._records.popleft()
                logging.getLogger(record.name).callHandlers(record)
        finally:
            self.logging.release()


def _held_lock() -> _thread.LockType:
    """Return a native lock. Waiting for a green one would let the other greenlets run."""
    lock: _thread.LockType = unpatched("allocate_lock")()
    lock.acquire()
    return lock
