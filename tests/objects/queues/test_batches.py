"""Batches of jobs, the redelivered mark, unique job IDs, and background acknowledgments."""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.machine.test_job_machine import JOBS, TWICE, elapse, ready, with_jobs
from paxos.objects import MisuseError, QueueStats
from paxos.objects._machine import queues
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import checksum_of
from paxos.objects._machine.state import QueueMarks
from paxos.objects._machine.structs import Retry, Source
from paxos.testing import LocalCluster

RETRIED = {"max_attempts": 3, "dead_letters": "dead"}


async def filled(local: DirectCluster, name: str, count: int, **options: Any) -> Any:
    queue = local.queue[int](name, **options)
    for item in range(count):
        await queue.put(item)
    return queue


@without_nodes
async def test_a_batch_from_a_busy_queue_costs_one_call(local: DirectCluster) -> None:
    queue = await filled(local, "jobs", 5, **RETRIED)
    await queue.receive()
    local.client.requests.clear()
    jobs = await queue.receive_many(3)
    assert [(job.item, job.attempt) for job in jobs] == [(1, 1), (2, 1), (3, 1)]
    assert local.client.sent == ["take_many"]


@pytest.mark.parametrize("limit", [1, 4])
@pytest.mark.parametrize(("ordered", "expected"), [(False, "abcaca"), (True, "aaabcc")])
@without_nodes
async def test_queues_take_turns_unless_they_are_ordered(
    local: DirectCluster, limit: int, ordered: bool, expected: str
) -> None:
    queues = [await filled(local, name, expected.count(name)) for name in "abc"]
    order = ""
    while len(order) < len(expected):
        jobs = await local.receive_many(queues, limit, timeout=0, ordered=ordered)
        order += "".join(job.queue for job in jobs)
    assert order == expected


@without_nodes
async def test_an_urgent_item_overtakes_a_busy_queue(local: DirectCluster) -> None:
    queues = [local.queue[int]("urgent"), await filled(local, "bulk", 3)]
    await local.receive(queues, ordered=True)
    await queues[0].put(7)
    assert (await local.receive(queues, ordered=True)).item == 7


@pytest.mark.parametrize("count", [25, 40])
@without_nodes
async def test_a_queue_beyond_the_source_limit_of_a_batch_is_served(
    local: DirectCluster, count: int
) -> None:
    queues = [local.queue[int](str(n), max_attempts=2, dead_letters="d" * 50) for n in range(count)]
    await queues[-1].put(7)
    assert (await local.receive(queues, timeout=0, ordered=True)).item == 7


def test_an_item_that_is_too_large_for_a_batch_arrives_alone(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queues, "MAX_BATCH_BYTES", 100)
    queue = node.queue[bytes]("jobs")
    queue.put(b"small")
    queue.put(bytes(100))
    (small,) = queue.receive_many(9)
    small.ack(wait=False)
    for is_second_delivery in (False, True):
        (large,) = node.receive_many([queue], 9)
        assert (len(large.item), large.redelivered) == (100, is_second_delivery)
        large.release()
    with pytest.raises(MisuseError, match="it was returned"):
        large.ack(wait=False)
    assert queue.stats() == QueueStats(1, 0, 0)


@without_nodes
async def test_the_limit_must_be_a_positive_int(local: DirectCluster) -> None:
    for limit in (0, -1, 1.0, True, None):
        with pytest.raises(MisuseError, match="`limit` must be a positive int"):
            await local.queue[int]("jobs").receive_many(limit)


@without_nodes
async def test_a_batch_whose_reply_is_lost_is_refunded(local: DirectCluster) -> None:
    queue = await filled(local, "jobs", 3, **RETRIED)
    local.client.lose_reply("take_many")
    jobs = await queue.receive_many(5)
    assert sorted((job.item, job.attempt) for job in jobs) == [(0, 1), (1, 1), (2, 1)]


