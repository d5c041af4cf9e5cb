"""Run tests of objects in virtual time, with or without real nodes."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, ParamSpec

import pytest

from paxos.objects import ObjectCluster
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from runtime.event_loop import UNTIL_TIMEOUT, other_tasks, timed_out

P = ParamSpec("P")


def in_virtual_time(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run an async test on a virtual event loop."""

    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        run_in_virtual_time(test(*args, **kwargs))

    return run


def on_local_nodes(
    test: Callable[[AsyncLocalCluster], Coroutine[Any, Any, None]], **options: Any
) -> Callable[[], None]:
    """Give a test a cluster of A, B and C. If it fails, its error names the seed."""

    def run() -> None:
        async def main() -> None:
            async with AsyncLocalCluster(**options) as cluster:
                await test(cluster)
            assert other_tasks() == set()

        run_in_virtual_time(main())

    run.__name__, run.__doc__ = test.__name__, test.__doc__
    return run


@asynccontextmanager
async def programs(cluster: AsyncLocalCluster, *names: str) -> AsyncGenerator[list[ObjectCluster]]:
    """Connect clients with these names for the duration of the block."""
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(cluster.connect(name)) for name in names]


async def until(fact: Callable[[], object], timeout: float = UNTIL_TIMEOUT) -> None:
    """Advance virtual time until the condition is true. Fail after `timeout` virtual seconds."""
    now = asyncio.get_running_loop().time
    deadline = now() + timeout
    while not fact():
        if now() > deadline:
            raise timed_out(fact, timeout)
        await asyncio.sleep(0.01)


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Return the messages that the objects have logged, without those of nodes and asyncio."""
    return [record.getMessage() for record in caplog.records if record.name == "paxos.objects"]
