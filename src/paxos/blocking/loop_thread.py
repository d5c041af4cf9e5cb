"""A thread with an event loop, which runs asynchronous objects for all other threads.

The caller waits for the result. Ctrl-C cancels the call. If the thread is closed meanwhile, the
caller gets an error.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Never, Self, TypeVar, get_args

from paxos.blocking.task_block import TaskBlock
from paxos.errors import MisuseError
from paxos.objects.contexts import Entered
from paxos.objects.locks import ASKING

T = TypeVar("T")
B = TypeVar("B", bound="Blocking")


class ClosedError(MisuseError):
    """The cluster was closed, or was opened in the process from which this one was forked."""


class LoopThread:
    """Runs coroutines for other threads."""

    def __init__(
        self, new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop
    ) -> None:
        """Start the thread. It does not keep the process from exiting."""
        self._process = os.getpid()
        self._lock = threading.RLock()  # Python may collect garbage, and so call `soon`, anywhere
        self._calls = set[Future[Any]]()
        self._is_closing = self._has_ended = False
        self._ending = asyncio.Event()
        started = Future[asyncio.AbstractEventLoop]()
        self._thread = threading.Thread(
            target=self._turn, args=(new_loop, started), name="paxos client", daemon=True
        )
        self._thread.start()
        self._loop = started.result()

    def _turn(
        self,
        new_loop: Callable[[], asyncio.AbstractEventLoop],
        started: Future[asyncio.AbstractEventLoop],
    ) -> None:
        async def wait() -> None:
            started.set_result(asyncio.get_running_loop())
            await self._ending.wait()

        with asyncio.Runner(loop_factory=new_loop) as runner:  # its end cancels all that still runs
            runner.run(wait())

    def run(self, coroutine: Coroutine[Any, Any, T], *, also_at_end: bool = False) -> T:
        """Return the result of a coroutine, or raise its error.

        Raises `ClosedError` once the thread is being closed. Until the end, it still runs what is
        needed `also_at_end`.
        """
        if threading.current_thread() is self._thread:
            coroutine.close()
            raise MisuseError("this runs in the event loop, which cannot wait for itself")
        call = self._begin(coroutine, also_at_end=also_at_end)
        try:
            return call.result()
        except CancelledError:
            raise ClosedError(
                "the cluster was closed before this call had ended: it may have taken effect"
            ) from None
        finally:
            call.cancel()  # after Ctrl-C
            self._calls.discard(call)

    def soon(self, coroutine: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine without waiting for it, unless the thread has ended."""
        with suppress(ClosedError):
            self._begin(coroutine, also_at_end=True)

    def _begin(self, coroutine: Coroutine[Any, Any, T], *, also_at_end: bool) -> Future[T]:
        problem = "the cluster is closed: open it again"
        if self._is_forked:
            problem = "the cluster was opened before this process was forked: open it here, too"
        else:
            with self._lock:
                if not (self._has_ended if also_at_end else self._is_closing):
                    call = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
                    if not also_at_end:
                        self._calls.add(call)
                    return call
        coroutine.close()
        raise ClosedError(problem)

    @property
    def _is_forked(self) -> bool:
        """Whether this process is a fork, in which the thread does not run."""
        return os.getpid() != self._process

    def refuse(self) -> None:
        """Accept no more calls, and end those that are under way."""
        if self._is_forked:
            return
        with self._lock:
            self._is_closing = True
            calls = [*self._calls]
        for call in calls:
            call.cancel()

    def close(self) -> None:
        """Cancel all that still runs, and end the thread. A second call does nothing."""
        self.refuse()
        if self._is_forked:
            return
        with self._lock:
            if not self._has_ended:
                self._has_ended = True
                self._loop.call_soon_threadsafe(self._ending.set)
        self._thread.join()


