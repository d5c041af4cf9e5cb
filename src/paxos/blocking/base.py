"""The base classes of blocking objects, each of which stands for an asynchronous one."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, Never, Self, TypeVar, get_args

from paxos.blocking.loop_thread import LoopThread
from paxos.blocking.portal import Portal, ThreadBlock

T = TypeVar("T")
B = TypeVar("B", bound="Blocking")


class _End:
    """Follows the last value of a generator."""


_END = _End()


class Blocking:
    """The base of all blocking classes. Each object stands for an asynchronous one."""

    asynchronous: Any
    """The class of the asynchronous object."""

    _inner: Any
    _thread: Portal

    @classmethod
    def around(cls, inner: object, thread: Portal) -> Self:
        """Return the blocking object for this asynchronous one."""
        made = cls.__new__(cls)
        made._inner, made._thread = inner, thread
        return made

    def __getattr__(self, name: str) -> Any:
        """Make the asynchronous object when its types are known, as in `Dict[str, int](...)`."""
        if name != "_inner" or "_arguments" not in self.__dict__:
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
        types, kind = get_args(getattr(self, "__orig_class__", None)), self.asynchronous
        self._inner = (kind[types] if types else kind)(*self._arguments)
        return self._inner

    def _begin(self, cluster: Blocking, *arguments: object) -> None:
        """Note the arguments of the asynchronous object. The first one is the cluster."""
        self._thread, self._arguments = cluster._thread, (cluster._inner, *arguments)

    def __repr__(self) -> str:
        return repr(self._inner)

    def _wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(coroutine)

    def _block(self, inner: AbstractAsyncContextManager[T]) -> ThreadBlock[T]:
        return ThreadBlock(self._thread, inner)

    def _call(self, function: Callable[[], T]) -> T:
        """Call this in the event loop, because other threads might disturb it."""

        async def called() -> T:
            return function()

        return self._thread.run(called())

    def _each(self, inner: AsyncGenerator[T, None]) -> Generator[T, None, None]:
        """Yield what an asynchronous generator yields."""

        async def following() -> T | _End:
            return await anext(inner, _END)

        try:
            while not isinstance(value := self._thread.run(following()), _End):
                yield value
        finally:  # perhaps while Python collects garbage, in any thread
            self._thread.soon(inner.aclose())


class Making(Blocking):
    """Makes objects of one kind, as in `cluster.set[str]("seen")`."""

    def __call__(self, name: Never) -> Never:
        """Raise the error of the asynchronous maker, because the types are missing."""
        self._inner(name)
        raise AssertionError

    def _making(self, kind: type[B], make: Callable[..., object]) -> Callable[..., B]:
        """Return a function that makes blocking objects of this kind."""
        return lambda *arguments: kind.around(make(*arguments), self._thread)


class Connected(Blocking):
    """A cluster that is open until `close`, or until the end of a `with` block."""

    _is_owner = False
    """Whether this object has opened its portal, and so closes it."""

    @classmethod
    def opened(
        cls, inner: AbstractAsyncContextManager[Any], beside: Connected | None = None
    ) -> Self:
        """Enter the block of `connect` or `join` on a thread of its own, or on that of another."""
        return cls.__new__(cls)._open(inner, LoopThread() if beside is None else beside._thread)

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
        """Release this thread's locks, and end all calls of other threads. This is idempotent.

        Another thread that is inside a `lock`, `lead` or `take` block keeps its lock, and so the
        connection, until it leaves the block or the process exits. Its `held.check()` raises.
        """
        self.__exit__(None, None, None)

    def check(self) -> None:
        """Raise the error that has ended this program's node, if any."""
        if self._is_owner:
            self._thread.root.check()
