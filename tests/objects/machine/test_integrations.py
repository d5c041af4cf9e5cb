"""The commands that only the integrations use."""

import pytest

from paxos.objects._machine.machine import Objects
from paxos.state_machine import CommandError

JOBS = "jobs", "queue"


@pytest.fixture
def objects() -> Objects:
    machine = Objects()
    machine.active_version = Objects.version
    return machine


def test_a_sliding_window_weighs_the_previous_one(objects: Objects) -> None:
    assert objects.hit_sliding("w", "dict", (b"0", b"1"), 0.5, 5, [5], 2000) == [True]
    verdicts = objects.hit_sliding("w", "dict", (b"1", b"2"), 0.5, 5, [2, 2, 1, 1], 2000)
    assert verdicts == [True, False, True, False]


def test_a_hit_leaves_a_moving_window_after_its_length(objects: Objects) -> None:
    times = 0, 999_999, 1_000_000
    verdicts = [objects.hit_moving("m", "dict", b"k", now, 1, [1], 1000) for now in times]
    assert verdicts == [[True], [False], [True]]


def test_delays_end_early_in_the_order_of_arrival(objects: Objects) -> None:
    for item, delay in [(b"a", 9000), (b"b", 1000), (b"c", 5000)]:
        objects.append_later(*JOBS, item, delay)
    objects.end_delays_early(*JOBS, 2)
    assert objects.waiting_counts([JOBS, ("missing", "queue")]) == [(2, 1), (0, 0)]
    assert [objects.pop_first(*JOBS) for _ in range(3)] == [b"a", b"b", None]


def test_a_delay_that_ends_early_leaves_no_timer(objects: Objects) -> None:
    objects.append_later(*JOBS, b"a", 1000)
    objects.end_delays_early(*JOBS, 5)
    assert not objects.starting
    assert not objects.deadlines


def test_each_command_checks_the_declared_type(objects: Objects) -> None:
    objects.append(*JOBS, b"a")
    for call in [
        lambda: objects.hit_sliding("jobs", "dict", (b"0", b"1"), 0.5, 5, [1], 2000),
        lambda: objects.hit_moving("jobs", "dict", b"k", 0, 1, [1], 1000),
        lambda: objects.end_delays_early("jobs", "dict", 1),
    ]:
        with pytest.raises(CommandError, match="not a dict"):
            call()
