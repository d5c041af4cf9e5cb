"""Locks and jobs that are held without a block."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.local import on_local_nodes, programs, until
from paxos.objects import (
    CommandError,
    HeldLock,
    LockLostError,
    MisuseError,
    OverloadedError,
    QueueStats,
    UnavailableError,
)
from paxos.objects._leases import locks
from paxos.objects._machine.machine import Objects
from paxos.testing import AsyncLocalCluster

RETRIED = {"max_attempts": 2, "retry_delay": 5, "dead_letters": "failed"}


def on_one_node(test: Any) -> Any:
    return on_local_nodes(test, nodes="A")


def applied_slots(local: AsyncLocalCluster) -> int:
    return local.program("A").server.replica.applied_below


# Locks.


@on_one_node
async def test_a_lock_is_held_until_another_task_releases_it(local: AsyncLocalCluster) -> None:
    held = await asyncio.create_task(local.acquire("x"))
    await local.counter("fenced").add(holding=held)
    with pytest.raises(TimeoutError):
        await local.acquire("x", timeout=0)
    await asyncio.create_task(held.release())
    await held.release()
    assert not held.is_lost
    assert await local.contenders("x") == []
    with pytest.raises(CommandError):
        await local.counter("fenced").add(holding=held)


@pytest.mark.parametrize("pause", [0, 4])
def test_releasing_a_lock_that_was_taken_away_raises(pause: float) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        losses: list[None] = []
        held = await local.acquire("x", on_lost=lambda: losses.append(None))
        await local.force_release((await local.contenders("x"))[0])
        await asyncio.sleep(pause)
        assert held.is_lost == (pause > 0)
        with pytest.raises(LockLostError):
            await held.release()
        await held.release()
        await asyncio.sleep(0.1)
        assert len(losses) == 1

    on_one_node(run)()


@on_one_node
async def test_closing_releases_all_handles_in_order(local: AsyncLocalCluster) -> None:
    for item in range(3):
        await local.queue[int]("jobs").put(item)
    is_lost = asyncio.Event()
    async with local.connect("worker") as worker:
        held = await worker.acquire("x", on_lost=is_lost.set)
        jobs = [await worker.receive([worker.queue[int]("jobs", **RETRIED)]) for _ in range(3)]
    assert is_lost.is_set()
    assert [handle.is_lost for handle in (held, *jobs)] == [True] * 4
    assert await local.contenders("x") == []
    waiting = await local.queue[int]("jobs").jobs("ready")
    assert [(job.item, job.attempts) for job in waiting] == [(0, 0), (1, 0), (2, 0)]
    with pytest.raises(LockLostError):
        await jobs[0].ack()


def test_a_lock_that_is_built_from_its_name_and_token_counts_as_held() -> None:
    held = HeldLock("x", 7)
    held.check()
    assert repr(held) == "HeldLock(lock='x', fencing_token=7)"
    assert str(held.lost()) == "the lock 'x' was lost: somebody else may have it by now"


@without_nodes
async def test_a_handle_is_hashable_and_shows_its_name_and_token(local: DirectCluster) -> None:
    held = await local.acquire("x")
    assert repr(held) == "AcquiredLock(lock='x', fencing_token=1)"
    assert {held: "mine"}[held] == "mine"


# Jobs.

OUTCOMES = {
    "ack": (lambda job: job.ack(), [("b", "ready", 0)]),
    "release": (lambda job: job.release(), [("a", "ready", 0), ("b", "ready", 0)]),
    "delay": (lambda job: job.release(delay=5), [("b", "ready", 0), ("a", "delayed", 0)]),
    "fail": (lambda job: job.fail(), [("b", "ready", 0), ("a", "delayed", 1)]),
}


@pytest.mark.parametrize("second", OUTCOMES)
@pytest.mark.parametrize("first", OUTCOMES)
def test_only_the_first_outcome_of_a_job_counts(first: str, second: str) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        queue = local.queue[str]("jobs", **RETRIED)
        await queue.put("a")
        await queue.put("b")
        job = await local.receive([queue])
        assert (job.item, job.queue, job.attempt) == ("a", "jobs", 1)
        calls = [OUTCOMES[name][0](job) for name in (first, second)]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert results[0] is None
        if second == "ack" and first != "ack":
            assert isinstance(results[1], MisuseError)
        else:
            assert results[1] is None
        assert not job.is_lost
        remaining = [(left.item, left.state, left.attempts) for left in await queue.jobs()]
        assert remaining == OUTCOMES[first][1]

    on_one_node(run)()


@on_one_node
async def test_a_released_job_returns_after_its_delay(local: AsyncLocalCluster) -> None:
    queue = local.queue[str]("jobs")
    await queue.put("a")
    job = await local.receive([queue])
    released_at = local.now
    await job.release(delay=2)
    again = await local.receive([queue])
    assert (again.item, again.attempt) == ("a", 0)
    assert 2 <= local.now - released_at < 2.5


@pytest.mark.parametrize("is_released", [False, True])
@without_nodes
async def test_a_lost_job_remembers_whether_it_was_released(local, is_released):
    await local.queue[str]("jobs").put("a")
    job = await local.queue[str]("jobs").receive()
    local.client.time_out("renew")
    await asyncio.sleep(11)
    if is_released:
        await job.release()
    with pytest.raises(MisuseError if is_released else LockLostError):
        await job.ack()


@without_nodes
async def test_a_job_stays_lost_after_a_late_acknowledgment(local):
    await local.queue[str]("jobs").put("a")
    job = await local.queue[str]("jobs").receive()
    local.client.time_out("renew")
    local.client.delay("finish", 11)
    with pytest.raises(LockLostError):
        await job.ack()
    await job.release()
    await asyncio.sleep(2)
    await job.ack()
    assert job.is_lost


@without_nodes
async def test_a_lost_job_uses_up_its_attempt(local: DirectCluster) -> None:
    async with local.connect("worker", session_ttl=2) as worker:
        queue = worker.queue[str]("jobs", **RETRIED)
        await queue.put("a")
        await queue.receive()
        worker.client.time_out("renew")
        await asyncio.sleep(5)
        assert [(job.state, job.attempts) for job in await queue.jobs()] == [("delayed", 1)]


@without_nodes
async def test_an_item_that_is_lost_before_it_is_read_starts_no_block(local: DirectCluster) -> None:
    queue = local.queue[int]("jobs")
    await queue.put(7)
    objects = local.log.objects
    query = local.client.query

    async def end_lease_first(payload: bytes, **options: object) -> bytes:
        for lease in list(objects.leases):
            objects.end_lease(lease)
        return await query(payload, **options)

    local.client.query = end_lease_first
    with pytest.raises(LockLostError, match="an item of the queue 'jobs' was lost"):
        await queue.take().__aenter__()
    assert await queue.copy() == [7]


@on_one_node
async def test_a_job_is_lost_with_its_session(local: AsyncLocalCluster) -> None:
    await local.queue[str]("jobs").put("a")
    async with local.connect("worker", session_ttl=2) as worker:
        job = await worker.receive([worker.queue[str]("jobs")])
        local.cut("worker")
        again = await local.receive([local.queue[str]("jobs")])
        assert job.is_lost
        local.heal()
        with pytest.raises(LockLostError):
            await job.ack()
        await job.release(delay=60)
        await asyncio.sleep(1)
        await again.ack()
    assert await local.queue[str]("jobs").stats() == QueueStats(0, 0, 0)


@pytest.mark.parametrize(("outage", "error"), [(1, type(None)), (10, LockLostError)])
def test_an_acknowledgment_outlasts_an_outage_as_long_as_the_session(
    outage: float, error: type
) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        await local.queue[str]("jobs").put("a")
        async with local.connect("worker", session_ttl=5) as worker:
            job = await worker.receive([worker.queue[str]("jobs")])
            local.cut("worker")
            healing = asyncio.get_running_loop().call_later(outage, local.heal)
            (result,) = await asyncio.gather(job.ack(), return_exceptions=True)
            healing.cancel()
            assert isinstance(result, error)
            assert job.is_lost == (result is not None)

    on_one_node(run)()


@on_one_node
async def test_an_excess_job_raises_overloaded_until_another_ends(local: AsyncLocalCluster) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(locks, "MAX_JOBS", 2)
        async with local.connect("worker") as worker:
            queue = worker.queue[int]("jobs")
            await asyncio.gather(*map(queue.put, range(3)))
            jobs = [await worker.receive([queue]) for _ in range(2)]
            with pytest.raises(OverloadedError, match="2 queue items"):
                await worker.receive([queue], timeout=0)
            await jobs[0].ack()
            await worker.receive([queue], timeout=0)


@pytest.mark.long
@on_one_node
async def test_thousands_of_jobs_outlast_many_renewals(local: AsyncLocalCluster) -> None:
    queue = local.queue[int]("jobs")
    jobs: list[Any] = []
    for start in range(0, 2100, 100):
        await asyncio.gather(*map(queue.put, range(start, start + 100)))
        jobs += await asyncio.gather(*(local.receive([queue]) for _ in range(100)))
    await asyncio.sleep(30)
    assert await queue.stats() == QueueStats(0, 0, 2100)
    assert sorted(job.item for job in jobs) == [*range(2100)]
    await asyncio.gather(*(job.ack() for job in jobs))
    assert await queue.stats() == QueueStats(0, 0, 0)


# Waiting on several queues.


@pytest.mark.parametrize("timeout", [0, 3])
def test_waiting_on_empty_queues_writes_nothing(timeout: float) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        await local.counter("hits").add()
        await asyncio.sleep(1)
        before = applied_slots(local)
        started = local.now
        with pytest.raises(TimeoutError, match="'a', 'b'") as raised:
            await local.receive([local.queue[int]("a"), local.queue[int]("b")], timeout=timeout)
        assert not isinstance(raised.value, UnavailableError)
        assert timeout <= local.now - started < timeout + 0.1
        assert applied_slots(local) == before

    on_one_node(run)()


@on_one_node
async def test_a_put_into_any_queue_wakes_the_receiver(local: AsyncLocalCluster) -> None:
    queues = [local.queue[int](name) for name in "abc"]
    for queue in queues:
        receiving = asyncio.create_task(local.receive(queues))
        await asyncio.sleep(1)
        put_at = local.now
        await queue.put(7)
        assert (await receiving).queue == queue.name
        assert local.now - put_at < 0.1


@on_one_node
async def test_queues_with_items_take_turns(local: AsyncLocalCluster) -> None:
    for name in "aaaabbc":
        await local.queue[int](name).put(0)
    order = ""
    for _ in range(7):
        job = await local.receive([local.queue[int](name) for name in "abc"], timeout=0)
        order += job.queue
    assert order == "abcabaa"


@pytest.mark.long
@on_one_node
async def test_competing_receivers_share_the_jobs(local: AsyncLocalCluster) -> None:
    done: list[tuple[int, int]] = []

    async def work(number: int, worker: Any) -> None:
        while True:
            job = await worker.receive([worker.queue[int](name) for name in "ab"])
            await job.ack()
            done.append((number, job.item))

    async with programs(local, "one", "two", "three") as workers:
        tasks = [asyncio.create_task(work(*worker)) for worker in enumerate(workers)]
        for item in range(30):
            await local.queue[int]("aab"[item % 3]).put(item)
            await asyncio.sleep(0.05)
        await until(lambda: len(done) == 30)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert sorted(item for _, item in done) == [*range(30)]
    assert len(Counter(number for number, _ in done)) == 3


@on_one_node
async def test_an_undecodable_item_blocks_no_queue(local: AsyncLocalCluster) -> None:
    queues = [local.queue[int]("a"), local.queue[int]("b")]
    await local.change(Objects.append.call("a", queues[0].kind, b"\xa1x"))
    await queues[1].put(7)
    assert (await local.receive(queues, timeout=0)).item == 7
    with pytest.raises(TimeoutError):
        await local.receive(queues, timeout=2)
    assert await queues[0].stats() == QueueStats(1, 0, 0)


@on_one_node
async def test_an_outage_is_not_reported_as_an_empty_queue(local: AsyncLocalCluster) -> None:
    async with local.connect("worker") as worker:
        queues = [worker.queue[int]("jobs")]
        patient = asyncio.create_task(worker.receive(queues))
        await asyncio.sleep(1)
        local.cut("worker")
        with pytest.raises(UnavailableError):
            await worker.receive(queues, timeout=12)
        await local.queue[int]("jobs").put(7)
        local.heal()
        assert (await patient).item == 7


@on_one_node
async def test_closing_wakes_a_receiver(local: AsyncLocalCluster) -> None:
    async with local.connect("worker") as worker:
        receiving = asyncio.create_task(worker.receive([worker.queue[int]("jobs")]))
        await asyncio.sleep(1)
        await worker.close()
        with pytest.raises(MisuseError, match="closed"):
            await receiving


@on_one_node
async def test_receive_rejects_bad_arguments(local: AsyncLocalCluster) -> None:
    queue = local.queue[int]("jobs")
    async with local.connect("other") as other:
        for queues, remedy in [
            ([], "at least one"),
            (queue, "a list of queues"),
            (["jobs"], "cluster.queue"),
            ([other.queue[int]("jobs")], "another client"),
        ]:
            with pytest.raises(MisuseError, match=remedy):
                await local.receive(queues)
    with pytest.raises(MisuseError, match="timeout"):
        await local.receive([queue], timeout=-1)
    await local.counter("jobs").add()
    with pytest.raises(CommandError, match="is a counter"):
        await local.receive([queue])
