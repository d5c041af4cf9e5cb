"""`pop` keeps an item that it cannot decode."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.msgpack import decode, encode

from objects.direct import TIMEOUT, DirectCluster, without_nodes
from paxos.objects import DecodeError, Queue, UnknownOutcomeError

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
