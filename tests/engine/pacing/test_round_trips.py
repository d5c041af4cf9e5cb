"""`RoundTrips`: the election timeout follows the peers that a node waits for."""

import pytest
from msgspec.structs import replace

from paxos import ProposalID, Quorums, Timing
from paxos._engine.pacing.round_trips import HALF_LIFE, RoundTrips
from paxos.heartbeat import Heartbeats, Leader, Stance

WINDOW = Timing().window
STARTED = Heartbeats.begin("A", Quorums.majority("ABC"), Timing(), 0.0)
LEADER = replace(STARTED, stance=Stance.LEADING)
FOLLOWER_OF_B = replace(STARTED, followed=Leader(ProposalID(1, "B"), since=0.0, until=100.0))


def timeout_after(heartbeats, *phases):
    """Each phase lasts three seconds, and gives the round trip to each peer that answers."""
    round_trips = RoundTrips()
    for tick in range(60 * len(phases)):
        now = 10 + tick / 20
        for peer, seconds in phases[tick // 60].items():
            change = round_trips.observe(heartbeats, peer, now - seconds, now)
            if change is not None:
                heartbeats = replace(heartbeats, link_lag=change.seconds)
    return heartbeats.timeout


@pytest.mark.parametrize(
    ("round_trip", "timeout"), [(0.001, WINDOW), (0.09, WINDOW), (0.4, 1.2), (5.0, 10 * WINDOW)]
)
@pytest.mark.parametrize("node", [STARTED, LEADER, FOLLOWER_OF_B], ids=["new", "leads", "follows"])
def test_the_timeout_is_three_round_trips_within_its_bounds(node, round_trip, timeout):
    assert timeout_after(node, {"B": round_trip, "C": round_trip}) == pytest.approx(timeout)


@pytest.mark.parametrize("node", [LEADER, FOLLOWER_OF_B], ids=["leads", "follows"])
def test_a_distant_minority_does_not_extend_the_timeout(node):
    assert timeout_after(node, {"B": 0.001, "C": 0.4}) == WINDOW


def test_a_distant_peer_counts_once_the_near_one_is_silent():
    assert timeout_after(LEADER, {"B": 0.001, "C": 0.4}, {"C": 0.4}) == pytest.approx(1.2)


def test_a_leader_waits_for_a_distant_follower_if_the_near_peer_only_acknowledges_probes():
    leader = LEADER.count({"A": 20.0, "B": 1.0, "C": 20.0})
    assert timeout_after(leader, {"B": 0.001, "C": 0.4}) == pytest.approx(1.2)


def test_the_timeout_returns_to_the_window_after_a_slow_period():
    assert timeout_after(LEADER, {"B": 5.0}, {"B": 0.001}) == WINDOW


def test_a_follower_stops_waiting_longer_for_a_leader_that_has_disconnected():
    round_trips = RoundTrips()
    change = round_trips.observe(FOLLOWER_OF_B, "B", 0.0, 1.0)
    slow = FOLLOWER_OF_B.with_link_lag(change.seconds)
    assert round_trips.forget(slow, "B").seconds == 0


@pytest.mark.parametrize(("peer", "sent_at"), [("A", 0.0), ("stranger", 0.0), ("B", 9.0)])
def test_only_a_members_reply_to_this_run_is_measured(peer, sent_at):
    round_trips = RoundTrips()
    assert round_trips.observe(LEADER, peer, sent_at, 1.0) is None
    assert round_trips.latest == {}


def test_the_latest_round_trip_is_reported_for_each_connected_member():
    round_trips = RoundTrips()
    for peer, sent_at in ("B", 0.5), ("B", 0.75), ("C", 1.0):
        round_trips.observe(LEADER, peer, sent_at, 1.0)
    assert round_trips.latest == {"B": 0.25, "C": 0.0}
    round_trips.forget(LEADER, "C")
    round_trips.forget(LEADER, "never connected")
    assert round_trips.latest == {"B": 0.25}


@pytest.mark.parametrize(("half_lives", "peak"), [(1, 0.4), (2, 0.2)])
def test_a_slow_round_trip_loses_half_its_weight_in_each_half_life(half_lives, peak):
    round_trips = RoundTrips()
    round_trips.observe(LEADER, "B", 9.2, 10.0)
    now = 10.0 + half_lives * HALF_LIFE
    change = round_trips.observe(LEADER, "B", now, now)
    assert WINDOW + change.seconds == pytest.approx(3 * peak)


def test_a_follower_waits_for_its_leader_however_near_the_others_are():
    assert timeout_after(FOLLOWER_OF_B, {"B": 0.4, "C": 0.001}) == pytest.approx(1.2)


@pytest.mark.parametrize(
    ("node", "phase1", "phase2", "timeout"),
    [(STARTED, 3, 1, 1.2), (LEADER, 3, 1, WINDOW), (STARTED, 1, 3, 1.2), (LEADER, 1, 3, 1.2)],
)
def test_a_candidate_waits_for_both_quorums_and_a_leader_for_the_second(
    node, phase1, phase2, timeout
):
    node = replace(node, quorums=Quorums.flexible("ABC", phase1=phase1, phase2=phase2))
    assert timeout_after(node, {"B": 0.001, "C": 0.4}) == pytest.approx(timeout)


def test_an_unchanged_timeout_is_not_reported_again():
    round_trips = RoundTrips()
    slow = LEADER.with_link_lag(round_trips.observe(LEADER, "B", 0.5, 1.0).seconds)
    assert round_trips.observe(slow, "B", 1.5, 2.0) is None
