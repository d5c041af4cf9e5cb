"""The base classes of blocking objects, each of which wraps an asynchronous one."""

import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from inspect import iscoroutinefunction, isfunction
from types import TracebackType
from typing import Any, Never, Self

from paxos.blocking._children import Recipe, receive, recipe_of
from paxos.blocking._loop_thread import CLOSED, ClosedError, LoopThread
from paxos.blocking._portal import KeepAlive, Portal, ThreadBlock
from paxos.blocking._watches import Watch
from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.cluster import Maker, ObjectCluster
from paxos.objects._client.fences import context_with_fences, unfenced
from paxos.objects._client.names import Named
from paxos.objects._leases.handles import OnLost
from paxos.objects._leases.lock_handle import HeldLock
from paxos.objects._leases.locks import check_on_lost


class Blocking[A]:
    """The base of all blocking classes."""

    asynchronous: type[A]
    """The class of the asynchronous object.

    :meta private:
    """

    _inner: A
    _keep_alive: KeepAlive

    def __init_subclass__(cls) -> None:
        """Replace one-line docstrings with the full text from the asynchronous methods."""
        super().__init_subclass__()
        async_class = getattr(cls, "asynchronous", None)
        for name, method in vars(cls).items():
            if not isfunction(method) or not method.__doc__:
                continue
            full_text = getattr(async_class, name, None).__doc__
            if full_text and full_text.startswith(method.__doc__):
                method.__doc__ = full_text

    @classmethod
    def around(cls, inner: A, thread: Portal) -> Self:
        """Wrap an asynchronous object.

        :meta private:
        """
        wrapper = cls.__new__(cls)
        wrapper._inner = inner
        wrapper._portal = thread
        return wrapper

    @property
    def _portal(self) -> Portal:
        return self._keep_alive.portal

    @_portal.setter
    def _portal(self, portal: Portal) -> None:
        self._keep_alive = portal.keep_alive()

    def __repr__(self) -> str:
        return repr(self._inner)

    def __copy__(self) -> Self:
        duplicate = object.__new__(type(self))
        vars(duplicate).update(vars(self))
        return duplicate

    def __reduce__(self) -> tuple[Callable[..., Self], tuple[object, ...]]:
        """Let a child process of `multiprocessing` refer to the same object."""
        inner: Any = self._inner
        if not isinstance(getattr(inner, "_cluster", None), ObjectClient):
            raise MisuseError(
                "a transaction, and its objects, cannot be passed to a child process: pass those "
                "of the cluster"
            )
        arguments = [inner.name] if isinstance(inner, Named) else []
        options = dict(vars(inner).get("_options", {}))
        inner_class = vars(inner).get("__orig_class__", inner.__class__)
        return type(self)._received, (recipe_of(self._portal), inner_class, arguments, options)

    @classmethod
    def _received(
        cls, recipe: Recipe, make: Callable[..., A], arguments: list[str], options: dict[str, Any]
    ) -> Self:
        portal = receive(recipe).portal
        return cls.around(make(portal.cluster, *arguments, **options), portal)

    def _wait[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._portal.run(coroutine)

    def _block(
        self, method: str, *args: object, on_lost: OnLost, **options: object
    ) -> ThreadBlock[HeldLock]:
        """Call an asynchronous method that returns the context manager of a lock, and wrap that."""
        callback = self._in_own_thread(on_lost)
        inner = getattr(self._inner, method)(*args, on_lost=callback, **options)
        remake = partial(getattr(self, method), *args, on_lost=on_lost, **options)
        return ThreadBlock(self._portal, inner, remake=remake)

    def _in_own_thread(self, on_lost: OnLost) -> OnLost:
        """Return a callback that runs `on_lost` in a new thread, where it can use the cluster."""
        if iscoroutinefunction(on_lost):
            raise MisuseError("`on_lost` runs in a thread here: define it without `async`")
        check_on_lost(on_lost)
        if on_lost is None:
            return None
        return partial(self._portal.spawn, unfenced()(on_lost))

    def _call[T](self, function: Callable[[], T]) -> T:
        """Run a function that is not thread-safe on the event loop's thread."""

        async def call() -> T:
            return function()

        return self._portal.run(call())

    def _iterate[T](self, inner: AsyncGenerator[T]) -> Generator[T]:
        """Iterate over an asynchronous generator from the calling thread."""
        return Watch(self._portal, inner, lambda item: [item])

    def _while_open[T](self, items: Iterable[T]) -> Generator[T]:
        """Yield items that have already arrived, and raise `ClosedError` after `close`."""
        for item in items:
            if self._portal.is_closing:
                self._portal.end_thread_at_exit()
                raise ClosedError(CLOSED)
            yield item


class BlockingMaker[M: Maker](Blocking[M]):
    """Creates objects of one kind, as in `cluster.set[str]("seen")`."""

    __iter__ = None  # or `in` would try `__getitem__` forever

    def __call__(self, name: Never) -> Never:
        """Raise `MisuseError`: type parameters are required."""
        self._inner(name)
        raise AssertionError("the asynchronous maker always raises")


class Connected(Blocking[ObjectCluster]):
    """A cluster that is open until `close`, or until the end of a `with` block."""

    _is_owner = False
    """Whether this object opened the portal, and so has to close it."""

    @classmethod
    def opened(
        cls, inner: AbstractAsyncContextManager[ObjectCluster], beside: Connected | None = None
    ) -> Self:
        """Enter `connect` or `join` on a new thread, or on the thread of the cluster `beside`.

        :meta private:
        """
        host = LoopThread() if beside is None else beside._portal
        wrapper = cls.__new__(cls)
        return wrapper._open(inner, host)

    @classmethod
    def opened_on_first_call(cls, unopened: ObjectCluster) -> Self:
        """Wrap a client whose thread and connection start when it is first used.

        :meta private:
        """
        wrapper = cls.around(unopened, Portal.deferred(unopened))
        wrapper._is_owner = True
        return wrapper

    def __reduce__(self) -> tuple[Callable[..., Self], tuple[object, ...]]:
        """Let a child process of `multiprocessing` connect to the same cluster."""
        return type(self)._reconnected, (recipe_of(self._portal),)

    @classmethod
    def _reconnected(cls, recipe: Recipe) -> Self:
        portal = receive(recipe).portal
        wrapper = cls.around(portal.cluster, portal)
        wrapper._is_owner = True
        return wrapper

    def _open(
        self, inner: AbstractAsyncContextManager[ObjectCluster], host: LoopThread | Portal
    ) -> Self:
        self._portal = Portal(inner, host)
        self._is_owner = True
        try:
            self._inner = self._portal.open()
            return self
        except BaseException:
            self._portal.abort()
            raise

    @property
    def async_cluster(self) -> ObjectCluster:
        """The asyncio API of this cluster. Await its calls only through `run_on_loop`."""
        return self._inner

    def run_on_loop[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the cluster's own event loop, and return its result.

        It must not block, because that loop also renews locks. It gets no context variables, but
        the locks of the enclosing blocks fence its writes.
        """
        return context_with_fences().run(self._wait, coroutine)

    async def await_on_loop[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Like `run_on_loop`, for a task of another event loop."""
        return await self._portal.run_async(coroutine)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._is_owner:
            self._portal.close(error)

    def close(self) -> None:
        """Close the cluster, and release the locks of this thread. This is idempotent.

        Calls in other threads raise `ClosedError`. Another thread that is inside a `lock`, `lead`
        or `take` block keeps its lock and the connection until it leaves the block or the process
        exits. Its `HeldLock.check` raises.
        """
        if self._is_owner:
            self._portal.note_closing_error(sys.exception())
        self.__exit__(None, None, None)

    def check(self) -> None:
        """Raise the error that stopped this process's node, if there was one."""
        if self._is_owner:
            self._portal.root.check()
