"""Helpers for tasks: stopping them together, and keeping them from delaying heartbeats."""

import asyncio
from collections.abc import Awaitable

from paxos.runtime import WorkBudget

MAX_BULK_WAITERS = 4


class Pacer:
    """Shares the node's work budget, so that small requests do not queue behind large ones."""

    def __init__(self, budget: WorkBudget) -> None:
        self._budget = budget
        self._bulk = asyncio.Semaphore(MAX_BULK_WAITERS)

    def step(self) -> Awaitable[None]:
        """Wait for the turn to do a small piece of work."""
        return self._budget.wait()

    async def bulk_step(self) -> None:
        """Wait for the turn to do one of many pieces. Only a few of these are in line at once."""
        async with self._bulk:
            await self._budget.wait()


async def race(*awaitables: Awaitable[object]) -> None:
    """Run these until the first returns or raises. Then cancel the others, and wait for them."""
    tasks = [asyncio.ensure_future(awaitable) for awaitable in awaitables]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    winner = next(task for task in tasks if task in done)
    winner.result()  # raises its error
