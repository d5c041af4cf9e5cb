"""The bridge from threads to one open cluster: it handles calls, `with` blocks and shutdown.

Two rules make this safe against interrupts. First, only a normal exit of a `with` block
acknowledges an item, and anything else aborts the block. Second, the portal registers every block
before entering it, so closing also ends the blocks that an interrupt has orphaned.

In a forked child, the first call starts a new thread and reconnects. Blocks that were entered
before the fork remain the parent's, so leaving them does nothing.

A client that the program no longer refers to closes itself, as soon as it holds nothing.
"""

import asyncio
import atexit
import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext, suppress
from contextvars import Context
from dataclasses import dataclass
from functools import wraps
from inspect import currentframe, isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Never

from paxos.blocking._forks import reconnected
from paxos.blocking._loop_thread import CLOSED, ClosedError, LoopThread
from paxos.blocking._task_block import TaskBlock
from paxos.errors import MisuseError
from paxos.objects._client.cluster import ObjectCluster
from paxos.objects._client.entries import BlockEntry, OpenEntries, PairedExit, new_entry
from paxos.objects._client.fences import Fence, Scope, current_scopes
from paxos.objects._client.signals import CALLERS_ERROR, recording_stop_signals
from paxos.objects._leases.holds import CALLING_THREAD
from paxos.objects._leases.lock_handle import HeldLock, LockLostError
from paxos.runtime._process.forks import UWSGI_HOOKS, expects_unsafe_forks

IDLE_CHECK_INTERVAL: Final = 0.1
"""Seconds between checks of whether a client that is no longer referenced can be closed."""

log = logging.getLogger("paxos.objects")


class KeepAlive:
    """Keeps a portal open. Every object through which a program can start a call refers to it.

    The portal itself is never garbage collected, because its thread and `atexit` refer to it.
    """

    def __init__(self, portal: Portal) -> None:
        """Only `Portal.keep_alive` calls this."""
        self.portal = portal


