"""Disk I/O on a separate thread, so that a hung disk blocks neither the event loop nor exit.

Waking the event loop after each save would cost a quarter of a node's time per commit. So while the
disk is fast, the event loop blocks until the save completes, up to a short limit. A process that
runs nothing but a node can avoid the thread switch too: see `InlineDisk`.
"""

import asyncio
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from functools import partial
from math import inf
from pathlib import Path
from time import perf_counter
from typing import Any, TypeAlias

from paxos.durable.errors import NoHandleError
from paxos.errors import FaultError
from paxos.runtime._driver import watchdog
from paxos.runtime._driver.cleanup import retry_until_complete, run_to_completion
from paxos.runtime._driver.code_thread import Pacing
from paxos.runtime._errors import SyncHungError

QUICK = 0.001
"""A disk counts as fast if its tasks take less than this many seconds on average."""

SAMPLE = 100
"""The number of tasks over which the average duration is measured."""

SLOW = 0.02
"""The longest that the event loop blocks, in seconds. A slower task marks the disk as slow."""

TIMEOUT = 3.0
"""Seconds to wait for a cancelled call before abandoning it."""

type Discard[R] = Callable[[R], None]
"""Releases the result of a call that finishes after its caller was cancelled."""

WhenDone: TypeAlias = Callable[[Any, BaseException | None], object]
"""Receives the result or the error of a task."""


def _do_nothing() -> None:
    pass


class _Task:
    """A unit of disk work and its outcome."""

    __slots__ = ("done", "ended", "error", "is_awaited", "result", "seconds", "work")

    def __init__(self, work: Callable[[], object], done: WhenDone) -> None:
        self.work = work
        self.done = done
        self.result: object = None
        self.error: BaseException | None = None
        self.seconds: float | None = None
        """The duration, once the task has finished."""

        self.is_awaited = False
        """Whether the event loop is blocked on this task."""

        self.ended = threading.Lock()

    def run(self) -> float:
        """Do the work, and return how many seconds it took."""
        started = perf_counter()
        try:
            self.result = self.work()
        except BaseException as failure:  # noqa: BLE001 - the event loop handles it
            self.error = failure
        return perf_counter() - started