@without_nodes
async def test_a_renewal_keeps_a_batch_whose_reply_is_late(local: DirectCluster) -> None:
    async def reply_late(send: Any, _timeout: float) -> Any:
        return await asyncio.sleep(4, await send())

    queue = await filled(local, "jobs", 2)
    local.client._planned["take_many"].append(reply_late)
    await queue.receive_many(2)
    assert "renew" in local.client.sent
    assert await queue.stats() == QueueStats(0, 0, 2)


@without_nodes
async def test_closing_sends_the_background_acknowledgments(local: DirectCluster) -> None:
    async with local.connect("worker") as worker:
        jobs = await (await filled(worker, "jobs", 3)).receive_many(3)
        start = local.now
        for job in jobs:
            await job.ack(wait=False)
        assert local.now == start
    assert not any(job.is_lost for job in jobs)
    assert await local.queue[int]("jobs").stats() == QueueStats(0, 0, 0)


@without_nodes
async def test_a_failed_background_acknowledgment_loses_its_job(local: DirectCluster) -> None:
    job = await (await filled(local, "jobs", 1)).receive()
    local.log.objects.end_lease(*local.log.objects.leases)
    await job.ack(wait=False)
    await asyncio.sleep(0.1)
    assert job.is_lost


@without_nodes
async def test_delete_if_empty_keeps_a_queue_with_an_item_in_any_state(
    local: DirectCluster,
) -> None:
    queue = await filled(local, "jobs", 1)
    assert not await queue.delete_if_empty()
    job = await queue.receive()
    assert not await queue.delete_if_empty()
    await job.release(delay=5)
    assert not await queue.delete_if_empty()
    await queue.cancel(*await queue.jobs())
    assert await queue.delete_if_empty()
    assert await local.list_objects() == []


def during(earlier: BaseException) -> Exception:
    error = OSError("the cleanup failed")
    error.__context__ = earlier
    return error


@pytest.mark.parametrize(
    ("error", "attempts"),
    [
        (ValueError(), 1),
        (during(asyncio.CancelledError()), 1),
        (SystemExit(), 0),
        (KeyboardInterrupt(), 0),
        (during(KeyboardInterrupt()), 0),
    ],
)
@pytest.mark.parametrize("calls_close", [False, True])
def test_only_a_worker_that_dies_of_an_error_uses_an_attempt(
    node: LocalCluster, error: BaseException, attempts: int, calls_close: bool
) -> None:
    node.queue[int]("jobs").put(7)
    with suppress(type(error)), node.connect("worker") as worker:
        worker.queue[int]("jobs", **RETRIED).receive()
        try:
            raise error
        finally:
            if calls_close:
                worker.close()
    assert [job.attempts for job in node.queue[int]("jobs").jobs("ready")] == [attempts]


@pytest.mark.parametrize("calls_close", [False, True])
def test_a_thread_that_handles_an_unrelated_error_uses_no_attempt(
    node: LocalCluster, calls_close: bool
) -> None:
    node.queue[int]("jobs").put(7)
    try:
        int("unrelated")
    except ValueError:
        with node.connect("worker") as worker:
            worker.queue[int]("jobs", **RETRIED).receive()
            if calls_close:
                worker.close()
    assert [job.attempts for job in node.queue[int]("jobs").jobs("ready")] == [0]


@without_nodes
async def test_a_task_that_handles_an_unrelated_error_uses_no_attempt(local: DirectCluster) -> None:
    try:
        int("unrelated")
    except ValueError:
        async with local.connect("worker") as worker:
            await (await filled(worker, "jobs", 1, **RETRIED)).receive()
    assert [job.attempts for job in await local.queue[int]("jobs").jobs("ready")] == [0]


@without_nodes
async def test_the_jobs_of_a_worker_that_dies_of_an_error_are_suspects(
    local: DirectCluster,
) -> None:
    with suppress(ValueError):
        async with local.connect("worker") as worker:
            await (await filled(worker, "jobs", 2, **RETRIED)).receive_many(2)
            raise ValueError
    assert len(local.log.objects.suspects) == 2


