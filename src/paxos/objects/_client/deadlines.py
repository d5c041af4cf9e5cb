"""One deadline for all the requests of a call. Times are those of the event loop."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import wraps
from typing import Any, Final, Protocol, cast

from paxos._engine.pacing.timeouts import IdleTimeout
from paxos.objects._leases.lock_handle import UnavailableError
from paxos.runtime._client.client_driver import TIMER_RESOLUTION, answer_timeout, silence_deadline
from paxos.runtime._client.inquiries import ONE_TRY_TIMEOUT
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._errors import UnreachableError
from paxos.timing import NEVER

CONFIRM_TIMEOUT: Final = 1.0
"""How many seconds past its timeout a waiter waits for the cluster, on a fast network."""

_deadlines: dict[object, float] = {}
"""By task, or `NEVER` until its first request. A context variable would leak to background work."""


class OneTry(float):
    """A time in a call with a timeout of 0. Its steps are limited only by the cluster's silence."""

    __slots__ = ()


NO_WAIT: Final = OneTry(0.0)
"""The timeout of such a call for a lock or an item. A plain 0 is what remains of a longer one."""


class HasClient(Protocol):
    """An `ObjectClient`. A fork may replace its client."""

    client: LogClient


def now() -> float:
    """Return the time of the running event loop."""
    return asyncio.get_running_loop().time()


def wait_of(timeout: float | None) -> float | None:
    """Return how long to wait for a lock or an item, given the user's timeout."""
    return NO_WAIT if timeout is not None and timeout <= 0 else timeout


def deadline_after(timeout: float | None, start: float | None = None) -> float:
    """Return the event loop time at which a timeout expires. By default, it starts now."""
    if timeout is None:
        return NEVER
    deadline = (now() if start is None else start) + timeout
    return OneTry(deadline) if isinstance(timeout, (OneTry, IdleTimeout)) else deadline


def time_until(deadline: float) -> float | None:
    """Return the timeout that expires at this time. It may be negative, so no step extends it."""
    if isinstance(deadline, OneTry):
        return NO_WAIT
    return None if deadline == NEVER else deadline - now()


def not_past(deadline: float) -> float:
    """Move a deadline that has passed to the present."""
    return deadline_after(NO_WAIT) if isinstance(deadline, OneTry) else max(deadline, now())


def give_up_time(cluster: HasClient, deadline: float) -> Callable[[], float]:
    """Return a function that says until when a step of a wait may take, as far as is known."""
    if isinstance(deadline, OneTry):
        started_at = now()
        return lambda: silence_deadline(cluster.client, started_at, ONE_TRY_TIMEOUT)
    return lambda: deadline + answer_timeout(cluster.client, CONFIRM_TIMEOUT)


@asynccontextmanager
async def moving_timeout(deadline: Callable[[], float]) -> AsyncGenerator[asyncio.Timeout]:
    """Like `asyncio.timeout_at`, for a deadline that may become later."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle | None = None

    def check() -> None:
        nonlocal timer
        when = deadline()
        if when <= loop.time() + TIMER_RESOLUTION:
            if not limit.expired():
                limit.reschedule(when)
        elif when < NEVER:
            timer = loop.call_at(when, check)

    async with asyncio.timeout(None) as limit:
        check()
        try:
            yield limit
        finally:
            if timer is not None:
                timer.cancel()


def one_deadline[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Make the requests of a method share one timeout, through `shared_timeout`."""

    @wraps(method)
    async def call(*args: Any, **kwargs: Any) -> Any:
        task = asyncio.current_task()
        try:
            _deadlines[task] = NEVER
            return await method(*args, **kwargs)
        finally:
            _deadlines.pop(task, None)

    return cast("F", call)


def shared_timeout(timeout: float) -> float:
    """Return how much of the current call's timeout remains after its earlier requests."""
    task = asyncio.current_task()
    if task not in _deadlines:
        return timeout
    if _deadlines[task] == NEVER:
        _deadlines[task] = deadline_after(timeout)
        return timeout
    return time_for_request(_deadlines[task])


def time_for_request(deadline: float) -> float:
    """Return the seconds left. If there are none, raise instead of risking an unknown outcome."""
    if isinstance(deadline, OneTry):
        return ONE_TRY_TIMEOUT
    seconds = deadline - now()
    if seconds <= 0:
        raise UnreachableError("nothing was done: the cluster answered too slowly for the timeout")
    return seconds


@asynccontextmanager
async def waiting_for_change(
    timeout: float | None, cluster: HasClient | None
) -> AsyncGenerator[None]:
    """Limit the wait of a watcher. With a timeout of 0, the block has time to read once."""
    limiting: AbstractAsyncContextManager[asyncio.Timeout]
    if timeout == 0 and cluster is not None:
        limiting = moving_timeout(give_up_time(cluster, deadline_after(NO_WAIT)))
    else:
        limiting = asyncio.timeout(ONE_TRY_TIMEOUT if timeout == 0 else timeout)
    limit: asyncio.Timeout | None = None
    try:
        async with limiting as limit:
            yield
    except TimeoutError:
        if limit is None or not limit.expired():
            raise
        if timeout == 0:
            raise UnavailableError(
                "the cluster did not respond: check that a quorum of its nodes is running and "
                "reachable"
            ) from None
        raise no_change_error(timeout) from None


def no_change_error(timeout: float | None) -> TimeoutError:
    """Return the error for a watcher whose time is up."""
    return TimeoutError(f"the watch saw no change within {timeout} seconds")
