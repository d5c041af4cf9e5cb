"""An event loop with a virtual clock, which advances only when the loop is idle.

The clock jumps straight to the next timer. A test therefore takes only as long as its own code, and
its result does not depend on the load of the host.
"""

import asyncio
import enum
import selectors
import time
from asyncio import Handle, SelectorEventLoop
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from contextvars import Context, copy_context
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from paxos.runtime._process.asyncio_internals import use_exact_timers
from paxos.testing._virtual_network import VirtualNetwork


class Pace(enum.Enum):
    """How virtual time advances while the loop is idle."""

    SKIP = "skip"
    """Time jumps to the next timer."""

    REAL_TIME = "real time"
    """Time follows the real clock, because the loop may be waiting for a thread or socket."""

    PAUSED = "paused"
    """Time is paused until another thread makes a call."""


class _Selector(selectors.DefaultSelector):
    """Waits for sockets and other threads, but advances the clock instead of waiting for timers."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.pace: Callable[[], Pace]
        self.take_call: Callable[[], bool]

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Return the ready events. If there are none, let virtual time advance."""
        # A timeout of 0 means that callbacks are ready. Otherwise, the loop is idle, and can take a
        # call that another thread has deferred.
        if timeout != 0 and self.take_call():
            return []
        events = super().select(0)
        if events or timeout == 0:
            return events
        pace = self.pace()
        if timeout is None or pace is Pace.PAUSED:
            return super().select(None)  # only a socket or another thread can wake the loop
        if pace is Pace.REAL_TIME:
            started = time.monotonic()
            events = super().select(timeout)
            waited = time.monotonic() - started
            self.now += min(timeout, waited)
        else:
            self.now += timeout
        return events


class _NumberedTask[T](asyncio.Task[T]):
    """A task whose hash is its serial number instead of its memory address.

    `asyncio.TaskGroup` and many programs cancel a set of tasks in the order of their hashes, which
    must be the same in every run.
    """

    def __init__(self, number: int, coroutine: Coroutine[Any, Any, T], **options: Any) -> None:
        self._number = number  # first, because the base class adds the task to a set
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._number


class _DeferredCall(NamedTuple):
    """A callback from another thread, which waits until the loop is idle."""

    handle: Handle
    schedule: Callable[[], object]


class VirtualLoop(SelectorEventLoop):
    """An event loop with a virtual clock and an in-memory network.

    While an `asyncio.to_thread` call is running or a real socket is open, the clock follows real
    time instead of jumping ahead.
    """

    def __init__(self) -> None:
        self._virtual_selector = _Selector()
        self._virtual_selector.pace = self._pace
        self._virtual_selector.take_call = self._take_call
        self._deferred_calls = deque[_DeferredCall]()
        self.pace_of_callers: Callable[[], Pace] = lambda: Pace.SKIP
        """Returns the pace that the calling threads allow, if other threads use this loop."""

        self._executor_calls = 0
        super().__init__(self._virtual_selector)
        use_exact_timers(self)
        self._task_numbers = count()
        self.set_task_factory(self._new_task)
        self.network = VirtualNetwork(self).attach()
        self._own_sockets = len(self._virtual_selector.get_map())

    def time(self) -> float:
        """Return the virtual time, which starts at 0."""
        return self._virtual_selector.now

    def _new_task(
        self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any
    ) -> asyncio.Task[Any]:
        return _NumberedTask(next(self._task_numbers), coroutine, loop=loop, **options)

    def _pace(self) -> Pace:
        pace = self.pace_of_callers()
        if pace is Pace.PAUSED:
            return pace
        has_real_sockets = len(self._virtual_selector.get_map()) != self._own_sockets
        if self._executor_calls or has_real_sockets:
            return Pace.REAL_TIME
        return pace

    def call_soon_threadsafe[*Ts](
        self,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> Handle:
        """Schedule a callback. One from another thread is deferred until the loop is idle.

        This makes the order of events independent of that thread's speed.
        """
        if not self.is_running() or asyncio._get_running_loop() is self:
            return super().call_soon_threadsafe(callback, *args, context=context)
        if context is None:
            context = copy_context()
        handle = Handle(callback, args, self, context)
        schedule = partial(self.call_soon, callback, *args, context=context)
        self._deferred_calls.append(_DeferredCall(handle, schedule))
        super().call_soon_threadsafe(lambda: None)  # to wake the loop
        return handle

    def _take_call(self) -> bool:
        """Schedule the next call from another thread. Return False if there is none."""
        if not self._deferred_calls:
            return False
        handle, schedule = self._deferred_calls.popleft()
        if not handle.cancelled():
            schedule()
        return True

    def run_in_executor[*Ts, T](
        self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        """Run a function in a thread. The clock follows real time until it returns."""
        call = super().run_in_executor(executor, func, *args)
        self._executor_calls += 1
        call.add_done_callback(self._end_call)
        return call

    def _end_call(self, _: asyncio.Future[Any]) -> None:
        self._executor_calls -= 1

    async def shutdown_default_executor(self, *args: Any, **kwargs: Any) -> None:
        """Wait for the executor's threads in real time, so that asyncio does not time out."""
        self._executor_calls += 1
        try:
            await super().shutdown_default_executor(*args, **kwargs)
        finally:
            self._executor_calls -= 1


def run_in_virtual_time[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine like `asyncio.run`, but on a `VirtualLoop`, and return its result."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main)
