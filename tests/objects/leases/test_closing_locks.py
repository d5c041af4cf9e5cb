"""What closing a cluster does to the holders of locks and jobs, and how long it takes."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.local import until
from paxos.objects import LockLostError, MisuseError
from paxos.objects._leases import locks


@pytest.mark.parametrize(("is_cleaning_up", "cancelled_at"), [(False, [0, 0.5]), (True, [0.5])])
@without_nodes
async def test_closing_cancels_a_holder_twice_and_then_lets_its_lock_expire(
    local: DirectCluster,
    is_cleaning_up: bool,
    cancelled_at: list[float],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The cleanup after an earlier cancellation is interrupted only by the second round."""
    monkeypatch.setattr(locks, "CANCEL_TIMEOUT", 0.5)
    is_holding = asyncio.Event()
    may_exit = asyncio.Event()
    cancellations = []

    async def hold() -> None:
        async with worker.lock("x"):
            is_holding.set()
            while not may_exit.is_set():
                try:
                    await may_exit.wait()
                except asyncio.CancelledError:
                    cancellations.append(local.now)

    async with local.connect("worker") as worker:
        task = asyncio.create_task(hold())
        await is_holding.wait()
        if is_cleaning_up:
            task.cancel()
            await asyncio.sleep(0.1)
            cancellations.clear()
        started = local.now
        await worker.close()
        duration = local.now - started
        contenders = await local.contenders("x")
        may_exit.set()
        await asyncio.gather(task, return_exceptions=True)
    assert [moment - started for moment in cancellations] == pytest.approx(cancelled_at)
    assert duration == pytest.approx(1, abs=0.01)
    assert len(contenders) == 1


@without_nodes
async def test_closing_releases_the_lock_of_the_closing_task(local: DirectCluster) -> None:
    async with local.connect("worker") as worker:
        with suppress(LockLostError):
            async with worker.lock("x"):
                await worker.close()
                contenders = await local.contenders("x")
    assert contenders == []


@without_nodes
async def test_closing_fails_a_waiter_at_the_limit_of_locks(
    local: DirectCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "MAX_LOCKS", 1)
    async with local.connect("worker") as worker:
        await worker.acquire("x")
        waiters = [asyncio.create_task(worker.acquire(name)) for name in "yz"]
        await asyncio.sleep(0.1)
    for waiter in waiters:
        with pytest.raises(MisuseError, match="closed before this lock was free"):
            await waiter


@pytest.mark.parametrize(
    ("delay", "duration", "attempts"),
    [(0.6, 1.8, 0), (60, 2, 1)],
    ids=["slow cluster", "silent cluster"],
)
@without_nodes
async def test_closing_returns_jobs_in_batches_while_the_cluster_answers(
    local: DirectCluster,
    delay: float,
    duration: float,
    attempts: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(locks, "CLOSE_BATCH", 1)
    async with local.connect("worker") as worker:
        queue = worker.queue[int]("jobs", retry_delay=5)
        for item in range(3):
            await queue.put(item)
            await queue.receive()
        worker.client.delay("refund", delay)
        started = local.now
    assert local.now - started == pytest.approx(duration, abs=0.01)
    jobs = await local.queue[int]("jobs").jobs()
    assert [job.attempts for job in jobs] == [attempts] * 3


@without_nodes
async def test_closing_ends_the_wait_for_an_acknowledgment(local: DirectCluster) -> None:
    async with local.connect("worker") as worker:
        queue = worker.queue[int]("jobs")
        await queue.put(7)
        job = await queue.receive()
        worker.client.time_out("finish")
        acknowledging = asyncio.create_task(job.ack())
        await asyncio.sleep(0)
    with pytest.raises(LockLostError, match="a job of the queue 'jobs' was lost"):
        await asyncio.wait_for(acknowledging, 1)


@without_nodes
async def test_closing_stops_a_thread_through_check_and_not_by_cancellation(
    local: DirectCluster,
) -> None:
    handles = []
    may_exit = asyncio.Event()

    async def hold_for_a_thread() -> None:
        locks.CALLING_THREAD.set(object())
        handles.append(await worker.acquire("handle"))
        async with worker.lock("block") as held:
            handles.append(held)
            await may_exit.wait()

    async with local.connect("worker") as worker:
        task = asyncio.create_task(hold_for_a_thread())
        await until(lambda: len(handles) == 2)
        worker.locks.begin_closing()
        for handle in handles:
            with pytest.raises(LockLostError):
                handle.check()
    assert not task.done()
    assert [lock.name for lock in await local.list_locks()] == ["block"]
    may_exit.set()
    await task
