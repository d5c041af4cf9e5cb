"""Which requests `take` sends, depending on how it has found the queue before."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.msgpack import encode

from objects.direct import DirectCluster, without_nodes
from paxos.objects import Queue
from paxos.objects._leases.lease_client import LONGEST_SILENCE
from paxos.objects._machine.queues import MAX_BATCH_BYTES
from paxos.objects._queues.queue_hints import MIN_READY_STREAK


async def take(queue: Queue[bytes]) -> bytes:
    async with queue.take() as item:
        return item


async def backlog(local: DirectCluster, items: list[bytes], **options: object) -> Queue[bytes]:
    """Return a queue with these items, from which the client has just taken several others."""
    queue = local.queue[bytes]("jobs", **options)
    for item in [b"earlier"] * MIN_READY_STREAK + items:
        local.log.objects.append("jobs", queue.kind, encode(item))
    for _ in range(MIN_READY_STREAK):
        await take(queue)
    local.client.requests.clear()
    return queue


@pytest.mark.parametrize("retry_delay", [None, 0])
@without_nodes
async def test_an_item_of_a_backlog_costs_two_requests(local: DirectCluster, retry_delay) -> None:
    queue = await backlog(local, [b"a", b"b"], retry_delay=retry_delay)
    assert [await take(queue), await take(queue)] == [b"a", b"b"]
    assert local.client.sent == ["take_many", "finish"] * 2


@without_nodes
async def test_a_failed_item_of_a_backlog_uses_up_its_attempts(local: DirectCluster) -> None:
    queue = await backlog(local, [b"a"], max_attempts=2, dead_letters="dead")
    for expected in ("1", "2"):
        with pytest.raises(ValueError, match=expected):
            async with queue.take_with_attempt() as (_, attempt):
                raise ValueError(attempt)
    assert await local.queue[bytes]("dead").copy() == [b"a"]


@without_nodes
async def test_a_lost_reply_costs_no_attempt(local: DirectCluster) -> None:
    queue = await backlog(local, [b"a", b"b"])
    local.client.lose_reply("take_many")
    async with queue.take_with_attempt() as delivery:
        assert delivery == (b"a", 1)


@without_nodes
async def test_a_worker_that_has_caught_up_tries_only_one_more_batch(local: DirectCluster) -> None:
    queue = await backlog(local, [])
    for _ in range(2 * MIN_READY_STREAK):
        taking = asyncio.create_task(take(queue))
        await asyncio.sleep(0.1)
        await queue.put(b"a")
        assert await taking == b"a"
    assert local.client.sent.count("take_many") == 1


@without_nodes
async def test_a_batch_that_cannot_work_is_tried_once(local: DirectCluster) -> None:
    items = [bytes([number]) * MAX_BATCH_BYTES for number in range(2 * MIN_READY_STREAK)]
    queue = await backlog(local, items)
    assert [await take(queue) for _ in items] == items
    assert local.client.sent.count("take_many") == 1


@pytest.mark.parametrize("workers", [1, 2])
@without_nodes
async def test_closing_refunds_a_batch_that_its_refund_overtook(local: DirectCluster, workers):
    async with local.connect("worker") as worker:
        queue = await backlog(worker, [b"a", b"b"], max_attempts=1, dead_letters="dead")
        worker.client.delay("take_many", 0.2)
        tasks = [asyncio.create_task(take(queue)) for _ in range(workers)]
        await asyncio.sleep(0.1)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert sorted(await local.queue[bytes]("jobs").copy()) == [b"a", b"b"]


@without_nodes
async def test_a_renewal_does_not_fail_the_item_of_a_canceled_batch(local: DirectCluster) -> None:
    queue = await backlog(local, [b"a"], max_attempts=1, dead_letters="dead")
    local.client.delay("take_many", 0.2, reply=LONGEST_SILENCE + 1)
    async with local.lock("keeps the lease"):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(take(queue), 0.1)
        await asyncio.sleep(LONGEST_SILENCE + 2)
    assert await queue.copy() == [b"a"]


@without_nodes
async def test_a_batch_does_not_overtake_a_waiting_worker(local: DirectCluster) -> None:
    queue = await backlog(local, [])
    async with local.connect("other") as other:
        waiting = asyncio.create_task(take(other.queue[bytes]("jobs")))
        await asyncio.sleep(0.1)
        await queue.put(b"a")
        with pytest.raises(TimeoutError, match=r"'jobs' was not granted in time$"):
            await queue.take(timeout=0.1).__aenter__()
        assert await waiting == b"a"
