"""`HeartbeatPace`: when a leader sends fewer heartbeats, and what that must not slow down."""

import pytest

from engine.service_cluster import COUNT, Cluster, add
from paxos import Timing
from paxos.log.messages import AcceptedIn, Confirmed
from paxos.messages import Heartbeat

DEFAULT = Timing()


def idle_cluster(timing=DEFAULT):
    """Return a cluster whose idle leader A has just sent a round of heartbeats."""
    cluster = Cluster(timing=timing, idle_pace=True).elect("A")
    cluster.run(timing.window)
    cluster.run(cluster["A"].deadline - cluster.now + 1e-9)
    return cluster


def latest_interval(cluster):
    """Return the seconds between the last two heartbeats to B."""
    to_b = [envelope.message for envelope in cluster.sent if envelope.recipient == "B"]
    *_, previous, latest = [message.round for message in to_b if isinstance(message, Heartbeat)]
    return round(latest - previous, 6)


@pytest.mark.parametrize(
    ("interval", "window", "idle_interval"),
    [(0.05, 0.3, 0.1), (0.02, 0.3, 0.04), (0.05, 0.21, 0.07), (0.05, 0.1, 0.05), (0.2, 3, 0.2)],
)
def test_an_idle_leader_doubles_its_interval_within_the_limits(interval, window, idle_interval):
    assert latest_interval(idle_cluster(Timing(interval, window))) == idle_interval


@pytest.mark.parametrize("call", [add(), COUNT], ids=["write", "read"])
def test_a_call_restores_the_interval_for_two_rounds(call):
    cluster = idle_cluster()
    cluster.call("A", call)
    for expected in (0.05, 0.05, 0.1):
        cluster.run(expected)
        assert latest_interval(cluster) == expected


@pytest.mark.parametrize("call", [add(), COUNT], ids=["write", "read"])
def test_an_unanswered_call_keeps_the_usual_interval(call):
    cluster = idle_cluster()
    cluster.lost = (AcceptedIn, Confirmed)
    assert cluster.call("A", call) is None
    cluster.run(DEFAULT.window)
    assert latest_interval(cluster) == DEFAULT.interval


def test_a_silent_member_restores_the_interval():
    cluster = idle_cluster()
    cluster.silent.add("C")
    cluster.run(DEFAULT.window)
    assert latest_interval(cluster) == DEFAULT.interval


def test_a_lost_round_causes_no_election():
    cluster = idle_cluster()
    cluster.silent.add("A")
    cluster.run(0.19)
    cluster.silent.clear()
    cluster.run(1)
    assert [cluster[name].stats.leaders for name in "ABC"] == [1, 1, 1]


def test_an_isolated_idle_leader_steps_down_within_the_election_timeout():
    cluster = idle_cluster()
    cluster.silent.add("A")
    cluster.run(DEFAULT.window)
    assert not cluster["A"].leads


def test_an_idle_leader_is_replaced_within_the_election_timeout_and_one_backoff():
    cluster = idle_cluster()
    cluster.silent.add("A")
    cluster.run(DEFAULT.window + min(DEFAULT.delay(name, 0) for name in "BC"))
    assert cluster["B"].leads or cluster["C"].leads
