"""Graceful shutdown: SIGTERM cancels the `async with` block before the process exits.

By default, SIGTERM terminates a process immediately. Other clients then have to wait for its locks
to expire and for a new leader, as after a crash.
"""

import asyncio
import logging
import signal
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final

from paxos._forks import ParentOnlyHandler
from paxos.runtime._process.asyncio_internals import interrupt_count
from paxos.state_machine._errors import is_from_signal, is_raised_by

DELAY: Final = 0.05
"""Seconds that a cancelled task has to cancel other tasks itself."""

CALLERS_ERROR: ContextVar[BaseException | None] = ContextVar("callers_error", default=None)
"""In the blocking API, the exception that the calling thread is handling."""

log = logging.getLogger("paxos.objects")


@contextmanager
def cancel_on_sigterm() -> Generator[None]:
    """Cancel this task on SIGTERM, and terminate the process by that signal after the block.

    A second SIGTERM terminates it immediately. This does nothing outside the main thread, or if the
    application handles SIGTERM itself.
    """
    handler = _install_handler()
    task = asyncio.current_task()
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


@contextmanager
def recording_stop_signals(received: list[str]) -> Generator[list[str]]:
    """Yield the list, and add the name of the first SIGINT or SIGTERM that the application handles.

    Its handler often only sets a flag, which nobody reads while a call waits without a limit.
    Outside the main thread, this records nothing.
    """
    replaced: dict[signal.Signals, tuple[Callable[..., object], object]] = {}
    try:
        with suppress(ValueError):  # raised outside the main thread
            for number in signal.SIGINT, signal.SIGTERM:
                handler = signal.getsignal(number)
                if isinstance(handler, _Recorder) and handler.received is received:
                    continue  # many greenlets may wait at once
                if callable(handler) and not _interrupts_waits(handler):
                    wrapper = _Recorder(handler, received)
                    signal.signal(number, wrapper)
                    replaced[number] = handler, wrapper
        yield received
    finally:
        for number, (original, installed) in replaced.items():
            if signal.getsignal(number) is installed:
                signal.signal(number, original)


class _Recorder:
    """Wraps a signal handler of the application, for `recording_stop_signals`."""

    def __init__(self, handler: Callable[..., object], received: list[str]) -> None:
        self._handler = handler
        self.received = received

    def __call__(self, number: int, frame: object) -> None:
        self._handler(number, frame)
        if not self.received:
            self.received.append(signal.Signals(number).name)


def _interrupts_waits(handler: object) -> bool:
    """Whether this is a handler of Python, of `asyncio.run` or of this library."""
    if handler is signal.default_int_handler or isinstance(handler, _Handler):
        return True
    return interrupt_count(handler) is not None


def callers_error() -> BaseException | None:
    """Return the exception that this task, or the thread that called it, is handling."""
    return CALLERS_ERROR.get() or sys.exception()


def observe_shutdown(*, may_wrap_handlers: bool = True) -> Callable[[BaseException], bool]:
    """Return a function that tells whether SIGTERM or SIGINT may have caused an exception.

    If the signal arrives after this call, any exception counts, because cleanup code or a
    terminated subprocess may raise anything. After an earlier signal, only a cancellation counts.
    Without `may_wrap_handlers`, a handler of the application is noticed only if it raises.
    """
    signal_numbers = signal.SIGINT, signal.SIGTERM
    # Look up the handlers now, because a handler may uninstall itself when it runs.
    handler_of = _observe if may_wrap_handlers else signal.getsignal
    handlers = [handler_of(number) for number in signal_numbers]

    def has_signal_arrived() -> bool:
        return any(_was_called(handler) for handler in handlers)

    arrived_before = has_signal_arrived()
    earlier_error = callers_error()

    def is_shutdown(error: BaseException) -> bool:
        for cause in _causes(error, until=earlier_error):
            if is_from_signal(cause, *signal_numbers) or is_raised_by(cause, handlers):
                return True
        if arrived_before and not isinstance(error, asyncio.CancelledError):
            return False
        return has_signal_arrived()

    return is_shutdown


def is_crash(error: BaseException | None) -> bool:
    """Whether an exception means that a program has failed, and not that it was told to stop."""
    signal_numbers = signal.SIGINT, signal.SIGTERM
    if not isinstance(error, Exception):
        return False
    for cause in _causes(error):
        # A cancellation is not an exit, because it is also the cause of an asyncio timeout.
        is_exit = not isinstance(cause, Exception | asyncio.CancelledError)
        if is_exit or is_from_signal(cause, *signal_numbers):
            return False
    return not any(_was_called(signal.getsignal(number)) for number in signal_numbers)