class DiskThread:
    """The only thread that uses a store. Used from one event loop."""

    took = 0.0
    """The duration of the last task, in seconds."""

    is_inline = False
    """Whether a task is running on the event loop's own thread."""

    inline_hangs = 0
    """How many tasks were seen to block the event loop, while the process itself was running."""

    on_hang: tuple[float, Callable[[], object]] = (0.0, _do_nothing)
    """The seconds after which an inline task counts as hung, and the callback to run then."""

    _idle_check: tuple[float, Callable[[], object]] = (inf, _do_nothing)
    """The arguments of `call_when_idle`."""

    _watched_until = 0.0
    """When the thread wakes to check for a hung save. A later hang would go undetected."""

    def __init__(self, close: Callable[[], None], data_dir: Path) -> None:
        """Take ownership of the open store in `data_dir`, which `close` closes."""
        self._close_store = close
        self.data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._closed = asyncio.Event()
        self._close_error: BaseException | None = None
        self._busy_since: float | None = None
        """Since when the disk has worked without finishing a task, or None if it is idle."""

        self._ended_at = 0.0
        """When the last task finished, in the event loop's time."""

        self._pending = 0
        self._tasks: queue.SimpleQueue[_Task | None] = queue.SimpleQueue()
        """The work for the thread. None tells it to close the store and exit."""

        self._handoff = threading.Lock()
        """Guards the state that both threads use, such as whether a task is still awaited."""

        self._is_quick = False
        self._sampled_tasks = 0
        self._sampled_seconds = 0.0
        self._watchdog = watchdog.Watchdog(data_dir)
        try:
            _start_thread(self._run)
        except BaseException:  # nobody else would release the store's lock
            with suppress(Exception):  # it must not hide the first error, which may be a Ctrl-C
                close()
            raise

    def perform(self, work: Callable[[], object], done: WhenDone) -> None:
        """Run `work` after all earlier tasks, then call `done` in the event loop."""
        self._busy_since = self._busy_since or self._loop.time()
        self._pending += 1
        self._tasks.put(_Task(work, done))

    @staticmethod
    def pacing_of_code(time_limit: float) -> Pacing:
        """Return how the event loop waits for the user's code, which may run for this long."""
        del time_limit  # in real time, the event loop has other work meanwhile
        return Pacing()

    def call_when_idle(self, interval: float, check: Callable[[], object]) -> None:
        """Call `check` on the thread whenever it has had no task for `interval` seconds."""
        self._idle_check = (interval, check)
        self._wake()

    @property
    def is_quick(self) -> bool:
        """Whether to use `perform_soon`: the disk is idle, and recent tasks were fast."""
        return self._is_quick and not self._pending

    def perform_soon(self, work: Callable[[], object], done: WhenDone) -> bool:
        """Run `work`, blocking the event loop for at most `SLOW` seconds.

        Return True if it succeeded in that time. Otherwise, `done` is called later.
        """
        task = _Task(work, done)
        task.ended.acquire()  # the thread releases it
        task.is_awaited = True
        self._busy_since = self._loop.time()
        self._pending += 1
        self._tasks.put(task)
        if not task.ended.acquire(timeout=SLOW):
            with self._handoff:  # it may have finished just now
                task.is_awaited = task.seconds is not None
        return task.is_awaited and self._has_succeeded(task)

    def _has_succeeded(self, task: _Task) -> bool:
        """Finish a task that the event loop has waited for. `done` reports errors and slowness."""
        if task.error is None and (task.seconds or 0.0) < SLOW:
            self._record_end(task)
            return True
        self._loop.call_soon(self._ended, task)
        return False

    def _wake(self) -> None:
        """End the thread's current wait, which may be longer than the new interval."""
        task = _Task(_do_nothing, lambda _result, _error: None)
        task.ended.acquire()
        task.is_awaited = True  # so the event loop gets no report
        self._tasks.put(task)

    def _ended(self, task: _Task) -> None:
        self._record_end(task)
        task.done(task.result, task.error)

    def _record_end(self, task: _Task) -> None:
        seconds = task.seconds or 0.0
        self.took = seconds
        self._ended_at = self._loop.time()
        self._pending -= 1
        self._busy_since = self._ended_at if self._pending else None
        self._sampled_tasks += 1
        self._sampled_seconds += seconds
        if seconds >= SLOW:
            self._is_quick = False
            self._start_sample()
        elif self._sampled_tasks >= SAMPLE:
            self._is_quick = self._sampled_seconds < self._sampled_tasks * QUICK
            self._start_sample()

    def _start_sample(self) -> None:
        self._sampled_tasks = 0
        self._sampled_seconds = 0.0

    @staticmethod
    async def run_blocking[R](call: Callable[[], R], discard: Discard[R] = lambda _: None) -> R:
        """Run a blocking call on its own thread, and return its result. See `off_the_loop`."""
        return await off_the_loop(call, discard)

    async def close(self, timeout: float) -> None:
        """Finish all work and close the store.

        Raises any error from closing, or `SyncHungError` if no task finishes for `timeout` seconds.
        In that case the thread is abandoned, and does not keep the process from exiting.
        """
        self._tasks.put(None)
        await retry_until_complete(partial(self._until_closed, self._loop.time(), timeout))

    async def _until_closed(self, started: float, timeout: float) -> None:
        while not self._closed.is_set():
            now = self._loop.time()
            deadline = max(started, self._ended_at) + timeout  # a slow disk may have a backlog
            if now >= deadline:
                raise self._hung(now - (self._busy_since or started))
            with suppress(TimeoutError):
                async with asyncio.timeout(deadline - now):
                    await self._closed.wait()
        if self._close_error is not None:
            raise self._close_error

    def inline_hang(self, timeout: float) -> SyncHungError | None:
        """Return an error if a task has blocked the event loop for that long. Thread-safe."""
        with self._handoff:
            hang_timeout, _ = self.on_hang
            started = self._watched_until - hang_timeout
            seconds = perf_counter() - started
            if self.is_inline and seconds >= timeout:
                return self._hung(seconds)
            return None

    def _hung(self, seconds: float) -> SyncHungError:
        return SyncHungError(
            f"saving to {self.data_dir} has hung for {seconds:.1f} seconds. Unacknowledged "
            "writes may be lost. Check the disk before you restart this node"
        )

    def _run(self) -> None:
        while (task := self._next()) is not None:
            seconds = task.run()
            with self._handoff:
                task.seconds = seconds
                is_awaited = task.is_awaited
            if is_awaited:  # the event loop is blocked in `perform_soon`
                task.ended.release()
            else:
                _call_in_loop(self._loop, self._ended, task)
            del task  # keep no state alive while waiting
        try:
            with suppress(FaultError):  # everything acknowledged is already synced
                self._close_store()
        except BaseException as error:  # noqa: BLE001 - raised by `close`
            self._close_error = error
        _call_in_loop(self._loop, self._closed.set)

    def _next(self) -> _Task | None:
        """Wait for the next task, and check meanwhile that the event loop is not blocked."""
        while True:
            interval, check = self._idle_check
            try:
                return self._tasks.get(timeout=min(interval, watchdog.CHECK_INTERVAL))
            except queue.Empty:
                with suppress(Exception):  # the node must not lose its disk thread
                    check()
                with suppress(Exception):  # the application's log handler may raise
                    self._watchdog.check()


