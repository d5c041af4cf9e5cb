"""An asynchronous context manager that is entered and exited by different tasks."""

import asyncio
import os
from contextlib import AbstractAsyncContextManager


class TaskBlock[T]:
    """Runs a context manager in a dedicated task, as task groups and timeouts require.

    So any task can enter the block, and any other can leave it. Only `leave` without an error is a
    normal exit. Everything else reaches the context manager as an exception.
    """

    def __init__(self, inner: AbstractAsyncContextManager[T]) -> None:
        """Prepare the block."""
        self._inner = inner
        self._left: asyncio.Future[BaseException | None]
        """Completes when the block is left, with the exception to raise in it, if any."""

        self._waiters: list[asyncio.Future[None]] = []
        self.task: asyncio.Task[bool] | None = None
        self._process = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether the block belongs to a process from which this one was forked."""
        return os.getpid() != self._process

    @property
    def is_ending(self) -> bool:
        """Whether the block was never entered, is exiting, or has exited."""
        return self.task is None or self.task.done() or self._left.done()

    async def enter(self) -> T:
        """Enter the block, and return its value."""
        loop = asyncio.get_running_loop()
        entered: asyncio.Future[T] = loop.create_future()
        self._left = loop.create_future()
        task = loop.create_task(self._hold(entered))
        task.add_done_callback(self._on_done)
        self.task = task
        try:
            await self._next_change()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if not entered.done():
            task.result()  # raises the error from `__aenter__`
        return entered.result()

    async def leave(self, error: BaseException | None = None) -> bool:
        """Exit the block, with `error` if given. Return whether the error is suppressed.

        Raises the exception that comes out of the context manager.
        """
        if self.task is None:
            return False
        if not self.is_ending:
            self._left.set_result(error)
        while not self.task.done():
            await self._next_change()
        return self.task.result()

    def cancel(self) -> asyncio.Task[bool] | None:
        """Cancel the block, unless it is already exiting, and return its task."""
        if self.task is not None and not self.is_ending:
            self.task.cancel()
            self._left.cancel()
        return self.task

    async def abort(self) -> None:
        """Cancel the block, unless it is already exiting, and wait until it has exited."""
        task = self.cancel()
        while task is not None and not task.done():
            await self._next_change()

    def check(self) -> None:
        """Raise the error that ended the block, if there was one."""
        if self.task is None or self.is_inherited:
            return
        if self.task.done() and not self.task.cancelled():
            self.task.result()

    async def _hold(self, entered: asyncio.Future[T]) -> bool:
        """Stay in the block until it is left. Return whether it has suppressed an error."""
        error: BaseException | None = None
        async with self._inner as value:
            entered.set_result(value)
            self._wake()
            error = await self._left
            if error is not None:
                raise error
        self._wake()
        return error is not None

    def _next_change(self) -> asyncio.Future[None]:
        """Return a future that completes when the block has been entered, or has exited.

        `asyncio.wait` needs another iteration of the loop. A new `asyncio.Event` takes a global
        lock, which is unsafe in a native thread once gevent or eventlet has patched it.
        """
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        return waiter

    def _wake(self) -> None:
        for waiter in self._waiters:
            if not waiter.cancelled():
                waiter.set_result(None)
        self._waiters.clear()

    def _on_done(self, task: asyncio.Task[bool]) -> None:
        self._wake()
        if not task.cancelled():
            task.exception()  # keeps asyncio from logging the error of a block that nobody leaves
