"""The replicated side of downtime: upgrades, backlogs, lost records, and limits."""

import random
from contextlib import suppress

import pytest

from objects.clock_commands import clock_calls
from objects.commands import random_calls
from objects.machine.test_validates_first import Cramped, compare
from paxos.objects._machine.downtime import MAX_EPOCHS
from paxos.objects._machine.epochs import lane_of
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.overdue import OverdueStore
from paxos.objects._machine.timers import CALL
from paxos.state_machine import CommandError

NOON = 1_800_000_000_000
HOUR = 3_600_000
DAY = 24 * HOUR
SEEN = "seen", "dict"


def tick(objects, unix_time):
    objects.record_clocks((1, 1), (unix_time, unix_time))
    objects.elapse_at(objects.now, 1, objects.timers_set, [], (unix_time, unix_time))


def with_keys(count, ttl=HOUR):
    objects = Objects()
    objects.active_version = Objects.version
    tick(objects, NOON)
    for number in range(count):
        objects.put_for(*SEEN, b"%d" % number, b"1", ttl)
    while objects.starting:
        tick(objects, NOON)
    return objects


def test_no_time_from_before_the_upgrade_counts():
    objects = Objects()
    objects.active_version = 8
    objects.record_time(NOON)
    objects.put_for(*SEEN, b"key", b"1", HOUR)
    objects.open_lease(1, 10_000)
    objects.elapse(0, 1, objects.timers_set)
    objects.active_version = 9
    tick(objects, NOON + DAY)
    assert objects.get(*SEEN, b"key") == b"1"
    tick(objects, NOON + 2 * DAY)
    assert (objects.objects["seen"].entries, [*objects.leases]) == ({}, [1])


def test_keys_that_one_tick_cannot_remove_are_missing():
    objects = with_keys(3 * Objects.max_removed)
    tick(objects, NOON + DAY)
    assert len(objects.objects["seen"].entries) == 2 * Objects.max_removed
    assert objects.size(*SEEN) == 0
    assert objects.catalog(None)[1][0].size == 0
    assert objects.view(*SEEN, 0, 0).entries == []


def test_a_gap_hides_and_restores_keys_in_batches():
    count = 2 * Objects.max_removed + 1
    objects = with_keys(count)
    sizes = []
    for unix_time in [NOON + 30 * DAY] * 3 + [NOON] * 3:
        tick(objects, unix_time)
        sizes.append(len(objects.objects["seen"].entries))
    assert sizes == [count - 500, 1, 0, 500, 1000, count]


def test_hidden_keys_survive_a_snapshot():
    objects = with_keys(1)
    tick(objects, NOON + 30 * DAY)
    copy = Objects()
    copy.active_version = Objects.version
    copy.restore([*objects.snapshot()])
    tick(copy, NOON)
    assert copy.get(*SEEN, b"0") == b"1"


def test_a_timer_after_an_empty_slot_does_not_rely_on_an_older_record():
    objects = with_keys(0)
    objects.skip_slot()
    objects.put_for(*SEEN, b"key", b"1", HOUR)
    tick(objects, NOON + DAY)
    assert objects.get(*SEEN, b"key") == b"1"


def test_the_wait_for_the_first_tick_counts_once_if_the_clocks_were_behind():
    objects = with_keys(0)
    objects.put_for(*SEEN, b"key", b"1", 5000)
    objects.record_clocks((1, 1), (NOON, NOON))
    behind = NOON - DAY
    objects.elapse_at(objects.now, 3000, objects.timers_set, [(1, 3000)], (behind, behind))
    tick(objects, NOON + 4000)
    assert objects.get(*SEEN, b"key") == b"1"


def test_clocks_that_return_do_not_add_the_age_of_the_last_tick():
    objects = with_keys(0)
    behind = NOON + 10_000 - DAY
    objects.record_clocks((1, 1), (behind, behind))
    objects.put_for(*SEEN, b"key", b"1", 5000)
    tick(objects, NOON + 11_000)
    assert objects.get(*SEEN, b"key") == b"1"


