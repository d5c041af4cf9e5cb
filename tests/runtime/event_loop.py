"""Run a test in an event loop of its own, and demand that it leaves nothing behind there."""

from __future__ import annotations

import asyncio
import functools
import gc
import selectors
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, ParamSpec

from paxos.testing.transport_bench import no_files_left_open, open_files, turns

__all__ = ["no_files_left_open", "open_files", "turns"]  # tests take them from here

TIMEOUT = 300.0
"""Seconds until a test that waits for something gives up. Only a bug makes it matter."""

UNTIL_TIMEOUT = 120.0
"""Seconds after which `until` fails. It is below `TIMEOUT`, so that its error is the one shown."""

TOO_LONG = 25.0
"""Seconds within which a stop or an answer must come. A bug takes for ever, or the 30 seconds after
which asyncio gives up the end of a TLS connection."""

LONGEST_TURN = 0.01
"""Seconds after which a test looks again at what it waits for: other threads may change it, too."""

WAITING: set[asyncio.Task[Any] | None] = set()
"""The tasks that wait in `until`."""

EARLIER_THREADS: set[threading.Thread] = set()
"""The threads that ran before the current test began. A failed test may have leaked some."""

P = ParamSpec("P")


class Turns(selectors.DefaultSelector):
    """Looks once in each turn of a loop at what its test waits for. To spin would cost more."""

    def __init__(self) -> None:
        super().__init__()
        self.awaited: dict[asyncio.Future[None], Callable[[], object]] = {}

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Return what can be read or written; at once if a fact has become true."""
        for future, fact in self.awaited.items():
            try:
                is_true = future.done() or fact()
            except Exception as error:  # noqa: BLE001 - the test raises it
                future.set_exception(error)
                is_true = True
            if is_true and not future.done():
                future.set_result(None)
            longest = 0.0 if is_true else LONGEST_TURN
            timeout = longest if timeout is None else min(timeout, longest)
        return super().select(timeout)


def in_event_loop(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """The test as a plain function, which leaves no task and no error that nobody saw."""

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

        with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(Turns())) as runner:
            runner.run(main())
        gc.collect(1)  # what was not closed complains now, and not in another test
        assert unseen == [], unseen

    return run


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
    """Run the loop until the condition is true. Fail after `timeout` seconds of real time."""
    loop = asyncio.get_running_loop()
    turns = getattr(loop, "_selector", None)
    if not isinstance(turns, Turns):
        deadline = time.monotonic() + timeout  # a virtual clock stops while this spins
        while not fact():
            if time.monotonic() > deadline:
                raise timed_out(fact, timeout)
            await asyncio.sleep(0)
    elif not fact():
        future, own = loop.create_future(), asyncio.current_task()
        turns.awaited[future] = fact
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
            del turns.awaited[future]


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
