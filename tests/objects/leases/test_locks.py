"""Locks, elections, taken items and ephemeral keys, on real nodes in virtual time."""

from __future__ import annotations

import asyncio
import random
import signal
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from objects.local import on_local_nodes, programs, until
from paxos import MisuseError
from paxos.cli._demo.processes import NodeProcess
from paxos.objects import Changed, LockLostError, ObjectCluster, Queue, connect
from paxos.objects._leases import locks
from paxos.runtime import write_cluster_file
from paxos.state_machine import CommandError
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_real_time
from runtime.log_loopback import LogLoopback

on_one_node = partial(on_local_nodes, nodes="A")


def cut_off_during(local: AsyncLocalCluster, command: bytes, *, seconds: float) -> None:
    """Cut off program a while the log applies its next command of this name."""
    machine = local.program("A").server.replica.machine
    apply = machine.apply

    def cutting(request: bytes) -> bytes:
        if command in request:
            local.cut("a")
            asyncio.get_running_loop().call_later(seconds, local.heal)
            machine.apply = apply
        return apply(request)

    machine.apply = cutting


@on_one_node
async def test_only_one_client_holds_a_lock_at_a_time(local: AsyncLocalCluster) -> None:
    tokens, inside = [], set[int]()

    async def work(number: int, cluster: ObjectCluster) -> None:
        async with cluster.lock("invoices") as held:
            assert not inside
            inside.add(number)
            await cluster.counter("hits").add(holding=held)
            inside.remove(number)
            tokens.append(held.fencing_token)

    async with programs(local, "a", "b") as (a, b):
        await asyncio.gather(work(1, a), work(2, a), work(3, b))
        assert sorted(tokens) == tokens == [1, 2, 3]
        assert await a.contenders("invoices") == []


@on_one_node
async def test_a_waiter_that_times_out_leaves_the_queue(local: AsyncLocalCluster) -> None:
    async with programs(local, "a", "b") as (a, b), a.lock("invoices", note="a"):
        with pytest.raises(TimeoutError):
            async with b.lock("invoices", note="b", timeout=0.2):
                raise AssertionError
        assert [claim.note for claim in await b.contenders("invoices")] == ["a"]


@on_one_node
async def test_an_error_in_a_block_propagates_and_releases_the_lock(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "a") as (a,):
        for error in (TimeoutError, KeyError):
            with pytest.raises(error):
                async with a.lock("invoices"):
                    raise error
        assert await a.contenders("invoices") == []


@on_one_node
async def test_a_partitioned_client_loses_its_lock_before_another_gets_it(
    local: AsyncLocalCluster,
) -> None:
    told = []

    async def hold(cluster: ObjectCluster) -> None:
        async with cluster.lock("invoices") as held:
            told.append(held)
            local.cut("a")
            await asyncio.Event().wait()

    async def lose(cluster: ObjectCluster) -> None:
        with pytest.raises(LockLostError, match="the lock 'invoices' was lost"):
            await hold(cluster)
        told.append("lost")

    async with programs(local, "a", "b") as (a, b), asyncio.TaskGroup() as tasks:
        tasks.create_task(lose(a))
        await until(lambda: told)
        async with b.lock("invoices") as held:
            assert told[1:] == ["lost"]
            assert held.fencing_token > told[0].fencing_token
            with pytest.raises(CommandError, match="no longer held with token 1"):
                await b.dict[str, int]("stock").set("bolt", 3, holding=told[0])
            assert await b.dict[str, int]("stock").size() == 0


@on_one_node
async def test_force_release_takes_a_lock_away(local: AsyncLocalCluster) -> None:
    async def hold(a: ObjectCluster, b: ObjectCluster) -> None:
        async with a.lock("invoices", note="10.0.0.5"):
            (claim,) = await b.contenders("invoices")
            assert claim.note == "10.0.0.5"
            assert await b.force_release(claim)
            await asyncio.Event().wait()

    async with programs(local, "a", "b") as (a, b):
        with pytest.raises(LockLostError):
            await hold(a, b)
        assert await b.contenders("invoices") == []


@on_one_node
async def test_an_invalid_lock_request_does_not_affect_others(local: AsyncLocalCluster) -> None:
    async with programs(local, "a") as (a,), a.lock("invoices"):
        with pytest.raises(MisuseError, match="must be UTF-8 text"):
            await a.lock("caf\udce9.txt").__aenter__()
        with pytest.raises(MisuseError, match="write less"):
            await a.lock("other", note="n" * 300_000).__aenter__()
        async with a.lock("other"):
            assert len(await a.contenders("invoices")) == 1