def test_a_key_counts_downtime_if_the_clocks_disagree_only_at_its_first_tick():
    objects = with_keys(0)
    objects.put_for(*SEEN, b"key", b"1", HOUR)
    reading = NOON, NOON + DAY
    objects.record_clocks((1, 1), reading)
    objects.elapse_at(objects.now, 1, objects.timers_set, [], reading)
    tick(objects, NOON + DAY)
    assert objects.get(*SEEN, b"key") is None


def test_clocks_that_keep_going_back_create_a_limited_number_of_epochs():
    objects = with_keys(0)
    for number in range(3 * MAX_EPOCHS):
        objects.put_for(*SEEN, b"%d" % number, b"1", HOUR)
        tick(objects, NOON - 5000 * number)
    assert len(objects.epochs) <= 2 * MAX_EPOCHS + 1
    assert objects.size(*SEEN) == 3 * MAX_EPOCHS


def calls_with_clocks(objects, rng):
    others = random_calls(objects, rng)
    while True:
        call = rng.choice(clock_calls(objects, rng)) if rng.random() < 0.2 else next(others)
        if call.name not in {"tick", "elapse", "elapse_after"} or rng.random() < 0.1:
            yield call


@pytest.mark.parametrize("seed", range(4))
def test_each_timer_is_in_one_place_whatever_the_clocks_do(seed):
    objects = Cramped() if seed % 2 else Objects()
    objects.active_version = Objects.version
    calls = calls_with_clocks(objects, random.Random(seed))
    for _ in range(1500):
        with suppress(CommandError):
            objects.apply(next(calls).payload)
        held = [timer for timers in objects.held_timers.values() for timer in timers]
        running = [timer for timers in objects.buckets.values() for timer in timers]
        assert sorted(held + running) == sorted(objects.deadlines)
        assert objects.schedule == sorted(objects.buckets)
        if objects.epochs:
            assert {*map(lane_of, objects.deadlines.values())} <= {1, *objects.epochs}
        for name, stored in objects.objects.items():
            if stored.kind == "dict":
                present = [key for key in stored.entries if objects.get(name, "dict", key)]
                assert len(present) <= objects.size(name, "dict") <= len(stored.entries)
                assert not any(("key", name, key) in held for key in stored.entries)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_downtime_has_the_same_effects_with_and_without_undo(seed):
    assert "elapse_at" in compare(Cramped, seed, Objects.version, 500, calls_with_clocks)


def test_hidden_values_count_toward_the_memory_limit():
    objects = with_keys(3)
    size = objects.sizes.total
    tick(objects, NOON + 30 * DAY)
    copy = Objects()
    copy.active_version = Objects.version
    copy.restore([*objects.snapshot()])
    assert (objects.sizes.total, copy.sizes.total) == (size, size)
    tick(copy, NOON)
    objects.confirm_gap()
    tick(objects, NOON + 30 * DAY)
    assert (objects.sizes.total, copy.sizes.total) == (0, size)


def test_the_size_of_an_object_does_not_visit_the_backlog_of_another(monkeypatch):
    objects = with_keys(3 * Objects.max_removed)
    for key, ttl in [(b"short", 2 * HOUR), (b"long", 2 * DAY)]:
        objects.put_for("few", "dict", key, b"1", ttl)
    objects.put("plain", "dict", b"key", b"1")
    tick(objects, NOON + DAY)
    monkeypatch.setattr(OverdueStore, "_overdue_by_object", None)
    assert (objects.size("few", "dict"), objects.size("plain", "dict")) == (1, 1)


def test_a_timer_that_is_due_but_has_not_run_counts_as_overdue():
    objects = with_keys(0)
    objects.set_call((CALL, "timers", b"key"), HOUR, b"call")
    tick(objects, NOON + DAY)
    assert objects.count_overdue((NOON + DAY, NOON + DAY)) == ({CALL: 1}, 0)
