"""Clients that use locks and queues while an operator works on their cluster."""

import asyncio
from contextlib import asynccontextmanager

from paxos.objects import connect
from runtime.event_loop import UNTIL_TIMEOUT, until

PAUSE = 0.05
"""Seconds for which a producer holds the lock, so that the other one has to wait."""

STOP = -1


def client_of(cluster):
    """Connect with limits that a busy host does not reach, so that any lost lock is a bug."""
    return connect(cluster, timeout=UNTIL_TIMEOUT, session_ttl=UNTIL_TIMEOUT)


class ObjectLoad:
    """Producers that number their jobs under a lock, and a consumer."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.fencing_tokens = []
        self.consumed = []
        self.is_stopping = False

    async def produce(self):
        async with client_of(self.cluster) as objects:
            numbers = objects.dict[str, int]("numbers")
            while not self.is_stopping:
                async with objects.lock("numbering") as held:
                    self.fencing_tokens.append(held.fencing_token)
                    number = await numbers.get("next", 0)
                    await objects.queue[int]("jobs").put(number, holding=held)
                    await asyncio.sleep(PAUSE)
                    await numbers.set("next", number + 1, holding=held)

    async def consume(self):
        async with client_of(self.cluster) as objects:
            while STOP not in self.consumed:
                async with objects.queue[int]("jobs").take() as number:
                    self.consumed.append(number)

    async def progress(self):
        """Wait until a few more jobs are done."""
        wanted = len(self.consumed) + 3
        await until(lambda: len(self.consumed) >= wanted)


@asynccontextmanager
async def object_load(cluster):
    """Run the load during the block, and check it. One lock and one job are held throughout."""
    load = ObjectLoad(cluster)
    async with client_of(cluster) as objects, asyncio.TaskGroup() as tasks:
        producers = [tasks.create_task(load.produce()) for _ in range(2)]
        tasks.create_task(load.consume())
        slow_jobs = objects.queue[str]("slow jobs")
        await slow_jobs.put("slow")
        async with objects.lock("throughout") as held, slow_jobs.take():
            await load.progress()
            yield load
            await load.progress()
            load.is_stopping = True
            await asyncio.wait(producers)
            await objects.queue[int]("jobs").put(STOP, holding=held)
        assert await slow_jobs.pop() is None
    assert load.fencing_tokens == sorted(set(load.fencing_tokens))
    assert load.consumed == [*range(len(load.fencing_tokens)), STOP]