@on_one_node
async def test_closing_the_cluster_fails_a_lock_waiter(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "b") as (b,), b.lock("invoices"):
        async with local.connect("a") as a:
            waiting = asyncio.create_task(a.lock("invoices").__aenter__())
            while len(await b.contenders("invoices")) < 2:
                pass
        with pytest.raises(MisuseError, match="closed before this lock was free"):
            await waiting
        with pytest.raises(MisuseError, match="the cluster is closed"):
            await a.lock("invoices").__aenter__()


@on_one_node
async def test_an_election_names_its_leader(local: AsyncLocalCluster) -> None:
    async with programs(local, "a", "b") as (a, b):
        assert await b.election("scheduler").leader() is None
        leaders = b.election("scheduler").watch()
        assert await anext(leaders) is None
        async with a.election("scheduler").lead("10.0.0.5:80"):
            assert await b.election("scheduler").leader() == "10.0.0.5:80"
            assert await anext(leaders) == "10.0.0.5:80"
        assert await anext(leaders) is None
        await leaders.aclose()


async def hold_and_fall_silent(cluster: ObjectCluster) -> None:
    async def never(*_: object, **__: Any) -> None:
        await asyncio.Event().wait()

    async with cluster.lock("invoices"):
        cluster.change = cluster.read = never
        await never()


@pytest.mark.long
@in_real_time
async def test_a_crashed_client_loses_its_lock_under_paxos_node(one: LogLoopback) -> None:
    file = one.root / "cluster.toml"
    write_cluster_file(file, one.cluster)
    node = NodeProcess(one.cluster, file, "A", one.data_dir("A"))
    await node.start()
    try:
        async with connect(one.cluster) as a, connect(one.cluster) as b:
            a.locks = locks.Locks(a, 1.0)
            async with b.lock("invoices") as first:
                pass
            with pytest.raises(LockLostError):
                await hold_and_fall_silent(a)
            async with b.lock("invoices", timeout=60) as held:
                assert held.fencing_token == first.fencing_token + 2
    finally:
        await node.end(signal.SIGTERM)


# Queues.


@on_one_node
async def test_a_normal_exit_acknowledges_a_taken_item(local: AsyncLocalCluster) -> None:
    async with programs(local, "a", "b") as (a, b):
        jobs = a.queue[str]("jobs")
        await jobs.put("wash")
        await jobs.put("dry")
        async with jobs.take() as job:
            assert job == "wash"
            assert await b.queue[str]("jobs").copy() == ["dry"]
        assert await jobs.copy() == ["dry"]


@on_one_node
async def test_an_item_returns_if_the_block_fails(local: AsyncLocalCluster) -> None:
    async with programs(local, "a", "b") as (a, b):
        jobs = a.queue[str]("jobs")
        await jobs.put("wash")
        await jobs.put("dry")
        with pytest.raises(KeyError):
            async with jobs.take():
                raise KeyError
        async with b.queue[str]("jobs").take() as job:
            assert job == "wash"


@on_one_node
async def test_workers_receive_items_in_arrival_order(local: AsyncLocalCluster) -> None:
    done = []

    async def work(cluster: ObjectCluster) -> None:
        async with cluster.queue[int]("jobs").take() as job:
            done.append(job)

    async with programs(local, "a", "b") as (a, b), asyncio.TaskGroup() as tasks:
        for cluster in (a, b, a):
            tasks.create_task(work(cluster))
        for job in range(3):
            await b.queue[int]("jobs").put(job)
        await until(lambda: len(done) == 3)
        assert sorted(done) == [0, 1, 2]


@on_one_node
async def test_the_item_of_a_partitioned_worker_goes_to_another(local: AsyncLocalCluster) -> None:
    async def work(a: ObjectCluster) -> None:
        async with a.queue[int]("jobs").take():
            local.cut("a")
            await asyncio.Event().wait()

    async with programs(local, "a", "b") as (a, b):
        await b.queue[int]("jobs").put(7)
        with pytest.raises(LockLostError, match="an item of the queue 'jobs' was lost"):
            await work(a)
        async with b.queue[int]("jobs").take() as job:
            assert job == 7


@on_one_node
async def test_an_item_is_acknowledged_although_the_reply_is_late(local: AsyncLocalCluster) -> None:
    async with programs(local, "a") as (a,):
        a.timeout = 2.0
        await a.queue[int]("jobs").put(7)
        async with a.queue[int]("jobs").take():
            cut_off_during(local, b"finish", seconds=4)
            began = local.now
        assert local.now > began + 4


