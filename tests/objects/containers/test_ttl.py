"""Keys, set items and counters with a TTL, and the list of objects, on real nodes."""

from __future__ import annotations

import asyncio
from dataclasses import make_dataclass
from datetime import timedelta
from typing import Literal

import pytest

from objects.local import on_local_nodes
from paxos.objects import Changed, CommandError, MisuseError, ObjectInfo
from paxos.objects._machine.machine import Objects
from paxos.state_machine._types.durations import milliseconds
from paxos.testing import AsyncLocalCluster, LocalCluster

DAY = 86_400


async def lifetime(local: AsyncLocalCluster, ttl: float, meanwhile=None) -> float:
    """Return the seconds from the write of a key until a watcher sees its removal."""
    seen = local.dict[str, int]("seen")
    await seen.set("key", 1, ttl=ttl)
    written, changes = local.now, seen.watch()
    assert await anext(changes) == Changed("key", 1)
    if meanwhile is not None:
        await meanwhile()
    assert await anext(changes) == Changed("key", None)
    await changes.aclose()
    return local.now - written


@on_local_nodes
async def test_a_key_expires_on_time_and_a_watcher_sees_it(local: AsyncLocalCluster) -> None:
    for ttl in (0.001, 0.3, 1.77):
        assert ttl <= await lifetime(local, ttl) <= ttl + 0.15


@pytest.mark.long
@pytest.mark.parametrize("fault", ["stop", "crash", "cut", "crash all"])
def test_leader_changes_and_restarts_do_not_restart_the_countdown(fault: str) -> None:
    async def test(local: AsyncLocalCluster) -> None:
        async def faults() -> None:
            for _ in range(3):
                await asyncio.sleep(13)
                nodes = local.running if fault == "crash all" else [await local.leader()]
                if fault == "cut":
                    local.cut(*nodes)
                    await asyncio.sleep(3)
                    local.heal()
                else:
                    await (local.stop if fault == "stop" else local.crash)(*nodes)
                    if local.running:  # a restarted node that wins would lose a tick interval
                        await local.leader()
                    await local.start(*nodes)

        lost = 3 * 6 if fault == "crash all" else 3  # a tick interval each, or only an election
        assert 60 <= await lifetime(local, 60, faults) <= 62 + lost

    on_local_nodes(test)()


@pytest.mark.long
@on_local_nodes
async def test_a_distant_deadline_costs_one_entry_in_ten_seconds(local: AsyncLocalCluster) -> None:
    await local.dict[str, int]("seen").set("key", 1, ttl=DAY)
    await asyncio.sleep(1)
    replica = local.program("A").server.replica
    before = replica.applied_below
    await asyncio.sleep(60)
    assert 5 <= replica.applied_below - before <= 6


@pytest.mark.long
@on_local_nodes
async def test_ttl_counts_down_between_rare_ticks(local: AsyncLocalCluster) -> None:
    await asyncio.sleep(15)  # idle time before the write does not count
    deadline = local.now + DAY
    await local.dict[str, int]("seen").set("key", 1, ttl=DAY)
    for _ in range(35):
        for node in local.nodes:
            left = await local.program(node).dict[str, int]("seen").ttl("key")
            assert deadline - local.now <= left <= min(DAY, deadline - local.now + 1)
        await asyncio.sleep(0.7)


def test_a_duration_is_rounded_up_only_between_milliseconds() -> None:
    assert all(milliseconds("ttl", n / 1000) == n for n in range(1, 10_000))
    assert [milliseconds("ttl", it) for it in (5e-324, 0.0011, 10**9)] == [1, 2, 10**12]


