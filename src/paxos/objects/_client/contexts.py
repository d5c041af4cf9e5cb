"""Context managers that are reusable, like `asyncio.Lock` and `threading.Lock`.

Forgetting `async with` raises an error that shows the correct usage.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AsyncContextDecorator,
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
)
from functools import partial, wraps
from types import TracebackType
from typing import TYPE_CHECKING, Generic, Never, ParamSpec, TypeVar

from paxos.errors import MisuseError
from paxos.objects._client.deadlines import HasClient, waiting_for_change
from paxos.state_machine._values.serializers import Timeout, check_seconds

P = ParamSpec("P")
T = TypeVar("T")
B = TypeVar("B")


class OpenBlocks(Generic[B]):
    """The blocks that have been entered and not yet left, with their tasks or threads."""

    def __init__(self) -> None:
        """Start with no open block."""
        self._blocks: dict[B, object] = {}

    def add(self, owner: object, block: B) -> None:
        """Record that this task or thread has entered a block."""
        self._blocks[block] = owner

    def of(self, owner: object) -> list[B]:
        """Return the open blocks of this task or thread."""
        return [block for block, entered_by in self._blocks.copy().items() if entered_by == owner]

    def innermost(self, owner: object) -> B:
        """Return the block that this task or thread entered last.

        If it has entered none, it is leaving for another task or thread: return the oldest block.
        After a lock is lost, two blocks may be open, and the newer one may still hold the lock.
        """
        own_blocks = self.of(owner)
        if own_blocks:
            return own_blocks[-1]
        return list(self._blocks)[0]  # noqa: RUF015 - another thread may change the dict

    def remove(self, block: B) -> None:
        """Forget a block. This is idempotent."""
        self._blocks.pop(block, None)


class ReusableContext(AsyncContextDecorator, AbstractAsyncContextManager[T]):
    """Creates a new context manager on each entry, so several tasks can use it concurrently."""

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], usage: str) -> None:
        """Create each context manager with `make`. Errors show `async with {usage}:`."""
        self._make = make
        self.usage = usage
        self._entered = OpenBlocks[AsyncExitStack]()

    async def __aenter__(self) -> T:
        block = AsyncExitStack()  # exiting it twice is harmless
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

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself

        def __getattr__(self, name: str) -> Never:
            raise AttributeError(
                f"{name!r} is not available outside the block: write {self._remedy}"
            )

        def _refuse(self, *_: object) -> Never:
            raise MisuseError(f"this is an asynchronous context manager: write {self._remedy}")

        __await__ = __enter__ = __exit__ = _refuse

        @property
        def _remedy(self) -> str:
            return f"`async with {self.usage}:`"


async def timed(
    source: AsyncGenerator[T], timeout: Timeout, cluster: HasClient | None = None
) -> AsyncGenerator[T]:
    """Yield from an endless generator. Raises `TimeoutError` if an item takes over `timeout`.

    With a timeout of 0, the source must raise that error itself instead of waiting. It has time
    for as long as `cluster` answers.
    """
    seconds = check_seconds(timeout, is_strict=True)
    async with aclosing(source):
        while True:
            async with waiting_for_change(seconds, cluster):
                item = await anext(source)
            yield item


def block(function: Callable[P, AsyncGenerator[T]]) -> Callable[P, ReusableContext[T]]:
    """Like `asynccontextmanager`, but reusable. For functions that open a cluster."""
    manager = asynccontextmanager(function)

    @wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> ReusableContext[T]:
        make = partial(manager, *args, **kwargs)
        make()  # reject invalid arguments immediately
        return ReusableContext(make, f"{function.__name__}(...) as cluster")

    return wrapper
