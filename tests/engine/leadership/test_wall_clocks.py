"""Which time a leader records, by its own clock and those of its peers."""

from itertools import product

import pytest

from paxos._engine.leadership.wall_clocks import MAX_PEERS, MAX_SKEW, WallClocks
from paxos._wire.peers import ClockReport

RIGHT = 2e9
AHEAD = RIGHT + 3600
BEHIND = RIGHT - 3600


def recorded(own, *peers, members="BCDE"):
    """The reports are a day old."""
    clocks = WallClocks(lambda: own)
    for name, time in zip("BCDE", peers, strict=False):
        clocks.record(name, WallClocks(lambda time=time: time - 86_400).report(), now=0)
    return clocks.time_to_record(members, recorded=RIGHT - 60, now=86_400)


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_the_time_is_right_if_half_of_the_clocks_are_and_the_leader_is_not_behind(size):
    for times in product([RIGHT, AHEAD, BEHIND], repeat=size):
        if 2 * times.count(RIGHT) >= size and times[0] != BEHIND:
            assert recorded(*times) == RIGHT, times


def test_a_small_skew_is_tolerated():
    assert recorded(RIGHT + 9, RIGHT, RIGHT) == RIGHT + 9


def test_only_members_count():
    assert recorded(RIGHT, BEHIND, BEHIND, members="") == RIGHT


@pytest.mark.parametrize("time", [0.0, -1.0, float("nan"), 1e300])
def test_an_impossible_report_is_ignored(time):
    clocks = WallClocks(lambda: RIGHT)
    for peer in "BC":
        clocks.record(peer, ClockReport(time), now=0)
    assert clocks.majority_time("BC", recorded=0, now=0) == RIGHT


def test_a_leader_whose_clock_is_behind_records_its_own_time():
    assert recorded(BEHIND, RIGHT, RIGHT) == BEHIND


@pytest.mark.parametrize(("lead", "time"), [(MAX_SKEW, RIGHT), (MAX_SKEW + 1, AHEAD)])
def test_the_earlier_of_two_clocks_counts_unless_the_log_is_far_ahead_of_it(lead, time):
    clocks = WallClocks(lambda: AHEAD)
    clocks.record("B", WallClocks(lambda: RIGHT).report(), now=0)
    assert clocks.majority_time("B", recorded=RIGHT + lead, now=0) == time


def test_a_report_ages_from_its_arrival():
    clocks = WallClocks(lambda: AHEAD)
    clocks.record("B", WallClocks(lambda: RIGHT).report(), now=100)
    assert clocks.majority_time("B", recorded=0, now=130) == RIGHT + 30


def test_an_impossible_report_replaces_the_earlier_one():
    clocks = WallClocks(lambda: RIGHT)
    for time in BEHIND, 0:
        clocks.record("B", WallClocks(lambda time=time: time).report(), now=0)
    assert clocks.majority_time("B", recorded=0, now=0) == RIGHT


def test_only_the_peers_that_have_reported_last_are_remembered():
    clocks = WallClocks(lambda: RIGHT)
    for peer in "B", "C", "B", *map(str, range(MAX_PEERS - 1)):
        clocks.record(peer, WallClocks(lambda: BEHIND).report(), now=0)
    assert [clocks.majority_time(peer, recorded=0, now=0) for peer in "BC"] == [BEHIND, RIGHT]
