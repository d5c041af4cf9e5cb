"""Lets a signal end the wait for the other members at a node's first start.

A web server's handler only sets a flag, which it reads once the application has started.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import Final

from paxos.objects._client.signals import recording_stop_signals
from paxos.runtime._errors import UnreachableError

POLL_INTERVAL: Final = 0.1
"""Seconds between two checks for a signal."""

_callers_signals: ContextVar[list[str] | None] = ContextVar("callers_signals", default=None)


@contextmanager
def recording_for_another_thread() -> Generator[None]:
    """Record the signals for a `join` that this thread runs on the event loop of another."""
    with recording_stop_signals([]) as signals:
        token = _callers_signals.set(signals)
        try:
            yield
        finally:
            _callers_signals.reset(token)


@asynccontextmanager
async def ending_on_stop_signal(has_log: Callable[[], bool]) -> AsyncGenerator[None]:
    """Cancel the block and raise `UnreachableError` on a signal, until the node has its log."""
    if has_log():
        yield
        return
    loop = asyncio.get_running_loop()
    limit = asyncio.timeout(None)
    timer: asyncio.TimerHandle

    def poll(signals: list[str]) -> None:
        nonlocal timer
        if not signals:
            timer = loop.call_later(POLL_INTERVAL, poll, signals)
        elif not has_log():
            limit.reschedule(loop.time())

    with recording_stop_signals([]) as own_signals:
        callers_signals = _callers_signals.get()
        signals = own_signals if callers_signals is None else callers_signals
        timer = loop.call_later(POLL_INTERVAL, poll, signals)
        try:
            async with limit:
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise UnreachableError(
                f"{signals[0]} has ended the wait for the other members of the new cluster"
            ) from None
        finally:
            timer.cancel()
