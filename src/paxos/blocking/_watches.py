"""The generator that a blocking `watch` returns. Any thread may close it."""

# pyright: reportPrivateUsage=false

import asyncio
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from typing import Any

from paxos.blocking._loop_thread import CLOSED, ClosedError
from paxos.blocking._portal import KeepAlive, Portal


class Watch[T](Generator[T]):
    """Iterates over an asynchronous generator from the calling thread."""

    def __init__[B](
        self, portal: Portal, batches: AsyncGenerator[B], unpack: Callable[[B], Iterable[T]]
    ) -> None:
        """Yield the items of each batch. `unpack` runs in the calling thread."""
        self._source = _Source(portal, batches)
        self._items = self._source.items(unpack)

    def send(self, value: None, /) -> T:
        """Return the next item."""
        if self._source.is_stopped:
            raise StopIteration
        return self._items.send(value)

    def throw(self, *error: Any) -> T:
        """End the watch with an exception."""
        return self._items.throw(*error)

    def close(self) -> None:
        """End the watch. A thread that is waiting for the next item leaves its loop normally."""
        # Not `self._items.close()`, which fails while another thread runs that generator.
        self._source.stop()


class _Source[B]:
    """The state of a `Watch`. It is separate, so that no cycle delays freeing an abandoned one."""

    def __init__(self, portal: Portal, batches: AsyncGenerator[B]) -> None:
        self.is_stopped = False
        self._portal = portal
        self._keep_alive: KeepAlive | None = portal.keep_alive()
        self._batches = batches
        self._waiter: asyncio.Task[Any] | None = None

    def items[T](self, unpack: Callable[[B], Iterable[T]]) -> Generator[T]:
        try:
            while True:
                batch = self._portal.run(self._next_batch())
                for item in unpack(batch):
                    if self._portal.is_closing:
                        raise ClosedError(CLOSED)
                    yield item
        except StopAsyncIteration:
            return
        except ClosedError:
            if self.is_stopped:  # the cancellation of the call
                return
            self._portal.end_thread_at_exit()
            raise
        finally:  # the garbage collector may run this in any thread
            self.stop()

    def stop(self) -> None:
        if not self.is_stopped:
            self.is_stopped = True
            self._portal.soon(self._close())
            self._keep_alive = None

    async def _next_batch(self) -> B:
        if self.is_stopped:
            raise StopAsyncIteration
        self._waiter = asyncio.current_task()
        try:
            return await anext(self._batches)
        finally:
            self._waiter = None

    async def _close(self) -> None:
        waiter = self._waiter
        if waiter is None:
            await self._batches.aclose()
        elif waiter.get_loop() is asyncio.get_running_loop():  # not that of a fork's parent
            waiter.cancel()
