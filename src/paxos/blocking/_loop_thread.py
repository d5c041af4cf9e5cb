"""A thread with an event loop, which runs coroutines for all other threads.

`KeyboardInterrupt` or `SystemExit` can hit a caller between any two instructions. So a caller holds
no lock: it only posts a call and waits, and the loop's thread does the rest.
"""

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Protocol

from paxos._forks import delaying_forks
from paxos.blocking._green import NativeThread, Wakeup
from paxos.blocking._resuming import Resuming
from paxos.errors import MisuseError
from paxos.objects._client.fences import context_with_fences
from paxos.runtime._process.forks import private_loops

CLOSED = "the cluster is closed: open it again"
INTERRUPTED = "the cluster was closed during this call, which may have taken effect"
FORKED = "this call or test cluster belongs to the process from which this one was forked"


class ClosedError(MisuseError):
    """The cluster is closed, or the call was started by the parent of this forked process."""


class Gate(Protocol):
    """The owner of a group of calls. New calls are refused once it is closing."""

    is_closing: bool


class ThreadCall[T]:
    """A coroutine that the loop runs for another thread, and its outcome."""

    value: T

    def __init__(self, coroutine: Coroutine[Any, Any, T], gate: Gate | None) -> None:
        """Prepare the call in the caller's thread."""
        self.coroutine = coroutine
        self.gate = gate
        self.caller = threading.current_thread()
        self.task: asyncio.Task[None] | None = None
        self.error: BaseException | None = None
        self.wake: Callable[[], None] | None = None
        """Tells the caller that the call has ended. Any thread may call it."""

        self.blocks_caller = False

    def cancel(self) -> None:
        """Cancel the call. Only the loop's thread may do this."""
        if self.task is not None:
            self.task.cancel()


