"""Saves on a separate thread, so that a hung disk blocks neither the event loop nor the exit.

To wake the event loop after each save takes a quarter of a node's time for a commit. So while a
disk is quick, the event loop stands still until a save has ended, but never for long.
"""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import Any, Generic, TypeAlias, TypeVar

from paxos.errors import FaultError
from paxos.runtime._driver import watchdog as standstill
from paxos.runtime._driver.watchdog import Watchdog

R = TypeVar("R")

QUICK = 0.001
"""How many seconds a piece of work takes at most on a quick disk, on average."""

SAMPLE = 100
"""How many pieces of work show whether a disk is quick."""

SLOW = 0.02
"""For how many seconds the event loop stands still at most. Then the disk is not quick any more."""

TIMEOUT = 3.0
"""How many seconds a cancelled call may go on before it is left alone."""

WhenDone: TypeAlias = Callable[[Any, BaseException | None], object]
"""Gets the result of a piece of work, or its error."""


class SyncHungError(FaultError):
    """A save was still under way when everything else had stopped: its disk hangs."""


class _Piece:
    """A piece of work, and its outcome."""

    __slots__ = ("done", "ended", "error", "is_awaited", "result", "seconds", "work")

    def __init__(self, work: Callable[[], object], done: WhenDone) -> None:
        self.work = work
        self.done = done
        self.result: object = None
        self.error: BaseException | None = None
        self.seconds: float | None = None
        """How long it took, once it has ended."""

        self.is_awaited = False
        """Whether the event loop stands still until this has ended."""

        self.ended = threading.Lock()


class DiskThread:
    """The only thread that uses a store. Used from one event loop."""

    took = 0.0
    """How many seconds the last piece of work took."""

    def __init__(self, close: Callable[[], None], data_dir: Path) -> None:
        """Take over the open store of this folder, and the function that closes it."""
        self._close_store = close
        self.data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._closed = asyncio.Event()
        self._close_error: BaseException | None = None
        self._busy_since: float | None = None
        self._ended_at = 0.0
        self._pieces: queue.SimpleQueue[_Piece | None] = queue.SimpleQueue()
        self._handing_over = threading.Lock()
        self._is_quick = False
        self._seen, self._spent = 0, 0.0
        self._standstill = Watchdog(data_dir)
        _on_a_thread(self._run)

    def perform(self, work: Callable[[], object], done: WhenDone) -> None:
        """Do this piece of work, after all earlier ones. Then call `done` in the event loop."""
        self._busy_since = self._busy_since or self._loop.time()
        self._pieces.put(_Piece(work, done))

    @property
    def is_quick(self) -> bool:
        """Whether to use `perform_soon`: nothing is under way, and the last pieces were quick."""
        return self._is_quick and self._busy_since is None

    def perform_soon(self, work: Callable[[], object], done: WhenDone) -> bool:
        """Do this piece of work, and let the event loop stand still meanwhile, for `SLOW` at most.

        Return whether it has ended well. If not, `done` will be called.
        """
        piece = _Piece(work, done)
        piece.is_awaited = piece.ended.acquire()
        self._busy_since = self._loop.time()
        self._pieces.put(piece)
        if not piece.ended.acquire(timeout=SLOW):
            with self._handing_over:
                piece.is_awaited = piece.seconds is not None
        if not piece.is_awaited:
            return False
        if piece.error is None:
            self._note_end(piece)
            return True
        self._loop.call_soon(self._ended, piece)
        return False

    def _ended(self, piece: _Piece) -> None:
        self._note_end(piece)
        piece.done(piece.result, piece.error)

    def _note_end(self, piece: _Piece) -> None:
        seconds = self.took = piece.seconds or 0.0
        self._ended_at = self._loop.time()
        self._busy_since = None if self._pieces.empty() else self._ended_at
        self._seen += 1
        self._spent += seconds
        if seconds >= SLOW:
            self._is_quick, self._seen, self._spent = False, 0, 0.0
        elif self._seen >= SAMPLE:
            self._is_quick = self._spent < self._seen * QUICK
            self._seen, self._spent = 0, 0.0

    @staticmethod
    async def run_blocking(call: Callable[[], R], discard: Callable[[R], None]) -> R:
        """Return the result of a call that needs its own thread. See `off_the_loop`."""
        return await off_the_loop(call, discard)

    async def close(self, patience: float) -> None:
        """Finish all work and close the store.

        Raises the error of closing, and `SyncHungError` if nothing ends within `patience`
        (seconds). The thread is then abandoned; it does not keep the process from exiting.
        """
        self._pieces.put(None)
        await run_to_completion(self._until_closed(patience))

    async def _until_closed(self, patience: float) -> None:
        began = self._loop.time()
        while not self._closed.is_set():
            now = self._loop.time()
            patient_until = max(began, self._ended_at) + patience  # a slow disk may have much to do
            if now >= patient_until:
                hung = now - (self._busy_since or began)
                raise SyncHungError(
                    f"saving to {self.data_dir} has hung for {hung:.1f} seconds. What was not "
                    "acknowledged may be lost. Check the disk before you start this node again"
                )
            with suppress(TimeoutError):
                async with asyncio.timeout(patient_until - now):
                    await self._closed.wait()
        if self._close_error is not None:
            raise self._close_error

    def _run(self) -> None:
        while (piece := self._next()) is not None:
            began = perf_counter()
            try:
                piece.result = piece.work()
            except BaseException as failure:  # noqa: BLE001 - the event loop handles it
                piece.error = failure
            with self._handing_over:
                piece.seconds = perf_counter() - began
                is_awaited = piece.is_awaited
            if is_awaited:
                piece.ended.release()
            else:
                _tell(self._loop, self._ended, piece)
            del piece  # keep no state alive while waiting
        try:
            with suppress(FaultError):  # all that was acknowledged is synced; closing adds nothing
                self._close_store()
        except BaseException as error:  # noqa: BLE001 - raised by `close`
            self._close_error = error
        _tell(self._loop, self._closed.set)

    def _next(self) -> _Piece | None:
        """Wait for the next piece. Meanwhile, watch the event loop, which should bring it."""
        while True:
            try:
                return self._pieces.get(timeout=standstill.LOOK_EVERY)
            except queue.Empty:
                with suppress(Exception):  # the program's own logging may fail
                    self._standstill.look()


