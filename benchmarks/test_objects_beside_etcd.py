"""Compare shared objects with etcd on the same operations, each through its asyncio client.

Three `paxos node` processes and three etcd nodes run side by side, and all clients talk to the
leader. etcd has no queue, so there an item is a key: it is put, found by its prefix, and deleted.
To take an item, a transaction also claims it under a lease. A transfer reads and writes two keys.
On etcd, it sends what etcd's own STM sends: a linearizable read, a serializable read, and a `Txn`.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import pytest

sys.path.append(str(Path(__file__).parent))

import commits
from commit_load import VALUE
from report import Row, against

from paxos.objects import ObjectCluster, Transaction, connect

aetcd = pytest.importorskip("aetcd", reason="`make bench` installs it")

TASKS = 16
IDLE_SECONDS = 5

pytestmark = [
    pytest.mark.long,
    pytest.mark.benchmark(group="beside etcd"),
    pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed"),
]


class Objects:
    """The operations, on shared objects."""

    def __init__(self, cluster: ObjectCluster) -> None:
        self.cluster = cluster
        self.values = cluster.dict[str, bytes]("values")
        self.queue = cluster.queue[bytes]("queue")

    async def set(self, value: bytes = VALUE) -> None:
        await self.values.set("key", value)

    async def get(self) -> None:
        assert await self.values.get("key") == VALUE

    def lock(self) -> Any:
        return self.cluster.lock("lock")

    async def put_and_pop(self) -> None:
        await self.queue.put(VALUE)
        assert await self.queue.pop() == VALUE

    async def put_and_take(self) -> None:
        await self.queue.put(VALUE)
        async with self.queue.take() as item:
            assert item == VALUE

    async def transfer(self) -> None:
        async def move(tx: Transaction) -> None:
            accounts = tx.dict[str, int]("accounts")
            a, b = await accounts.get("a", 0), await accounts.get("b", 0)
            await accounts.set("a", a - 1)
            await accounts.set("b", b + 1)

        await self.cluster.transact(move)

    async def watch(self) -> AsyncIterator[object]:
        async for change in self.values.watch():
            yield change.value


class Etcd:
    """The same operations, on etcd."""

    def __init__(self, client: Any, lease: int) -> None:
        self.client, self.lease = client, lease

    async def set(self, value: bytes = VALUE) -> None:
        await self.client.put(b"key", value)

    async def get(self) -> None:
        assert (await self.client.get(b"key")).value == VALUE

    def lock(self) -> Any:
        return self.client.lock(b"lock", ttl=10)

    async def put_and_find(self) -> bytes:
        await self.client.put(b"queue/%020d" % time.time_ns(), VALUE)
        return bytes((await self.client.get_prefix(b"queue/"))[0].key)

    async def put_and_pop(self) -> None:
        assert await self.client.delete(await self.put_and_find()) is not None

    async def put_and_take(self) -> None:
        key, step = await self.put_and_find(), self.client.transactions
        claim = b"taken/" + key
        is_free, mine = step.create(claim) == 0, step.put(claim, b"", lease=self.lease)
        assert (await self.client.transaction([is_free], [mine], []))[0]
        await self.client.transaction([], [step.delete(key), step.delete(claim)], [])

    async def transfer(self) -> None:
        step = self.client.transactions
        a, b = await self.client.get(b"a"), await self.client.get(b"b", serializable=True)
        unchanged, writes = [], []
        for key, old, amount in ((b"a", a, -1), (b"b", b, 1)):
            unchanged.append(step.mod(key) == (old.mod_revision if old else 0))
            writes.append(step.put(key, b"%d" % (int(old.value if old else 0) + amount)))
        assert (await self.client.transaction(unchanged, writes, []))[0]

    async def watch(self) -> AsyncIterator[object]:
        watch = await self.client.watch(b"key")
        try:
            async for event in watch:
                yield event.kv.value
        finally:
            await watch.cancel()


Side = Objects | Etcd
Job = Callable[[Side, Side, int], Awaitable[float]]
"""Runs a number of operations with one or two clients, and returns the seconds per operation."""


def repeated(operation: Callable[[Side], Awaitable[object]], tasks: int = 1) -> Job:
    async def job(one: Side, _: Side, count: int) -> float:
        async def repeat() -> None:
            for _ in range(count):
                await operation(one)

        started = time.perf_counter()
        await asyncio.gather(*[repeat() for _ in range(tasks)])
        return (time.perf_counter() - started) / count / tasks

    return job


async def lock_and_release(side: Side) -> None:
    async with side.lock():
        pass


async def handover(one: Side, other: Side, count: int) -> float:
    """Return the median time from one client's release until the waiting client has the lock."""
    holds: list[tuple[float, float, Side]] = []

    async def hold(side: Side) -> None:
        for _ in range(2 + count // 10):
            async with side.lock():
                started = time.perf_counter()
                await asyncio.sleep(0.03)
                holds.append((started, time.perf_counter(), side))
            await asyncio.sleep(0.015)

    await asyncio.gather(hold(one), hold(other))
    return median(late[0] - early[1] for early, late in pairwise(holds) if early[2] != late[2])


async def watch_latency(one: Side, other: Side, count: int) -> float:
    """Return the median time from the start of a write until another client's watcher sees it."""
    seen = asyncio.Queue[tuple[object, float]]()

    async def watch() -> None:
        async for value in other.watch():
            seen.put_nowait((value, time.perf_counter()))

    watcher, latencies = asyncio.create_task(watch()), list[float]()
    await asyncio.sleep(0.2)
    for _ in range(count):
        started, value = time.perf_counter(), b"%d" % time.time_ns()
        await one.set(value)
        while (change := await asyncio.wait_for(seen.get(), 60))[0] != value:
            pass
        latencies.append(change[1] - started)
        await asyncio.sleep(0.01)
    watcher.cancel()
    await asyncio.wait([watcher])
    return median(latencies)


JOBS: dict[str, Job] = {
    "set": repeated(lambda side: side.set()),
    "get": repeated(lambda side: side.get()),
    f"set, from {TASKS} tasks": repeated(lambda side: side.set(), TASKS),
    "lock and release": repeated(lock_and_release),
    "put and pop": repeated(lambda side: side.put_and_pop()),
    "put and take": repeated(lambda side: side.put_and_take()),
    "transaction on two keys": repeated(lambda side: side.transfer()),
    "lock handover": handover,
    "watch latency": watch_latency,  # last, so that no other job runs with a watcher
}


@pytest.fixture
def targets(tmp_path: Path) -> Generator[tuple[commits.Target, commits.Target]]:
    with commits.nodes(tmp_path / "log", "node") as log, commits.etcd(tmp_path) as etcd:
        yield log, etcd


def test_objects_beside_etcd(
    benchmark: Any, targets: tuple[commits.Target, commits.Target], tmp_path: Path
) -> None:
    """Each ratio is the median over all rounds. The first round only warms up."""
    rounds, count = (1, 2) if benchmark.disabled else (5, 60)
    address = targets[1].address()

    async def run() -> list[Row]:
        ours, theirs, rows = list[Side](), list[Side](), list[Row]()
        async with AsyncExitStack() as stack:
            for _ in range(2):
                opening = connect(tmp_path / "log" / "cluster.toml", timeout=60)
                ours.append(Objects(await stack.enter_async_context(opening)))
                client = await stack.enter_async_context(aetcd.Client(address.host, address.port))
                theirs.append(Etcd(client, (await client.lease(3600)).id))
            for name, job in JOBS.items():
                turns = [
                    (await job(ours[0], ours[1], count), await job(theirs[0], theirs[1], count))
                    for _ in range(1 + rounds)
                ]
                rows.append(row(name, turns[1:], 1.0))
        before = [sum(target.cpu()) for target in targets]
        await asyncio.sleep(IDLE_SECONDS)
        log, etcd = (
            (sum(target.cpu()) - used) / IDLE_SECONDS / 3
            for target, used in zip(targets, before, strict=True)
        )
        return [*rows, row("CPU time of an idle node per second", [(log, etcd)], 1.5)]

    benchmark.extra_info["rows"] = benchmark.pedantic(lambda: asyncio.run(run()))


def row(name: str, turns: list[tuple[float, float]], goal: float) -> Row:
    return {
        "Operation": name,
        "Plain Paxos (ms)": 1000 * median(ours for ours, _ in turns),
        "etcd (ms)": 1000 * median(theirs for _, theirs in turns),
        "Ratio": against(median(ours / theirs for ours, theirs in turns), goal, "≤"),
    }