class LoopThread:
    """Runs coroutines for other threads, from `start` until `close`."""

    def __init__(
        self, new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop
    ) -> None:
        """Prepare the thread. It does not keep the process from exiting."""
        self._new_loop = new_loop
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._calls: dict[ThreadCall[Any], None] = {}
        """The unfinished calls. The thread that removes a call from here completes it."""

        self.kept: list[object] = []
        """Objects that a forked child must not free. The dead thread's frames keep them alive."""

        self._queued = deque[tuple[Context, Callable[[], object]]]()
        """The callbacks that the loop has yet to run. One queue keeps them in order."""

        self._resuming = Resuming()

        self._is_ending = False
        self._ending = asyncio.Event()
        self._failure: BaseException | None = None
        self._started = Wakeup()
        self.native = NativeThread(self._serve, "paxos client")

    def start(self) -> None:
        """Start the thread. If its event loop fails to start, raise that error."""
        self.native.start()
        self._started.wait()
        if self._failure is not None:
            raise self._failure

    def _open_loop(self) -> asyncio.AbstractEventLoop:
        with delaying_forks():
            loop = self._new_loop()
            private_loops.add(loop)
        return loop

    def _serve(self) -> None:
        try:
            # The runner cancels all tasks on exit.
            with asyncio.Runner(loop_factory=self._open_loop) as runner:
                self._loop = runner.get_loop()
                self._started.set()
                if not self._is_ending:
                    runner.run(self._ending.wait())
        except BaseException as error:  # noqa: BLE001 - callers get it
            self._failure = error
        self._is_ending = True
        self._started.set()
        for call in list(self._calls):
            self._end(call, INTERRUPTED)

    @property
    def is_forked(self) -> bool:
        """Whether this is a forked child, in which the thread does not exist."""
        return os.getpid() != self._process

    def run[T](self, coroutine: Coroutine[Any, Any, T], gate: Gate | None = None) -> T:
        """Return the result of a coroutine, or raise its error. An interrupt cancels it.

        Raises `ClosedError` once the gate is closing, or the thread has ended.
        """
        if self.native.is_current and not self.is_forked:
            coroutine.close()
            raise MisuseError("a blocking call cannot be made from the cluster's own event loop")
        call = ThreadCall(coroutine, gate)
        wakeup = Wakeup()
        call.wake = wakeup.set
        call.blocks_caller = True
        try:
            self._submit(call)
            wakeup.wait()
        except BaseException:
            self._post(call.cancel)
            raise
        self._resuming.remove(call)
        return self._outcome(call)

    async def run_async[T](self, coroutine: Coroutine[Any, Any, T], gate: Gate) -> T:
        """Like `run`, for a task of another event loop. Only its fences are copied."""
        callers_loop = asyncio.get_running_loop()
        ended = asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # that loop is closed
                callers_loop.call_soon_threadsafe(ended.set)

        call = ThreadCall(coroutine, gate)
        call.wake = wake
        try:
            context_with_fences().run(self._submit, call)
            await ended.wait()
        except BaseException:
            self._post(call.cancel)
            raise
        return self._outcome(call)

    def _outcome[T](self, call: ThreadCall[T]) -> T:
        if self.is_forked:  # a waiting greenlet survives a fork, but the outcome is the parent's
            raise ClosedError(FORKED)
        if call.error is not None:
            raise call.error
        return call.value

    def soon(self, coroutine: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine without waiting for it, unless the thread has ended."""
        call = ThreadCall(coroutine, None)
        self._calls[call] = None  # first, so that an exiting thread finds it
        try:
            is_posted = not (self._is_ending or self.is_forked) and self._post_unawaited(call)
        except BaseException:
            self._wake()  # later calls may rely on the wake-up of this one
            raise
        if not is_posted:
            self._end(call, FORKED if self.is_forked else CLOSED)

    def _post_unawaited(self, call: ThreadCall[Any]) -> bool:
        """Each wake-up hands the GIL to the loop, so the calls behind the first share its own."""
        entry = copy_context(), partial(self._begin, call)
        self._queued.append(entry)
        try:
            is_first = self._queued[0] is entry
        except IndexError:  # the loop has taken it
            return True
        return not is_first or self._wake()

    def _submit(self, call: ThreadCall[Any]) -> None:
        self._calls[call] = None  # first, so that an exiting thread finds it
        is_posted = not self._is_ending and self._post(partial(self._begin, call))
        if not is_posted:
            self._end(call, FORKED if self.is_forked else CLOSED)

    def _post(self, callback: Callable[[], object]) -> bool:
        """Schedule a callback in the loop, in order. Return False if there is no loop."""
        self._queued.append((copy_context(), callback))
        return self._wake()

    def _wake(self) -> bool:
        """Make the loop run the queued callbacks. Return False if there is no loop."""
        if self._loop is None or self.is_forked:
            return False
        if self._resuming.is_awaited():
            return True
        try:
            self._loop.call_soon_threadsafe(self._run_queued)
        except RuntimeError:  # the loop is closed
            return False
        return True

    def _run_queued(self) -> None:
        while self._queued:
            context, callback = self._queued.popleft()
            context.run(callback)

    def _run_after_callers(self) -> None:
        self._resuming.wait()
        self._run_queued()

    def _begin(self, call: ThreadCall[Any]) -> None:
        if self._is_ending or (call.gate is not None and call.gate.is_closing):
            self._end(call, CLOSED)
            return

        def interrupted(_: object) -> None:
            """Wake the caller if the task ends early, as when it is canceled before it starts."""
            self._end(call, INTERRUPTED)

        async def complete() -> None:
            try:
                call.value = await self._perform(call)
            except Exception as error:  # noqa: BLE001 - the caller raises it
                call.error = error
            if call.blocks_caller and self._resuming.add(call):
                asyncio.get_running_loop().call_soon(self._run_after_callers)
            self._end(call)
            # `task` is bound below, before this runs. Without a callback to run, the loop can
            # sleep at once, which frees the GIL for the caller.
            task.remove_done_callback(interrupted)

        task = asyncio.create_task(complete())
        call.task = task
        task.add_done_callback(interrupted)

    async def _perform[T](self, call: ThreadCall[T]) -> T:
        return await call.coroutine

    def _end(self, call: ThreadCall[Any], problem: str | None = None) -> None:
        """Wake the caller, once. If `problem` is given, the caller raises `ClosedError`."""
        try:
            del self._calls[call]  # atomically, because two threads may end a call
        except KeyError:
            return
        if problem is not None:
            call.error = ClosedError(problem)
            call.error.__cause__ = self._failure
            with suppress(RuntimeError):  # the loop died while this was running
                call.coroutine.close()
        if call.wake is not None:
            call.wake()

    def calls_of(self, gate: Gate) -> list[ThreadCall[Any]]:
        """Return the unfinished calls that came through this gate."""
        return [call for call in list(self._calls) if call.gate is gate]

    async def cancel_calls(self, gate: Gate) -> None:
        """Cancel the calls that came through this gate, and wait until they have ended."""
        tasks = [call.task for call in self.calls_of(gate) if call.task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def close(self) -> None:
        """Cancel all remaining tasks, and stop the thread. This is idempotent."""
        self._is_ending = True
        self._post(self._ending.set)
        if not self.is_forked:
            self.native.join()
