"""Context managers that are reusable, like `asyncio.Lock` and `threading.Lock`.

Forgetting `async with` raises an error that shows the correct usage.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import (
    AbstractAsyncContextManager,
    AsyncContextDecorator,
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
)
from functools import partial, wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Never

from paxos.errors import MisuseError
from paxos.objects._client.deadlines import HasClient, waiting_for_change
from paxos.objects._client.entries import BlockEntry, OpenEntries, PairedExit, new_entry
from paxos.state_machine._types.serializers import Timeout, check_seconds


class ReusableContext[T](AsyncContextDecorator, AbstractAsyncContextManager[T]):
    """Creates a new context manager on each entry, so several tasks can use it concurrently."""

    def __init__(
        self,
        make: Callable[[], AbstractAsyncContextManager[T]],
        usage: str,
        *,
        is_exclusive: bool = False,
    ) -> None:
        """Create each context manager with `make`. Errors show `async with {usage}:`.

        If it `is_exclusive`, an entry waits for the earlier one, so it is rarely a second one.
        """
        self._make = make
        self.usage = usage
        self.is_exclusive = is_exclusive
        self._entered = OpenEntries[AsyncExitStack](usage)

    def __bool__(self) -> Never:
        raise TypeError(f"a context manager has no truth value: write `async with {self.usage}:`")

    def __reduce__(self) -> Never:
        raise MisuseError(f"`{self.usage}` cannot be passed to a child process: call it there")

    def __aenter__(self) -> Coroutine[Any, Any, T]:  # pyright: ignore[reportIncompatibleMethodOverride] - it returns a coroutine too
        return self._enter(new_entry(self))

    async def _enter(self, entry: BlockEntry[AsyncExitStack]) -> T:
        block = AsyncExitStack()  # exiting it twice is harmless
        try:
            if not self.is_exclusive:
                self._entered.add(entry)
            value = await block.enter_async_context(self._make())
            if self.is_exclusive:
                if task := asyncio.current_task():
                    entry.is_abandoned = task.done
                self._entered.add(entry)
            entry.block = block
            return value
        except BaseException as error:
            self._entered.remove(entry)
            if not isinstance(error, GeneratorExit):
                await block.__aexit__(type(error), error, error.__traceback__)
            raise

    async def _leave(
        self,
        entry: BlockEntry[AsyncExitStack],
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        try:
            entry = self._entered.left_by(entry)
            return await self._end(entry, kind, error, traceback)
        except (KeyboardInterrupt, SystemExit) as interrupt:
            entry = self._entered.left_by(entry)
            await self._end(entry, type(interrupt), interrupt, interrupt.__traceback__)
            raise

    async def _end(self, entry: BlockEntry[AsyncExitStack], *details: Any) -> bool | None:
        self._entered.remove(entry)
        if entry.block is None:
            raise MisuseError(f"this block was not entered: write `async with {self.usage}:`")
        return await entry.block.__aexit__(*details)

    if TYPE_CHECKING:

        async def __aexit__(
            self,
            kind: type[BaseException] | None,
            error: BaseException | None,
            traceback: TracebackType | None,
        ) -> bool | None: ...

    else:
        __aexit__ = PairedExit(_leave)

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


async def timed[T](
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


def block[**P, T](function: Callable[P, AsyncGenerator[T]]) -> Callable[P, ReusableContext[T]]:
    """Like `asynccontextmanager`, but reusable. For functions that open a cluster."""
    manager = asynccontextmanager(function)

    @wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> ReusableContext[T]:
        make = partial(manager, *args, **kwargs)
        make()  # reject invalid arguments immediately
        return ReusableContext(make, f"{function.__name__}(...) as cluster")

    return wrapper
