"""`Stats`: what a node counts and times."""

import pytest

from engine.pacing.test_round_trips import FOLLOWER_OF_B
from paxos import ProposalID
from paxos._engine.reports.stats import Stats
from paxos.log.entries import NO_OP, Commands
from paxos.log.messages import ChosenBelow
from paxos.messages import HeartbeatAnswer

BALLOT_OF_B = FOLLOWER_OF_B.followed.ballot


def test_the_counters_accumulate_from_zero():
    stats = Stats(1.0)
    assert (stats.leaders, stats.commands, stats.saves.count) == (0, 0, 0)
    for entry in Commands((b"a", b"b")), NO_OP, Commands((b"c",)):
        stats.chosen(entry, 1.0)
    stats.saves.add(0.375)
    stats.saves.add(0.5)
    assert (stats.commands, stats.saves.count, stats.saves.total) == (3, 2, 0.875)


@pytest.mark.parametrize(("sent_at", "round_trip"), [(9.75, 0.25), (99.0, 0.0)])
def test_the_answer_to_a_heartbeat_gives_a_round_trip_that_is_never_negative(sent_at, round_trip):
    stats = Stats(1.0)
    stats.observe(HeartbeatAnswer(BALLOT_OF_B, sent_at), FOLLOWER_OF_B, 10.0)
    assert (stats.heartbeats.count, stats.heartbeats.total) == (1, round_trip)


def test_only_the_followed_leader_reports_the_progress_of_the_log():
    stats = Stats(1.0)
    stats.observe(ChosenBelow(BALLOT_OF_B, 5), FOLLOWER_OF_B, 10.0)
    stats.observe(ChosenBelow(ProposalID(1, "C"), 9), FOLLOWER_OF_B, 10.5)
    assert stats.reports.chosen_below == 5
    assert (stats.reports.is_fresh(10.5), stats.reports.is_fresh(11.0)) == (True, False)
