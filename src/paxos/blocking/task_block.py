"""A block of an asynchronous context manager that lasts until somebody ends it."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class TaskBlock(Generic[T]):
    """Enters and leaves a context manager in a task of its own, as task groups and timeouts need.

    So any task may begin the block, and any other may end it. Only `leave` without an error is a
    normal exit. Everything else reaches the context manager as an exception.
    """

    def __init__(self, inner: AbstractAsyncContextManager[T]) -> None:
        """Prepare the block."""
        self._inner = inner
        self._left: asyncio.Future[BaseException | None]
        self.task: asyncio.Task[bool] | None = None

    @property
    def is_ending(self) -> bool:
        """Whether it was never entered, was told to end, or has ended."""
        return self.task is None or self.task.done() or self._left.done()

    async def enter(self) -> T:
        """Begin the block, and return its value."""
        loop = asyncio.get_running_loop()
        entered: asyncio.Future[T] = loop.create_future()
        self._left = loop.create_future()
        self.task = task = loop.create_task(self._hold(entered))
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # nobody may ask
        first: list[asyncio.Future[Any]] = [task, entered]
        try:
            await asyncio.wait(first, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self.cancel()
            raise
        if not entered.done():
            task.result()  # raises the reason
        return entered.result()

    async def leave(self, error: BaseException | None = None) -> bool:
        """End the block, perhaps with an error. Return whether the context manager swallows it.

        Raises the error with which the block ends.
        """
        if self.task is None:
            return False
        if not self.is_ending:
            self._left.set_result(error)
        await asyncio.wait([self.task])
        return self.task.result()

    def cancel(self) -> asyncio.Task[bool] | None:
        """Cancel the block, unless it is ending already, and return its task."""
        if self.task is not None and not self.is_ending:
            self.task.cancel()
            self._left.cancel()
        return self.task

    async def abort(self) -> None:
        """Cancel the block, unless it is ending already, and wait until it has ended."""
        if (task := self.cancel()) is not None:
            await asyncio.wait([task])

    def check(self) -> None:
        """Raise the error that has ended the block, if any."""
        if self.task is not None and self.task.done() and not self.task.cancelled():
            self.task.result()

    async def _hold(self, entered: asyncio.Future[T]) -> bool:
        error: BaseException | None = None
        async with self._inner as value:
            entered.set_result(value)
            error = await self._left
            if error is not None:
                raise error
        return error is not None
