"""Cleanup that a cancellation cannot interrupt."""

import asyncio
from collections.abc import Awaitable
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
