"""The way from threads into one open cluster: their calls, their blocks, and its shutdown.

Two rules make this safe against interrupts. An item is acknowledged only by a normal exit of its
`with` block, and everything else aborts the block. And the portal knows every block from its start,
so closing ends those that an interrupt has orphaned.
"""

from __future__ import annotations

import asyncio
import atexit
import threading
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Never, TypeVar

from paxos.blocking.loop_thread import ClosedError, LoopThread
from paxos.blocking.task_block import TaskBlock
from paxos.objects.cluster import ObjectCluster
from paxos.objects.contexts import Entered
from paxos.objects.locks import ASKING

T = TypeVar("T")


class Portal:
    """One open cluster, as threads use it."""

    def __init__(
        self, inner: AbstractAsyncContextManager[ObjectCluster], host: LoopThread | Portal
    ) -> None:
        """Prepare the block of `connect` or `join`, on a new thread or that of another portal."""
        self.root = TaskBlock(inner)
        self.is_closing = False
        self._owns_thread = isinstance(host, LoopThread)
        self._thread: LoopThread = host if isinstance(host, LoopThread) else host._thread
        self._cluster: ObjectCluster | None = None
        self._blocks: dict[TaskBlock[Any], threading.Thread] = {}
        """The blocks of locks and items, and who entered each. Only the loop's thread uses this."""

        self._is_closed = False

    def open(self) -> ObjectCluster:
        """Enter the block of the cluster. If this raises, call `abort`."""
        atexit.register(self.abort)
        if self._owns_thread:
            self._thread.start()
        self._cluster = self.run(self.root.enter())
        return self._cluster

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine. Raises `ClosedError` once the cluster is closing."""
        return self._thread.run(coroutine, self)

    def soon(self, coroutine: Coroutine[Any, Any, object]) -> None:
        """Run cleanup code without waiting for it."""
        self._thread.soon(coroutine)

    # Blocks.

    def enter(self, block: TaskBlock[T]) -> T:
        """Enter a block for this thread. Whatever happens next, call `discard` in the end."""
        return self.run(self._enter(block, threading.current_thread()))

    async def _enter(self, block: TaskBlock[T], owner: threading.Thread) -> T:
        ASKING.set(owner)
        self._blocks[block] = owner
        return await block.enter()

    def leave(self, block: TaskBlock[Any], error: BaseException | None) -> bool:
        """Leave a block as its `with` statement does. Return whether it swallows the error."""
        told, traceback = _carried(error), None if error is None else error.__traceback__

        async def leave() -> bool:
            try:
                return await block.leave(told)
            finally:
                if block.task is None or block.task.done():
                    self._blocks.pop(block, None)

        try:
            return self._thread.run(leave())
        except Exception as raised:
            is_interrupt = not isinstance(error, Exception)  # `LockLostError` must not replace it
            if error is not None and (
                is_interrupt or raised is told or isinstance(raised, ClosedError)
            ):
                return False
            raise
        finally:
            if error is not None:
                error.__traceback__ = traceback  # without the way through the other thread

    def discard(self, block: TaskBlock[Any]) -> None:
        """Abort a block, unless it was left. If `close` has waited only for it, finish closing."""
        if block.task is None or block in self._blocks:
            self.soon(self._abort(block))
        if self.is_closing:
            self._close(None, _is_alive)

    async def _abort(self, block: TaskBlock[Any]) -> None:
        await block.abort()
        self._blocks.pop(block, None)

    # Shutdown.

    def close(self, error: BaseException | None) -> None:
        """Close the cluster, or leave that to the last other thread that is inside a block."""
        closer = threading.current_thread()
        close = partial(self._close, error, lambda it: it is not closer and _is_alive(it))
        try:
            close()
        except (KeyboardInterrupt, SystemExit):  # finish first; a second interrupt ends the wait
            close()
            raise

    def abort(self) -> None:
        """Close the cluster, and release the locks of all threads: the process is exiting."""
        self._close(None, lambda _: False)

    def _close(
        self, error: BaseException | None, is_running: Callable[[threading.Thread], bool]
    ) -> None:
        if self._is_closed:
            return
        self.is_closing = True
        with suppress(ClosedError):
            if not self._thread.run(self._drain(is_running)):
                return
        try:
            with suppress(ClosedError):
                if self._cluster is None:
                    self._thread.run(self.root.abort())
                else:
                    self.leave(self.root, error)
        except Exception:
            self._finish()
            raise
        self._finish()

    async def _drain(self, is_running: Callable[[threading.Thread], bool]) -> bool:
        """End all calls, and all blocks but those of running threads. Return if none is left."""
        await self._thread.cancel_calls(self)
        if self._cluster is not None:
            self._cluster.locks.begin_closing()
        ending = [b for b, owner in self._blocks.items() if b.is_ending or not is_running(owner)]
        await asyncio.gather(*map(self._abort, ending))
        return not self._blocks

    def _finish(self) -> None:
        if self._owns_thread:
            self._thread.close()
        self._is_closed = True
        atexit.unregister(self.abort)


class ThreadBlock(AbstractContextManager[T], Generic[T]):
    """An asynchronous context manager for threads, such as a lock.

    It can be entered again and again, also by several threads at once.

    A thread cannot be cancelled. If the block should end early, because the lock is lost, `check`
    raises the reason, and so does the end of the block.
    """

    def __init__(self, thread: Portal, inner: AbstractAsyncContextManager[T]) -> None:
        """Prepare a block."""
        self._portal = thread
        self._inner = inner
        self._entered = Entered[TaskBlock[T]]()

    def __enter__(self) -> T:
        block = TaskBlock(self._inner)
        try:
            value = self._portal.enter(block)
            self._entered.add(threading.get_ident(), block)
            return value
        except BaseException:
            self._discard(block)
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        block = None
        try:
            block = self._entered.innermost(threading.get_ident())
            self._entered.remove(block)
            return self._portal.leave(block, error)
        finally:
            self._discard(block or self._entered.innermost(threading.get_ident()))

    def _discard(self, block: TaskBlock[T]) -> None:
        self._entered.remove(block)
        self._portal.discard(block)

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


def _is_alive(thread: threading.Thread) -> bool:
    with suppress(RuntimeError, AssertionError):  # the stand-in for a greenlet that has ended
        return thread.is_alive()
    return False