def test_each_write_replaces_the_ttl_of_a_key(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, int]("seen")
    writes = {
        "set": lambda key, **how: seen.set(key, 2, **how),
        "set again": lambda key, **how: seen.set(key, 1, **how),
        "swap": lambda key, **how: seen.compare_and_set(key, 1, 2, **how),
        "swap for the same": lambda key, **how: seen.compare_and_set(key, 1, 1, **how),
    }
    ways = {"permanent": {}, "longer": {"ttl": timedelta(days=1)}, "own": {"ephemeral": True}}
    for name, write in writes.items():
        for way, how in ways.items():
            seen.set(f"{name}, {way}", 1, ttl=60)
            write(f"{name}, {way}", **how)
            assert seen.ttl(f"{name}, {way}") == (DAY if way == "longer" else None)
    paxos_cluster.advance(100)
    assert seen.size() == len(writes) * len(ways)
    paxos_cluster.advance(DAY)
    assert {key.split(", ")[1] for key in seen} == {"permanent", "own"}


def test_a_failed_compare_and_set_keeps_the_ttl(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, int]("seen")
    assert seen.compare_and_set("key", None, 1, ttl=60)
    for how in ({}, {"ttl": DAY}, {"ephemeral": True}):
        assert not seen.compare_and_set("key", None, 1, **how)
        assert not seen.compare_and_set("key", 2, 1, **how)
        assert not seen.compare_and_set("other", 2, 1, **how)
    assert 59 < seen.ttl("key") <= 60
    assert seen.ttl("other") is None


@pytest.mark.long
def test_compare_and_set_with_a_ttl_compares_by_equality(paxos_cluster: LocalCluster) -> None:
    prices = paxos_cluster.dict[str, float]("prices")
    prices.set("bolt", 0.0)
    assert prices.compare_and_set("bolt", -0.0, 1.0, ttl=60)


@pytest.mark.long
def test_a_pop_that_cannot_decode_changes_nothing(paxos_cluster: LocalCluster) -> None:
    new, old = (make_dataclass("Job", [("by", it)]) for it in (str, Literal["mail"]))
    with paxos_cluster.connect("other") as other:
        jobs = other.dict[str, new]("jobs")
        jobs.set("expiring", new("sms"), ttl=60)
        jobs.set("ephemeral", new("sms"), ephemeral=True)
        for key in ("ephemeral", "expiring"):
            with pytest.raises(MisuseError, match="different definition"):
                paxos_cluster.dict[str, old]("jobs").pop(key)
        assert [*jobs] == ["expiring", "ephemeral"]
    paxos_cluster.advance(60)
    assert paxos_cluster.dict[str, new]("jobs").size() == 0


def test_adding_an_item_again_replaces_its_ttl(paxos_cluster: LocalCluster) -> None:
    members = paxos_cluster.set[str]("members")
    assert [members.add(name, ttl=30) for name in "abc"] == [True] * 3
    paxos_cluster.advance(20)
    assert [members.add("a", ttl=30), members.add("b")] == [False, False]
    assert [members.ttl(name) for name in "abc"] == [30, None, pytest.approx(10, abs=0.5)]
    paxos_cluster.advance(20)
    assert members.copy() == {"a", "b"}


def test_a_counter_expires_with_the_ttl_of_its_first_addition(paxos_cluster: LocalCluster) -> None:
    hits, total = paxos_cluster.counter("hits"), paxos_cluster.counter("total")
    assert [hits.add(ttl=60), total.add()] == [1, 1]
    paxos_cluster.advance(59)
    assert [hits.add(ttl=60), hits.add(), total.ttl()] == [2, 3, None]
    assert 0 < hits.ttl() <= 1
    paxos_cluster.advance(1)
    assert paxos_cluster.list_objects() == [ObjectInfo("total", "counter", 1)]


@pytest.mark.long
def test_a_ttl_does_not_outlive_its_object(paxos_cluster: LocalCluster) -> None:
    seen, hits = paxos_cluster.dict[str, int]("seen"), paxos_cluster.counter("hits")
    seen.set("key", 1, ttl=60)
    hits.add(ttl=60)
    assert [seen.delete(), hits.delete(), seen.ttl("key"), hits.ttl()] == [True, True, None, None]
    seen.set("key", 2)
    hits.add(5)
    paxos_cluster.advance(100)
    assert [seen.get("key"), hits.get()] == [2, 5]


