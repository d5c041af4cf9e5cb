"""`pop` keeps an item that it does not return."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.msgpack import decode, encode

from objects.direct import TIMEOUT, DirectCluster, without_nodes
from objects.local import in_virtual_time
from paxos.objects import DecodeError, MisuseError, Queue, UnknownOutcomeError
from paxos.testing import AsyncLocalCluster

JOBS = "jobs", "queue[int]"


def queue_with(local: DirectCluster, *items: object) -> Queue[int]:
    for item in items:
        local.log.objects.append_attempted(*JOBS, encode(item), 1, 0)
    return local.queue[int]("jobs")


def items_and_attempts(local: DirectCluster) -> list[tuple[Any, int]]:
    _, page = local.log.objects.ready_page(*JOBS, None)
    return [(decode(job.item), job.attempts) for job in reversed(page)]


@without_nodes
async def test_a_lost_reply_does_not_lose_an_undecodable_item(local: DirectCluster) -> None:
    local.client.lose_reply("move_to_end")
    with pytest.raises(UnknownOutcomeError):
        await queue_with(local, "bad", 7).pop()
    assert items_and_attempts(local) == [(7, 1), ("bad", 1)]


@without_nodes
async def test_concurrent_calls_move_only_the_undecodable_item(local: DirectCluster) -> None:
    queue = queue_with(local, "bad", 7, 8)
    results = await asyncio.gather(queue.pop(), queue.pop(), return_exceptions=True)
    assert {type(result) for result in results} == {DecodeError, int}
    assert items_and_attempts(local) == [(8, 1), ("bad", 1)]


@without_nodes
async def test_draining_a_queue_costs_one_call_per_item(local: DirectCluster) -> None:
    queue = queue_with(local, 7, 8)
    assert [await queue.pop(), await queue.pop()] == [7, 8]
    assert local.client.sent == ["first_item", "pop_first", "pop_first"]


@without_nodes
async def test_a_removed_item_returns_after_a_long_outage(local: DirectCluster) -> None:
    outage = 3 * TIMEOUT

    async def send_after_outage(send: Any, timeout: float) -> Any:
        await asyncio.wait_for(asyncio.sleep(outage), timeout)
        return await send()

    queue = queue_with(local, 7, "bad")
    await queue.pop()
    local.client._planned["append"].append(send_after_outage)
    with pytest.raises(DecodeError):
        await queue.pop()
    assert await queue.size() == 0
    await asyncio.sleep(outage)
    assert await queue.size() == 1


@pytest.mark.parametrize("outage", ["client", "nodes"])
@in_virtual_time
async def test_an_item_is_either_returned_or_put_back_whenever_an_outage_begins(
    outage: str,
) -> None:
    late_replies = 0
    async with AsyncLocalCluster() as cluster, cluster.connect("worker") as worker:
        for step in range(12):
            jobs = worker.queue[int](f"jobs-{step}")
            await jobs.put(7)
            popping = asyncio.create_task(jobs.pop())
            await asyncio.sleep(step * 0.0003)
            if outage == "client":
                cluster.cut("worker")
            else:
                await cluster.crash(*cluster.nodes)
            await asyncio.sleep(15)
            cluster.heal()
            if outage == "nodes":
                await cluster.start(*cluster.nodes)
            (outcome,) = await asyncio.gather(popping, return_exceptions=True)
            await asyncio.sleep(8)
            assert await jobs.copy() == ([] if outcome == 7 else [7])
            late_replies += isinstance(outcome, UnknownOutcomeError)
    assert late_replies


@without_nodes
async def test_an_item_that_is_none_is_refused_and_kept(local: DirectCluster) -> None:
    queue = local.queue[int | None]("jobs")
    await queue.put(7)
    await queue.put(None)
    assert await queue.pop() == 7
    with pytest.raises(MisuseError, match="is None, which `pop` returns for an empty queue"):
        await queue.pop()
    assert await queue.copy() == [None]
