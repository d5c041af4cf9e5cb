"""No step of the event loop grows with the state. Work is counted in lines of Python."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack, aclosing
from itertools import islice
from typing import Any

import pytest

from objects.commands import LEASES, LOCKS, NAMES, random_calls
from objects.local import on_local_nodes
from paxos._engine.divergence.observer import Observer
from paxos._engine.log_service import LogService
from paxos.objects import ObjectCluster
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Watched
from paxos.objects._waiting import reader
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from support.scale import counting, newest

BATCH = 20

PERIODIC = (Objects.elapse.function, Objects.renew.function, LogService._tick)
"""These can fall into any operation. They are measured while the cluster is idle."""


async def drain(items: Any, count: int) -> None:
    async with aclosing(items):
        for _ in range(count):
            await anext(items)


async def enter(block: Any) -> None:
    async with block:
        pass


async def watch_deletion(shared: Any, size: int) -> None:
    async with aclosing(shared.watch()) as changes:
        for _ in range(size):
            await anext(changes)
        await shared.delete()
        await drain(changes, size)


async def end_program(program: AsyncExitStack, online: Any) -> None:
    await program.aclose()
    await asyncio.sleep(2)
    assert await online.size() == 0


def operations(cluster: ObjectCluster, size: int) -> dict[str, Any]:
    stock, online = cluster.dict[int, int]("stock"), cluster.dict[int, int]("online")
    seen, jobs, hits = cluster.set[int]("seen"), cluster.queue[int]("jobs"), cluster.counter("hits")
    return {
        "get": lambda: stock.get(1),
        "set": lambda: stock.set(-1, 1),
        "compare_and_set": lambda: stock.compare_and_set(-1, 1, 2),
        "pop": lambda: stock.pop(-1),
        "set ephemeral": lambda: online.set(-1, 1, ephemeral=True),
        "pop ephemeral": lambda: online.pop(-1),
        "set with a TTL": lambda: stock.set(-2, 1, ttl=86_400),
        "ttl": lambda: stock.ttl(-2),
        "list_objects": cluster.list_objects,
        "size": stock.size,
        "dict.copy": stock.copy,
        "dict iteration": lambda: drain(aiter(stock), size),
        "dict.watch": lambda: drain(stock.watch(), size),
        "add": lambda: seen.add(-1),
        "contains": lambda: seen.contains(-1),
        "discard": lambda: seen.discard(-1),
        "set.copy": seen.copy,
        "set iteration": lambda: drain(aiter(seen), size),
        "set.watch": lambda: drain(seen.watch(), size),
        "counter.add": hits.add,
        "transact": lambda: cluster.transact(lambda tx: tx.dict[int, int]("stock").pop(-1)),
        "counter.get": hits.get,
        "put": lambda: jobs.put(1),
        "queue.pop": jobs.pop,
        "take": lambda: enter(jobs.take()),
        "put later": lambda: jobs.put(1, delay=1),
        "attempt": lambda: enter(jobs.take_with_attempt()),
        "stats": jobs.stats,
        "prefix": lambda: cluster.set[str]("names").copy(prefix="1"),
        "queue.copy": jobs.copy,
        "lock": lambda: enter(cluster.lock("invoices")),
        "semaphore": lambda: enter(cluster.semaphore("gpu", limit=2)),
        "rwlock": lambda: enter(cluster.rwlock("config").read()),
        "list_locks": cluster.list_locks,
        "contenders": lambda: cluster.contenders("invoices"),
        "lead": lambda: enter(cluster.election("scheduler").lead()),
        "idle": lambda: asyncio.sleep(4),
        "queue.delete": jobs.delete,
        "set.delete": seen.delete,
        "watch a deletion": lambda: watch_deletion(stock, size),
    }


async def steps_of_operations(size: int) -> dict[str, list[int]]:
    async with AsyncLocalCluster(nodes="A", seed=1) as local, AsyncExitStack() as program:
        cluster = await program.enter_async_context(local.connect("program"))
        stock, online = cluster.dict[int, int]("stock"), cluster.dict[int, int]("online")
        seen, jobs = cluster.set[int]("seen"), cluster.queue[int]("jobs")
        await asyncio.sleep(1)  # until the newest version is active
        for first in range(0, size, BATCH):
            writes = [
                (stock.set(n, 1), online.set(n, 1, ephemeral=True), seen.add(n), jobs.put(n))
                for n in range(first, first + BATCH)
            ]
            writes.append([local.set[str]("names").add(str(first + n)) for n in range(BATCH)])
            await asyncio.gather(*(write for group in writes for write in group))
        await asyncio.sleep(4)  # the node reads up to a chunk to find that its state is not small
        runs, found = operations(cluster, size), {}
        runs["a program ends"] = lambda: end_program(program, local.dict[int, int]("online"))
        for name, run in runs.items():
            periodic = () if name in {"idle", "a program ends"} else PERIODIC
            with counting(*periodic) as found[name]:
                await asyncio.ensure_future(run())
        return found


@pytest.mark.long
def test_no_step_of_any_operation_grows_with_the_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "BATCH", BATCH)
    for limit in ("page_items", "max_removed", "max_changes"):
        monkeypatch.setattr(Objects, limit, BATCH)
    # A small state is checksummed in one step. Scale that limit down, too.
    monkeypatch.setattr(Observer.sample, "__defaults__", (100 * BATCH,))
    run_in_virtual_time(steps_of_operations(BATCH))  # the cost of first calls would hide growth
    small, large = (run_in_virtual_time(steps_of_operations(size)) for size in (100, 1000))
    longest = {name: (max(small[name]), max(large[name])) for name in small}
    assert {name: pair for name, pair in longest.items() if pair[1] > 1.5 * pair[0]} == {}
    total = {name: (sum(small[name]), sum(large[name])) for name in small}
    assert {name: pair for name, pair in total.items() if pair[1] > 12 * pair[0]} == {}


def with_leases(count: int) -> Objects:
    """Each lease has a key in one dict, and waits for one lock, the newest first."""
    objects = newest()
    for lease in range(count):
        objects.open_lease(lease, 1000)
        objects.put_under("online", "dict", b"%d" % lease, b"", lease, [])
    for lease in reversed(range(count)):
        objects.claim("invoices", lease, 1, "")
    return objects


def test_expiring_many_leases_takes_linear_work() -> None:
    work = []
    for count in (20, 200):
        objects = with_leases(count)
        objects.tick(0, 1)
        with counting() as steps:
            objects.tick(1, 2000)
        assert (objects.leases, objects.locks, objects.size("online", "dict")) == ({}, {}, 0)
        work.append(sum(steps))
    assert work[1] < 12 * work[0]


async def queries_for_a_handover(waiters: int) -> int:
    async with AsyncLocalCluster(nodes="A", seed=1) as local, AsyncExitStack() as stack:
        tasks, asked = [], []
        async with local.lock("invoices"):
            for number in range(waiters):
                program = await stack.enter_async_context(local.connect(f"p{number}"))
                tasks.append(asyncio.create_task(enter(program.lock("invoices"))))
            await asyncio.sleep(1)
            real = Objects.query
            patch = stack.enter_context(pytest.MonkeyPatch.context())
            patch.setattr(Objects, "query", lambda it, call: asked.append(call) or real(it, call))
        await asyncio.gather(*tasks)
        return len(asked) // waiters


@pytest.mark.long
def test_a_handover_runs_the_query_of_the_next_waiter_only() -> None:
    few, many = (run_in_virtual_time(queries_for_a_handover(count)) for count in (3, 30))
    assert many <= few + 1


@pytest.mark.parametrize("seed", range(3))
def test_every_command_notifies_each_query_whose_result_it_changes(seed: int) -> None:
    objects = newest()
    for call in islice(random_calls(objects, random.Random(seed)), 300):
        queries = [*map(Objects.tokens.call, LEASES), *map(Objects.line.call, LOCKS)]
        queries += map(Objects.first_in_line.call, LOCKS)
        queries += [Objects.changed_locks.call([(lock, 0)]) for lock in LOCKS]
        queries += [Objects.news.call([Watched(*it, objects.last)]) for it in NAMES.items()]
        before = [(it, objects.topics_of(it.payload), objects.query(it.payload)) for it in queries]
        objects.take_touched()
        objects.apply(call.payload)
        touched = {*objects.take_touched()}
        for query, topics, answer in before:
            if topics is not None and touched.isdisjoint(topics):
                assert objects.query(query.payload) == answer, (call.name, query.name)


@pytest.mark.parametrize("seed", range(3))
def test_each_ephemeral_key_is_indexed_under_its_lease(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if the newest version is activated on the way, and after a restore."""
    monkeypatch.setattr(Objects, "max_removed", 1)
    objects = Objects()
    objects.active_version = 2
    for number, call in enumerate(islice(random_calls(objects, random.Random(seed)), 600)):
        objects.active_version = 2 + (number > 100)
        objects.apply(call.payload)
        keys = {(o, n, k) for n, it in objects.objects.items() for k, o in it.leased.items()}
        owned = {(o, n, k) for o, it in objects.owned.items() for n in it for k in it[n]}
        assert owned <= keys
        assert all(name in objects.leases[owner].objects for owner, name, _ in keys - owned)
        assert objects.owned.keys() - objects.leases.keys() == objects.ended.keys()
    objects.run_kept(lambda: objects.on_new_cluster(1000))
    assert not any([objects.owned, objects.ended, *(it.leased for it in objects.objects.values())])


@on_local_nodes
async def test_all_ephemeral_keys_of_a_program_are_removed_soon_after_it_ends(
    local: AsyncLocalCluster,
) -> None:
    online = local.dict[int, int]("online")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Objects, "max_removed", 2)
        await asyncio.sleep(1)  # until the newest version is active
        async with local.connect("program") as program:
            keys = program.dict[int, int]("online")
            await asyncio.gather(*(keys.set(key, 1, ephemeral=True) for key in range(20)))
        assert await online.size() > 0
        await asyncio.sleep(1)
    assert await online.size() == 0