class InlineDisk(DiskThread):
    """Saves on the event loop itself while the disk is fast and writes are frequent.

    A sync that hangs there blocks the whole process, so use it only if the process runs nothing but
    a node. The other members notice the missing heartbeats, as they would if the process were
    paused. Clients would wait much longer, so the otherwise idle thread disconnects them.
    """

    def perform_soon(self, work: Callable[[], object], done: WhenDone) -> bool:
        """Run `work` on this thread. After a pause, use the other one, so that it starts to watch.

        Return True if it succeeded quickly. Otherwise, `done` is called later.
        """
        with self._handoff:
            now = perf_counter()
            hang_timeout, _ = self.on_hang
            # Run inline only while the other thread is watching for a hang, and extend its watch.
            self.is_inline = now < self._watched_until
            self._watched_until = now + hang_timeout
        if self.is_inline:
            task = _Task(work, done)
            task.seconds = task.run()
            with self._handoff:
                self.is_inline = False
            # If no file descriptor was free, retry on the thread: only the event loop can free one.
            if not isinstance(task.error, NoHandleError):
                self._pending += 1  # `_record_end` subtracts it again
                return self._has_succeeded(task)
        return super().perform_soon(work, done)

    def _next(self) -> _Task | None:
        while True:
            with self._handoff:  # keeps the event loop blocked during the callback
                seconds_left = self._watched_until - perf_counter()
                if seconds_left <= 0 and self.is_inline:
                    seconds_left = self._on_overdue(late=-seconds_left)
            if seconds_left <= 0:
                return super()._next()
            with suppress(queue.Empty):
                return self._tasks.get(timeout=seconds_left)

    def _on_overdue(self, late: float) -> float:
        """Report a hung task, unless this thread was stalled too. Return the seconds to wait."""
        hang_timeout, callback = self.on_hang
        if late > max(hang_timeout / 4, SLOW):  # the whole process was paused
            self._watched_until = perf_counter() + hang_timeout
            return hang_timeout
        self.inline_hangs += 1
        with suppress(Exception):  # the log handler may raise
            callback()
        return 0.0


async def off_the_loop[R](call: Callable[[], R], discard: Discard[R] = lambda _: None) -> R:
    """Run a call that may hang on a daemon thread, and return its result.

    If the wait is cancelled, `discard` receives the late result, also on a thread. Cancellation
    waits up to `TIMEOUT` for both, so that a node can restart immediately in the same data
    directory.
    """
    pending = _Call(call, discard)
    try:
        return await pending.done
    except asyncio.CancelledError:
        pending.drop()
        await run_to_completion(asyncio.wait([pending.discarded], timeout=TIMEOUT))
        raise


