"""The base classes of blocking objects, each of which wraps an asynchronous one."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from inspect import iscoroutinefunction, isfunction
from types import TracebackType
from typing import Any, Never, Self, TypeVar, get_args

from paxos.blocking.loop_thread import CLOSED, ClosedError, LoopThread
from paxos.blocking.portal import Portal, ThreadBlock
from paxos.errors import MisuseError
from paxos.objects.cluster import ObjectCluster
from paxos.objects.locks import check_on_lost

T = TypeVar("T")
B = TypeVar("B", bound="Blocking")


class Blocking:
    """The base of all blocking classes."""

    _async_class: Any

    _inner: Any
    _thread: Portal

    def __init_subclass__(cls) -> None:
        """Replace one-line docstrings with the full text from the asynchronous methods."""
        super().__init_subclass__()
        for name, method in vars(cls).items():
            full = getattr(getattr(cls, "_async_class", None), name, None).__doc__ or ""
            if isfunction(method) and method.__doc__ and full.startswith(method.__doc__):
                method.__doc__ = full

    @classmethod
    def around(cls, inner: object, thread: Portal) -> Self:
        """Wrap an asynchronous object.

        :meta private:
        """
        wrapper = cls.__new__(cls)
        wrapper._inner, wrapper._thread = inner, thread
        return wrapper

    def __getattr__(self, name: str) -> Any:
        """Create the asynchronous object on first use: `__init__` cannot see type parameters."""
        if name != "_inner" or "_arguments" not in self.__dict__:
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
        types, kind = get_args(getattr(self, "__orig_class__", None)), self._async_class
        self._inner = (kind[types] if types else kind)(*self._arguments, **self._options)
        return self._inner

    def __repr__(self) -> str:
        return repr(self._inner)

    def _wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(coroutine)

    def _block(self, inner: AbstractAsyncContextManager[T]) -> ThreadBlock[T]:
        return ThreadBlock(self._thread, inner)

    def _hold(
        self, make: Callable[..., Any], on_lost: object, *args: object, **options: object
    ) -> ThreadBlock[Any]:
        """Wrap a lock's context manager. `on_lost` runs in a thread, so it can use the cluster."""
        if iscoroutinefunction(on_lost):
            raise MisuseError("`on_lost` runs in a thread here: define it without `async`")
        check_on_lost(on_lost)
        callback = partial(self._thread.spawn, on_lost) if callable(on_lost) else None
        return self._block(make(*args, on_lost=callback, **options))

    def _call(self, function: Callable[[], T]) -> T:
        """Run a function that is not thread-safe on the event loop's thread."""

        async def called() -> T:
            return function()

        return self._thread.run(called())

    def _iterate(self, inner: AsyncGenerator[T, None]) -> Generator[T, None, None]:
        """Iterate over an asynchronous generator from the calling thread."""

        async def following() -> T:
            return await anext(inner)

        try:
            while True:
                yield self._thread.run(following())
        except StopAsyncIteration:
            return
        finally:  # the garbage collector may run this in any thread
            self._thread.soon(inner.aclose())

    def _while_open(self, items: Iterable[T]) -> Generator[T, None, None]:
        """Yield items that have already arrived, and raise `ClosedError` after `close`."""
        for item in items:
            if self._thread.is_closing:
                raise ClosedError(CLOSED)
            yield item


class BlockingMaker(Blocking):
    """Creates objects of one kind, as in `cluster.set[str]("seen")`."""

    def __call__(self, name: Never) -> Never:
        """Raise `MisuseError`: type parameters are required."""
        self._inner(name)
        raise AssertionError

    def _wrap_maker(self, kind: type[B], make: Callable[..., object]) -> Callable[..., B]:
        """Return a function that wraps the results of `make` in this blocking class."""
        return lambda *args, **options: kind.around(make(*args, **options), self._thread)


class Connected(Blocking):
    """A cluster that is open until `close`, or until the end of a `with` block."""

    _is_owner = False
    """Whether this object opened the portal, and so has to close it."""

    @classmethod
    def opened(
        cls, inner: AbstractAsyncContextManager[Any], beside: Connected | None = None
    ) -> Self:
        """Enter `connect` or `join` on a new thread, or on the thread of the cluster `beside`.

        :meta private:
        """
        return cls.__new__(cls)._open(inner, LoopThread() if beside is None else beside._thread)

    @classmethod
    def opened_on_first_call(cls, unopened: ObjectCluster) -> Self:
        """Wrap a client whose thread and connection start when it is first used.

        :meta private:
        """
        wrapper = cls.around(unopened, Portal.deferred(unopened))
        wrapper._is_owner = True
        return wrapper

    def _open(self, inner: AbstractAsyncContextManager[Any], host: LoopThread | Portal) -> Self:
        self._thread, self._is_owner = Portal(inner, host), True
        try:
            self._inner = self._thread.open()
            return self
        except BaseException:
            self._thread.abort()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._is_owner:
            self._thread.close(error)

    def close(self) -> None:
        """Close the cluster, and release the locks of this thread. This is idempotent.

        Calls in other threads raise `ClosedError`. Another thread that is inside a `lock`, `lead`
        or `take` block keeps its lock and the connection until it leaves the block or the process
        exits. Its `HeldLock.check` raises.
        """
        self.__exit__(None, None, None)

    def check(self) -> None:
        """Raise the error that stopped this process's node, if there was one."""
        if self._is_owner:
            self._thread.root.check()
