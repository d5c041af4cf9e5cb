"""A helper for work that must stop as soon as something else happens."""

import asyncio
from collections.abc import Awaitable


async def race(*awaitables: Awaitable[object]) -> None:
    """Run these until the first returns or raises. Then cancel the others, and wait for them."""
    tasks = [asyncio.ensure_future(awaitable) for awaitable in awaitables]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    next(task for task in tasks if task in done).result()
