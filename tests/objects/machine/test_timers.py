"""The timer index and the ticker of version 3, without a cluster."""

from __future__ import annotations

import random
from heapq import heappop, heappush
from itertools import count, islice, pairwise, product

import pytest

from objects.commands import random_calls
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.timers import LONGEST_TICK
from paxos.objects._node.ticking import RARE_TICK, TICK, Ticker
from support.scale import counting, newest

SEEN = "seen", "dict[str, int]"
DAY = 86_400_000


def elapse(objects: Objects, *steps: int) -> None:
    for passed in steps:
        assert objects.elapse(objects.now, passed, objects.timers_set)


def with_key(ttl: int) -> Objects:
    objects = newest()
    objects.put_for(*SEEN, b"key", b"1", ttl)
    return objects


def has_key(objects: Objects) -> bool:
    return objects.get(*SEEN, b"key") is not None


def test_the_first_tick_after_a_write_or_a_renewal_does_not_count() -> None:
    objects = with_key(1000)
    objects.open_lease(1, 1000)
    elapse(objects, 5000, 1000)
    assert (has_key(objects), [*objects.leases]) == (True, [1])
    objects.renew(1, 0, [])
    elapse(objects, 5000)
    assert (has_key(objects), [*objects.leases]) == (False, [1])
    elapse(objects, 1100)
    assert not objects.leases


def test_a_tick_that_was_measured_before_a_write_does_not_start_its_countdown() -> None:
    objects, ticker = newest(), Ticker()
    objects.open_lease(1, DAY)
    ticker.due(objects, 0.0)
    delayed = ticker.due(objects, 1.0)
    objects.put_for(*SEEN, b"key", b"1", 1000)  # at 2.4 seconds
    objects.apply(delayed.payload)
    objects.apply(ticker.due(objects, 2.5).payload)
    assert objects.time_left(*SEEN, b"key") == 1000


def test_only_one_tick_counts_for_the_same_log_time() -> None:
    objects = newest()
    assert [objects.elapse(0, 500, 0), objects.elapse(0, 400, 0)] == [True, False]
    assert objects.now == 500


def test_time_counts_from_a_measurement_only_if_that_tick_was_applied() -> None:
    objects, ticker = with_key(1000), Ticker()
    ticker.due(objects, 0.0)
    ticker.due(objects, 1.0)  # this tick is lost
    elapse(objects, 3000)  # another node's
    assert ticker.elapsed(objects, 3.0) <= 0


def test_a_write_without_a_ttl_makes_a_key_permanent() -> None:
    objects = with_key(1000)
    objects.put(*SEEN, b"key", b"2")
    elapse(objects, 1, DAY)
    assert has_key(objects)


KEY = bytes(8)  # also the key of a queue's first item
WITH_TIMER = {
    "dict": lambda it, delay: it.put_for("name", "dict", KEY, b"1", delay),
    "set": lambda it, delay: it.put_for("name", "set", KEY, b"", delay),
    "counter": lambda it, delay: it.add_for("name", "counter", 1, delay),
    "queue": lambda it, delay: it.append_later("name", "queue", b"1", delay),
}
PERMANENT = {
    "dict": lambda it: it.put("name", "dict", KEY, b"1"),
    "set": lambda it: it.replace("name", "set", KEY, None, b""),
    "counter": lambda it: it.add("name", "counter", 1),
    "queue": lambda it: it.append("name", "queue", b"1"),
}


@pytest.mark.parametrize(("old", "new"), [*product(WITH_TIMER, repeat=2)])
def test_the_timer_of_a_deleted_object_has_no_effect_and_is_removed(old: str, new: str) -> None:
    for has_started, has_timer in product([False, True], repeat=2):
        objects = newest()
        WITH_TIMER[old](objects, 1000)
        if has_started:
            elapse(objects, 1)
        objects.delete("name", old)
        if has_timer:
            WITH_TIMER[new](objects, DAY)
        else:
            PERMANENT[new](objects)
        last_change = objects.last
        elapse(objects, 1, 2000)
        assert objects.last == last_change
        assert len(objects.starting | objects.deadlines) == len(objects.schedule) == has_timer


def run_ticker(objects: Objects, seconds: float, latency: float) -> tuple[float, int]:
    """Poll as a node does while the key exists. Return the time and the number of ticks."""
    ticker, now, ticks = Ticker(), 0.0, 0
    while has_key(objects) and now < seconds:
        now += TICK / 2 + 0.00137
        if call := ticker.due(objects, now):
            objects.apply(call.payload)
            ticker.elapsed(objects, now + latency)
            ticks += 1
    return now, ticks


@pytest.mark.long
@pytest.mark.parametrize("latency", [0.002, 0.2])
def test_log_time_does_not_drift(latency: float) -> None:
    now, ticks = run_ticker(with_key(3_600_000), 4000, latency)
    assert 3600 < now < 3601.5
    assert ticks < 3600 / RARE_TICK + 50


def test_a_node_does_not_tick_without_timers() -> None:
    objects, ticker = with_key(1000), Ticker()
    objects.remove(*SEEN, b"key")
    assert [ticker.due(objects, now) for now in (0.0, 1e6)] == [None, None]