@pytest.mark.long
def test_a_write_with_a_ttl_can_be_fenced_by_a_lock(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, int]("seen")
    with paxos_cluster.lock("invoices") as held:
        assert seen.compare_and_set("key", None, 1, ttl=60, holding=held)
    with pytest.raises(CommandError, match="no longer held"):
        seen.set("key", 2, ttl=DAY, holding=held)
    assert seen.ttl("key") <= 60


@pytest.mark.long
@pytest.mark.paxos_cluster(value_bytes=3000)
def test_a_ttl_does_not_lower_the_size_limit(paxos_cluster: LocalCluster) -> None:
    pages = paxos_cluster.dict[str, bytes]("pages")
    size = 3000 - 3 - len(Objects.put.call("pages", pages.kind, b"\xa1a", bytes(300)).payload) + 299
    with pytest.raises(MisuseError, match="3001 bytes"):
        pages.set("a", bytes(size + 1), ttl=DAY)
    pages.set("a", bytes(size), ttl=DAY)
    assert pages.compare_and_set("a", bytes(size), b"x" * size, ttl=100 * 365 * DAY)


def test_bad_arguments_change_nothing(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, int]("seen")
    writes = [
        lambda ttl: seen.set("key", 1, ttl=ttl),
        lambda ttl: seen.compare_and_set("key", None, 1, ttl=ttl),
        lambda ttl: paxos_cluster.set[str]("members").add("a", ttl=ttl),
        lambda ttl: paxos_cluster.counter("hits").add(ttl=ttl),
    ]
    for ttl in (0, -1, float("nan"), float("inf"), 10**400, True, "60", [], timedelta(0)):
        for write in writes:
            with pytest.raises(MisuseError, match="`ttl` must be a positive number of seconds"):
                write(ttl)
    with pytest.raises(MisuseError, match="`ephemeral` or `ttl`"):
        seen.set("key", 1, ttl=1, ephemeral=True)
    with pytest.raises(MisuseError, match="`ephemeral` or `ttl`"):
        seen.compare_and_set("key", None, 1, ttl=1, ephemeral=True)
    for how in ({"ttl": 1}, {"ephemeral": True}):
        with pytest.raises(MisuseError, match="removes the key"):
            seen.compare_and_set("key", None, None, **how)
    with pytest.raises(MisuseError, match="non-negative"):
        paxos_cluster.advance(-1)
    assert paxos_cluster.list_objects() == []


# Ephemeral keys.


@pytest.mark.long
def test_only_the_winner_of_an_ephemeral_swap_owns_the_key(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, str]("seen")
    with paxos_cluster.connect("winner") as winner:
        assert winner.dict[str, str]("seen").compare_and_set("key", None, "a", ephemeral=True)
        with paxos_cluster.connect("loser") as loser:
            theirs = loser.dict[str, str]("seen")
            assert not theirs.compare_and_set("key", None, "a", ephemeral=True)
        assert seen.get("key") == "a"
    assert seen.get("key") is None


@pytest.mark.long
def test_a_client_restores_its_ephemeral_key_after_a_failed_swap_and_an_outage(
    paxos_cluster: LocalCluster,
) -> None:
    seen = paxos_cluster.dict[str, str]("seen")
    theirs = paxos_cluster.connect("other").dict[str, str]("seen")
    seen.set("key", "old")
    assert theirs.compare_and_set("key", "old", "a", ephemeral=True)
    assert not theirs.compare_and_set("key", "old", "b", ephemeral=True)
    paxos_cluster.cut("other")
    paxos_cluster.sleep(15)
    assert seen.get("key") is None
    paxos_cluster.heal()
    paxos_cluster.sleep(15)
    assert seen.get("key") == "a"


