"""TTLs, delays and timers count downtime, by the clocks of a majority."""

import asyncio

import pytest

from objects.local import in_virtual_time, on_local_nodes, until
from objects.rentals import Rentals
from paxos.objects._machine.machine import Objects
from paxos.testing import AsyncLocalCluster, LocalCluster
from support.seeds import seed_for

HOUR = 3600
DAY = 24 * HOUR


async def restart_after(cluster, seconds, *, errors=None, nodes="ABC"):
    """Crash all nodes. When these start, their clocks show that much more, plus their errors."""
    await cluster.crash(*cluster.running)
    cluster._clock_offset += seconds
    for node in nodes:
        await cluster.start(node)
        clocks = cluster.program(node).server._clocks
        error = (errors or {}).get(node, 0)
        clocks.own = lambda error=error: cluster.now + cluster._clock_offset + error


async def objects_of(cluster):
    return cluster.program(await cluster.leader()).server.replica.machine.objects


async def with_tokens(cluster):
    tokens = cluster.dict[str, int]("tokens")
    await tokens.set("long", 1, ttl=100 * DAY)
    await tokens.set("short", 2, ttl=600)
    return tokens


@pytest.mark.parametrize("pause", [0, 0.3, 5])
def test_a_ttl_counts_downtime(pause):
    with LocalCluster() as cluster:
        tokens = cluster.dict[str, int]("tokens")
        cluster.sleep(60)
        tokens.set("key", 1, ttl=100)
        start = cluster.now
        cluster.sleep(pause)
        cluster.crash(*"ABC")
        cluster.sleep(40)
        cluster.start(*"ABC")
        cluster.sleep(3)
        assert 0 <= tokens.ttl("key") - (start + 100 - cluster.now) + 0.01 < 0.6


@on_local_nodes
async def test_time_without_a_quorum_counts(cluster):
    tokens = cluster.dict[str, int]("tokens")
    await tokens.set("key", 1, ttl=10)
    followers = sorted({*"ABC"} - {await cluster.leader()})
    await cluster.crash(*followers)
    await asyncio.sleep(12)
    await cluster.start(*followers)
    assert await tokens.get("key") is None


CALLS = {
    "get": (lambda tokens: tokens.get("short"), None),
    "get_many": (lambda tokens: tokens.get_many(["short", "long"]), {"long": 1}),
    "size": (lambda tokens: tokens.size(), 1),
    "copy": (lambda tokens: tokens.copy(), {"long": 1}),
    "ttl": (lambda tokens: tokens.ttl("short"), None),
    "set_ttl": (lambda tokens: tokens.set_ttl("short", None), False),
    "pop": (lambda tokens: tokens.pop("short", None), None),
    "increment": (lambda tokens: tokens.increment("short"), 1),
    "compare_and_set": (lambda tokens: tokens.compare_and_set("short", 2, 3), False),
}


@pytest.mark.parametrize("downtime", [HOUR, 30 * DAY])
@pytest.mark.parametrize("pause", [0, 2])
@pytest.mark.parametrize("name", CALLS)
@in_virtual_time
async def test_the_first_call_after_downtime_sees_no_expired_key(
    name, pause, downtime, monkeypatch
):
    call, expected = CALLS[name]
    async with AsyncLocalCluster() as cluster:
        tokens = await with_tokens(cluster)
        await asyncio.sleep(pause)
        monkeypatch.setattr("paxos.objects._node.ticking.Ticker.due", lambda *_: None)
        await restart_after(cluster, downtime)
        assert await call(tokens) == expected


@on_local_nodes
async def test_a_transaction_sees_no_expired_key(cluster):
    async def add_one(transaction):
        tokens = transaction.dict[str, int]("tokens")
        await tokens.set("short", await tokens.get("short", 0) + 1)

    tokens = await with_tokens(cluster)
    await restart_after(cluster, HOUR)
    await cluster.transact(add_one)
    assert await tokens.get("short") == 1


@on_local_nodes
async def test_an_expired_counter_starts_again(cluster):
    await cluster.counter("hits").add(5, ttl=600)
    await restart_after(cluster, HOUR)
    assert await cluster.counter("hits").add(1, ttl=600) == 1
    assert await cluster.counter("hits").ttl() == pytest.approx(600, abs=1)


@on_local_nodes
async def test_a_stale_read_needs_no_quorum_to_miss_an_expired_key(cluster):
    tokens = await with_tokens(cluster)
    await asyncio.sleep(15)
    await tokens.set("other", 3)  # so that each disk knows that the earlier writes are chosen
    await restart_after(cluster, HOUR, nodes="A")
    copy = await cluster.program("A").dict[str, int]("tokens").copy(stale=True)
    assert ("long" in copy, "short" in copy) == (True, False)