async def run_to_completion(cleanup: Awaitable[object]) -> None:
    """Await cleanup code that takes a bounded time. A cancellation is raised only afterward."""
    task = asyncio.ensure_future(cleanup)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([task])
        raise


async def off_the_loop(call: Callable[[], R], discard: Callable[[R], None]) -> R:
    """Return the result of a call that may hang, on a thread that does not delay the exit.

    If the wait is cancelled, `discard` gets the late result, also on a thread. The cancellation
    waits `TIMEOUT` for the end of both, so that a node can start again at once in its folder.
    """
    working = _Call(call, discard)
    try:
        return await working.done
    except asyncio.CancelledError:
        working.drop()
        await run_to_completion(asyncio.wait([working.over], timeout=TIMEOUT))
        raise


class _Call(Generic[R]):
    """A call on a thread of its own."""

    def __init__(self, call: Callable[[], R], discard: Callable[[R], None]) -> None:
        self._call, self._discard = call, discard
        self._loop = asyncio.get_running_loop()
        self.done: asyncio.Future[R] = self._loop.create_future()
        self.over: asyncio.Future[None] = self._loop.create_future()
        """Done once nobody uses a result that came too late."""

        _on_a_thread(self._run)

    def drop(self) -> None:
        """Discard the result, if it is there already."""
        if not self.done.cancelled() and self.done.exception() is None:
            _on_a_thread(partial(self._drop, self.done.result()))

    def _run(self) -> None:
        try:
            result = self._call()
        except BaseException as error:  # noqa: BLE001 - raised where the result is awaited
            _tell(self._loop, self._fail, error)
        else:
            if not _tell(self._loop, self._deliver, result):
                self._discard(result)

    def _deliver(self, result: R) -> None:
        if self.done.cancelled():
            _on_a_thread(partial(self._drop, result))
        else:
            self.done.set_result(result)

    def _fail(self, error: BaseException) -> None:
        self.over.set_result(None)
        if not self.done.cancelled():
            self.done.set_exception(error)

    def _drop(self, result: R) -> None:
        try:
            self._discard(result)
        finally:
            _tell(self._loop, self.over.set_result, None)


def _tell(loop: asyncio.AbstractEventLoop, callback: Callable[..., None], *about: object) -> bool:
    """Call this in the event loop. Return whether that is still possible."""
    try:
        loop.call_soon_threadsafe(callback, *about)
    except RuntimeError:  # it has been closed: nobody is waiting
        return False
    return True


def _on_a_thread(run: Callable[[], None]) -> None:
    """Start a daemon thread.

    Python waits for all others at exit, and a hung sync may never return.
    """
    threading.Thread(target=run, name="paxos disk", daemon=True).start()
