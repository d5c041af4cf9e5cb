"""Each call of queues and locks, with a cancellation or an outage at each of its steps."""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from contextlib import aclosing, suppress
from itertools import count, product
from typing import Any

import pytest
from msgspec.msgpack import decode, encode

from objects.client.test_cancellation import MOMENTS, Run
from objects.direct import DirectCluster, DirectLog
from objects.local import in_virtual_time
from paxos.objects import DecodeError, Queue, UnreachableError
from paxos.objects._queues.queue_hints import MIN_READY_STREAK

KIND = "queue[int]"
RETRIED = {"max_attempts": 2, "dead_letters": "dead"}
OPTIONS = [{}, {"retry_delay": 0}, RETRIED]
CONTENTS = [[1, 2], ["bad", 1, "worse", 2], ["bad"], []]


class Worker:
    """A client with a queue in a log of its own. Each public method is one way to use them."""

    def __init__(self, items: list[Any], options: dict[str, Any]) -> None:
        self.log = DirectLog()
        for item in items:
            self.log.objects.append("jobs", KIND, encode(item))
        self.log.objects.append("dead", KIND, encode(0))
        self.cluster = DirectCluster(self.log, "worker")
        self.queue = self.cluster.queue[int]("jobs", **options)
        self.expected = Counter([0, *items])
        self.uncertain: set[Any] = set()
        """The items that an interrupted call may or may not have added or removed."""

        self.timeout = 0.2

    async def take(self) -> None:
        async with self.queue.take(timeout=self.timeout) as item:
            await asyncio.sleep(0)
            self.expected[item] -= 1

    async def take_from_backlog(self) -> None:
        async with self._take_from_backlog(self.timeout) as item:
            await asyncio.sleep(0)
            self.expected[item] -= 1

    def _take_from_backlog(self, timeout: float) -> Any:
        self.cluster.locks.hints.of("jobs").ready_streak = MIN_READY_STREAK
        return self.queue.take(timeout=timeout)

    async def take_with_attempt(self) -> None:
        async with self.queue.take_with_attempt(timeout=0) as (item, _):
            self.expected[item] -= 1

    async def receive(self) -> None:
        await (await self.queue.receive(timeout=self.timeout)).release()
        await (await self.queue.receive(timeout=0)).fail()
        await (await self.queue.receive(timeout=0)).release(delay=1)
        job = await self.queue.receive(timeout=0)
        self.expected[job.item] -= 1
        await job.ack()

    async def receive_many(self) -> None:
        queues = [self.cluster.queue[int]("empty"), self.queue]
        for job in await self.cluster.receive_many(queues, 3, timeout=self.timeout, ordered=True):
            self.expected[job.item] -= 1
            await job.ack(wait=False)

    async def pop(self) -> None:
        self.expected[await self.queue.pop()] -= 1

    async def put(self) -> None:
        self.uncertain.add(9)
        await self.queue.put(9)

    async def cancel(self) -> None:
        for job in await self.queue.jobs():
            self.uncertain.add(job.item)
            await self.queue.cancel(job)

    async def requeue_dead_letters(self) -> None:
        await self.cluster.queue[int]("jobs", **RETRIED).requeue_dead_letters()

    async def delete_if_empty(self) -> None:
        await self.queue.delete_if_empty()

    async def delete(self) -> None:
        self.uncertain.update(self.expected.keys() - {0})
        await self.queue.delete()

    async def reads(self) -> None:
        for name in READS:
            await getattr(self.queue, name)()

    async def locks(self) -> None:
        cluster = self.cluster
        await (await cluster.acquire("a", timeout=1)).release()
        async with cluster.lock("a"), cluster.election("b").lead(), cluster.rwlock("c").write():
            await cluster.list_locks()
            await cluster.election("b").leader()
            async with aclosing(cluster.election("b").watch()) as leaders:
                await anext(leaders)
            (claim,) = await cluster.contenders("a")
        await cluster.force_release(claim)
        async with cluster.semaphore("d", limit=1), cluster.rwlock("c").read():
            await cluster.rwlock("c").write(timeout=self.timeout).__aenter__()

    def _check(self, where: object) -> None:
        objects = self.log.objects
        assert not any(lease.claims for lease in objects.leases.values()), where
        found = Counter[Any]()
        for queue in objects.objects.values():
            found.update(map(decode, queue.entries.values()))
            found.update(decode(item) for item, _ in queue.delayed.values())
        for item in found | self.expected:
            allowed = {0, 1} if item in self.uncertain else {self.expected[item]}
            assert found[item] in allowed, (item, where)


READS = ["size", "stats", "copy", "jobs"]
USES = [name for name in vars(Worker) if not name.startswith("_")]