@on_one_node
async def test_a_worker_that_gives_up_waiting_loses_no_item(local: AsyncLocalCluster) -> None:
    """It is cancelled at any moment, also while the log gives it an item."""
    draw, done = random.Random(3), []

    async def work(jobs: Queue[int]) -> None:
        while len(done) < 40:
            with suppress(TimeoutError):
                async with asyncio.timeout(draw.random() / 50), jobs.take() as job:
                    done.append(job)

    async with programs(local, "a", "b") as (a, b), asyncio.TaskGroup() as tasks:
        tasks.create_task(work(a.queue[int]("jobs")))
        for job in range(40):
            await b.queue[int]("jobs").put(job)
    assert {*done} == {*range(40)}


@pytest.mark.long
@on_one_node
async def test_take_rejects_a_queue_of_another_type(local: AsyncLocalCluster) -> None:
    async with programs(local, "a") as (a,), a.lock("invoices"):
        await a.queue[int]("jobs").put(7)
        with pytest.raises(CommandError, match=r"'jobs' is a queue\[int\], not a queue\[str\]"):
            await a.queue[str]("jobs").take().__aenter__()
        async with a.lock("other"):
            assert len(await a.contenders("invoices")) == 1


# Ephemeral keys.


@on_one_node
async def test_an_ephemeral_key_is_removed_when_its_client_closes(local: AsyncLocalCluster) -> None:
    async with programs(local, "a") as (a,):
        heard = a.dict[str, str]("alive").watch()
        async with local.connect("b") as b:
            await b.dict[str, str]("alive").set("worker-3", "10.0.0.5:80", ephemeral=True)
            assert await anext(heard) == Changed("worker-3", "10.0.0.5:80")
        assert await anext(heard) == Changed("worker-3", None)
        await heard.aclose()


@on_one_node
async def test_a_client_that_reconnects_sets_its_ephemeral_keys_again(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "a", "b") as (a, b):
        heard = b.dict[str, int]("alive").watch()
        await a.dict[str, int]("alive").set("a", 1, ephemeral=True)
        assert await anext(heard) == Changed("a", 1)
        local.cut("a")
        assert await anext(heard) == Changed("a", None)
        local.heal()
        assert await anext(heard) == Changed("a", 1)
        await heard.aclose()


@on_one_node
async def test_an_overwritten_key_is_no_longer_ephemeral(local: AsyncLocalCluster) -> None:
    async with programs(local, "a") as (a,):
        async with local.connect("b") as b:
            alive = b.dict[str, int]("alive")
            await alive.set("stays", 1, ephemeral=True)
            await alive.set("stays", 2)
            await alive.set("gone", 1, ephemeral=True)
        assert await a.dict[str, int]("alive").copy() == {"stays": 2}
        with pytest.raises(MisuseError, match="but not both"):
            async with a.lock("x") as held:
                await a.dict[str, int]("alive").set("b", 1, holding=held, ephemeral=True)


@on_local_nodes
async def test_the_name_of_the_node_is_the_default_note(local: AsyncLocalCluster) -> None:
    a, b = local.program("A"), local.program("B")
    async with a.lock("invoices"), b.election("scheduler").lead():
        assert [claim.note for claim in await b.contenders("invoices")] == ["A"]
        assert await a.election("scheduler").leader() == "B"
    async with a.lock("invoices", note=""), local.lock("other"):
        lines = await a.contenders("invoices") + await a.contenders("other")
        assert [claim.note for claim in lines] == ["", ""]


@on_local_nodes
async def test_a_program_whose_node_starts_later_waits_for_the_lock(
    local: AsyncLocalCluster,
) -> None:
    await local.stop("C")
    async with local.program("A").lock("invoices", note="a"):
        await local.start("C")
        c = local.program("C")
        with pytest.raises(TimeoutError):
            async with c.lock("invoices", timeout=0.2):
                raise AssertionError
        assert [claim.note for claim in await c.contenders("invoices")] == ["a"]


@on_one_node
async def test_a_pending_restore_does_not_resurrect_a_removed_key(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "a") as (a,):
        alive, submit, begun = a.dict[str, int]("alive"), a.client.submit, asyncio.Event()

        async def slow(command: bytes, *options: Any) -> bytes:
            if b"put_again" in command and not begun.is_set():
                begun.set()
                await asyncio.sleep(1)
            return await submit(command, *options)

        for is_replaced in (False, True):
            await alive.set("a", 1, ephemeral=True)
            begun.clear()
            a.client.submit = slow
            a.locks._lease_client.good_until = 0.0  # its lease is lost
            await begun.wait()
            if is_replaced:
                await alive.set("a", 2, ephemeral=True)
            await alive.pop("a")
            await asyncio.sleep(5)
            assert await alive.size() == 0
            a.client.submit = submit


