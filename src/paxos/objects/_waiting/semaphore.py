"""A semaphore for thousands of waiters, which `asyncio.Semaphore` cancels in quadratic time."""

import asyncio
from collections import OrderedDict


class FifoSemaphore:
    """Admits a limited number of tasks at a time, in the order of their arrival."""

    def __init__(self, limit: int) -> None:
        self.free = limit
        self._waiters = OrderedDict[asyncio.Future[None], None]()

    async def acquire(self) -> None:
        """Wait for a turn."""
        if self.free:
            self.free -= 1
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        try:
            await waiter
        except asyncio.CancelledError:
            self._waiters.pop(waiter, None)
            if not waiter.cancelled():  # it had just been given a turn
                self.release()
            raise

    def release(self) -> None:
        """Pass a turn on."""
        while self._waiters:
            waiter, _ = self._waiters.popitem(last=False)
            if not waiter.cancelled():
                waiter.set_result(None)
                return
        self.free += 1

    async def __aenter__(self) -> None:
        await self.acquire()

    async def __aexit__(self, *_: object) -> None:
        self.release()
