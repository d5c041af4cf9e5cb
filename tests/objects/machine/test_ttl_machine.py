"""TTLs, increments and timers in the replicated state."""

from __future__ import annotations

import pytest
from msgspec.msgpack import decode

from objects.machine.test_timers import DAY, SEEN, WITH_TIMER, elapse, with_key
from paxos.objects._machine.keys import TRANSIENT
from paxos.objects._machine.local_clock import LocalClock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST, ONLY, fingerprint
from paxos.objects._machine.timers import LONGEST_TICK
from paxos.state_machine import CommandError
from support.scale import newest

HITS = "hits", "counter"


class LateClock(LocalClock):
    """The clock of a node whose last tick was 300 ms ago."""

    def since_tick(self) -> int:
        return 300


def with_each_lifetime() -> Objects:
    objects = with_key(1000)
    objects.put(*SEEN, b"permanent", b"1")
    objects.open_lease(1, DAY)
    objects.put_under(*SEEN, b"ephemeral", b"1", 1, [])
    return objects


KEYS = [b"key", b"permanent", b"ephemeral", b"missing"]


def test_lifetimes_tells_expiring_permanent_and_transient_keys_apart() -> None:
    assert with_each_lifetime().lifetimes(*SEEN, KEYS) == [1000, None, TRANSIENT, TRANSIENT]
    assert newest().lifetimes(*SEEN, [b"key"]) == [TRANSIENT]


def test_lifetimes_returns_one_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "page_items", 2)
    assert with_each_lifetime().lifetimes(*SEEN, KEYS) == [1000, None]


@pytest.mark.parametrize(("ttl", "lifetime"), [(0, None), (5000, 5000)])
def test_set_ttl_replaces_the_lifetime_of_each_existing_key(ttl: int, lifetime: int | None) -> None:
    objects = with_each_lifetime()
    assert [objects.set_ttl(*SEEN, key, ttl) for key in KEYS] == [True, True, True, False]
    objects.end_lease(1)
    assert objects.lifetimes(*SEEN, KEYS) == [lifetime, lifetime, lifetime, TRANSIENT]
    assert objects.set_ttl("missing", "dict", b"key", ttl) is False


@pytest.mark.parametrize(("version", "ttl"), [(3, None), (4, 1000)])
def test_an_existing_counter_gets_a_ttl_only_from_version_4(version: int, ttl: int | None) -> None:
    objects = Objects()
    objects.active_version = version
    objects.add(*HITS, 1)
    assert objects.add_for(*HITS, 1, 1000) == 2
    objects.add_for("new", "counter", 1, 1000)
    assert objects.time_left(*HITS, ONLY) == ttl
    assert objects.time_left("new", "counter", ONLY) == 1000


@pytest.mark.parametrize(
    ("command", "argument", "lifetime"),
    [("swap_for", 5000, 5000), ("swap_keeping", 5000, 1000), ("swap_under", 1, TRANSIENT)],
)
def test_a_swap_sets_the_value_and_the_lifetime_only_if_it_matches(
    command: str, argument: int, lifetime: int
) -> None:
    objects = with_each_lifetime()
    swap = getattr(objects, command)
    assert swap(*SEEN, b"key", fingerprint(b"0"), b"2", argument) is False
    assert (objects.get(*SEEN, b"key"), objects.lifetimes(*SEEN, [b"key"])) == (b"1", [1000])
    assert swap(*SEEN, b"key", fingerprint(b"1"), b"2", argument) is True
    assert (objects.get(*SEEN, b"key"), objects.lifetimes(*SEEN, [b"key"])) == (b"2", [lifetime])


@pytest.mark.parametrize("sign", [1, -1])
def test_an_increment_reaches_the_limit_of_64_bits_and_stops_there(sign: int) -> None:
    objects = newest()
    assert objects.increment(*SEEN, b"key", sign * LARGEST, 0, None) == sign * LARGEST
    with pytest.raises(CommandError, match="a value of 'seen' would exceed 64 bits"):
        objects.increment(*SEEN, b"key", sign, 0, None)
    assert decode(objects.get(*SEEN, b"key")) == sign * LARGEST


def test_the_time_since_the_last_tick_counts_in_what_queries_report() -> None:
    objects = with_key(1000)
    objects.put_for(*SEEN, b"overdue", b"1", 200)
    objects.open_lease(1, DAY)
    early = objects.claim("early", 1, 1, "")
    elapse(objects, 1, 100)
    late = objects.claim("late", 1, 2, "")
    objects.local_clock = LateClock()
    assert objects.lifetimes(*SEEN, [b"key", b"overdue"]) == [600, 0]
    assert objects.held_for([early, late]) == [400, 0]


@pytest.mark.parametrize("passed", [-1, 0, 1])
def test_a_tick_is_applied_only_if_it_advances_the_log_time(passed: int) -> None:
    objects = newest()
    assert objects.elapse(0, passed, 0) is (passed > 0)
    assert objects.elapse_after(objects.now, passed, 0, []) is (passed > 0)
    assert objects.now == max(0, 2 * passed)


def test_an_old_style_tick_fires_the_timers_of_version_3() -> None:
    objects = Objects()
    objects.active_version = 3
    objects.put_for(*SEEN, b"key", b"1", 1000)
    objects.tick(0, 1)
    objects.tick(1, DAY)
    assert (objects.size(*SEEN), objects.now) == (0, 1 + LONGEST_TICK)


def test_all_deleted_objects_share_one_batch_of_freed_timers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_removed", 3)
    objects = newest()
    for name in "abc":
        for number in range(5):
            objects.put_for(name, "dict", b"%d" % number, b"1", DAY)
        objects.delete(name, "dict")
    counts = []
    for _ in range(4):
        counts.append(len(objects.starting) + len(objects.deadlines))
        elapse(objects, 1)
    assert counts == [6, 3, 0, 0]
    assert objects.deleted == objects.timers_of == {}


def test_a_key_of_a_deleted_object_has_no_ttl_while_its_timer_remains(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_removed", 1)
    objects = with_key(1000)
    objects.put_for(*SEEN, b"second", b"1", 1000)
    objects.delete(*SEEN)
    assert objects.time_left(*SEEN, b"second") is None


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("kind", WITH_TIMER)
def test_a_timer_that_has_fired_is_gone(kind: str, version: int) -> None:
    objects = Objects()
    objects.active_version = version
    WITH_TIMER[kind](objects, 1000)
    elapse(objects, 1, 2000)
    assert (objects.deadlines, objects.schedule, objects.timers_of) == ({}, [], {})