@on_local_nodes
async def test_a_delay_counts_downtime(cluster):
    jobs = cluster.queue[str]("jobs")
    await jobs.put("second", delay=900)
    await jobs.put("first", delay=600)
    await jobs.put("later", delay=DAY)
    await restart_after(cluster, HOUR)
    await asyncio.sleep(3)
    assert [await jobs.pop() for _ in range(3)] == ["first", "second", None]


@on_local_nodes
async def test_a_new_key_does_not_count_earlier_downtime(cluster):
    tokens = await with_tokens(cluster)
    await restart_after(cluster, HOUR)
    await tokens.set("new", 3, ttl=60)
    await asyncio.sleep(5)
    assert await tokens.ttl("new") == pytest.approx(55, abs=0.1)


@on_local_nodes
async def test_a_new_key_counts_no_earlier_downtime_even_without_a_tick(cluster):
    tokens = await with_tokens(cluster)
    await asyncio.sleep(6)  # so that the last tick is from before the downtime
    await restart_after(cluster, HOUR)
    await tokens.set("new", 3, ttl=60)
    await restart_after(cluster, 0)
    await asyncio.sleep(5)
    assert await tokens.get("new") == 3


@pytest.mark.parametrize("suspension", [HOUR, 30 * DAY])
@in_virtual_time
async def test_a_key_that_is_set_right_after_a_suspension_has_its_whole_ttl(suspension):
    """The monotonic clocks stood still, and the leader has no new report of a wall clock yet."""
    async with AsyncLocalCluster() as cluster:
        tokens = await with_tokens(cluster)
        await asyncio.sleep(6)
        cluster._clock_offset += suspension
        await tokens.set("new", 3, ttl=600)
        await asyncio.sleep(10)
        assert await tokens.copy() == {"long": 1, "new": 3}
        await restart_after(cluster, 595)
        assert await tokens.get("new") is None


@pytest.mark.parametrize("downtime", [HOUR, 30 * DAY])
@in_virtual_time
async def test_a_lease_ignores_downtime(downtime):
    async with AsyncLocalCluster() as cluster, cluster.lock("invoices") as held:
        await asyncio.sleep(1)
        await restart_after(cluster, downtime)
        await asyncio.sleep(3)
        await cluster.counter("count").add(holding=held)


@pytest.mark.parametrize("error", [HOUR, -HOUR, 400 * DAY, -400 * DAY])
@pytest.mark.parametrize("wrong", "AB")
@in_virtual_time
async def test_one_wrong_clock_expires_nothing(wrong, error):
    """C is down at first, so nobody can tell which of the two clocks is wrong."""
    # All cases share a seed, and so a leader. In half of them, its clock is the wrong one.
    async with AsyncLocalCluster(seed=seed_for("one wrong clock", 0)) as cluster:
        tokens = await with_tokens(cluster)
        await restart_after(cluster, 0, errors={wrong: error}, nodes="AB")
        await tokens.set("new", 3, ttl=600)
        await asyncio.sleep(3)
        await cluster.start("C")
        await asyncio.sleep(12)
        assert await tokens.size() == 3


@pytest.mark.parametrize("error", [30, -HOUR, 400 * DAY])
@pytest.mark.parametrize("wrong", "ABC")
@in_virtual_time
async def test_one_wrong_clock_keeps_no_key_alive(wrong, error):
    async with AsyncLocalCluster() as cluster:
        await restart_after(cluster, 0, errors={wrong: error})
        tokens = await with_tokens(cluster)
        await asyncio.sleep(3)
        await restart_after(cluster, 610, errors={wrong: error})
        await asyncio.sleep(3)
        assert await tokens.copy() == {"long": 1}


@on_local_nodes
async def test_clocks_that_go_back_and_return_expire_nothing(cluster):
    tokens = await with_tokens(cluster)
    await asyncio.sleep(1)
    await restart_after(cluster, -HOUR)
    await tokens.set("new", 3, ttl=600)
    await asyncio.sleep(3)
    await restart_after(cluster, HOUR)
    await asyncio.sleep(3)
    assert await tokens.size() == 3


@on_local_nodes
async def test_downtime_counts_after_the_clocks_went_back(cluster):
    tokens = await with_tokens(cluster)
    await restart_after(cluster, -DAY)
    await tokens.set("new", 3, ttl=10)
    await restart_after(cluster, 12)
    assert await tokens.get("new") is None


@on_local_nodes
async def test_many_restarts_need_no_more_epochs(cluster):
    tokens = await with_tokens(cluster)
    for number in range(5):
        await restart_after(cluster, 100)
        await tokens.set(str(number), 1, ttl=DAY)
        await asyncio.sleep(2)
    assert len((await objects_of(cluster)).epochs) == 1


@on_local_nodes
async def test_advance_is_no_downtime_and_hides_none(cluster):
    tokens = await with_tokens(cluster)
    await cluster.advance(30 * DAY)
    await restart_after(cluster, DAY)
    assert await tokens.ttl("long") == pytest.approx(69 * DAY, abs=5)


