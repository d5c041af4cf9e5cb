"""Virtual-time replacements for the threads of nodes and clients."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from pathlib import Path
from threading import Thread
from typing import Any, Final

from paxos.blocking._loop_thread import LoopThread, ThreadCall
from paxos.errors import FaultError
from paxos.runtime._driver.code_thread import Pacing
from paxos.runtime._driver.disk_thread import Discard, DiskThread, WhenDone
from paxos.testing._virtual_loop import Pace, VirtualLoop

SYNC_SECONDS: Final = 0.0005
"""The simulated duration of a save."""

CALL_TIMEOUT: Final = 100.0
"""Seconds of virtual time after which a blocking call raises an error."""


class VirtualDiskThread(DiskThread):
    """Runs the disk thread's tasks on the event loop, each after a short simulated delay."""

    def __init__(self, close: Callable[[], None], data_dir: Path) -> None:
        self.data_dir = Path(os.devnull, data_dir.name)  # no real directory, so no free space check
        self._close_store = close
        self._loop = asyncio.get_running_loop()
        self._free_at = 0.0

    @staticmethod
    async def run_blocking[T](call: Callable[[], T], discard: Discard[T] = lambda _: None) -> T:
        """Run the call on the event loop, after the simulated delay."""
        del discard  # a cancelled call never runs, so there is no result to discard
        await asyncio.sleep(SYNC_SECONDS)
        return call()

    @staticmethod
    def pacing_of_code(time_limit: float) -> Pacing:
        """Block until the user's code has ended, so that it takes no virtual time."""
        return Pacing(turn=time_limit / 10, extra_wait=time_limit)

    def _wake(self) -> None:
        """Do nothing, because there is no thread."""

    @property
    def is_quick(self) -> bool:
        """Return False, so that every task goes through `perform`."""
        return False

    def perform(self, work: Callable[[], object], done: WhenDone) -> None:
        """Schedule the task after all earlier ones."""

        def run_task() -> None:
            try:
                result = work()
            except BaseException as error:  # noqa: BLE001 - the node handles it
                done(None, error)
            else:
                done(result, None)

        self._free_at = max(self._loop.time(), self._free_at) + SYNC_SECONDS
        self._loop.call_at(self._free_at, run_task)

    async def close(self, timeout: float) -> None:
        """Wait for the scheduled tasks, then close the store."""
        busy_for = max(0.0, self._free_at - self._loop.time())
        await asyncio.sleep(busy_for + SYNC_SECONDS)
        self._close_store()


async def _with_timeout[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Await a result with a timeout. In virtual time, an endless wait would spin the CPU."""
    limit = asyncio.timeout(CALL_TIMEOUT)
    try:
        async with limit:
            return await coroutine
    except TimeoutError:
        if not limit.expired():
            raise
        raise FaultError(
            f"after {CALL_TIMEOUT:.0f} seconds of virtual time, this call is still waiting: is it "
            "waiting for something that only this test could do?"
        ) from None


class VirtualThread(LoopThread):
    """A thread whose event loop runs in virtual time.

    Time is paused while no other thread is waiting for a call. While some threads wait and others
    are working, it advances in real time.
    """

    def __init__(self, *, may_pause: bool = True) -> None:
        """Without `may_pause`, time follows the real clock while no thread is waiting."""
        self._idle_pace = Pace.PAUSED if may_pause else Pace.REAL_TIME
        self._waiting: list[Thread] = []
        self._callers = set[Thread]()
        super().__init__(self._virtual_loop)

    def _virtual_loop(self) -> VirtualLoop:
        loop = VirtualLoop()
        loop.pace_of_callers = self._pace
        return loop

    def _pace(self) -> Pace:
        if self._is_ending:
            return Pace.SKIP
        if not self._waiting:
            return self._idle_pace
        not_waiting = self._callers.difference(self._waiting)
        if any(thread.is_alive() for thread in not_waiting):
            return Pace.REAL_TIME
        return Pace.SKIP

    async def _perform[T](self, call: ThreadCall[T]) -> T:
        self._callers.add(call.caller)
        self._waiting.append(call.caller)  # on the loop, so that thread timing has no effect
        try:
            return await _with_timeout(call.coroutine)
        finally:
            self._waiting.remove(call.caller)