class Portal:
    """Gives threads access to one open cluster."""

    def __init__(
        self, inner: AbstractAsyncContextManager[ObjectCluster], host: LoopThread | Portal
    ) -> None:
        """Prepare to enter `connect` or `join`, on a new thread or on another portal's thread."""
        self.root = TaskBlock(inner)
        """The outermost block, which keeps the cluster open."""

        self.client_id = os.urandom(16).hex()
        """Lets a child process recognize a client that it has received before."""

        self.is_closing = False
        self._owns_thread = isinstance(host, LoopThread)
        self._thread: LoopThread = host if isinstance(host, LoopThread) else host._thread
        self._cluster: ObjectCluster | None = None
        self._blocks: dict[TaskBlock[Any], threading.Thread] = {}
        """The thread that entered each block. Only the loop's thread changes this."""

        self._is_closed = False
        self._is_exiting = False
        """Whether the interpreter is exiting, and has closed the cluster for that reason."""

        self._is_deferred = False
        """Whether the first call has yet to start the thread."""

        self._reconnect_locks: dict[int, threading.Lock] = {}
        """A lock for each process. The parent's may be held, or predate gevent's patches."""

        self._keep_alive: Callable[[], KeepAlive | None] = lambda: None
        """A weak reference."""

    @classmethod
    def deferred(cls, unopened: ObjectCluster) -> Portal:
        """Return a portal that connects on its first call, as one in a forked child does."""
        portal = cls(nullcontext(unopened), LoopThread())
        portal._cluster = unopened
        portal._is_deferred = True
        return portal

    def __reduce__(self) -> Never:
        raise MisuseError(
            "a watch, a mirror or a lock in use cannot be passed to a child process: pass the "
            "cluster or one of its objects"
        )

    @property
    def cluster(self) -> ObjectCluster:
        """The asynchronous client. Raises `ClosedError` if opening it has failed."""
        if self._cluster is None:
            raise ClosedError(CLOSED)
        return self._cluster

    @property
    def is_test_cluster(self) -> bool:
        """Whether the cluster exists only on this portal's thread."""
        return type(self._thread) is not LoopThread

    def open(self) -> ObjectCluster:
        """Open the cluster. If this raises, call `abort`."""
        atexit.register(self._exit)
        if self._owns_thread:
            self._thread.kept += [self.root, self._blocks]
            self._thread.start()
        self._cluster = self.run(self.root.enter())
        return self._cluster

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine. Raises `ClosedError` once the cluster is closing."""
        try:
            thread = self._thread_for(coroutine)
            current_scopes()  # the call gets a copy of this context, which could not drop any
            cluster = self._cluster
            if cluster is None or not cluster._awaits_leader:  # pyright: ignore[reportPrivateUsage] - not for applications
                return thread.run(coroutine, self)
            # The call may wait without a limit, and the loop's thread cannot observe signals.
            with recording_stop_signals(cluster._stop_signals):  # pyright: ignore[reportPrivateUsage] - as above
                return thread.run(coroutine, self)
        except ClosedError:
            self.end_thread_at_exit()
            raise

    async def run_async[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Like `run`, for a task of another event loop."""
        return await self._thread_for(coroutine).run_async(coroutine, self)

    def _thread_for(self, coroutine: Coroutine[Any, Any, object]) -> LoopThread:
        """Return this process's thread. If it cannot be started, discard the coroutine."""
        if self._is_deferred or self._thread.is_forked:
            try:
                lock = self._reconnect_locks.setdefault(os.getpid(), threading.Lock())
                with lock:
                    Context().run(self._reconnect)  # without context variables, as in `connect`
            except BaseException:
                coroutine.close()
                raise
        return self._thread

    def _reconnect(self) -> None:
        """Start this process's thread and client, unless another thread has just done so."""
        old_thread = self._thread
        cluster = self._cluster
        if self.is_closing or cluster is None:
            return
        if self.is_test_cluster:  # it exists only in the parent
            return
        if not self._is_deferred and not old_thread.is_forked:
            return
        if expects_unsafe_forks():
            log.warning(
                "the cluster is used before uWSGI forks its workers, which may make them hang: "
                "start uWSGI with --lazy-apps, or with --enable-threads --%s",
                UWSGI_HOOKS,
            )
        thread = LoopThread()
        root = TaskBlock(reconnected(cluster, old_thread.kept))
        try:
            thread.start()
            thread.run(root.enter())
        except BaseException:
            thread.close()
            raise
        self.root = root
        self._blocks = {}
        thread.kept += [self.root, self._blocks]
        # Set these two last, because other threads test them without the lock.
        self._thread = thread
        self._is_deferred = False
        atexit.register(self._exit)  # `multiprocessing` may have dropped the parent's handlers

    def run_cleanup[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Like `run`, but this never reconnects, and still works while the cluster is closing."""
        return self._thread.run(coroutine)

    def soon(self, coroutine: Coroutine[Any, Any, object]) -> None:
        """Run cleanup code without waiting for it."""
        self._thread.soon(coroutine)

    def spawn(self, function: Callable[[], object]) -> None:
        """Call a function in a new thread. Only the loop's thread may do this."""
        self._thread.native.spawn(function)

    # Blocks.

    def enter[T](self, block: TaskBlock[T]) -> T:
        """Enter a `with` block for this thread. Always call `discard` later, even after errors."""
        return self.run(self._enter(block, threading.current_thread(), sys.exception()))

    async def _enter[T](
        self, block: TaskBlock[T], owner: threading.Thread, callers_error: BaseException | None
    ) -> T:
        CALLING_THREAD.set(owner)
        CALLERS_ERROR.set(callers_error)
        self._blocks[block] = owner
        return await block.enter()

    def leave(self, block: TaskBlock[Any], error: BaseException | None) -> bool:
        """Exit a block as a `with` statement does. Return whether the error is suppressed."""
        if block.is_inherited:
            return False
        forwarded = _forwardable(error)
        traceback = None if error is None else error.__traceback__

        async def leave_on_loop() -> bool:
            try:
                return await block.leave(forwarded)
            finally:
                if block.task is None or block.task.done():
                    self._blocks.pop(block, None)

        try:
            return self._thread.run(leave_on_loop())
        except Exception as raised:
            if error is None:
                raise
            if not isinstance(error, Exception):
                return False  # `LockLostError` must not mask Ctrl-C or `SystemExit`
            if raised is forwarded or isinstance(raised, ClosedError):
                return False  # the `with` statement raises the block's own error
            raise
        finally:
            if error is not None:
                error.__traceback__ = traceback  # omit the frames of the loop's thread

    def discard(self, block: TaskBlock[Any]) -> None:
        """Abort a block if it is still open. If `close` was waiting only for it, finish closing."""
        if block.task is None or block in self._blocks:
            self.soon(self._abort(block))
        if self.is_closing:
            self._close(None, _is_alive)

    async def _abort(self, block: TaskBlock[Any]) -> None:
        await block.abort()
        self._blocks.pop(block, None)

    # Shutdown.

    def keep_alive(self) -> KeepAlive:
        """Return the object that keeps the cluster open while it is referenced."""
        keep_alive = self._keep_alive()
        if keep_alive is None:
            keep_alive = KeepAlive(self)
            if not self.is_closing:
                self._keep_alive = weakref.ref(keep_alive, self._on_unreferenced)
        return keep_alive

    def _on_unreferenced(self, _: object) -> None:
        """Start to close a client. The garbage collector calls this anywhere, so it cannot wait."""
        cluster = self._cluster
        if self.is_closing or cluster is None:
            return
        has_node = cluster.server is not None or cluster._shared_node is not None  # pyright: ignore[reportPrivateUsage] - not for applications
        if not self.is_test_cluster and not has_node:  # a node still serves others
            self.soon(self._close_when_unused(cluster))

    async def _close_when_unused(self, cluster: ObjectCluster) -> None:
        """Close the client once it has no lock, job or ephemeral key, which others may rely on."""
        while True:
            # Wait first, because finalizers may still make calls.
            await asyncio.sleep(IDLE_CHECK_INTERVAL)
            if cluster.locks.is_idle and not self._thread.calls_of(self):
                break
        if self._keep_alive() is None:
            self._thread.native.spawn_cleanup(self.abort)

    def close(self, error: BaseException | None) -> None:
        """Close the cluster now, or when the last of the other threads exits its `with` block."""
        self.note_closing_error(error)
        closer = threading.current_thread()

        def is_other_live_thread(thread: threading.Thread) -> bool:
            return thread is not closer and _is_alive(thread)

        try:
            self._close(error, is_other_live_thread)
        except KeyboardInterrupt, SystemExit:  # finish first; a second interrupt ends the wait
            self._close(error, is_other_live_thread)
            raise

    def abort(self) -> None:
        """Close the cluster, and release the locks of all threads: the process is exiting."""
        is_interactive = hasattr(sys, "ps1")
        if not is_interactive:
            self.note_closing_error(getattr(sys, "last_value", None))  # the uncaught exception
        self._close(None, lambda _: False)

    def _exit(self) -> None:
        self._is_exiting = True
        self.abort()

    def end_thread_at_exit(self) -> None:
        """If the interpreter is exiting, end a daemon thread silently, as Python soon would."""
        if self._is_exiting and threading.current_thread().daemon:
            raise SystemExit

    def note_closing_error(self, error: BaseException | None) -> None:
        """Record the exception, if any, during which the cluster is closed."""
        if self._cluster is not None:
            self._cluster.locks.note_closing_error(error)

    def _close(
        self, error: BaseException | None, is_running: Callable[[threading.Thread], bool]
    ) -> None:
        """Close the cluster, unless a thread that `is_running` is still inside a block."""
        if self._is_closed:
            return
        self.is_closing = True
        self._keep_alive = lambda: None  # Python would ignore a Ctrl-C during its callback
        with suppress(ClosedError):
            is_drained = self._thread.run(self._drain(is_running))
            if not is_drained:
                return
        try:
            with suppress(ClosedError):
                if self._cluster is None:  # opening did not finish
                    self._thread.run(self.root.abort())
                else:
                    self.leave(self.root, error)
        except Exception:
            self._finish()
            raise
        self._finish()

    async def _drain(self, is_running: Callable[[threading.Thread], bool]) -> bool:
        """Cancel all calls, and abort each `with` block unless its thread is still inside it.

        Return True if no block remains open.
        """
        await self._thread.cancel_calls(self)
        if self._cluster is not None:
            self._cluster.locks.begin_closing()
        aborts: list[Coroutine[Any, Any, None]] = []
        for block, owner in self._blocks.items():
            if block.is_ending or not is_running(owner):
                aborts.append(self._abort(block))
        await asyncio.gather(*aborts)
        return not self._blocks

    def _finish(self) -> None:
        if self._owns_thread:
            self._thread.close()
        self._is_closed = True
        atexit.unregister(self._exit)


@dataclass(eq=False, slots=True)
class _OpenBlock:
    """What one entry of a `ThreadBlock` has to end."""

    task: TaskBlock[Any]
    thread: int
    scope: Scope | None = None


class ThreadBlock[T](AbstractContextManager[T]):
    """The context manager that `lock`, `lead` and `take` return.

    It is reusable, and several threads can enter it concurrently. A thread cannot be cancelled when
    its lock or item is lost. Instead, `check` raises `LockLostError`, and so do the exit of the
    block and, for a lock, the writes in it.

    For a lock, it is also a decorator that holds the lock during each call of a function.
    """

    def __init__(
        self,
        thread: Portal,
        inner: AbstractAsyncContextManager[T],
        *,
        is_job: bool = False,
        remake: Callable[[], ThreadBlock[T]] | None = None,
    ) -> None:
        """Wrap an asynchronous context manager. Only the library calls this.

        `remake` returns an equal one, and can be passed to a child process.
        """
        self._remake = remake
        self._portal = thread
        self._keep_alive = thread.keep_alive()
        self._inner = inner
        self._is_job = is_job
        self._is_exclusive: bool = getattr(inner, "is_exclusive", False)
        self._usage: str = getattr(inner, "usage", "...")
        self._entered = OpenEntries[_OpenBlock](self._usage)

    def __bool__(self) -> Never:
        raise TypeError(f"a context manager has no truth value: write `with {self._usage}:`")

    def __reduce__(self) -> tuple[Callable[[], ThreadBlock[T]], tuple[()]]:
        if self._remake is None:
            raise MisuseError("`take` cannot be passed to a child process: pass its queue")
        if self._entered.all():
            raise MisuseError(
                "a held lock cannot be passed to a child process: pass it outside of its block"
            )
        return self._remake, ()

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Return a function that runs `function` inside this block."""
        if self._is_job:
            raise MisuseError("a decorator would drop the job: write `with queue.take() as job:`")
        if _runs_after_its_call(function):
            raise MisuseError(
                "a generator or an async function would run after the lock is released: "
                "take the lock inside it"
            )

        @wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return function(*args, **kwargs)

        return locked

    def __enter__(self) -> T:
        entry: BlockEntry[_OpenBlock] = new_entry(self)
        block = _OpenBlock(TaskBlock(self._inner), threading.get_ident())
        try:
            if not self._is_exclusive:
                self._entered.add(entry)
            value: T = self._portal.enter(block.task)
            if self._is_exclusive:
                thread = threading.current_thread()
                entry.is_abandoned = lambda: not _is_alive(thread)
                self._entered.add(entry)
            fence = value._fence if isinstance(value, HeldLock) else None  # pyright: ignore[reportPrivateUsage] - not for applications
            if isinstance(fence, Fence):
                block.scope = Scope(fence)
                block.scope.enter(currentframe())
            entry.block = block
            return value
        except BaseException:
            self._discard(entry, block)
            raise

    def _leave(
        self,
        entry: BlockEntry[_OpenBlock],
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _traceback: TracebackType | None,
    ) -> bool | None:
        try:
            entry = self._entered.left_by(entry)
            if entry.block is None:
                raise MisuseError("this block was not entered: use a `with` statement")
            self._entered.remove(entry)
            return self._portal.leave(entry.block.task, error)
        finally:
            entry = self._entered.left_by(entry)  # an interrupt may have come first
            if entry.block is not None:
                self._discard(entry, entry.block)
            self._portal.end_thread_at_exit()

    if TYPE_CHECKING:
        # With plain `bool`, type checkers assume that it swallows exceptions.
        def __exit__(
            self,
            kind: type[BaseException] | None,
            error: BaseException | None,
            traceback: TracebackType | None,
        ) -> bool | None: ...

    else:
        __exit__ = PairedExit(_leave)

    def _discard(self, entry: BlockEntry[_OpenBlock], block: _OpenBlock) -> None:
        self._entered.remove(entry)
        self._portal.discard(block.task)
        if block.scope is not None:
            block.scope.leave()

    def check(self) -> None:
        """Raise `LockLostError` if this thread's block has lost its lock or item."""
        entered = [entry.block for entry in self._entered.all() if entry.block is not None]
        blocks = [block.task for block in entered if block.thread == threading.get_ident()]
        if blocks and blocks[-1].is_inherited:  # thread IDs can be reused after a fork
            raise LockLostError("a forked child does not inherit locks or queue items")
        for block in blocks:
            block.check()

    if not TYPE_CHECKING:  # a type checker reports this mistake itself

        def __getattr__(self, name: str) -> Never:
            usage = vars(self).get("_usage", "...")  # not `self._usage`, which could recurse
            raise AttributeError(
                f"{name!r} is not available outside the block: write `with {usage}:`"
            )


class BlockEndedError(Exception):
    """Replaces an exception that would stop the event loop, such as `KeyboardInterrupt`."""


def _forwardable(error: BaseException | None) -> BaseException | None:
    """Return the exception to raise in the loop's task for this exception of a `with` block."""
    if error is None:
        return None
    if isinstance(error, Exception) and not isinstance(error, StopIteration | StopAsyncIteration):
        return error
    ended = BlockEndedError(repr(error))
    ended.__cause__ = error  # `take` checks whether a signal caused it
    return ended


def _runs_after_its_call(function: object) -> bool:
    is_async = iscoroutinefunction(function) or isasyncgenfunction(function)
    return is_async or isgeneratorfunction(function)


def _is_alive(thread: threading.Thread) -> bool:
    with suppress(RuntimeError, AssertionError):  # the dummy thread of a finished greenlet
        return thread.is_alive()
    return False
