"""A cancellation at every suspension point of using a block or a handle."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from contextlib import aclosing
from itertools import count
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos.objects import ObjectCluster, join
from paxos.objects._machine.structs import Retry
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop, other_tasks
from runtime.log_loopback import LogLoopback
from variants import first_quick

MOMENTS = ["while it waits", "as it wakes up", "twice"]


class Run:
    """Runs a program, and cancels it at its nth suspension."""

    def __init__(self, point: int, moment: str) -> None:
        self.name = f"run {point}"
        self.is_done = self.was_cancelled = False
        self._points = {point, point + 1} if moment == "twice" else {point}
        self._is_late = moment == "as it wakes up"
        self.program: Coroutine[Any, Any, None]

    def __await__(self) -> Generator[Any]:
        task, error = asyncio.current_task(), None
        for point in count():
            try:
                awaited = self.program.send(None) if error is None else self.program.throw(error)
            except StopIteration:
                return
            if point in self._points:
                self.was_cancelled = True
                if self._is_late and awaited is not None:
                    awaited.add_done_callback(lambda _: task.cancel())
                else:
                    task.get_loop().call_soon(task.cancel)
            try:
                error = yield awaited
            except asyncio.CancelledError as cancelled:
                error = cancelled


async def at_every_point(
    program: Callable[[Run], Coroutine[Any, Any, None]],
    prepare: Callable[[Run], Awaitable[object]],
    moment: str,
) -> AsyncIterator[Run]:
    """Run the program once for each suspension point, and yield after each run."""
    for point in count():
        run = Run(point, moment)
        await prepare(run)
        run.program = program(run)
        task = asyncio.ensure_future(run)
        await asyncio.wait([task])
        assert task.cancelled() == run.was_cancelled, (run.name, task)
        yield run
        if not run.was_cancelled:
            task.result()
            assert point > 1
            print(f"{point} points")  # noqa: T201 - the size of the sweep
            return


async def lock(cluster: ObjectCluster, run: Run) -> None:
    async with cluster.lock(run.name, timeout=5):
        await asyncio.sleep(0)


async def lead(cluster: ObjectCluster, run: Run) -> None:
    async with cluster.election(run.name).lead():
        await asyncio.sleep(0)


async def semaphore(cluster: ObjectCluster, run: Run) -> None:
    async with cluster.semaphore(run.name, limit=2):
        await asyncio.sleep(0)


async def read(cluster: ObjectCluster, run: Run) -> None:
    async with cluster.rwlock(run.name).read():
        await asyncio.sleep(0)


async def take(cluster: ObjectCluster, run: Run) -> None:
    async with cluster.queue[int](run.name).take():
        await asyncio.sleep(0)
        run.is_done = True


async def acquire(cluster: ObjectCluster, run: Run) -> None:
    held = await cluster.acquire(run.name, timeout=5)
    await held.release()


async def receive(cluster: ObjectCluster, run: Run) -> None:
    """Return the job in each way, and then acknowledge it."""
    queues = [cluster.queue[int]("empty"), cluster.queue[int](run.name, retry_delay=0)]
    job = await cluster.receive(queues)
    await job.release()
    job = await cluster.receive(queues, timeout=0)
    await job.release(delay=0.1)
    job = await cluster.receive(queues, timeout=5)
    await job.fail()
    job = await cluster.receive(queues)
    run.is_done = True
    await job.ack()


async def receive_singly(cluster: ObjectCluster, run: Run) -> None:
    """Use a claim instead of a batch, as when waiting in line."""
    consumer = cluster.queue[int](run.name)._consumer(Retry(0, None, None))
    job = await consumer.try_receive(None, max_wait=5)
    run.is_done = True
    await job.ack()


async def watch(cluster: ObjectCluster, run: Run) -> None:
    counter = cluster.counter(run.name + " hits")
    async with aclosing(counter.watch()) as numbers:
        for _ in range(2):
            await counter.add()
            await anext(numbers)


async def ephemeral_key(cluster: ObjectCluster, run: Run) -> None:
    await cluster.dict[str, int]("alive").set(run.name, 1, ephemeral=True)


async def ephemeral_swap(cluster: ObjectCluster, run: Run) -> None:
    alive = cluster.dict[str, int]("alive")
    for old in (None, 2):
        await alive.compare_and_set(run.name, old, 1, ephemeral=True)


async def background_tasks(cluster: ObjectCluster, run: Run) -> None:
    """Leave behind a task that holds a lock, and one that works on an item."""

    async def hold(block: Any) -> None:
        async with block:
            entered.put_nowait(None)
            await asyncio.Event().wait()

    entered = asyncio.Queue[None]()
    await cluster.acquire(f"{run.name} handle")
    for block in (cluster.lock(run.name), cluster.queue[int](run.name).take()):
        task = asyncio.create_task(hold(block))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        await entered.get()


USES = [take, lock, lead, semaphore, read, watch, ephemeral_key, ephemeral_swap, background_tasks]
HANDLES = [acquire, receive, receive_singly]


async def check_nothing_is_left(cluster: ObjectCluster, run: Run) -> None:
    assert await cluster.list_locks() == [], run.name
    assert await cluster.dict[str, int]("alive").copy() == {}, run.name
    assert run.is_done or await cluster.queue[int](run.name).copy() == [7], run.name


@pytest.mark.parametrize("moment", first_quick(MOMENTS))
@pytest.mark.parametrize("use", first_quick([*USES, acquire, receive_singly]))
def test_a_cancelled_client_leaves_nothing_behind(use: Any, moment: str) -> None:
    async def sweep(local: AsyncLocalCluster) -> None:
        async def program(run: Run) -> None:
            async with local.connect(run.name) as cluster:
                await use(cluster, run)

        await local.counter("hits").add()
        before = len(other_tasks())
        async for run in at_every_point(program, lambda r: local.queue[int](r.name).put(7), moment):
            assert len(other_tasks()) <= before, (run.name, other_tasks())
            await check_nothing_is_left(local, run)

    on_local_nodes(sweep, nodes="A")()


@pytest.mark.parametrize("moment", first_quick(MOMENTS))
@pytest.mark.parametrize("use", first_quick([take, lock, lead, semaphore, read, *HANDLES]))
def test_a_cancelled_block_is_released_while_the_cluster_stays_open(use: Any, moment: str) -> None:
    async def sweep(local: AsyncLocalCluster) -> None:
        async for run in at_every_point(
            lambda run: use(local, run), lambda run: local.queue[int](run.name).put(7), moment
        ):
            await asyncio.sleep(0.5)
            await check_nothing_is_left(local, run)
            assert (await local.queue[int](run.name).stats()).in_progress == 0, run.name

    on_local_nodes(sweep, nodes="A")()


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
@in_event_loop
async def test_a_cancelled_node_leaves_nothing_behind(moment: str, one: LogLoopback) -> None:
    """The next `join` also shows that the port and the data directory are free."""

    def joined() -> Any:
        return join(one.cluster, "A", data_dir=one.data_dir("A"))

    async def prepare(run: Run) -> None:
        async with joined() as cluster:
            await cluster.queue[int](run.name).put(7)

    async def program(run: Run) -> None:
        async with joined() as cluster:
            await background_tasks(cluster, run)

    async for run in at_every_point(program, prepare, moment):
        assert other_tasks() == set(), run.name
        async with joined() as cluster:
            await check_nothing_is_left(cluster, run)


@pytest.mark.parametrize("moment", first_quick(MOMENTS))
def test_a_cancelled_transaction_writes_everything_or_nothing(moment: str) -> None:
    async def sweep(local: AsyncLocalCluster) -> None:
        async def program(run: Run) -> None:
            async def write(tx: Any) -> None:
                await tx.counter(f"{run.name} count").add()
                await tx.queue[int](run.name).put(7)
                if not run.is_done:  # one conflict
                    run.is_done = True
                    await local.counter(f"{run.name} count").add(2)

            await local.transact(write)

        async for run in at_every_point(program, lambda _: local.counter("hits").add(), moment):
            await asyncio.sleep(0.5)
            count = await local.counter(f"{run.name} count").get()
            assert (count, await local.queue[int](run.name).size()) in {(0, 0), (2, 0), (3, 1)}

    on_local_nodes(sweep, nodes="A")()
