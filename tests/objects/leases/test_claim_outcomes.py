"""What a block learns about its claim: a forced release, the limit on claims, and closing."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos.objects import LockLostError, ObjectCluster, OverloadedError
from paxos.objects._leases import locks
from paxos.testing import AsyncLocalCluster

BLOCKS = {
    "lock": lambda cluster, **options: cluster.lock("x", **options),
    "semaphore": lambda cluster, **options: cluster.semaphore("x", limit=2, **options),
    "reader": lambda cluster, **options: cluster.rwlock("x").read(**options),
    "writer": lambda cluster, **options: cluster.rwlock("x").write(**options),
    "leader": lambda cluster, **options: cluster.election("x").lead(**options),
}


@pytest.mark.parametrize("kind", BLOCKS)
def test_a_block_that_ends_just_after_a_forced_release_raises(kind: str) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        is_lost = asyncio.Event()
        with pytest.raises(LockLostError):
            async with BLOCKS[kind](local, on_lost=is_lost.set):
                await local.force_release((await local.contenders("x"))[0])
        await asyncio.wait_for(is_lost.wait(), 1)

    on_local_nodes(run, nodes="A")()


def test_excess_jobs_wait_and_may_take_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "MAX_LOCKS", 3)

    async def run(local: AsyncLocalCluster) -> None:
        jobs, in_progress = local.queue[int]("jobs"), []

        async def work() -> None:
            async with jobs.take() as job, local.lock(f"job {job}"):
                in_progress.append((await jobs.stats()).in_progress)

        await asyncio.gather(*map(jobs.put, range(8)))
        await asyncio.gather(*(work() for _ in range(8)))
        assert max(in_progress) == 3

    on_local_nodes(run, nodes="A")()


@pytest.mark.parametrize("timeout", [None, 0, 0.5])
def test_an_excess_lock_raises_overloaded_instead_of_deadlocking(
    timeout: float | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "MAX_LOCKS", 3)

    async def run(local: AsyncLocalCluster) -> None:
        local.timeout = 1
        async with AsyncExitStack() as held:
            for name in "abc":
                await held.enter_async_context(local.lock(name))
            with pytest.raises(OverloadedError, match="3 locks"):
                await held.enter_async_context(local.lock("d", timeout=timeout))
        async with local.lock("d", timeout=timeout):
            assert await local.contenders("d")

    on_local_nodes(run, nodes="A")()


@pytest.mark.long
@on_local_nodes
async def test_ephemeral_writes_do_not_count_as_claims(local: AsyncLocalCluster) -> None:
    alive = local.dict[int, int]("alive")
    await asyncio.gather(*(alive.set(key, 0, ephemeral=True) for key in range(1200)))
    assert await alive.size() == 1200


async def retry_loop(cluster: ObjectCluster, work: Any, handled: list[Exception]) -> None:
    while True:
        try:
            async with cluster.election("scheduler").lead():
                await work()
        except LockLostError as error:
            handled.append(error)


async def supervisor(cluster: ObjectCluster, work: Any, handled: list[Exception]) -> None:
    try:
        async with cluster.lock("scheduler"):
            await work()
    except Exception as error:  # noqa: BLE001 - as many programs do
        handled.append(error)
        await asyncio.sleep(60)


async def task_group(cluster: ObjectCluster, work: Any, _: list[Exception]) -> None:
    async with asyncio.TaskGroup(), cluster.lock("scheduler"):
        await work()


@pytest.mark.parametrize("program", [retry_loop, supervisor, task_group])
def test_closing_cancels_a_holder_without_running_its_error_handlers(program: Any) -> None:
    """An exception that is also a `LockLostError` would break each of these programs."""

    async def run(local: AsyncLocalCluster) -> None:
        is_working, handled = asyncio.Event(), list[Exception]()

        async def work() -> None:
            is_working.set()
            await asyncio.Event().wait()

        async with local.connect("worker") as worker:
            task = asyncio.create_task(program(worker, work, handled))
            await is_working.wait()
        assert (task.cancelled(), handled) == (True, [])

    on_local_nodes(run, nodes="A")()