@on_one_node
async def test_concurrent_writes_of_an_ephemeral_key_are_serialized(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "a") as (a,):
        alive = a.dict[str, int]("alive")
        setting = [alive.set("a", number, ephemeral=True) for number in range(3)]
        assert await asyncio.gather(*setting, alive.pop("a")) == [None, None, None, 2]
        await asyncio.sleep(5)
        assert await alive.size() == 0


@on_one_node
async def test_a_key_that_is_set_while_the_cluster_is_closed_is_refused(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "a") as (a,):
        alive = a.dict[str, int]("alive")
        await alive.set("a", 1, ephemeral=True)
        local.cut("a")
        a.locks._lease_client.good_until = 0.0  # its lease is lost, and it sets the key again
        await asyncio.sleep(0.5)
        setting = asyncio.create_task(alive.set("a", 2, ephemeral=True))
        await asyncio.sleep(0)
    with pytest.raises(MisuseError, match="was closed"):
        await setting


@partial(on_one_node, value_bytes=70_000)
async def test_a_removed_key_stays_removed_if_the_reply_with_its_large_value_is_lost(
    local: AsyncLocalCluster,
) -> None:
    async with programs(local, "a") as (a,):
        alive = a.dict[str, bytes]("alive")
        await alive.set("a", bytes(66_000), ephemeral=True)
        cut_off_during(local, b"remove", seconds=1)
        assert await alive.pop("a") == bytes(66_000)
        a.locks._lease_client.good_until = 0.0  # its lease is lost
        await asyncio.sleep(5)
        assert await alive.size() == 0


@on_one_node
async def test_a_key_stays_ephemeral_if_it_is_not_changed(local: AsyncLocalCluster) -> None:
    async with local.connect("b") as b:
        alive = b.dict[str, int]("alive")
        async with b.lock("x") as old:
            pass

        async def cut_off() -> None:
            local.cut("b")
            async with asyncio.timeout(0.5):
                await alive.set("a", 2, ephemeral=True)

        for change, result in (
            (lambda: alive.compare_and_set("a", 5, 6), False),
            (lambda: alive.compare_and_set("a", 1, 1), True),
            (lambda: alive.compare_and_set("a", 1, "x"), MisuseError),
            (lambda: alive.set("a", 2, holding=old), CommandError),
            (lambda: alive.pop("a", holding=old), CommandError),
            (lambda: alive.delete(holding=old), CommandError),
            (cut_off, TimeoutError),
        ):
            await alive.set("a", 1, ephemeral=True)
            if isinstance(result, bool):
                assert await change() is result
            else:
                with pytest.raises(result):
                    await change()
                local.heal()
            await asyncio.sleep(15)
            assert await alive.copy() in ({"a": 1}, {"a": 2})
    assert await local.dict[str, int]("alive").size() == 0


@on_one_node
async def test_several_tasks_can_reuse_one_lock_object(local: AsyncLocalCluster) -> None:
    lock, tokens = local.lock("invoices"), list[int]()

    async def work() -> None:
        for _ in range(2):
            async with lock as held:
                held.check()
                tokens.append(held.fencing_token)

    await asyncio.gather(work(), work())
    assert tokens == [1, 2, 3, 4]


@on_one_node
async def test_a_zero_timeout_acquires_a_free_lock(local: AsyncLocalCluster) -> None:
    async with local.lock("invoices", timeout=0):
        began = local.now
        with pytest.raises(TimeoutError):
            async with local.lock("invoices", timeout=0):
                pass
        assert local.now < began + 0.1


@on_one_node
async def test_a_task_that_lost_a_lock_does_not_release_the_next_holder(
    local: AsyncLocalCluster,
) -> None:
    async def enter() -> int:
        return (await lock.__aenter__()).fencing_token

    lock = local.lock("invoices")
    await asyncio.create_task(enter())
    assert await local.force_release((await local.contenders("invoices"))[0])
    token = await asyncio.create_task(enter())
    with pytest.raises(LockLostError):
        await lock.__aexit__(None, None, None)
    assert [claim.token for claim in await local.contenders("invoices")] == [token]
    await lock.__aexit__(None, None, None)