def test_a_leader_that_was_paused_for_an_hour_ends_no_lease() -> None:
    objects, ticker = with_key(DAY), Ticker()
    objects.open_lease(1, 12_000)
    elapse(objects, 1)
    ticker.due(objects, 0.0)
    objects.apply(ticker.due(objects, 3600.0).payload)
    assert LONGEST_TICK <= objects.now < 3000


def test_a_new_timer_accounts_for_the_time_since_an_infrequent_tick() -> None:
    objects, ticker = with_key(DAY), Ticker()
    elapse(objects, 1)
    ticker.due(objects, 0.0)
    objects.open_lease(1, 12_000)
    objects.apply(ticker.due(objects, 9.0).payload)
    assert objects.now == 9000


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_no_key_expires_early_with_rival_tickers_and_delayed_ticks(seed: int) -> None:
    rng, objects, numbers = random.Random(seed), newest(), count()
    tickers = [(Ticker(), rng.uniform(0, 1e4)) for _ in range(3)]
    now, in_flight, deadlines, expired = 0.0, [], {}, 0
    while now < 100:
        now += rng.expovariate(30)
        if rng.random() < 0.2:
            key, ttl = b"%d" % rng.randrange(20), rng.randint(1, 3000)
            objects.put_for(*SEEN, key, b"1", ttl)
            deadlines[key] = now + ttl / 1000
        ticker, offset = rng.choice(tickers)
        if call := ticker.due(objects, now + offset):
            heappush(in_flight, (now + rng.choice([0, 0.1, 2]) * rng.random(), next(numbers), call))
        while in_flight and in_flight[0][0] <= now:
            objects.apply(heappop(in_flight)[2].payload)
        for key in [key for key in deadlines if objects.get(*SEEN, key) is None]:
            assert deadlines.pop(key) <= now
            expired += 1
    assert expired > 100


def test_keys_that_expire_together_are_removed_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "max_removed", 10)
    objects, ticker, sizes = newest(), Ticker(), []
    for number in range(35):
        objects.put_for(*SEEN, b"%d" % number, b"1", 1000)
    for step in range(300):
        if call := ticker.due(objects, step / 100):
            objects.apply(call.payload)
            sizes.append(objects.size(*SEEN))
    assert sizes[-1] == 0
    assert max(before - after for before, after in pairwise(sizes)) == 10


def test_the_work_of_a_tick_does_not_grow_with_leases_or_keys() -> None:
    work = []
    for size in (20, 200):
        objects = with_key(10)
        for number in range(size):
            objects.open_lease(number, DAY + 1000 * number)
            objects.put_for(*SEEN, b"%d" % number, b"1", DAY)
        elapse(objects, 1)
        objects.renew(0, 0, [])
        with counting() as steps:
            elapse(objects, 1000)
        assert not has_key(objects)
        work.append(sum(steps))
    assert work[1] < 1.1 * work[0]


def test_leases_of_version_2_keep_their_deadlines() -> None:
    objects, ticker = Objects(), Ticker()
    objects.active_version = 2
    objects.open_lease(1, 3000)
    objects.tick(0, 1)
    objects.tick(1, 2000)
    objects.open_lease(2, 3000)
    objects.active_version = 3
    ticker.due(objects, 0.0)
    objects.apply(ticker.due(objects, 1.0).payload)
    elapse(objects, 1, 900)
    assert [*objects.leases] == [1, 2]
    elapse(objects, 200)
    assert [*objects.leases] == [2]
    elapse(objects, 2000)
    assert not objects.leases


def test_a_restored_backup_keeps_the_remaining_ttls() -> None:
    objects, restored = with_key(60_000), newest()
    objects.open_lease(1, 12_000)
    elapse(objects, 1, 10_000)
    objects.add_for("hits", "counter", 1, 5000)
    restored.restore([*objects.snapshot()])
    restored.run_kept(lambda: restored.on_new_cluster(1 << 46))
    assert restored.time_left(*SEEN, b"key") == 50_000
    elapse(restored, 1, 5100)
    assert [*restored.objects] == ["seen"]
    elapse(restored, 45_000)
    assert not has_key(restored)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_the_index_stays_consistent_and_survives_a_snapshot(seed: int) -> None:
    objects = newest()
    for call in islice(random_calls(objects, random.Random(seed)), 400):
        objects.apply(call.payload)
        assert objects.schedule == sorted(objects.buckets)
        assert all(objects.buckets.values())
        scheduled = [timer for at in objects.schedule for timer in objects.buckets[at]]
        held = [timer for lane in objects.held_timers.values() for timer in lane]
        assert sorted(scheduled + held) == sorted(objects.deadlines)
        assert all(kind != "lease" for kind, _, _ in held)
        timers = [*objects.starting, *objects.deadlines]
        assert sorted(int(name) for kind, name, _ in timers if kind == "lease") == sorted(
            objects.leases
        )
    copy = newest()
    copy.restore([*objects.snapshot()])
    for machine in (objects, copy):
        elapse(machine, 1, DAY)
    assert [*copy.snapshot()] == [*objects.snapshot()]
