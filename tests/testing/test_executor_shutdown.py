"""Newer versions of asyncio put a timeout on the shutdown of a loop's executor."""

import asyncio

from paxos.testing import run_in_virtual_time


def test_virtual_time_does_not_skip_ahead_while_the_executor_shuts_down():
    async def shut_down():
        loop = asyncio.get_running_loop()
        await asyncio.to_thread(int)
        async with asyncio.timeout(300):
            await loop.shutdown_default_executor()
        return loop.time()

    assert run_in_virtual_time(shut_down()) < 300
