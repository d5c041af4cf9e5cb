"""Blocks that can be entered again and again, as `asyncio.Lock` and `threading.Lock`.

A forgotten `async with` raises an error that shows how to write it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AsyncContextDecorator,
    AsyncExitStack,
    asynccontextmanager,
)
from functools import partial, wraps
from types import TracebackType
from typing import TYPE_CHECKING, Generic, Never, ParamSpec, TypeVar

from paxos.errors import MisuseError

P = ParamSpec("P")
T = TypeVar("T")
B = TypeVar("B")


class Entered(Generic[B]):
    """The blocks that were entered, and not left yet."""

    def __init__(self) -> None:
        """Begin without any."""
        self._blocks: dict[B, object] = {}

    def add(self, who: object, block: B) -> None:
        """Note that this task or thread has entered a block."""
        self._blocks[block] = who

    def of(self, who: object) -> list[B]:
        """Return the blocks that it has entered."""
        return [block for block, owner in self._blocks.copy().items() if owner == who]

    def innermost(self, who: object) -> B:
        """Return the block that it entered last, to leave it.

        If another task or thread entered it, this is the oldest one. After a lock was lost, there
        may be two, and the younger one may still hold the lock.
        """
        return (self.of(who)[-1:] or [*self._blocks])[0]

    def remove(self, block: B) -> None:
        """Forget a block, if it is known."""
        self._blocks.pop(block, None)


class Repeatable(AsyncContextDecorator, AbstractAsyncContextManager[T]):
    """Makes a new block each time. Several tasks may be in theirs at once."""

    how: str = ""
    """The words behind `async with` in a program."""

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], how: str) -> None:
        """Use this function to make a block."""
        self._make = make
        self.how = how
        self._entered = Entered[AsyncExitStack]()

    async def __aenter__(self) -> T:
        block = AsyncExitStack()  # which can be left twice
        try:
            value = await block.enter_async_context(self._make())
            self._entered.add(asyncio.current_task(), block)
            return value
        except (KeyboardInterrupt, SystemExit) as interrupt:
            await self._abort(block, interrupt)
            raise

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        block = None
        try:
            block = self._entered.innermost(asyncio.current_task())
            self._entered.remove(block)
            return await block.__aexit__(kind, error, traceback)
        except (KeyboardInterrupt, SystemExit) as interrupt:
            await self._abort(block or self._entered.innermost(asyncio.current_task()), interrupt)
            raise

    async def _abort(self, block: AsyncExitStack, interrupt: BaseException) -> None:
        self._entered.remove(block)
        await block.__aexit__(type(interrupt), interrupt, interrupt.__traceback__)

    if not TYPE_CHECKING:  # which finds these mistakes by itself

        def __getattr__(self, name: str) -> Never:
            raise AttributeError(f"there is no {name!r} before the block: write {self._remedy}")

        def _refuse(self, *_: object) -> Never:
            raise MisuseError(f"this needs a block: write {self._remedy}")

        __await__ = __enter__ = __exit__ = _refuse

        @property
        def _remedy(self) -> str:
            return f"`async with {self.how}:`"


def block(function: Callable[P, AsyncGenerator[T]]) -> Callable[P, Repeatable[T]]:
    """Do what `asynccontextmanager` does, for a function that opens a cluster."""
    manager = asynccontextmanager(function)

    @wraps(function)
    def made(*args: P.args, **kwargs: P.kwargs) -> Repeatable[T]:
        make = partial(manager, *args, **kwargs)
        make()  # refuses wrong arguments at once
        return Repeatable(make, f"{function.__name__}(...) as cluster")

    return made
