"""The writes in the block of a lock are fenced without `holding`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from contextvars import copy_context
from functools import partial
from typing import Any

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.local import on_local_nodes
from paxos import blocking
from paxos.objects import LockLostError, UnknownCommandError, with_objects
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._fenced_calls import fence_call
from paxos.state_machine._inspection.logged_calls import name_of_call
from paxos.state_machine._types.versions import version_of
from paxos.testing import AsyncLocalCluster, LocalCluster


class Tally(TypedStateMachine):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @query
    def get(self) -> int:
        return self.total


class StoredTally(SQLiteStateMachine):
    migrations = ("create table amounts (amount integer not null) strict",)

    @command
    def add(self, amount: int) -> None:
        self.db.execute("insert into amounts values (?)", [amount])

    @query
    def get(self) -> int:
        return self.db.execute("select coalesce(sum(amount), 0) from amounts").fetchone()[0]


def take_away(cluster: blocking.ObjectCluster, lock: str = "x") -> None:
    """End a lock in the log. Its holder does not know yet."""
    assert cluster.force_release(cluster.contenders(lock)[0])


BLOCKS = {
    "lock": lambda cluster: cluster.lock("x"),
    "semaphore": lambda cluster: cluster.semaphore("x", limit=2),
    "reader": lambda cluster: cluster.rwlock("x").read(),
    "writer": lambda cluster: cluster.rwlock("x").write(),
    "leader": lambda cluster: cluster.election("x").lead(),
}

WRITES: dict[str, Callable[..., object]] = {
    "set": lambda cluster, **kw: cluster.dict[str, int]("d").set("k", 2, **kw),
    "swap": lambda cluster, **kw: cluster.dict[str, int]("d").compare_and_set("k", 1, 2, **kw),
    "remove": lambda cluster, **kw: cluster.dict[str, int]("d").pop("k", **kw),
    "keep": lambda cluster, **kw: cluster.dict[str, int]("d").increment("mine", **kw),
    "delete": lambda cluster, **kw: cluster.dict[str, int]("d").delete(**kw),
    "add": lambda cluster, **kw: cluster.set[str]("s").add("k", **kw),
    "count": lambda cluster, **kw: cluster.counter("c").add(**kw),
    "put": lambda cluster, **kw: cluster.queue[str]("q").put("b", **kw),
    "pop": lambda cluster, **kw: cluster.queue[str]("q").pop(**kw),
    "transact": lambda cluster, **kw: cluster.transact(lambda tx: tx.counter("c").add(), **kw),
    "call": lambda cluster, **kw: cluster.call(Tally.add.call(1), **kw),
}


def contents(cluster: LocalCluster) -> object:
    entries = cluster.dict[str, int]("d").copy()
    return cluster.list_objects(), entries, cluster.ask(Tally.get.call())


@pytest.mark.parametrize("write", WRITES)
def test_a_write_is_refused_after_a_loss_unless_it_opts_out(write: str) -> None:
    with LocalCluster(Tally, nodes="A") as cluster:
        cluster.dict[str, int]("d").set("k", 1)
        cluster.dict[str, int]("d").set("mine", 1, ephemeral=True)
        cluster.queue[str]("q").put("a")
        before = contents(cluster)
        with ExitStack() as stack:
            stack.enter_context(suppress(LockLostError))
            stack.enter_context(cluster.lock("x"))
            take_away(cluster)
            with pytest.raises(LockLostError, match="the lock 'x' was lost"):
                WRITES[write](cluster)
            assert contents(cluster) == before
            WRITES[write](cluster, holding=False)
        assert contents(cluster) != before


@pytest.mark.parametrize("block", BLOCKS)
def test_each_kind_of_block_fences_until_it_is_left(block: str) -> None:
    with LocalCluster(nodes="A") as cluster:
        hits = cluster.counter("hits")
        with suppress(LockLostError), BLOCKS[block](cluster):
            hits.add()
            take_away(cluster)
            hits.add(10)
        assert hits.add() == 2


@pytest.mark.parametrize("lost", range(3))
@pytest.mark.parametrize("write", ["count", "call"])
def test_all_enclosing_locks_fence_a_write(write: str, lost: int) -> None:
    with LocalCluster(Tally, nodes="A") as cluster, suppress(LockLostError), ExitStack() as stack:
        for number in range(3):
            stack.enter_context(cluster.lock(str(number)))
        WRITES[write](cluster)
        take_away(cluster, str(lost))
        with pytest.raises(LockLostError, match=f"'{lost}'"):
            WRITES[write](cluster)


@pytest.mark.parametrize("write", ["count", "call"])
def test_an_explicit_lock_replaces_the_enclosing_ones(write: str) -> None:
    with LocalCluster(Tally, nodes="A") as cluster:
        other = cluster.acquire("y")
        with suppress(LockLostError), cluster.lock("x") as held:
            take_away(cluster)
            with pytest.raises(CommandError, match="no longer held"):
                WRITES[write](cluster, holding=held)
            WRITES[write](cluster, holding=other)
        assert WRITES[write](cluster) == 2


def test_an_unknown_command_in_a_block_is_reported_as_usual() -> None:
    class Later(Tally):
        @command
        def reset(self) -> None:
            self.total = 0

    with LocalCluster(Tally) as cluster, cluster.lock("x"):
        cluster.stop(next(node for node in "ABC" if node != cluster.leader))
        with pytest.raises(UnknownCommandError):
            cluster.call(Later.reset.call())


def test_a_fenced_call_of_a_database_has_the_same_effect_after_a_restart() -> None:
    with LocalCluster(StoredTally) as cluster:
        with suppress(LockLostError), cluster.lock("x"):
            cluster.call(StoredTally.add.call(1))
            take_away(cluster)
            cluster.call(StoredTally.add.call(10))
        cluster.call(StoredTally.add.call(100))
        cluster.crash("A", "B", "C")
        cluster.start("A", "B", "C")
        assert cluster.ask(StoredTally.get.call()) == 101
        cluster.check_replicas()


def test_a_lost_lock_fences_neither_other_clients_nor_what_depends_on_the_lease() -> None:
    with LocalCluster(nodes="A") as cluster:
        other, jobs = cluster.connect("other"), cluster.queue[str]("jobs", retry_delay=1)
        with suppress(LockLostError), cluster.lock("x"):
            take_away(cluster)
            other.queue[str]("jobs").put("a")
            with jobs.take(), cluster.lock("y"):
                cluster.dict[str, int]("d").set("k", 1, ephemeral=True)
        assert cluster.dict[str, int]("d").get("k") == 1
        assert jobs.jobs() == []


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_thread_with_the_context_of_a_block_stays_fenced_only_after_a_loss(is_lost: bool) -> None:
    with LocalCluster(nodes="A") as cluster, ThreadPoolExecutor(1) as pool:
        with suppress(LockLostError), cluster.lock("x"):
            context = copy_context()
            if is_lost:
                take_away(cluster)
        error = pool.submit(context.run, cluster.counter("hits").add).exception()
        assert isinstance(error, LockLostError) == is_lost
        assert cluster.counter("hits").get() == (not is_lost)


def test_a_thread_is_free_once_another_has_left_its_lost_block() -> None:
    with LocalCluster(nodes="A") as cluster, ThreadPoolExecutor(1) as pool:
        stack = ExitStack()
        stack.enter_context(cluster.lock("x"))
        take_away(cluster)
        assert isinstance(pool.submit(stack.close).exception(), LockLostError)
        assert cluster.counter("hits").add() == 1


def test_a_coroutine_on_the_loop_of_a_blocking_cluster_is_fenced() -> None:
    with LocalCluster(nodes="A") as cluster:
        with suppress(LockLostError), cluster.lock("x"):
            take_away(cluster)
            cluster.run_on_loop(cluster.async_cluster.counter("hits").add())
        assert cluster.counter("hits").get() == 0


def test_leaving_a_shared_semaphore_on_the_wrong_thread_ends_the_right_entry() -> None:
    with LocalCluster(nodes="A") as cluster:
        shared = cluster.semaphore("gpu", limit=2)
        first, second = ExitStack(), ExitStack()
        thread = threading.Thread(target=first.enter_context, args=[shared])
        thread.start()
        thread.join()
        held = second.enter_context(shared)
        first.close()
        assert [claim.token for claim in cluster.contenders("gpu")] == [held.fencing_token]
        second.close()


on_one_node = partial(on_local_nodes, nodes="A")


@on_one_node
async def test_a_task_of_a_lost_block_stays_fenced(local: AsyncLocalCluster) -> None:
    async def write_later() -> None:
        await asyncio.sleep(20)
        await local.counter("hits").add()

    async with AsyncExitStack() as stack:
        stack.enter_context(suppress(LockLostError))
        await stack.enter_async_context(local.lock("x"))
        task = asyncio.create_task(write_later())
        await local.force_release((await local.contenders("x"))[0])
    with pytest.raises(LockLostError):
        await task
    assert await local.counter("hits").add() == 1


@on_one_node
async def test_the_tasks_of_a_block_can_write_at_any_instant_of_its_release(
    local: AsyncLocalCluster,
) -> None:
    async def write_after(seconds: float) -> None:
        await asyncio.sleep(seconds)
        await local.counter("hits").add()

    async with asyncio.TaskGroup() as tasks, local.lock("x"):
        for step in range(50):
            tasks.create_task(write_after(step * 0.0001))
    assert await local.counter("hits").get() == 50


@on_one_node
async def test_the_callback_of_a_lost_lock_can_write(local: AsyncLocalCluster) -> None:
    with suppress(LockLostError):
        async with local.lock("x", on_lost=local.counter("losses").add):
            await local.force_release((await local.contenders("x"))[0])
    await asyncio.sleep(1)
    assert await local.counter("losses").get() == 1


def test_a_log_rejects_an_envelope_as_unknown_before_version_9() -> None:
    machine = with_objects(Tally)()
    envelope = fence_call([], Tally.add.call(1).payload)
    machine.active_version = version_of(8, 1)
    with pytest.raises(UnknownCommandError):
        machine.apply(envelope)
    machine.active_version = version_of(9, 1)
    assert Tally.add.call(1).decode(machine.apply(envelope)) == 1


def test_a_fenced_command_keeps_its_name_in_messages() -> None:
    assert name_of_call(fence_call([("x", 1)], Tally.add.call(1).payload)) == "add"


@without_nodes
async def test_a_fence_costs_no_request(local: DirectCluster) -> None:
    async with local.lock("x"), local.lock("y"):
        sent: list[Any] = local.client.requests
        sent.clear()
        await local.counter("hits").add()
        assert local.client.sent == ["fenced"]