def _causes(error: BaseException, until: BaseException | None = None) -> list[BaseException]:
    """Return an exception's chain, up to `until`. Unlike `causes_of`, skip members of groups."""
    found: dict[int, BaseException] = {}
    pending: list[BaseException | None] = [error]
    while pending:
        cause = pending.pop()
        if cause is not None and cause is not until and id(cause) not in found:
            found[id(cause)] = cause
            pending += [cause.__cause__, cause.__context__]
    return list(found.values())


class _Observer:
    """Wraps a signal handler of the application, to record that it was called."""

    def __init__(self, handler: Callable[..., object]) -> None:
        self._handler = handler
        self.was_called = False

    def __call__(self, *arguments: object) -> None:
        self.was_called = True
        self._handler(*arguments)


def _observe(number: int) -> object:
    """Return the handler of a signal. If it is the application's, wrap it first."""
    handler = signal.getsignal(number)
    if not callable(handler) or handler is signal.default_int_handler:
        return handler
    records_its_calls = _was_called(handler) is not None
    if not records_its_calls:
        with suppress(ValueError):  # raised outside the main thread
            signal.signal(number, _Observer(handler))
    return signal.getsignal(number)


def _was_called(handler: object) -> bool | None:
    """Whether a signal handler has been called, or None if it does not record that."""
    if isinstance(handler, _Handler | _Observer):
        return handler.was_called
    count = interrupt_count(handler)  # `asyncio.run` only removes its handler if it is not wrapped
    return None if count is None else count > 0


class _Handler(ParentOnlyHandler):
    """Handles SIGTERM for all blocks of the process."""

    def __init__(self) -> None:
        self.tasks: list[asyncio.Task[Any]] = []
        """The task of each block."""

        self.was_called = False
        self._cancels_before: dict[asyncio.Task[Any], int] = {}
        """`cancelling()` of each task at the signal. A failed task group may leave it above 0."""

    def __call__(self, *_: object) -> None:
        running = self._running()
        if self.was_called or not running:
            _end_process()
        self.was_called = True
        self._cancels_before = {task: task.cancelling() for task in running}
        loop = running[0].get_loop()
        loop.call_soon_threadsafe(self._cancel_one, loop)

    def _cancel_one(self, loop: asyncio.AbstractEventLoop) -> None:
        """Cancel a block, and later the next one that is still running.

        Tasks often cancel each other, and a second cancellation would interrupt their cleanup.
        """
        running = self._running()
        if running and not any(self._is_cancelled(task) for task in running):
            task = running[0]
            self._cancels_before[task] = -1  # never again, even if a cancellation is withdrawn
            task.cancel()
        loop.call_later(DELAY, self._cancel_one, loop)

    def _is_cancelled(self, task: asyncio.Task[Any]) -> bool:
        """Whether a task has been cancelled since the signal."""
        return task.cancelling() > self._cancels_before.get(task, 0)

    def _running(self) -> list[asyncio.Task[Any]]:
        """Return the tasks that can be cancelled. A block may outlive the task that entered it."""
        return [task for task in self.tasks if not task.done() and task.get_loop().is_running()]

    def leave(self, task: asyncio.Task[Any]) -> None:
        """Unregister one block. After the last one, terminate if SIGTERM was received."""
        self.tasks.remove(task)
        if self.was_called and not self._running():
            _flush_output()
            _end_process()
        if not self.tasks and signal.getsignal(signal.SIGTERM) is self:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _install_handler() -> _Handler | None:
    """Return the handler, or None if the application has one, or outside the main thread."""
    handler = signal.getsignal(signal.SIGTERM)
    if handler is signal.SIG_DFL:
        handler = _Handler()
    if isinstance(handler, _Handler):
        with suppress(ValueError):  # raised outside the main thread
            signal.signal(signal.SIGTERM, handler)
            return handler
    return None


def _flush_output() -> None:
    for stream in filter(None, (sys.stdout, sys.stderr)):  # None under pythonw
        with suppress(OSError, ValueError):  # it may be broken or closed
            stream.flush()


def _end_process() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)
    sys.exit(128 + signal.SIGTERM)  # PID 1 of a container ignores the default action
