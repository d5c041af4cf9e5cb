"""A block that a generator holds open also fences the client's writes from outside any block."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context
from typing import Annotated

import pytest

from objects.direct import without_nodes
from objects.leases.test_default_fencing import WRITES, Tally, contents, on_one_node, take_away
from objects.leases.test_fenced_handles import take_away_async
from objects.local import in_virtual_time
from paxos import MisuseError
from paxos.objects import LockLostError
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time


@pytest.fixture
def cluster():
    with LocalCluster(Tally, nodes="A") as cluster:
        yield cluster


def step(generator):
    """Run a generator up to its next yield, in a new context, as FastAPI does."""
    with suppress(LockLostError):
        Context().run(next, generator, None)


def is_refused(cluster):
    """Whether a write from outside any block is refused."""
    try:
        Context().run(cluster.counter("hits").add)
    except LockLostError:
        return True
    return False


def directly(cluster, lock="x"):
    with cluster.lock(lock):
        yield


def in_a_handler(cluster):
    with cluster.lock("x"), ExitStack():
        try:
            raise KeyError
        except KeyError:
            yield


def by_delegation(cluster):
    with cluster.lock("x"):
        yield from [1]


def in_another_generator(cluster):
    with contextmanager(directly)(cluster):
        yield


def on_a_stack(cluster):
    with ExitStack() as stack:
        yield stack.enter_context(cluster.lock("x"))


def through_a_helper(cluster):
    def locked():
        stack = ExitStack()
        stack.enter_context(cluster.semaphore("x", limit=2))
        return stack

    with locked():
        yield


def as_a_handle(cluster):
    held = cluster.acquire("x")
    try:
        yield
    finally:
        held.release()


@pytest.mark.parametrize("is_noticed", [False, True])
@pytest.mark.parametrize(
    "hold",
    [
        directly,
        in_a_handler,
        by_delegation,
        in_another_generator,
        on_a_stack,
        through_a_helper,
        as_a_handle,
    ],
)
def test_a_lost_lock_of_a_generator_fences_other_writes_until_it_exits(cluster, hold, is_noticed):
    generator = hold(cluster)
    step(generator)
    assert not is_refused(cluster)
    take_away(cluster)
    if is_noticed:
        cluster.sleep(10)
    assert is_refused(cluster)
    step(generator)
    assert cluster.counter("hits").add() == 2


@pytest.mark.parametrize("write", WRITES)
def test_each_write_is_refused_unless_it_opts_out(cluster, write):
    cluster.dict[str, int]("d").set("k", 1)
    cluster.dict[str, int]("d").set("mine", 1, ephemeral=True)
    cluster.queue[str]("q").put("a")
    before = contents(cluster)
    generator = directly(cluster)
    step(generator)
    take_away(cluster)
    with pytest.raises(LockLostError, match="has left it open"):
        WRITES[write](cluster)
    assert contents(cluster) == before
    WRITES[write](cluster, holding=False)
    assert contents(cluster) != before
    step(generator)


def test_the_rest_of_the_block_is_fenced_in_any_context(cluster):
    def commit_at_the_end():
        with cluster.lock("x"):
            yield
            cluster.counter("hits").add()

    generator = commit_at_the_end()
    step(generator)
    take_away(cluster)
    step(generator)
    assert cluster.counter("hits").get() == 0


def lose_and_write(cluster):
    take_away(cluster)
    return is_refused(cluster)


def between_yields(cluster, refusals):
    for _ in range(2):
        with suppress(LockLostError), cluster.lock("x"):
            refusals.append(lose_and_write(cluster))
        yield


def in_a_function(cluster, refusals):
    def work():
        with suppress(LockLostError), ExitStack() as stack:
            stack.enter_context(cluster.lock("x"))
            refusals.append(lose_and_write(cluster))

    with ExitStack():
        for _ in range(2):
            yield work()


@pytest.mark.parametrize("run", [between_yields, in_a_function])
def test_a_block_without_a_yield_fences_no_other_write(cluster, run):
    refusals = []
    list(run(cluster, refusals))
    assert refusals == [False, False]


def test_a_generator_that_has_finished_holds_nothing_open(cluster):
    with suppress(LockLostError), ExitStack() as stack:
        stack_of_one = (stack.enter_context(cluster.lock(name)) for name in "x")
        assert len(list(stack_of_one)) == 1
        refused = lose_and_write(cluster)
    assert not refused


def test_a_handle_is_collected_with_its_generator(cluster):
    def forget_to_release():
        _held = cluster.acquire("x")
        yield

    list(forget_to_release())
    take_away(cluster)
    assert cluster.counter("hits").add() == 1


def test_an_abandoned_generator_releases_its_lock(cluster):
    step(directly(cluster))
    assert cluster.contenders("x") == []


def test_a_write_without_room_for_the_tokens_of_generators_names_them_as_the_cause(cluster):
    generators = [directly(cluster, letter * 3000) for letter in "xy"]
    for generator in generators:
        step(generator)
    files = cluster.dict[str, bytes]("files")
    with pytest.raises(MisuseError, match="pass `holding`"):
        files.set("k", bytes(256 << 10))
    files.set("k", bytes(256 << 10), holding=False)


def test_a_generator_fences_no_other_block_client_or_acknowledgment(cluster):
    other, jobs = cluster.connect("other"), cluster.queue[str]("jobs")
    generator = directly(cluster)
    step(generator)
    take_away(cluster)
    other.queue[str]("jobs").put("a")
    with jobs.take():
        cluster.dict[str, int]("d").set("k", 1, ephemeral=True)
    with cluster.lock("y"):
        assert cluster.counter("hits").add() == 1
    assert jobs.jobs() == []
    step(generator)


def test_the_callback_of_a_generator_can_write_through_a_pool(cluster):
    has_written = threading.Event()

    def on_lost():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(cluster.counter("hits").add).result()
        has_written.set()

    def hold():
        with cluster.lock("x", on_lost=on_lost):
            yield

    generator = hold()
    step(generator)
    take_away(cluster)
    cluster.sleep(10)
    assert has_written.wait(10)
    step(generator)


async def hold_async(local, lock="x"):
    async with local.lock(lock):
        yield


async def is_refused_async(local):
    write = asyncio.create_task(local.counter("hits").add(), context=Context())
    await asyncio.wait([write])
    return isinstance(write.exception(), LockLostError)


@on_one_node
async def test_an_asynchronous_generator_fences_other_tasks(local):
    with suppress(LockLostError):
        async for _ in hold_async(local):
            await take_away_async(local)
            refused = await is_refused_async(local)
    assert refused
    assert await local.counter("hits").add() == 1


@pytest.mark.parametrize("is_direct", [False, True])
@in_virtual_time
async def test_an_await_is_not_a_yield(is_direct):
    async with AsyncLocalCluster(nodes="A") as local:
        refusals = []

        async def work():
            async with local.lock("x"):
                await take_away_async(local)
                refusals.append(await is_refused_async(local))

        async def produce():
            with suppress(LockLostError):
                if is_direct:
                    async with local.lock("x"):
                        await take_away_async(local)
                        refusals.append(await is_refused_async(local))
                else:
                    await work()
            yield

        async for _ in produce():
            pass
        assert refusals == [False]


@without_nodes
async def test_a_generator_costs_other_writes_no_request(local):
    async for _ in hold_async(local):
        local.client.requests.clear()
        assert not await is_refused_async(local)
        assert local.client.sent == ["guarded"]


def test_a_release_never_fails_a_write_from_outside():
    async def run():
        async with AsyncLocalCluster(Tally) as local:
            is_released = asyncio.Event()
            guards = []

            async def send_late(guard):
                guards.append(bool(guard))
                await is_released.wait()  # as a call may wait behind a slow command
                await local.call(Tally.add.call(1), holding=guard)

            async for _ in hold_async(local):
                write = asyncio.create_task(local.locks.send_fenced(send_late), context=Context())
                await asyncio.sleep(0)
            is_released.set()
            await write
            return guards, await local.ask(Tally.get.call())

    assert run_in_virtual_time(run()) == ([True, False], 1)


def test_writes_from_outside_succeed_while_generators_come_and_go():
    async def run():
        async with AsyncLocalCluster(Tally) as local:
            writes = []
            for steps in range(10):
                async for _ in hold_async(local):
                    calls = [local.call(Tally.add.call(1)) for _ in range(9)]
                    calls.append(local.counter("hits").add())
                    writes += [asyncio.create_task(call, context=Context()) for call in calls]
                    for _ in range(steps):
                        await asyncio.sleep(0)
            await asyncio.gather(*writes)
            return await local.ask(Tally.get.call()), await local.counter("hits").get()

    assert run_in_virtual_time(run()) == (90, 10)


@pytest.mark.long
def test_an_endpoint_behind_a_synchronous_dependency_is_fenced(cluster):
    from fastapi import Depends, FastAPI
    from fastapi.testclient import TestClient

    app = FastAPI()

    def locked():
        with cluster.lock("x"):
            yield

    @app.post("/")
    def endpoint(_: Annotated[None, Depends(locked)]):
        take_away(cluster)
        cluster.counter("hits").add()

    with pytest.raises(LockLostError):
        TestClient(app).post("/")
    assert cluster.counter("hits").get() == 0
