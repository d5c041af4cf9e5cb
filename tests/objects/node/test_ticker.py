"""When a ticker submits a tick, and how long it pauses."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from objects.local import in_virtual_time
from objects.machine.test_timers import DAY, SEEN, elapse, has_key, with_key
from paxos._wire.rpc import Submit
from paxos.heartbeat import NEVER
from paxos.objects import MisuseError, ticking, with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.timers import LONGEST_TICK, RESOLUTION
from paxos.objects._node.ticking import (
    BUSY_TICK,
    MAX_SAMPLES,
    RARE_TICK,
    SAMPLE_INTERVAL,
    TICK,
    TIMEOUT,
    Ticker,
    interval,
    start_clock,
)
from paxos.state_machine._types.versions import version_of
from paxos.testing import run_in_virtual_time
from runtime.log_loopback import Ledger
from support.scale import newest

START = 100.0
"""When the ticker first sees the objects. It counts from the end of that millisecond."""


def watching(objects: Objects) -> Ticker:
    ticker = Ticker()
    assert ticker.due(objects, START) is None
    return ticker


def after(milliseconds: int) -> float:
    """Return a time at which the ticker has counted this many milliseconds."""
    return START + (milliseconds + 1.5) / 1000


def with_deadline_in(milliseconds: int) -> Objects:
    """Return objects whose only timer is running, and fires after this much more log time."""
    objects = newest()
    objects.put_for(*SEEN, b"key", b"1", 2 * DAY)
    elapse(objects, 1)
    elapse(objects, objects.schedule[0] - objects.now - milliseconds)
    return objects


def test_only_the_leader_ticks() -> None:
    objects, ticker = with_key(DAY), Ticker()
    assert ticker.poll(objects, START, leads=False) is None
    assert ticker.poll(objects, START + 1, leads=False) is None
    assert ticker.poll(objects, START + 1, leads=True) is not None


def test_a_tick_in_flight_delays_the_next_until_its_reply_or_a_timeout() -> None:
    objects = with_key(DAY)
    ticker = watching(objects)
    sent_at = START + 1
    assert ticker.poll(objects, sent_at, leads=True) is not None
    assert ticker.poll(objects, sent_at + TIMEOUT - 0.001, leads=True) is None
    assert ticker.poll(objects, sent_at + TIMEOUT, leads=True) is not None
    ticker.answered(objects, sent_at + TIMEOUT)
    assert ticker.poll(objects, sent_at + TIMEOUT, leads=True) is not None


@pytest.mark.parametrize(("time_left", "seconds"), [(1000, TICK), (30_000, 3.0), (DAY, RARE_TICK)])
def test_ticks_get_more_frequent_as_a_deadline_approaches(time_left: int, seconds: float) -> None:
    assert interval(with_deadline_in(time_left)) == seconds


def test_there_is_no_tick_without_a_timer() -> None:
    assert interval(newest()) == NEVER


@pytest.mark.parametrize(("time_left", "due_after"), [(30_000, 3000), (200, 200)])
def test_a_tick_is_due_after_the_interval_or_at_an_earlier_deadline(
    time_left: int, due_after: int
) -> None:
    objects = with_deadline_in(time_left)
    ticker = watching(objects)
    assert ticker.due(objects, after(due_after - 1)) is None
    before = objects.now
    objects.apply(ticker.due(objects, after(due_after)).payload)
    assert objects.now - before == due_after


def test_a_backlog_of_timers_gets_frequent_ticks_but_no_empty_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    objects = with_key(1000)
    objects.put_for(*SEEN, b"other", b"1", 1000)
    elapse(objects, 1)
    monkeypatch.setattr(Objects, "max_removed", 1)
    elapse(objects, objects.schedule[0] - objects.now)
    assert interval(objects) == BUSY_TICK
    ticker = watching(objects)
    assert ticker.due(objects, after(0)) is None
    assert ticker.due(objects, after(1)) is not None


@pytest.mark.parametrize("version", [1, 2, Objects.version])
def test_a_lease_of_any_version_gets_a_tick(version: int) -> None:
    objects = Objects()
    objects.active_version = version
    objects.open_lease(1, 1000)
    assert watching(objects).due(objects, after(500)).name == "elapse"


def test_a_long_pause_advances_the_clock_little_more_than_the_interval() -> None:
    objects = with_deadline_in(DAY)
    before = objects.now
    objects.apply(watching(objects).due(objects, START + 3600).payload)
    assert objects.now - before == (RARE_TICK - TICK) * 1000 + LONGEST_TICK


def test_one_tick_starts_and_fires_a_short_timer() -> None:
    objects = with_key(100)
    objects.put_for(*SEEN, b"later", b"1", 300)
    ticker = watching(objects)
    assert ticker.due(objects, after(100 + RESOLUTION - 1)) is None
    objects.apply(ticker.due(objects, after(100 + RESOLUTION)).payload)
    assert not has_key(objects)
    ticker.answered(objects, after(200))
    assert ticker.waits(after(200)) == []


def test_a_short_lease_causes_no_early_tick() -> None:
    objects = newest()
    objects.open_lease(1, 100)
    assert watching(objects).due(objects, after(499)) is None


def test_each_new_timer_waits_from_when_it_was_first_seen() -> None:
    objects = with_key(DAY)
    ticker = watching(objects)
    ticker.elapsed(objects, after(50))
    objects.put_for(*SEEN, b"later", b"1", DAY)
    ticker.elapsed(objects, after(99))
    assert ticker.waits(after(99)) == [(1, 99), (2, 0)]
    assert ticker.waits(after(300)) == [(1, 300), (2, 200)]


def test_merged_samples_keep_the_earlier_deadline() -> None:
    objects, ticker = newest(), Ticker()
    for number, ttl in enumerate([*[DAY] * (MAX_SAMPLES - 1), 100, DAY]):
        objects.put_for(*SEEN, b"%d" % number, b"1", ttl)
        ticker.elapsed(objects, START)
    assert ticker.due(objects, after(100 + RESOLUTION)) is not None


@pytest.mark.parametrize(
    ("now", "leads", "pause"),
    [
        (after(0), True, 0.1),
        (after(0), False, TICK / 2),
        (after(100), True, BUSY_TICK),
        (after(150), True, 0.05),  # the tick has failed, so it backs off
    ],
)
def test_only_the_leader_wakes_up_for_a_deadline(now: float, leads: bool, pause: float) -> None:
    objects = with_deadline_in(100)
    assert watching(objects).pause(objects, now, leads=leads) == pytest.approx(pause, abs=0.001)


# The ticker of a running node.


def running_node() -> tuple[Any, list[Any]]:
    """Return what the clock needs of a node, and the list of the calls that it feeds to it."""
    calls: list[Any] = []
    machine = with_objects(Ledger)()
    machine.active_version = version_of(Objects.version, 1)
    world = SimpleNamespace(is_closed=False, feed_soon=lambda called: calls.append(called.call))
    replica = SimpleNamespace(machine=machine)
    node = Mock(replica=replica, world=world, leads=True, _majority_clock=None)
    start_clock(node)
    return node, calls


@in_virtual_time
async def test_a_node_sees_new_timers_at_once_but_at_most_once_per_interval() -> None:
    await asyncio.sleep(START)
    node, _ = running_node()
    objects = node.replica.machine.objects
    async with ticking(node):
        ticker = objects.local_clock._ticker
        for number in range(3):
            objects.put_for(*SEEN, b"%d" % number, b"1", DAY)
            await asyncio.sleep(SAMPLE_INTERVAL / 4)
        await asyncio.sleep(SAMPLE_INTERVAL / 2)
        waits = ticker.waits(asyncio.get_running_loop().time())
    assert [timer for timer, _ in waits] == [1, 3]


@in_virtual_time
async def test_a_short_timer_does_not_wait_for_the_regular_poll() -> None:
    node, calls = running_node()
    async with ticking(node):
        await asyncio.sleep(0.6 * TICK)
        node.replica.machine.objects.put_for(*SEEN, b"key", b"1", 10)
        await asyncio.sleep(0.05)
    assert [type(call) for call in calls] == [Submit]


def test_ticking_needs_a_node_with_objects() -> None:
    server = Mock()
    with pytest.raises(MisuseError, match=r"has no objects: pass `with_objects\(...\)`"):
        run_in_virtual_time(ticking(server).__aenter__())
