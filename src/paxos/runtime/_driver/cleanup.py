"""Cleanup that a cancellation cannot interrupt."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress


async def run_to_completion(cleanup: Awaitable[object]) -> None:
    """Await cleanup code that takes a bounded time. A cancellation is raised only afterward."""
    task = asyncio.ensure_future(cleanup)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([task])
        raise


async def retry_until_complete(wait: Callable[[], Awaitable[object]]) -> None:
    """Like `run_to_completion`, for a wait that can be repeated.

    It starts no task, so it also outlasts the end of `asyncio.run`, which cancels every task.
    """
    cancellation: asyncio.CancelledError | None = None
    while True:
        try:
            await wait()
            break
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation
