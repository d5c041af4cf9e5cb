"""A test under `with_threads` does not notice that its process has stalled."""

import asyncio
from itertools import count
from types import SimpleNamespace

from paxos.testing import _virtual_loop as virtual_loop
from runtime.event_loop import with_threads


@with_threads
async def test_the_loop_of_another_thread_does_not_count_a_stall(monkeypatch):
    async def sleep_and_read_clock():
        await asyncio.sleep(0.02)
        return asyncio.get_running_loop().time()

    hours = count(step=3600)
    monkeypatch.setattr(virtual_loop, "time", SimpleNamespace(monotonic=lambda: next(hours)))
    in_thread = await asyncio.to_thread(asyncio.run, sleep_and_read_clock())
    assert in_thread < await sleep_and_read_clock() < 3600
