"""Clients watch and work while nodes crash and links are cut, in seeded virtual time."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import pytest

from objects.local import on_local_nodes, programs
from paxos.errors import FaultError
from paxos.objects import ObjectCluster
from paxos.testing import AsyncLocalCluster
from variants import first_quick

COUNT = 30
"""How many changes or jobs a test has."""


async def disturb(local: AsyncLocalCluster, draw: random.Random) -> None:
    """Cut off or crash one node after the other, mostly the leader, and programs."""
    while True:
        await asyncio.sleep(draw.uniform(0.5, 2.0))
        target = draw.choice([*local.running, "one", "two", await local.leader()])
        crashes = target in local.running and draw.random() < 0.5
        if crashes:
            await local.crash(target)
        else:
            local.cut(target)
        await asyncio.sleep(draw.uniform(0.1, 3.0))
        if crashes:
            await local.start(target)
        else:
            local.heal()


@asynccontextmanager
async def storm(local: AsyncLocalCluster, seed: int) -> AsyncGenerator[list[ObjectCluster]]:
    """Provide two clients, and inject faults for the duration of the block."""
    async with programs(local, "one", "two") as clusters:
        disturbing = asyncio.create_task(disturb(local, random.Random(seed)))
        yield clusters
        disturbing.cancel()
        await asyncio.gather(disturbing, return_exceptions=True)
        local.heal()
        if missing := {*local.nodes} - {*local.running}:
            await local.start(*missing)


async def insist(write: Callable[[], Awaitable[object]]) -> None:
    """Retry a write until it is acknowledged."""
    while True:
        with suppress(FaultError):
            await write()
            return


@pytest.mark.parametrize("seed", first_quick(range(2)))
def test_a_watcher_receives_each_change_in_order(seed: int) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        async def count_up(cluster: ObjectCluster) -> None:
            for number in range(COUNT):
                await insist(partial(cluster.dict[str, int]("stock").set, "bolt", number))
                await asyncio.sleep(0.1)

        async with storm(local, seed) as (one, two):
            counting, heard = asyncio.create_task(count_up(one)), list[int]()
            changes = two.dict[str, int]("stock").watch()
            while COUNT - 1 not in heard:
                heard.append((await anext(changes)).value)
            await changes.aclose()
            await counting
        assert heard == sorted(heard)
        assert [*dict.fromkeys(heard)] == [*range(heard[0], COUNT)]

    on_local_nodes(run, seed=seed)()


@pytest.mark.long
@pytest.mark.parametrize("seed", first_quick([1, 0]))
def test_each_job_is_done_by_one_worker_at_a_time(seed: int) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        done, held, numbers = set[int](), set[tuple[int, int]](), count()

        async def work(cluster: ObjectCluster) -> None:
            while len(done) < COUNT:
                with suppress(FaultError, TimeoutError):
                    async with cluster.queue[tuple[int, int]]("jobs").take(timeout=2.0) as job:
                        assert job not in held
                        held.add(job)
                        try:
                            await asyncio.sleep(0.2)
                        finally:
                            held.remove(job)
                    done.add(job[0])

        async with storm(local, seed) as (one, two):
            working = [asyncio.create_task(work(each)) for each in (one, one, two)]
            jobs = two.queue[tuple[int, int]]("jobs")
            for job in range(COUNT):  # one without an answer may be put twice
                await insist(lambda job=job: jobs.put((job, next(numbers))))
            await asyncio.gather(*working)

    on_local_nodes(run, seed=seed)()
