"""A full cluster refuses the writes that add data, and nothing else."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

import pytest

from paxos._engine.client.caller import Caller
from paxos._wire.rpc import Unclear
from paxos.cli._locks.periods import Period
from paxos.objects import ClusterFullError
from paxos.objects._machine.machine import Objects
from paxos.objects._node import memory as _memory
from paxos.runtime._capacity.memory_report import describe_memory
from paxos.runtime._client.inquiries import ask_metrics
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop
from variants import first_quick

LIMIT = 1 << 20
ITEM = bytes(20_000)


def limited(object_bytes: int, nodes: str = "A") -> AsyncLocalCluster:
    cluster = AsyncLocalCluster(nodes=nodes)
    cluster._own_settings = replace(cluster._own_settings, object_bytes=object_bytes)
    return cluster


@asynccontextmanager
async def full_cluster(nodes: str = "A") -> AsyncGenerator[AsyncLocalCluster]:
    async with limited(LIMIT, nodes) as cluster:
        with suppress(ClusterFullError):
            for _ in range(100):
                await cluster.queue[bytes]("jobs").put(ITEM)
        yield cluster


@in_event_loop
async def test_the_refusal_names_the_size_the_limit_and_the_remedy():
    async with full_cluster() as cluster:
        with pytest.raises(ClusterFullError, match=r"take 1.0 MiB.*limit is 1.0 MiB.*object_bytes"):
            await cluster.dict[str, str]("new").set("key", "value")


@in_event_loop
async def test_ephemeral_keys_use_the_reserve_and_are_refused_beyond_it():
    async with full_cluster() as cluster:
        instances = cluster.dict[int, bytes]("instances")
        await instances.set(1, b"", ephemeral=True)
        assert await instances.compare_and_set(2, None, bytes(LIMIT // 16), ephemeral=True)
        with pytest.raises(ClusterFullError):
            await instances.set(3, b"", ephemeral=True)
        assert (await instances.copy()).keys() == {1, 2}


@in_event_loop
async def test_a_periodic_job_claims_its_period_from_the_reserve():
    async with full_cluster() as cluster:
        period = Period(cluster, "cleanup", 60)
        async with period.lock_and_claim(cluster.lock("cleanup")):
            with pytest.raises(ClusterFullError):
                await cluster.dict[str, str]("new").set("key", "value")


@pytest.mark.parametrize("delay", first_quick([0.1, 0.01, 0.2, 0.3]))
@in_event_loop
async def test_a_write_that_arrives_during_an_election_is_refused_too(delay):
    async with full_cluster("ABC") as cluster:
        leader = await cluster.leader()
        survivors = [cluster.program(name) for name in "ABC" if name != leader]
        for program in survivors:
            await program.counter("unused").delete()  # opens its session
        await asyncio.sleep(1)
        await cluster.crash(leader)
        await asyncio.sleep(delay)  # a write sent to the dead leader would have an unknown outcome
        writes = [program.queue[bytes]("jobs").put(ITEM) for program in survivors]
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [ClusterFullError] * 2


@in_event_loop
async def test_writes_resume_after_jobs_are_finished():
    async with full_cluster() as cluster, cluster.lock("worker"):
        jobs = cluster.queue[bytes]("jobs")
        size = await jobs.size()
        for _ in range(2):
            async with jobs.take():
                pass
        await jobs.put(ITEM)
        assert await jobs.size() == size - 1


@pytest.mark.parametrize(("limit", "accepted"), [(LIMIT, range(30, 54)), (0, [80])])
@in_event_loop
async def test_a_burst_stops_at_the_limit_if_there_is_one(limit, accepted):
    async with limited(limit) as cluster:
        jobs = cluster.queue[bytes]("jobs")
        results = await asyncio.gather(*(jobs.put(ITEM) for _ in range(80)), return_exceptions=True)
        assert await jobs.size() == results.count(None)
        assert await jobs.size() in accepted


@in_event_loop
async def test_a_worker_uses_the_reserve_and_then_waits_for_room():
    async with full_cluster() as cluster:
        cluster.use_reserve()
        results = cluster.dict[int, bytes]("results")
        await results.set(1, bytes(LIMIT // 16), ttl=30)
        await results.set(2, ITEM)
        assert await results.copy() == {2: ITEM}


@pytest.mark.parametrize("size", [150_000, 200_000], ids=["in the reserve", "beyond it"])
@in_event_loop
async def test_a_canceled_pop_keeps_its_item(size):
    async with limited(200_000) as cluster:
        jobs = cluster.queue[int]("jobs")
        await jobs.put(1)
        await jobs.put(2)
        await jobs.pop()  # so that the next one does not read first
        await cluster.dict[int, bytes]("ballast").set(0, bytes(size), ttl=5)
        popping = asyncio.create_task(jobs.pop())
        await asyncio.sleep(0)
        popping.cancel()
        await asyncio.sleep(15)
        assert await jobs.pop() == 2


@in_event_loop
async def test_the_retry_of_the_write_that_filled_the_cluster_succeeds(monkeypatch):
    def lose_reply(caller, operation, reply, now):
        monkeypatch.undo()
        caller._handle(operation, Unclear(reply.number), now)

    async with limited(len(ITEM)) as cluster:
        jobs = cluster.queue[bytes]("jobs")
        await jobs.put(b"")
        monkeypatch.setattr(Caller, "_handle", lose_reply)
        await jobs.put(ITEM)
        assert await jobs.size() == 2


@in_event_loop
async def test_a_node_reports_its_largest_objects_and_warns_once(caplog):
    async with full_cluster() as cluster:
        async with cluster.lock("renewed"):
            await asyncio.sleep(10)
        report = describe_memory((await ask_metrics(cluster.client)).memory)
    assert "objects: 1.0 MiB of 1.0 MiB" in report
    assert "largest: 'jobs' 0." in report
    assert caplog.text.count("is running out of memory") == 1


NEVER_REFUSED = """
    remove delete pop_first take take_job take_many attempt finish refund return_later cancel move
    move_to_end delete_if_empty put_again tick elapse elapse_after open_lease end_lease renew claim
    claim_as release identify record_time reset_time retry_failed discard_failed elapse_at
    record_clocks confirm_gap end_delays_early finish_many
