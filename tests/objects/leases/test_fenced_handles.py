"""`acquire` fences its caller like a block, and a later grant replaces only what has ended."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context

import pytest

from objects.leases.test_default_fencing import WRITES, Tally, contents, on_one_node, take_away
from objects.local import in_virtual_time
from paxos.objects import LockLostError
from paxos.testing import AsyncLocalCluster, LocalCluster


async def take_away_async(local, lock="x"):
    assert await local.force_release((await local.contenders(lock))[0])


@pytest.fixture
def cluster():
    with LocalCluster(Tally, nodes="A") as cluster:
        yield cluster


@pytest.mark.parametrize("write", WRITES)
def test_a_write_after_a_loss_is_refused_unless_it_opts_out(cluster, write):
    cluster.dict[str, int]("d").set("k", 1)
    cluster.dict[str, int]("d").set("mine", 1, ephemeral=True)
    cluster.queue[str]("q").put("a")
    before = contents(cluster)
    _held = cluster.acquire("x")
    take_away(cluster)
    with pytest.raises(LockLostError, match="release it before you write again"):
        WRITES[write](cluster)
    assert contents(cluster) == before
    WRITES[write](cluster, holding=False)
    assert contents(cluster) != before


@pytest.mark.parametrize("end", ["release", "release elsewhere", "collect", "acquire", "block"])
def test_the_caller_is_free_once_it_is_done_with_a_lost_handle(cluster, end):
    hits = cluster.counter("hits")
    handles = [cluster.acquire("x")]
    take_away(cluster)
    with pytest.raises(LockLostError):
        hits.add(10)
    with suppress(LockLostError):
        match end:
            case "release":
                handles[0].release()
            case "release elsewhere":
                Context().run(handles[0].release)
            case "collect":
                handles.clear()
            case "acquire":
                handles.append(cluster.acquire("x"))
            case "block":
                with cluster.lock("x"):
                    hits.add(0)
    assert hits.add() == 1


@pytest.mark.parametrize("end", ["release", "release elsewhere", "collect", "acquire"])
@in_virtual_time
async def test_a_task_is_free_once_it_is_done_with_a_lost_handle(end):
    async with AsyncLocalCluster(nodes="A") as local:
        hits = local.counter("hits")
        handles = [await local.acquire("x")]
        await take_away_async(local)
        with suppress(LockLostError):
            await hits.add(10)
        with suppress(LockLostError):
            match end:
                case "release":
                    await handles[0].release()
                case "release elsewhere":
                    await asyncio.create_task(handles[0].release())
                case "collect":
                    handles.clear()
                case "acquire":
                    handles.append(await local.acquire("x"))
        assert await hits.add() == 1


def test_another_lock_does_not_replace_a_lost_handle(cluster):
    _held = cluster.acquire("x")
    take_away(cluster)
    with cluster.lock("y"), pytest.raises(LockLostError, match="'x'"):
        cluster.counter("hits").add()


def test_a_lost_handle_fences_no_other_context(cluster):
    _held = cluster.acquire("x")
    take_away(cluster)
    assert Context().run(cluster.counter("hits").add) == 1


def test_a_lost_handle_fences_the_work_that_its_caller_submits(cluster):
    _held = cluster.acquire("x")
    take_away(cluster)
    with ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(cluster.counter("hits").add).exception(), LockLostError)


@pytest.mark.parametrize("is_lost", [False, True])
def test_code_that_outlives_a_released_handle_stays_fenced_only_after_a_loss(cluster, is_lost):
    held = cluster.acquire("x")
    context = copy_context()
    if is_lost:
        take_away(cluster)
    with suppress(LockLostError):
        held.release()
    del held
    with suppress(LockLostError):
        context.run(cluster.counter("hits").add)
    assert cluster.counter("hits").get() == (not is_lost)


def test_a_test_cluster_advances_beside_a_lost_handle(cluster):
    _held = cluster.acquire("x")
    cluster.dict[str, int]("d").set("k", 1, ttl=30)
    take_away(cluster)
    cluster.advance(60)
    assert cluster.dict[str, int]("d").get("k") is None


@on_one_node
async def test_tasks_can_write_at_any_instant_of_the_release_of_a_handle(local):
    async def write_after(seconds):
        await asyncio.sleep(seconds)
        await local.counter("hits").add()

    async with asyncio.TaskGroup() as tasks:
        held = await local.acquire("x")
        for step in range(50):
            tasks.create_task(write_after(step * 0.0001))
        await held.release()
    assert await local.counter("hits").get() == 50


@pytest.mark.parametrize(("later", "is_refused"), [("x", False), ("y", True)])
@in_virtual_time
async def test_a_task_that_outlives_a_lost_block_writes_only_under_the_same_lock(later, is_refused):
    async with AsyncLocalCluster(nodes="A") as local:
        has_ended = asyncio.Event()

        async def write_later():
            await has_ended.wait()
            with suppress(LockLostError):
                async with local.lock(later):
                    await local.counter("hits").add()

        with suppress(LockLostError):
            async with local.lock("x"):
                task = asyncio.create_task(write_later())
                await take_away_async(local)
        has_ended.set()
        await task
        assert await local.counter("hits").get() == (not is_refused)


def test_a_later_block_does_not_replace_a_lost_one_that_is_still_open(cluster):
    with suppress(LockLostError), cluster.lock("x"):
        take_away(cluster)
        cluster.sleep(10)  # the client has noticed, and has given the lock back
        with cluster.lock("x"):
            cluster.counter("hits").add()
    assert cluster.counter("hits").get() == 0


async def gathered(acquiring):
    return (await asyncio.gather(acquiring))[0]


@pytest.mark.parametrize("wait", [asyncio.create_task, asyncio.shield, gathered])
@in_virtual_time
async def test_the_caller_is_fenced_even_if_another_task_waits_for_the_lock(wait):
    async with AsyncLocalCluster(nodes="A") as local:
        hits = local.counter("hits")
        held = await wait(local.acquire("x"))
        await take_away_async(local)
        with pytest.raises(LockLostError):
            await hits.add(10)
        assert await asyncio.create_task(hits.add(), context=Context()) == 1
        with suppress(LockLostError):
            await held.release()
        assert await hits.add() == 2
