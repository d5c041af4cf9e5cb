"""No job is lost or duplicated, and each attempt is counted once."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from load.run import PROMPT, Activity, WorkError, may_time_out, now
from paxos.objects import DecodeError, LockLostError, MisuseError, UnknownOutcomeError
from paxos.objects._leases import locks

Readable = Annotated[int, Meta(ge=0)]
"""Workers cannot decode negative items."""

DELAY = 0.2


def by_nobody():
    return False


@dataclass
class Job:
    queue: str
    created: float
    ready_at: float
    is_put: bool = False
    deliveries: int = 0
    failed_attempts: int = 0
    may_be_done: bool = False
    is_done: bool = False
    is_held: object = by_nobody


class Jobs(Activity):
    """All clients produce and consume the jobs of two queues."""

    tasks_per_client = 2

    def __init__(self, load):
        super().__init__(load)
        self.jobs = {}
        self.max_attempts = self.rng.choice([1, 2, 3])
        self.retry_delay = self.rng.choice([0, 0.05])
        self.unreadable_rate = self.rng.choice([0, 0.1])
        self.weights = [self.rng.choice([1, 3]) for _ in range(3)]

    def queues(self, client):
        options = {"max_attempts": self.max_attempts, "retry_delay": self.retry_delay}
        limited = client.queue[Readable]("limited", dead_letters="dead", **options)
        return [client.queue[Readable]("plain"), limited]

    async def step(self, client):
        (action,) = self.rng.choices([self.put, self.take, self.receive], self.weights)
        with may_time_out():
            await action(client)

    async def put(self, client):
        name = self.rng.choice(["plain", "limited"])
        for _ in range(self.rng.randint(1, 4)):
            sign = -1 if self.rng.random() < self.unreadable_rate else 1
            item = sign * (len(self.jobs) + 1)
            delay = self.rng.choice([0, 0, DELAY])
            self.jobs[item] = Job(name, now(), now() + delay)
            await client.queue[int](name).put(item, delay=delay)
            self.jobs[item].is_put = True

    def is_exact(self, job):
        return self.load.is_calm_since(job.created)

    def deliver(self, item, queue, attempt, is_held):
        job = self.jobs[item]
        assert job.queue == queue
        assert not job.is_done, f"delivered after its acknowledgment: {job}"
        assert not job.is_held(), f"two workers hold {job}"
        if queue == "limited":
            assert job.failed_attempts < attempt <= self.max_attempts, (attempt, job)
        if self.is_exact(job):
            assert attempt == (job.failed_attempts + 1 if queue == "limited" else 0), (attempt, job)
            assert now() >= job.ready_at - 0.002, f"delivered early: {job}"
            assert not job.may_be_done, f"an acknowledgment was lost: {job}"
        job.deliveries += 1
        job.may_be_done = False
        job.is_held = is_held
        return job

    def fail(self, job, attempt):
        job.failed_attempts = max(job.failed_attempts, attempt)
        if attempt:
            job.ready_at = now() + self.retry_delay

    async def take(self, client):
        queue = self.rng.choice(self.queues(client))
        timeout = self.load.timeout()
        async with AsyncExitStack() as stack:
            with self.load.deadline(client, timeout):
                if queue.name == "plain":
                    item = await stack.enter_async_context(queue.take(timeout=timeout))
                    attempt = 0
                else:
                    block = queue.take_with_attempt(timeout=timeout)
                    item, attempt = await stack.enter_async_context(block)
            job = self.deliver(item, queue.name, attempt, lambda: True)
            try:
                await self.work()
                job.may_be_done = True
            finally:
                job.is_held = by_nobody
                if job.may_be_done or self.load.is_open(client):  # closing refunds the attempt
                    self.fail(job, attempt)
        job.is_done = True

    async def work(self):
        ignored = self.rng.choice([(), (), (asyncio.CancelledError,)])
        with suppress(*ignored):
            await self.load.work()
        if self.rng.random() < 0.3:
            raise WorkError

    async def receive(self, client):
        queues = self.rng.sample(self.queues(client), self.rng.randint(1, 2))
        limit = self.rng.randint(1, 4)
        timeout = self.load.timeout()
        ordered = self.rng.random() < 0.5
        with self.load.deadline(client, timeout):
            handles = await client.receive_many(queues, limit, timeout=timeout, ordered=ordered)
        assert 1 <= len(handles) <= limit
        async with AsyncExitStack() as stack:
            for handle in handles:
                job = self.deliver(
                    handle.item, handle.queue, handle.attempt, lambda h=handle: not h.is_lost
                )
                assert handle.redelivered or job.deliveries == 1, job
                stack.push_async_callback(self.settle, client, handle, job)
            await self.load.work()

    async def settle(self, client, handle, job):
        if handle.is_lost:
            assert not (self.is_exact(job) and self.load.is_open(client)), f"lost {job}"
            if self.load.is_open(client) and not handle._hold.was_lost:
                job.may_be_done = True  # a client that has yet to notice still sends this one
            with suppress(LockLostError):
                await handle.ack()
                raise AssertionError(f"acknowledged after its loss: {job}")
            return
        job.is_held = by_nobody
        action = self.rng.choice(["ack", "ack", "ack later", "fail", "release", "delay"])
        if action.startswith("ack"):
            job.may_be_done = True
            await handle.ack(wait=action == "ack")
            job.is_done |= action == "ack"
            await handle.release()  # does nothing
            return
        if action == "fail":
            self.fail(job, handle.attempt)
            await handle.fail()
        else:
            delay = DELAY if action == "delay" else 0
            job.ready_at = now() + delay
            await handle.release(delay=delay)
        with suppress(MisuseError):
            await handle.ack()
            raise AssertionError(f"acknowledged after its return: {job}")

    async def check(self, client):
        places = {}
        for name in ("plain", "limited", "dead"):
            for info in await client.queue[int](name).jobs():
                assert info.state != "in_progress", f"nobody works on {info}"
                assert info.item not in places, f"duplicated: {info}"
                places[info.item] = name
        for item, job in self.jobs.items():
            place = places.get(item)
            if place is None:
                assert job.may_be_done or not (job.is_put or job.deliveries), f"lost {job}"
                continue
            assert not job.is_done, job
            if item > 0 and self.is_exact(job):
                assert not job.may_be_done, job
                assert (place == "dead") == (job.failed_attempts == self.max_attempts), job
        for idle in self.load.clients.values():
            await self.check_capacity(idle)

    async def check_capacity(self, client):
        queue = client.queue[int](self.load.new_name())
        await asyncio.gather(*map(queue.put, range(locks.MAX_JOBS + locks.MAX_LOCKS)))
        async with AsyncExitStack() as stack:
            for _ in range(locks.MAX_LOCKS):
                await stack.enter_async_context(queue.take(timeout=5))
            await queue.put(-1)
            handles = await queue.receive_many(100, timeout=5)
            assert len(handles) == locks.MAX_JOBS, "a client has miscounted its jobs"
            await asyncio.gather(*[handle.ack() for handle in handles])


class OwnQueues(Activity):
    """Without competition, items arrive promptly and in a known order."""

    async def step(self, client):
        started = now()
        names = [self.load.new_name() for _ in range(2)]
        play = self.rng.choice([self.turns, self.late_item, self.abandoned_batch])
        is_right = False
        with may_time_out():
            is_right = await play(client, [client.queue[Readable](name) for name in names])
        is_right &= now() - started < 2 * PROMPT
        is_calm = self.load.is_calm_since(started) and self.load.is_open(client)
        assert is_right or not is_calm, play

    async def turns(self, client, queues):
        for item in range(4):
            await queues[item // 2].put(item)
        ordered = self.rng.random() < 0.5
        items = []
        while len(items) < 4:
            limit = self.rng.randint(1, 3)
            for job in await client.receive_many(queues, limit, timeout=0, ordered=ordered):
                items.append(job.item)
                await job.ack(wait=False)
        return items == ([0, 1, 2, 3] if ordered else [0, 2, 1, 3])

    async def late_item(self, client, queues):
        """It may be behind one that cannot be decoded."""
        queue = self.rng.choice(queues)
        items = self.rng.choice([[1], [-1, 1]])
        for item in items[:-1]:
            await client.queue[int](queue.name).put(item)
        await queue.put(1, delay=0 if items[:-1] else DELAY)
        if self.rng.random() < 0.5:
            await (await client.receive(queues, timeout=2)).ack()
        else:
            async with queue.take(timeout=2):
                pass
        return await client.queue[int](queue.name).copy() == items[:-1]

    async def abandoned_batch(self, _client, queues):
        queue = queues[0]
        for item in range(3):
            await queue.put(item)
        async with AsyncExitStack() as stack:
            with may_time_out():
                async with asyncio.timeout(self.rng.uniform(0, 0.005)):
                    for job in await queue.receive_many(3):
                        stack.push_async_callback(job.release)
        await asyncio.sleep(DELAY)
        return await queue.copy() == [0, 1, 2]


class Pops(Activity):
    """`pop` returns an item at most once, and loses one only if its outcome is unknown."""

    def __init__(self, load):
        super().__init__(load)
        self.count = 0
        self.put = set()
        self.popped = Counter()
        self.unknown = 0
        self.handles = {}

    async def step(self, client):
        if self.rng.random() < 0.5:
            self.count += 1
            item = self.count * self.rng.choice([1, 1, 1, 1, -1])
            await client.queue[int]("pops").put(item)
            self.put.add(item)
            return
        queue = self.handles.setdefault(client, client.queue[Readable]("pops"))
        started = now()
        try:
            self.popped[await queue.pop()] += 1
        except UnknownOutcomeError:
            self.unknown += 1
            raise
        except asyncio.CancelledError, DecodeError:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(PROMPT)  # the item is appended again in the background
            if not self.load.is_calm_since(started):
                self.unknown += 1

    async def check(self, client):
        found = self.popped + Counter(await client.queue[int]("pops").copy())
        del found[None]
        assert max(found.values(), default=1) == 1, "an item was duplicated"
        assert len(self.put - found.keys()) <= self.unknown, "an item was lost"