"""
KEY = "keys", "dict", b"key"
NEW_KEY = "keys", "dict", b"new"
GROWING = Objects.put.call(*NEW_KEY, b"")
SHRINKING = Objects.remove.call(*KEY)
CALLS: list[tuple[Any, Any]] = [
    (Objects.put.call(*KEY, b"longer"), Objects.put.call(*KEY, b"equal")),
    (Objects.put_fitting.call(*KEY, b"", b"longer", 0, False), SHRINKING),
    (
        Objects.put_many.call(*KEY[:2], [(b"key", b"equal"), (b"new", b"")], 0, False),
        Objects.put_many.call(*KEY[:2], [(b"key", b"equal")], 0, False),
    ),
    (Objects.put_for.call(*KEY, b"", 5), SHRINKING),
    (Objects.put_keeping.call(*KEY, b"", 5), Objects.put_keeping.call(*KEY, b"", 0)),
    (Objects.put_under.call(*NEW_KEY, b"", 1, []), Objects.put_under.call(*NEW_KEY, b"", 2, [1])),
    (Objects.replace.call(*NEW_KEY, None, b""), Objects.replace.call(*KEY, b"value", None)),
    (Objects.swap.call(*KEY, b"", b"longer"), Objects.swap.call(*KEY, b"", None)),
    (Objects.swap_for.call(*KEY, b"", b"", 5), SHRINKING),
    (Objects.swap_keeping.call(*KEY, b"", b"longer", 0), SHRINKING),
    (Objects.swap_under.call(*NEW_KEY, None, b"", 1), Objects.swap_under.call(*KEY, b"", b"", 1)),
    (Objects.add.call("new", "counter", 1), Objects.add.call("hits", "counter", 1)),
    (Objects.add_for.call("hits", "counter", 1, 5), SHRINKING),
    (Objects.increment.call(*NEW_KEY, 1, 0, None), Objects.increment.call(*KEY, 1, 0, None)),
    (Objects.set_ttl.call(*KEY, 5), Objects.set_ttl.call(*NEW_KEY, 5)),
    (Objects.create.call("new", "dict"), Objects.create.call("keys", "dict")),
    (Objects.append.call("jobs", "queue", b""), SHRINKING),
    (Objects.append_later.call("jobs", "queue", b"", 5), SHRINKING),
    (Objects.append_attempted.call("jobs", "queue", b"", 1, 5), SHRINKING),
    (Objects.guarded.call("a", 1, GROWING.payload), Objects.guarded.call("a", 1, b"invalid")),
    (Objects.fenced.call([], GROWING.payload), Objects.fenced.call([], SHRINKING.payload)),
    (Objects.hit_moving.call(*KEY, 0, 5, [1], 5), SHRINKING),
    (
        Objects.hit_sliding.call(*KEY[:2], (b"key", b"new"), 0.5, 5, [1], 5),
        Objects.hit_sliding.call(*KEY[:2], (b"old", b"key"), 0.5, 5, [1], 5),
    ),
    (Objects.while_leased.call([], GROWING.payload), SHRINKING),
    (Objects.transact.call({}, [GROWING.payload]), Objects.transact.call({}, [SHRINKING.payload])),
    (Objects.transact_4.call({}, [SHRINKING.payload, GROWING.payload]), SHRINKING),
    (
        Objects.transact_plain.call({}, [("keys", b"key", b"equal"), ("jobs", None, b"")]),
        Objects.transact_plain.call({}, [("keys", b"key", b"equal")]),
    ),
]
"""A call that is refused, and one that is allowed."""


@pytest.mark.parametrize(("refused", "allowed"), CALLS, ids=lambda call: call.name)
def test_only_calls_that_add_data_are_refused(refused, allowed):
    objects = Objects()
    objects.put(*KEY, b"value")
    objects.add("hits", "counter", 1)
    assert _memory.adds_data(objects, refused.payload)
    assert not _memory.adds_data(objects, allowed.payload)


def test_every_command_is_classified():
    classified = {refused.name for refused, _ in CALLS} | set(NEVER_REFUSED.split())
    assert {method.name for method in Objects()._commands} == classified