# A gap of over 7 days.


async def with_gap(cluster):
    tokens = await with_tokens(cluster)
    await cluster.counter("hits").add(5, ttl=600)
    await cluster.queue[str]("jobs").put("wash", delay=600)
    await restart_after(cluster, 30 * DAY)
    await asyncio.sleep(3)
    return tokens


@in_virtual_time
async def test_a_long_gap_waits_for_its_confirmation():
    async with AsyncLocalCluster(Rentals) as cluster:
        await cluster.call(Rentals.rent.call("red", 5))
        await with_gap(cluster)
        await asyncio.sleep(15)
        queues = cluster.queue[str]("jobs"), cluster.queue[str]("mail")
        assert [await queue.size() for queue in queues] == [0, 0]
        assert (await cluster.change(Objects.confirm_gap.call())).timers == 4
        await asyncio.sleep(1)
        assert [await queue.size() for queue in queues] == [1, 1]
        assert not (await objects_of(cluster)).held_timers


@on_local_nodes
async def test_corrected_clocks_bring_hidden_keys_back(cluster):
    tokens = await with_gap(cluster)
    assert await tokens.copy() == {"long": 1}
    cluster._clock_offset -= 30 * DAY
    await asyncio.sleep(3)
    assert await tokens.ttl("short") == pytest.approx(594, abs=1)
    assert await tokens.ttl("long") == pytest.approx(100 * DAY, abs=10)
    assert await cluster.counter("hits").get() == 5
    assert await cluster.queue[str]("jobs").size() == 0


@on_local_nodes
async def test_a_hidden_key_that_was_written_or_deleted_does_not_return(cluster):
    tokens = cluster.dict[str, int]("tokens")
    await tokens.set("replaced", 1, ttl=600)
    await cluster.set[str]("seen").add("item", ttl=600)
    await with_gap(cluster)
    await tokens.set("replaced", 7)
    await tokens.pop("short", None)
    await cluster.counter("hits").delete()
    await cluster.set[str]("seen").delete()
    await restart_after(cluster, -30 * DAY)
    await asyncio.sleep(3)
    assert await tokens.copy() == {"long": 1, "replaced": 7}
    assert {info.name for info in await cluster.list_objects()} == {"tokens", "jobs"}


@on_local_nodes
async def test_a_mirror_follows_hidden_keys(cluster):
    tokens = await with_tokens(cluster)
    mirror = await tokens.mirror()
    cluster._clock_offset += 30 * DAY
    await until(lambda: "short" not in mirror)
    cluster._clock_offset -= 30 * DAY
    await until(lambda: "short" in mirror)


@on_local_nodes
async def test_newer_ttls_run_during_a_gap(cluster):
    tokens = await with_gap(cluster)
    await tokens.set("new", 3, ttl=2)
    await asyncio.sleep(1.9)
    assert await tokens.get("new") == 3
    await asyncio.sleep(0.2)
    assert b"\xa3new" not in (await objects_of(cluster)).objects["tokens"].entries
    assert (await objects_of(cluster)).unconfirmed_gap().timers == 3


@on_local_nodes
async def test_a_gap_that_affects_nothing_needs_no_confirmation(cluster):
    jobs = cluster.queue[str]("jobs")
    await jobs.put("wash", delay=30 * DAY + 20)
    await restart_after(cluster, 30 * DAY)
    await asyncio.sleep(21)
    assert await jobs.pop() == "wash"


# The timers of a class.


async def fired(cluster):
    return [bike for bike, _ in await cluster.ask(Rentals.history.call())]


@pytest.mark.parametrize("pause", [0, 2])
@in_virtual_time
async def test_a_timer_counts_downtime_but_no_time_before_it_was_set(pause):
    async with AsyncLocalCluster(Rentals) as cluster:
        await cluster.call(Rentals.rent.call("first", DAY))
        await restart_after(cluster, HOUR)
        await cluster.call(Rentals.rent.call("short", 600))
        await cluster.call(Rentals.rent.call("long", 620))
        await asyncio.sleep(pause)
        await restart_after(cluster, 610)
        await asyncio.sleep(3)
        assert await fired(cluster) == ["short"]
        await asyncio.sleep(10)
        assert await fired(cluster) == ["short", "long"]


@in_virtual_time
async def test_only_newer_timers_fire_during_a_gap():
    async with AsyncLocalCluster(Rentals) as cluster:
        await cluster.call(Rentals.rent.call("old", 600))
        await restart_after(cluster, 30 * DAY)
        await cluster.call(Rentals.rent.call("new", 2))
        await asyncio.sleep(5)
        assert await fired(cluster) == ["new"]
        await cluster.change(Objects.confirm_gap.call())
        await asyncio.sleep(1)
        assert await fired(cluster) == ["new", "old"]
