"""The threads of nodes and clients in virtual time."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from pathlib import Path
from threading import Thread
from typing import Any, Final, TypeVar

from paxos.blocking.loop_thread import LoopThread, ThreadCall
from paxos.errors import FaultError
from paxos.runtime._driver.disk_thread import DiskThread, WhenDone
from paxos.testing.virtual_loop import Pace, VirtualLoop

T = TypeVar("T")

SYNC: Final = 0.0005
"""How many seconds a save takes."""

LONGEST: Final = 100.0
"""After how many seconds a call of a thread ends with an error."""


class VirtualDiskThread(DiskThread):
    """Does the work of a disk's thread in the event loop. Each piece takes a moment."""

    def __init__(self, close: Callable[[], None], data_dir: Path) -> None:
        """See `DiskThread`."""
        self.data_dir = Path(os.devnull, data_dir.name)  # there is none whose free space counts
        self._finish = close
        self._clock = asyncio.get_running_loop()
        self._free_at = 0.0
        self._last: asyncio.TimerHandle | None = None

    @staticmethod
    async def run_blocking(call: Callable[[], T], discard: Callable[[T], None]) -> T:
        """See `DiskThread`."""
        del discard  # no result comes too late
        await asyncio.sleep(SYNC)
        return call()

    @property
    def is_quick(self) -> bool:
        """See `DiskThread`."""
        return False

    def perform(self, work: Callable[[], object], done: WhenDone) -> None:
        """See `DiskThread`."""

        def perform() -> None:
            result: object = None
            error: BaseException | None = None
            try:
                result = work()
            except BaseException as failure:  # noqa: BLE001 - the node handles it
                error = failure
            done(result, error)

        self._free_at = max(self._clock.time(), self._free_at) + SYNC
        self._last = self._clock.call_at(self._free_at, perform)

    async def close(self, patience: float) -> None:
        """See `DiskThread`."""
        await asyncio.sleep(max(0.0, self._free_at - self._clock.time()) + SYNC)
        self._finish()


async def _for_a_while(coroutine: Coroutine[Any, Any, T]) -> T:
    """Wait for a result, but not for ever: that would take all of the processor's time."""
    limit = asyncio.timeout(LONGEST)
    try:
        async with limit:
            return await coroutine
    except TimeoutError:
        if not limit.expired():
            raise
        raise FaultError(
            f"after {LONGEST:.0f} seconds of virtual time, this call still waits: does it wait for "
            "something that only this test could do?"
        ) from None


class VirtualThread(LoopThread):
    """A thread whose event loop has virtual time.

    Time stands still while no other thread waits for a call. If some wait and others work, it is
    not skipped.
    """

    def __init__(self) -> None:
        """Prepare the thread."""
        self._waiting: list[Thread] = []
        self._callers = set[Thread]()
        super().__init__(self._virtual_loop)

    def _virtual_loop(self) -> VirtualLoop:
        loop = VirtualLoop()
        loop.pace_of_callers = self._pace
        return loop

    def _pace(self) -> Pace:
        if self._is_ending:
            return Pace.SKIPS
        if not self._waiting:
            return Pace.STANDS
        others = self._callers.difference(self._waiting)
        return Pace.RUNS if any(each.is_alive() for each in others) else Pace.SKIPS

    async def _perform(self, call: ThreadCall[T]) -> T:
        self._callers.add(call.caller)
        self._waiting.append(call.caller)  # here, since the time must not depend on other threads
        try:
            return await _for_a_while(call.coroutine)
        finally:
            self._waiting.remove(call.caller)