_current_call: ContextVar[_Call[Any] | None] = ContextVar("paxos worker", default=None)
"""The call that this thread runs for `off_the_loop`, if any."""


def is_off_the_loop() -> bool:
    """Whether this thread runs a call for `off_the_loop`."""
    return _current_call.get() is not None


def on_the_loop[R](step: Callable[[], R]) -> R:
    """Inside `off_the_loop`, have the waiting event loop run `step`. Elsewhere, just call it.

    Raises `CancelledError` if the event loop no longer waits.
    """
    call = _current_call.get()
    return step() if call is None else call.run_in_loop(step)


class _Call[R]:
    """A call that runs on its own thread."""

    def __init__(self, call: Callable[[], R], discard: Discard[R]) -> None:
        self._call = call
        self._discard = discard
        self._loop = asyncio.get_running_loop()
        self._context = Context()  # the steps must not inherit `_current_call`
        self.done: asyncio.Future[R] = self._loop.create_future()
        self.discarded: asyncio.Future[None] = self._loop.create_future()
        """Completes once a late result has been discarded."""

        _start_thread(partial(copy_context().run, self._run))  # as `asyncio.to_thread` does

    def drop(self) -> None:
        """Discard the result if it has already arrived."""
        if not self.done.cancelled() and self.done.exception() is None:
            _start_thread(partial(self._drop, self.done.result()))

    def run_in_loop[T](self, step: Callable[[], T]) -> T:
        """From the call's thread, run `step` on the event loop, and wait for its result."""
        outcome: Future[T] = Future()
        _call_in_loop(self._loop, self._run_step, step, outcome)
        while not outcome.done():
            if self._loop.is_closed():  # it has dropped its callbacks
                raise asyncio.CancelledError
            wait([outcome], timeout=TIMEOUT)
        return outcome.result()

    def _run_step[T](self, step: Callable[[], T], outcome: Future[T]) -> None:
        if self.done.cancelled():
            outcome.set_exception(asyncio.CancelledError())
            return
        try:
            outcome.set_result(self._context.run(step))
        except BaseException as error:  # noqa: BLE001 - raised on the call's thread
            outcome.set_exception(error)

    def _run(self) -> None:
        try:
            result = self._call_as_current()
        except BaseException as error:  # noqa: BLE001 - raised where the result is awaited
            _call_in_loop(self._loop, self._fail, error)
        else:
            if not _call_in_loop(self._loop, self._deliver, result):
                self._discard(result)

    def _call_as_current(self) -> R:
        token = _current_call.set(self)
        try:
            return self._call()
        finally:
            _current_call.reset(token)  # or the callback that delivers the result would inherit it

    def _deliver(self, result: R) -> None:
        if self.done.cancelled():
            _start_thread(partial(self._drop, result))
        else:
            self.done.set_result(result)

    def _fail(self, error: BaseException) -> None:
        self.discarded.set_result(None)
        if not self.done.cancelled():
            self.done.set_exception(error)

    def _drop(self, result: R) -> None:
        try:
            self._discard(result)
        finally:
            _call_in_loop(self._loop, self.discarded.set_result, None)


def _call_in_loop(
    loop: asyncio.AbstractEventLoop, callback: Callable[..., None], *args: object
) -> bool:
    """Schedule a callback in the event loop. Return False if the loop is closed."""
    try:
        loop.call_soon_threadsafe(callback, *args)
    except RuntimeError:  # the loop is closed, so nothing is waiting
        return False
    return True


def _start_thread(run: Callable[[], None]) -> None:
    """Start a daemon thread.

    At exit, Python waits for non-daemon threads, and a hung sync may never return.
    """
    threading.Thread(target=run, name="paxos disk", daemon=True).start()