def test_ctrl_c_refunds_only_the_block_that_it_interrupts(node: LocalCluster) -> None:
    queue = node.queue[int]("jobs", **RETRIED)
    queue.put(7)
    with pytest.MonkeyPatch.context() as patch:  # a background process ignores SIGINT
        patch.setattr(signal, "getsignal", lambda _: signal.default_int_handler)
        try:
            with queue.take():
                raise during(KeyboardInterrupt())
        except OSError:
            assert queue.jobs()[0].attempts == 0
            with suppress(ValueError), queue.take():
                raise ValueError from None
    assert queue.jobs()[0].attempts == 1


# The replicated state.

RETURNS = {
    "release": lambda objects: objects.release(2, 1),
    "refund": lambda objects: objects.refund(2, 1),
    "to the back": lambda objects: objects.return_later(2, 1, 0),
    "delay": lambda objects: objects.return_later(2, 1, 100),
    "closing": lambda objects: objects.end_lease(2),
    "expiry": lambda objects: elapse(objects, 10_000),
}


@pytest.mark.parametrize("retry", [None, Retry(), Retry(100)])
@pytest.mark.parametrize("how", RETURNS)
def test_only_a_returned_item_is_marked_as_redelivered(how: str, retry: Retry | None) -> None:
    objects = with_jobs(b"returned", b"new")
    objects.open_lease(2, 5000)
    objects.take_many([Source(*JOBS, retry)], False, 1, 2, 1)
    RETURNS[how](objects)
    elapse(objects, 1000)
    batch = objects.take_many([Source(*JOBS, None)], False, 9, 1, 1)
    marks = {taken.item: taken.is_redelivery for taken in batch.items}
    assert marks == {b"returned": True, b"new": False}
    for number in 1, 2:
        objects.finish(1, number)
    assert objects.marks == {"jobs": QueueMarks()}


@pytest.mark.parametrize("seed", range(5))
def test_the_id_of_a_job_is_never_reused(seed: int) -> None:
    rng = Random(seed)
    objects = with_jobs()
    seen: set[int] = set()
    listed: set[int] = set()
    for _ in range(200):
        claim = rng.randrange(2)
        action = rng.choice(["put", "take", "release", "cancel"] * 4 + ["delete"])
        if action == "put":
            objects.append(*JOBS, b"same")
        elif action == "take":
            objects.take(*JOBS, 1, claim)
        elif action == "release":
            objects.release(1, claim)
        elif action == "delete":
            objects.delete(*JOBS)
        elif seen:
            number = rng.choice([*seen, *listed, *listed])
            assert objects.cancel(*JOBS, False, number, checksum_of(b"same")) == (number in listed)
        gone = seen - listed
        listed = {job.number for job in objects.ready_page(*JOBS, None)[1]}
        assert not listed & gone
        seen |= listed


@pytest.mark.parametrize("retry", [None, TWICE])
@pytest.mark.parametrize("workers", [1, 5])
def test_expired_leases_return_their_items_in_bounded_steps(
    monkeypatch: pytest.MonkeyPatch, workers: int, retry: Retry | None
) -> None:
    monkeypatch.setattr(Objects, "max_returned", 3)
    items = [b"%d" % number for number in range(10)]
    objects = with_jobs(*items)
    for lease in range(2, 2 + workers):
        objects.open_lease(lease, 1000)
        objects.take_many([Source(*JOBS, retry)], False, 10 // workers, lease, 1)
    objects.take(*JOBS, lease, 99)
    elapse(objects, 2000)
    for returned in (3, 6, 9):
        assert objects.stats(*JOBS) == QueueStats(returned, 0, 10 - returned)
        assert objects.renew(lease, 0, []) is None
        assert objects.take(*JOBS, lease, 100) is None
        objects.elapse(objects.now, 1, objects.timers_set)
    assert (ready(objects) if workers == 1 else sorted(ready(objects))) == items
    assert (list(objects.leases), objects.ending) == ([1], {})
    assert len(objects.suspects) == (10 if retry else 0)
