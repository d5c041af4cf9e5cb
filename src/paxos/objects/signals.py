"""SIGTERM ends a program well: first its block is cancelled, as by Ctrl-C.

By default, SIGTERM ends a process at once. Others then wait for its locks, and for a new leader, as
after a crash.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Any, Final

DELAY: Final = 0.05
"""Seconds that a cancelled task has to cancel others."""

log = logging.getLogger("paxos.objects")


@contextmanager
def ending_by_sigterm() -> Generator[None]:
    """Let the first SIGTERM cancel this task. After the block, the process ends by that signal.

    A second one ends it at once. This does nothing outside the main thread, or if the program
    handles SIGTERM itself.
    """
    handler, task = _installed(), asyncio.current_task()
    if handler is None or task is None:
        yield
        return
    handler.tasks.append(task)
    try:
        yield
    except Exception:
        if handler.was_called:
            log.exception("a program that was stopped by SIGTERM ended with an error")
        raise
    finally:
        handler.leave(task)


class _Handler:
    """Handles SIGTERM for all blocks of the process."""

    def __init__(self) -> None:
        self.tasks: list[asyncio.Task[Any]] = []
        """The task of each block."""

        self.was_called = False
        self._process = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child. The blocks run in its parent."""
        return os.getpid() != self._process

    def __call__(self, *_: object) -> None:
        running = [] if self.is_inherited else self._running()
        if self.was_called or not running:
            _end_process()
        self.was_called = True
        loop = running[0].get_loop()
        loop.call_soon_threadsafe(self._cancel_one, loop)

    def _cancel_one(self, loop: asyncio.AbstractEventLoop) -> None:
        """Cancel a block, and later the next one that goes on.

        Tasks often cancel each other, and to be cancelled twice would disturb their tidying up.
        """
        running = self._running()
        if running and not any(task.cancelling() for task in running):
            running[0].cancel()
        loop.call_later(DELAY, self._cancel_one, loop)

    def _running(self) -> list[asyncio.Task[Any]]:
        """Return the tasks that can be cancelled. A block may outlive the task that began it."""
        return [task for task in self.tasks if not task.done() and task.get_loop().is_running()]

    def leave(self, task: asyncio.Task[Any]) -> None:
        """End one block of this task. After the last one, end the process if SIGTERM has come."""
        self.tasks.remove(task)
        if self.was_called and not self._running():
            for stream in filter(None, (sys.stdout, sys.stderr)):
                with suppress(OSError, ValueError):  # it may be broken or closed
                    stream.flush()
            _end_process()
        if not self.tasks and signal.getsignal(signal.SIGTERM) is self:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _installed() -> _Handler | None:
    """Return the handler, or None if another one is set, or this is not the main thread."""
    handler = signal.getsignal(signal.SIGTERM)
    if handler is signal.SIG_DFL or (isinstance(handler, _Handler) and handler.is_inherited):
        handler = _Handler()
    if isinstance(handler, _Handler):
        with suppress(ValueError):  # raised outside the main thread
            signal.signal(signal.SIGTERM, handler)
            return handler
    return None


def _end_process() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)
    sys.exit(128 + signal.SIGTERM)  # the first process of a container ignores the default handler