def test_the_sweep_covers_every_async_method_of_a_queue() -> None:
    methods = inspect.getmembers(Queue, inspect.iscoroutinefunction)
    public = {method.__name__ for name, method in methods if not name.startswith("_")}
    assert public <= {*USES, *READS}


async def run_cancelled(worker: Worker, use: str, run: Run, where: object, *, closes: bool) -> None:
    async with aclosing(worker.cluster):
        run.program = getattr(worker, use)()
        task = asyncio.ensure_future(run)
        await asyncio.wait([task])
        assert task.cancelled() == run.was_cancelled, where
        with suppress(asyncio.CancelledError, TimeoutError, DecodeError):
            task.result()
        if not closes:
            await asyncio.sleep(0.05)
            worker._check(where)
    worker._check(where)


@pytest.mark.long
@pytest.mark.parametrize("use", USES)
@in_virtual_time
async def test_a_cancellation_neither_loses_nor_duplicates_an_item(use: str) -> None:
    all_options = OPTIONS if use.startswith(("take", "receive")) else [{}]
    contents = [[]] if use == "locks" else CONTENTS
    runs = 0
    for case in product(contents, all_options, MOMENTS, (False, True)):
        items, options, moment, closes = case
        for point in count():
            run = Run(point, moment)
            worker = Worker(items, options)
            await run_cancelled(worker, use, run, (case, point), closes=closes)
            runs += 1
            if not run.was_cancelled:
                break
    print(f"{runs} runs")  # noqa: T201 - the size of the sweep


# Timeouts.

WAITS = {
    "take": lambda worker, timeout: worker.queue.take(timeout=timeout),
    "take_from_backlog": Worker._take_from_backlog,
    "receive": lambda worker, timeout: worker.queue.receive(timeout=timeout),
    "receive_many": lambda worker, timeout: worker.cluster.receive_many(
        [worker.queue, worker.cluster.queue[int]("empty")], 5, timeout=timeout
    ),
    "lock": lambda worker, timeout: worker.cluster.lock("busy", timeout=timeout),
    "acquire": lambda worker, timeout: worker.cluster.acquire("free", timeout=timeout),
}


async def seconds_to_return(worker: Worker, wait: str, timeout: float, answers: float) -> float:
    """Time a call, in a cluster that needs 20 ms per request, and answers only so many."""
    cluster = worker.cluster
    send = cluster.client._request
    sent = count()

    async def slowly(request: Any, answer: Any) -> Any:
        if next(sent) >= answers:
            await asyncio.sleep(min(request.timeout, 100))
            raise UnreachableError("no quorum")
        await asyncio.sleep(0.02)
        return await send(request, answer)

    cluster.client._request = slowly
    async with aclosing(cluster):
        start = cluster.now
        call = WAITS[wait](worker, timeout)
        try:
            await (call if inspect.iscoroutine(call) else call.__aenter__())
        except TimeoutError:
            return cluster.now - start
        seconds = cluster.now - start
        if not inspect.iscoroutine(call):
            await call.__aexit__(ValueError, ValueError(), None)
        return seconds


@pytest.mark.long
@pytest.mark.parametrize("wait", WAITS)
@in_virtual_time
async def test_a_timeout_holds_whenever_an_outage_begins(wait: str) -> None:
    is_lock = wait in {"lock", "acquire"}
    queues = [([], {})] if is_lock else product(CONTENTS, ({}, RETRIED))
    for case in product(queues, (0, 0.3), range(12)):
        (items, options), timeout, answers = case
        worker = Worker(items, options)
        worker.log.objects.open_lease(1, 10**9)
        worker.log.objects.claim("busy", 1, 1, "")
        assert await seconds_to_return(worker, wait, timeout, answers) < timeout + 1.6, case


@pytest.mark.long
@pytest.mark.parametrize("state", ["undecodable", "failing", "spent", "suspects"])
@pytest.mark.parametrize("wait", ["take", "take_from_backlog", "receive", "receive_many"])
@in_virtual_time
async def test_a_timeout_holds_while_items_are_skipped(wait: str, state: str) -> None:
    worker = Worker([], {} if state == "undecodable" else RETRIED)
    objects = worker.log.objects
    item = encode("bad" if state in {"undecodable", "failing"} else 1)
    for _ in range(1500):
        objects.append_attempted("jobs", KIND, item, 2 if state == "spent" else 0, 0)
    if state == "suspects":
        objects.open_lease(1, 10**9)
        for number in range(1500):
            objects.take("jobs", KIND, 1, number)
            objects.attempt(1, number, worker.queue._retry)
        objects.end_lease(1)
        while objects.leases:
            objects.tick(objects.now, 1)
        await worker.queue.receive()
    objects.append("jobs", KIND, encode(2))
    assert await seconds_to_return(worker, wait, 0.1, answers=1e9) < 1
