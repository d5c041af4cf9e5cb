"""When keys expire under version 4, what that costs, and how their timers are freed."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from itertools import islice

import pytest

from objects.commands import random_calls
from objects.local import on_local_nodes
from objects.machine.test_timers import DAY, SEEN, WITH_TIMER, elapse, has_key, with_key
from paxos.objects import CommandError, FaultError, MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Retry
from paxos.objects._node.ticking import BUSY_TICK, MAX_SAMPLES, TICK, Ticker, interval
from paxos.testing import AsyncLocalCluster
from support.scale import newest


def timers_in(objects: Objects) -> list[tuple[str, str, bytes]]:
    return sorted([*objects.starting, *objects.deadlines])


@pytest.mark.long
@pytest.mark.parametrize("pause", [0.005, 0.1, 3.0])
def test_each_key_expires_within_150_ms_after_its_ttl(pause: float) -> None:
    async def test(local: AsyncLocalCluster) -> None:
        rng = random.Random(0)
        seen = local.set[int]("seen")
        await seen.add(-1, ttl=86_400)  # so that ticks are rare between the writes
        deadlines: dict[int, float] = {}

        async def write() -> None:
            for item in range(20):
                await asyncio.sleep(rng.expovariate(1 / pause))
                ttl = rng.choice([0.001, 0.05, 0.3, 1, 25]) * rng.uniform(1, 1.5)
                deadlines[item] = local.now + ttl
                await seen.add(item, ttl=ttl)

        changes = seen.watch()
        await anext(changes)
        writing = asyncio.create_task(write())
        delays = []
        while len(delays) < 20:
            change = await anext(changes)
            if change.value is None:
                delays.append(local.now - deadlines[change.key])
        await changes.aclose()
        await writing
        assert 0 <= min(delays) <= max(delays) <= 0.15

    on_local_nodes(test)()


@pytest.mark.long
@on_local_nodes
async def test_writes_with_distant_deadlines_cost_two_ticks_a_second(
    local: AsyncLocalCluster,
) -> None:
    seen = local.set[int]("seen")
    await seen.add(-1, ttl=86_400)
    replica = local.program(await local.leader()).server.replica
    before, start = replica.applied_below, local.now
    for item in range(100):
        await seen.add(item, ttl=86_400)
        await asyncio.sleep(0.05)
    assert replica.applied_below - before - 100 <= (local.now - start) / TICK + 1


@on_local_nodes
async def test_ttl_counts_down_before_the_first_tick(local: AsyncLocalCluster) -> None:
    seen = local.set[int]("seen")
    await seen.add(1, ttl=60)
    deadline = local.now + 60
    for _ in range(8):
        await asyncio.sleep(0.09)
        assert await seen.ttl(1) == pytest.approx(deadline - local.now, abs=0.05)


def test_time_before_a_tick_counts_for_keys_but_not_for_leases() -> None:
    objects = with_key(1000)
    objects.open_lease(1, 1000)
    objects.elapse_after(0, 500, objects.timers_set, [(objects.timers_set, 400)])
    elapse(objects, 600)
    assert has_key(objects)
    elapse(objects, 20)
    assert (has_key(objects), [*objects.leases]) == (False, [1])


def test_time_elapsed_for_one_timer_does_not_count_for_later_ones() -> None:
    objects = with_key(1000)
    objects.put_for(*SEEN, b"later", b"1", 1000)
    objects.elapse_after(0, 500, 2, [(1, 400)])
    assert [objects.time_left(*SEEN, key) for key in (b"key", b"later")] == [600, 1000]


def test_a_tick_that_is_refused_changes_no_timer() -> None:
    objects = with_key(1000)
    assert not objects.elapse_after(7, 500, 1, [(1, 400)])
    assert objects.time_left(*SEEN, b"key") == 1000


def test_a_ticker_whose_ticks_are_lost_keeps_few_samples_and_backs_off() -> None:
    objects, ticker = newest(), Ticker()
    for number in range(3 * MAX_SAMPLES):
        objects.put_for(*SEEN, b"%d" % number, b"1", 10)
        ticker.due(objects, number / 50)
    assert len(ticker.waits(4.0)) == MAX_SAMPLES
    assert ticker.pause(objects, 4.0, leads=True) == TICK / 2


@pytest.mark.parametrize("ttl", range(1000, 1100, 15))
def test_a_timer_of_version_3_can_be_cancelled_under_version_4(ttl: int) -> None:
    objects = Objects()
    objects.active_version = 3
    objects.put_for(*SEEN, b"old", b"1", ttl)
    elapse(objects, 1)
    objects.active_version = 4
    objects.put_for(*SEEN, b"new", b"1", ttl - 1)
    elapse(objects, 1)
    objects.remove(*SEEN, b"old")
    objects.remove(*SEEN, b"new")
    assert (objects.schedule, objects.buckets) == ([], {})


@pytest.mark.parametrize("kind", WITH_TIMER)
def test_deleting_an_object_frees_its_timers(kind: str) -> None:
    objects = newest()
    WITH_TIMER[kind](objects, DAY)
    objects.delete("name", kind)
    assert (timers_in(objects), objects.timers_of, objects.deleted) == ([], {}, {})


def test_batched_timer_cleanup_does_not_affect_a_recreated_object(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    objects = newest()
    for number in range(35):
        objects.put_for(*SEEN, b"%d" % number, b"1", DAY)
    elapse(objects, 1)
    monkeypatch.setattr(Objects, "max_removed", 10)
    objects.delete(*SEEN)
    objects.put_for(*SEEN, b"34", b"1", DAY)
    counts = [len(timers_in(objects))]
    while interval(objects) == BUSY_TICK:
        elapse(objects, 1)
        counts.append(len(timers_in(objects)))
    assert counts == [25, 15, 5, 1]
    assert timers_in(objects) == [("key", "seen", b"34")]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_every_timer_belongs_to_a_lease_a_key_or_a_delayed_item(seed: int) -> None:
    objects = newest()
    for call in islice(random_calls(objects, random.Random(seed)), 600):
        objects.apply(call.payload)
        indexed = [(kind, name, key) for name, it in objects.timers_of.items() for kind, key in it]
        assert sorted(indexed) == [timer for timer in timers_in(objects) if timer[0] != "lease"]
        held = {timer: it for lane in objects.held_timers.values() for timer, it in lane.items()}
        for kind, name, key in indexed:
            if held.get((kind, name, key)) is None:
                stored = objects.objects[name]
                assert key in (stored.entries if kind == "key" else stored.delayed)
            else:  # a hidden key is kept with its timer, and only there
                assert kind == "key"
                assert name not in objects.objects or key not in objects.objects[name].entries


def test_the_clock_of_a_failed_node_raises_nothing() -> None:
    errors = []

    async def test(local: AsyncLocalCluster) -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, it: errors.append(it))
        await local.set[int]("seen").add(1, ttl=0.3)
        local.program(await local.leader()).server.world.fail(FaultError("the disk is gone"))
        await asyncio.sleep(1)

    with pytest.raises(FaultError, match="the disk is gone"):
        on_local_nodes(test)()
    assert errors == []


def test_a_former_leader_does_not_mistake_a_later_tick_for_its_own() -> None:
    objects = newest()
    former, successor = Ticker(), Ticker()
    for ticker in (former, successor):
        ticker.elapsed(objects, 0.0)
    objects.put_for(*SEEN, b"key", b"1", 3000)  # at 10 s, so it must last until 13 s
    successor.elapsed(objects, 10.0)
    assert former.due(objects, 10.0) is not None  # this tick is lost
    objects.apply(successor.due(objects, 12.0).payload)  # both are cut to the same length
    former.elapsed(objects, 12.0)
    objects.apply(former.due(objects, 12.9).payload)
    assert has_key(objects)


EXTREMES = [-(2**63), -1, 2**63 - 1, 2**64 - 1]


def attempt_a_job(objects: Objects, attempts: int, retry: Retry) -> None:
    objects.append_attempted("jobs", "queue", b"1", attempts, 0)
    objects.open_lease(1, 100)
    objects.take("jobs", "queue", 1, 0)
    objects.attempt(1, 0, retry)


WITH_NUMBER = {
    "put_for": lambda objects, it: objects.put_for(*SEEN, b"other", b"1", it),
    "put_keeping": lambda objects, it: objects.put_keeping(*SEEN, b"other", b"1", it),
    "increment": lambda objects, it: objects.increment(*SEEN, b"other", 1, it, None),
    "add_for": lambda objects, it: objects.add_for("hits", "counter", 1, it),
    "append_later": lambda objects, it: objects.append_later("jobs", "queue", b"1", it),
    "open_lease": lambda objects, it: objects.open_lease(1, it),
    "attempts": lambda objects, it: attempt_a_job(objects, it, Retry(1)),
    "retry_delay": lambda objects, it: attempt_a_job(objects, 0, Retry(it)),
}


@pytest.mark.parametrize("number", EXTREMES)
@pytest.mark.parametrize("command", WITH_NUMBER)
def test_no_number_in_a_command_stops_the_clock(command: str, number: int) -> None:
    objects = with_key(1000)
    with suppress(CommandError, MisuseError):
        WITH_NUMBER[command](objects, number)
    for _ in range(4):
        objects.elapse_after(objects.now, 500, objects.timers_set, [(objects.timers_set, 1)])
    assert not has_key(objects)


def test_a_job_of_a_deleted_queue_does_not_delete_the_next_object_of_that_name() -> None:
    objects = newest()
    attempt_a_job(objects, 0, Retry())
    objects.delete("jobs", "queue")
    objects.create("jobs", "dict")
    objects.finish(1, 0)
    assert "jobs" in objects.objects