@pytest.mark.long
def test_a_ttl_ends_the_ownership_of_an_ephemeral_key(paxos_cluster: LocalCluster) -> None:
    with paxos_cluster.connect("other") as other:
        theirs = other.dict[str, str]("seen")
        for key in "ab":
            theirs.set(key, "started", ephemeral=True)
        theirs.set("a", "done", ttl=60)
        assert theirs.compare_and_set("b", "started", "started", ttl=60)
        assert other._inner.locks._lease_client.is_idle
    assert paxos_cluster.dict[str, str]("seen").copy() == {"a": "done", "b": "started"}


# `advance` and `list_objects`.


def test_locks_and_ephemeral_keys_survive_a_skipped_day(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, int]("seen")
    seen.set("own", 1, ephemeral=True)
    with paxos_cluster.lock("invoices") as held:
        paxos_cluster.sleep(1)
        before = paxos_cluster.now
        paxos_cluster.advance(timedelta(days=1))
        assert paxos_cluster.now - before < 0.1
        paxos_cluster.sleep(1)
        seen.set("guarded", 1, holding=held)
    assert seen.copy() == {"own": 1, "guarded": 1}


@pytest.mark.long
def test_sleeps_and_jumps_add_up(paxos_cluster: LocalCluster) -> None:
    seen = paxos_cluster.dict[str, int]("seen")
    seen.set("key", 1, ttl=200)
    paxos_cluster.advance(0)
    paxos_cluster.sleep(5)  # shorter than the interval between ticks
    for _ in range(20):
        paxos_cluster.advance(1)
    paxos_cluster.advance(174.5)
    assert seen.get("key") == 1
    paxos_cluster.advance(0.5)
    assert seen.get("key") is None


@pytest.mark.long
def test_a_time_jump_does_not_expire_later_clustered_deadlines(paxos_cluster: LocalCluster) -> None:
    members = paxos_cluster.set[int]("members")
    for tenths in range(100, 150):
        members.add(tenths, ttl=tenths / 10)
    paxos_cluster.advance(11)
    assert {*range(113, 150)} <= members.copy() <= {*range(111, 150)}


@pytest.mark.long
@on_local_nodes
async def test_200_batches_expire_within_two_seconds(local: AsyncLocalCluster) -> None:
    """With the real batch size, that is 100,000 keys. Virtual time excludes CPU time."""
    seen = local.set[int]("seen")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Objects, "max_removed", 1)
        deadline = local.now + 5
        await asyncio.gather(*(seen.add(item, ttl=5) for item in range(200)))
        await asyncio.sleep(deadline + 2 - local.now)
        assert await seen.size() == 0


@pytest.mark.long
@on_local_nodes
async def test_a_jump_waits_for_all_batches(local: AsyncLocalCluster) -> None:
    members = local.set[int]("members")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Objects, "max_removed", 3)
        await asyncio.gather(*(members.add(n, ttl=60) for n in range(20)))
        await local.advance(61)
        assert await members.size() == 0


@pytest.mark.long
@on_local_nodes
async def test_objects_are_listed_by_name_in_pages(local: AsyncLocalCluster) -> None:
    await local.queue[str]("jobs").put("wash")
    await asyncio.gather(*(local.set[int]("ids").add(n) for n in range(2)))
    await asyncio.gather(*(local.counter(f"rate:{n}").add(7) for n in range(5)))
    expected = [ObjectInfo("ids", "set[int]", 2), ObjectInfo("jobs", "queue[str]", 1)]
    expected += [ObjectInfo(f"rate:{n}", "counter", 1) for n in range(5)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Objects, "page_items", 2)
        assert await local.list_objects() == expected
        deleting = [local.counter(f"rate:{n}").delete() for n in (0, 1, 4)]
        listed, *_ = await asyncio.gather(local.list_objects(), *deleting)
    assert {*expected[:2], *expected[4:6]} <= {*listed}
    assert len(listed) == len({*listed})