class SingleBlock(AbstractContextManager[T], Generic[T]):
    """An asynchronous context manager for a thread, which enters it once."""

    def __init__(self, thread: LoopThread, inner: AbstractAsyncContextManager[T]) -> None:
        """Prepare a block."""
        self._thread = thread
        self._block = TaskBlock(inner)

    def __enter__(self) -> T:
        asking = ASKING.set(threading.current_thread())
        try:
            return self._thread.run(self._block.enter())
        except BaseException:  # Ctrl-C may come when the block has just begun
            self._thread.soon(self._block.leave())
            raise
        finally:
            ASKING.reset(asking)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        told = _carried(error)
        try:
            return self._thread.run(self._block.leave(told), also_at_end=True)
        except ClosedError:
            if error is None:
                raise
            return False
        except BaseException as raised:
            if told is None or raised is not told:
                raise
            return False
        finally:
            if error is not None:
                error.__traceback__ = traceback  # without the way through the other thread

    def check(self) -> None:
        """Raise the reason if the block should have ended by now."""
        self._block.check()


class ThreadBlock(AbstractContextManager[T], Generic[T]):
    """An asynchronous context manager for threads, such as a lock.

    It can be entered again and again, also by several threads at once.

    A thread cannot be cancelled. If the block should end early, because the lock is lost, `check`
    raises the reason, and so does the end of the block.
    """

    def __init__(self, thread: LoopThread, inner: AbstractAsyncContextManager[T]) -> None:
        """Prepare a block."""
        self._thread = thread
        self._inner = inner
        self._entered = Entered[SingleBlock[T]]()

    def __enter__(self) -> T:
        block = SingleBlock(self._thread, self._inner)
        value = block.__enter__()
        self._entered.add(threading.get_ident(), block)
        return value

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        return self._entered.pop(threading.get_ident()).__exit__(kind, error, traceback)

    def check(self) -> None:
        """Raise the reason if this thread's block should have ended by now."""
        for block in self._entered.of(threading.get_ident()):
            block.check()

    if not TYPE_CHECKING:  # which finds this mistake by itself

        def __getattr__(self, name: str) -> Never:
            how = getattr(vars(self).get("_inner"), "how", "...")
            raise AttributeError(f"there is no {name!r} before the block: write `with {how}:`")


class BlockEndedError(Exception):
    """Stands for an error that would end the event loop, such as Ctrl-C."""


def _carried(error: BaseException | None) -> BaseException | None:
    """Return the error to raise in another thread's task for this one of a block."""
    if error is None or (
        isinstance(error, Exception) and not isinstance(error, StopIteration | StopAsyncIteration)
    ):
        return error
    return BlockEndedError(repr(error))


class _End:
    """Follows the last value of a generator."""


_END = _End()


class Blocking:
    """The base of all blocking classes. Each object stands for an asynchronous one."""

    asynchronous: Any
    """The class of the asynchronous object."""

    _inner: Any
    _thread: LoopThread

    @classmethod
    def around(cls, inner: object, thread: LoopThread) -> Self:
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

    _opened: SingleBlock[Any] | None = None
    _shares_thread = False

    @classmethod
    def opened(
        cls, inner: AbstractAsyncContextManager[Any], beside: Connected | None = None
    ) -> Self:
        """Enter the block of `connect` or `join` on a thread of its own, or on that of another."""
        made = cls.__new__(cls)
        made._shares_thread = beside is not None
        made._open(inner, LoopThread() if beside is None else beside._thread)
        return made

    def _open(self, inner: AbstractAsyncContextManager[Any], thread: LoopThread) -> None:
        self._thread, self._opened = thread, SingleBlock(thread, inner)
        try:
            self._inner = self._opened.__enter__()
        except BaseException:
            if not self._shares_thread:
                thread.close()
            raise
        atexit.register(self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        atexit.unregister(self.close)
        if not self._shares_thread:
            self._thread.refuse()
        try:
            with suppress(ClosedError):
                if self._opened is not None:
                    self._opened.__exit__(kind, error, traceback)
        finally:
            if not self._shares_thread:
                self._thread.close()

    def close(self) -> None:
        """Free all locks, and end all calls of other threads. A second call does nothing."""
        self.__exit__(None, None, None)

    def check(self) -> None:
        """Raise the error that has ended this program's node, if any."""
        if self._opened is not None:
            self._opened.check()
