"""Run an async test in its own event loop, and check that it leaves nothing behind.

Use the first of these decorators that leaves the subject of the test real:

    decorator          clock                        sockets    disk thread
    in_event_loop      virtual                      virtual    virtual
    on_real_sockets    stops while the loop works   real       virtual
    with_threads       the same, in every loop      real       virtual
    in_real_time       real                         real       real
"""

from __future__ import annotations

import asyncio
import functools
import gc
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, ParamSpec

import pytest

from paxos.testing import _virtual_network as virtual_network
from paxos.testing._transport_bench import no_files_left_open, open_files, turns
from paxos.testing._virtual_loop import Pace, VirtualLoop
from runtime.virtual_disk import virtual_disks

__all__ = ["no_files_left_open", "open_files", "turns"]  # tests take them from here

TIMEOUT = 300.0
"""Seconds until a test that waits for something gives up. Only a bug makes it matter."""

UNTIL_TIMEOUT = 120.0
"""Seconds after which `until` fails. It is below `TIMEOUT`, so that its error is the one shown."""

TOO_LONG = 25.0
"""Seconds within which a stop or an answer must come. A bug takes forever, or the 30 seconds after
which asyncio gives up the end of a TLS connection."""

LONGEST_TURN = 0.01
"""Seconds after which a test looks again at what it waits for: other threads may change it, too."""

ITERATION_SECONDS = 0.00002
"""The virtual duration of one iteration of the event loop."""

WAITING: set[asyncio.Task[Any] | None] = set()
"""The tasks that wait in `until`."""

EARLIER_THREADS: set[threading.Thread] = set()
"""The threads that ran before the current test began. A failed test may have leaked some."""

P = ParamSpec("P")


class WatchingLoop(asyncio.SelectorEventLoop):
    """Checks the conditions of `until` before each iteration, so that none is missed."""

    def __init__(self) -> None:
        super().__init__()
        self.awaited: dict[asyncio.Future[None], Callable[[], object]] = {}
        self._wakeup: asyncio.TimerHandle | None = None

    def _run_once(self) -> None:
        for future, fact in self.awaited.items():
            try:
                if not future.done() and fact():
                    future.set_result(None)
            except Exception as error:  # noqa: BLE001 - the test raises it
                future.set_exception(error)
        if self.awaited and self._wakeup is None:
            self._wakeup = self.call_later(LONGEST_TURN, self._wake)
        super()._run_once()

    def _wake(self) -> None:
        self._wakeup = None


class VirtualWatchingLoop(WatchingLoop, VirtualLoop):
    """A virtual loop whose timers also fire while a test retries without a pause."""

    def _run_once(self) -> None:
        self._virtual_selector.now += ITERATION_SECONDS
        super()._run_once()


class SharedClockLoop(VirtualWatchingLoop):
    """Lends its clock to the loops that other threads create while it runs.

    The clock advances by at most `LONGEST_TURN` at a time, however long the process has stalled.
    """

    def __init__(self) -> None:
        super().__init__()
        self.pace_of_callers = lambda: Pace.REAL_TIME
        self._tick()

    def _tick(self) -> None:
        self.call_later(LONGEST_TURN, self._tick)

    def run_forever(self) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(asyncio.events, "new_event_loop", self._new_loop)
            super().run_forever()

    def _new_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.SelectorEventLoop()
        loop.time = self.time
        return loop


def in_event_loop(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run a test in virtual time, with an in-memory network in place of 127.0.0.1."""
    return virtual_ports()(on_real_sockets(test))


def on_real_sockets(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run a test of TLS, descriptors or socket buffers. A busy host causes no timeout in it."""
    return virtual_disks()(in_loop(VirtualWatchingLoop, test))


def with_threads(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run a test with threads, as for the CLI or DNS. A stall causes no election or timeout."""
    return virtual_disks()(in_loop(SharedClockLoop, test))


def in_real_time(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run a test of disk threads, signals or processes. An election may occur at any time."""
    return in_loop(WatchingLoop, test)


@contextmanager
def virtual_ports() -> Generator[None]:
    """Make every port virtual, so that the same fixtures serve all kinds of tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(virtual_network, "MAX_PORTS", 65535)
        yield


def in_loop(
    new_loop: type[WatchingLoop], test: Callable[P, Coroutine[Any, Any, None]]
) -> Callable[P, None]:
    """Return the test as a plain function, which fails on a leaked task or an unhandled error."""

    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        unseen: list[str] = []

        async def main() -> None:
            asyncio.get_running_loop().set_exception_handler(
                lambda _, context: unseen.append(f"{context['message']}: {context}")
            )
            async with asyncio.timeout(TIMEOUT):
                await test(*args, **kwargs)
                assert other_tasks() == set()

        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(main())
        gc.collect(1)  # what was not closed complains now, and not in another test
        assert unseen == [], unseen

    return run


def skip_time(seconds: float) -> None:
    """Move the clock of the running loop forward, as if its process had been paused."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    loop.time = lambda: clock() + seconds


def other_tasks() -> set[asyncio.Task[Any]]:
    """All tasks of this loop but the one that asks, or waits for this to change."""
    return asyncio.all_tasks() - {asyncio.current_task()} - WAITING


def disk_threads() -> list[threading.Thread]:
    """The threads that save for a node of the current test."""
    started = [thread for thread in threading.enumerate() if thread not in EARLIER_THREADS]
    return [thread for thread in started if thread.name == "paxos disk"]


async def end_of_disk_threads() -> None:
    """Return when no thread saves for a node any more: it ends of itself, a moment after a stop."""
    for thread in disk_threads():
        await asyncio.to_thread(thread.join, TOO_LONG)
        assert not thread.is_alive(), f"a disk thread still runs after {TOO_LONG:g} seconds"


def timed_out(fact: Callable[[], object], timeout: float) -> AssertionError:
    """Return the error of `until`. It is not a `TimeoutError`, which a test might catch."""
    code = getattr(fact, "__code__", None)
    where = repr(fact) if code is None else f"{code.co_filename}:{code.co_firstlineno}"
    return AssertionError(f"the condition at {where} is still false after {timeout:g} seconds")


async def until(fact: Callable[[], object], timeout: float = UNTIL_TIMEOUT) -> None:
    """Run the loop until the condition is true. Fail after `timeout` seconds."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, WatchingLoop):
        deadline = time.monotonic() + timeout  # a virtual clock stops while this spins
        while not fact():
            if time.monotonic() > deadline:
                raise timed_out(fact, timeout)
            await asyncio.sleep(0)
    elif not fact():
        future, own = loop.create_future(), asyncio.current_task()
        loop.awaited[future] = fact
        WAITING.add(own)
        try:
            async with asyncio.timeout(timeout) as limit:
                await future
        except TimeoutError:
            if limit.expired():
                raise timed_out(fact, timeout) from None
            raise
        finally:
            WAITING.discard(own)
            del loop.awaited[future]


@asynccontextmanager
async def connection(
    host: str, port: int, **options: Any
) -> AsyncGenerator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """A bare connection, which speaks only what the test says."""
    reader, writer = await asyncio.open_connection(host, port, **options)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
