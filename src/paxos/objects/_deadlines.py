"""One deadline for all the requests of a call. Times are those of the event loop."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from functools import wraps
from typing import Any, Final, TypeVar, cast

from paxos.heartbeat import NEVER
from paxos.objects.lock_handle import UnavailableError
from paxos.runtime.errors import UnreachableError

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

CONFIRM_TIMEOUT: Final = 1.0
"""How many seconds past its timeout a waiter waits for the cluster. A single try gets as long."""

_deadlines: dict[object, float] = {}
"""By task, or `NEVER` until its first request. A context variable would leak to background work."""


def now() -> float:
    """Return the time of the running event loop."""
    return asyncio.get_running_loop().time()


def one_deadline(method: F) -> F:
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
    loop = asyncio.get_running_loop()
    task = asyncio.current_task(loop)
    if task not in _deadlines:
        return timeout
    if _deadlines[task] == NEVER:
        _deadlines[task] = loop.time() + timeout
        return timeout
    return time_for_request(_deadlines[task])


def time_for_request(deadline: float) -> float:
    """Return the seconds left. If there are none, raise instead of risking an unknown outcome."""
    seconds = deadline - now()
    if seconds <= 0:
        raise UnreachableError("nothing was done: the cluster answered too slowly for the timeout")
    return seconds


@asynccontextmanager
async def waiting_for_change(timeout: float | None) -> AsyncGenerator[None]:
    """Limit the wait of a watcher. With a timeout of 0, the block has time to read once."""
    limit = asyncio.timeout(CONFIRM_TIMEOUT if timeout == 0 else timeout)
    try:
        async with limit:
            yield
    except TimeoutError:
        if not limit.expired():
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
