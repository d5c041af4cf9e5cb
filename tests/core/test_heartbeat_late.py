"""What comes too late, and what is said to those who ask: unit facts about `Heartbeats`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from paxos import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    DurableState,
    Envelope,
    HeartbeatNode,
    Identity,
    Machine,
    MisuseError,
    Node,
    Prepare,
    Promise,
    ProposalID,
    Propose,
    Quorums,
    Request,
    Tick,
    Timing,
)
from paxos.heartbeat import NOBODY, Heartbeats, Stance
from paxos.messages import Heartbeat, HeartbeatAnswer
from paxos.timing import MAX_CHALLENGE_WINDOWS

QUORUMS = Quorums.majority("ABC")
TIMING = Timing(interval=1.0, window=6.0, backoff=1.0)
WINDOW = TIMING.window
NOW = 100.0
A1, A2, B1, C2 = ProposalID(1, "A"), ProposalID(2, "A"), ProposalID(1, "B"), ProposalID(2, "C")


def following(now: float = NOW) -> Heartbeats:
    state = Heartbeats.begin("A", QUORUMS, TIMING, now)
    return state.receive_heartbeat(Heartbeat(B1, 1.0), NO_PROPOSAL, now).heartbeats


def challenging() -> Heartbeats:
    state = Heartbeats.begin("A", QUORUMS, TIMING, NOW).ask(NOW).heartbeats
    for member in "BC":
        state = state.receive_answer(member, HeartbeatAnswer(NO_PROPOSAL, NOW), NOW).heartbeats
    return replace(state, ballot=A1)


def test_a_pre_vote_ignores_replies_to_earlier_heartbeats() -> None:
    leader = challenging().lead(NOW).heartbeats
    deposed = leader.end_ballot("a quorum refuses it", NOW).heartbeats
    state = deposed.ask(NOW + 1).heartbeats
    for member in "BC":
        state = state.receive_answer(member, HeartbeatAnswer(NO_PROPOSAL, NOW), NOW + 2).heartbeats
    assert state.stance is Stance.ASKING


def test_a_node_does_not_ignore_its_own_active_ballot() -> None:
    assert not challenging().ignores(A1, NOW)


def test_a_node_ignores_a_prepare_for_a_ballot_that_it_has_ended() -> None:
    assert challenging().ignores(ProposalID(0, "A"), NOW)
    assert challenging().end_ballot("lost", NOW).heartbeats.ignores(A1, NOW)


def test_a_higher_ballot_is_allowed_while_the_leader_is_new() -> None:
    assert not following().ignores(C2, NOW + WINDOW - 0.1)


def test_other_ballots_are_ignored_once_the_leader_is_established() -> None:
    state = following().receive_heartbeat(Heartbeat(B1, 2.0), NO_PROPOSAL, NOW + 3).heartbeats
    assert state.ignores(C2, NOW + WINDOW)


def test_an_established_leaders_own_prepare_is_not_ignored() -> None:
    state = following().receive_heartbeat(Heartbeat(B1, 2.0), NO_PROPOSAL, NOW + 3).heartbeats
    assert not state.ignores(B1, NOW + WINDOW)


def test_no_ballot_is_ignored_without_a_leader() -> None:
    assert not following().ignores(C2, NOW + WINDOW)  # nothing heard for a window
    assert not Heartbeats.begin("A", QUORUMS, TIMING, NOW).ignores(C2, NOW)


def test_a_leader_change_restarts_the_grace_period_for_other_ballots() -> None:
    state = following().receive_heartbeat(Heartbeat(C2, 9.0), NO_PROPOSAL, NOW + 5).heartbeats
    assert not state.ignores(ProposalID(3, "B"), NOW + WINDOW)
    assert state.ignores(ProposalID(3, "B"), NOW + 5 + WINDOW) is False  # silent since


def test_a_leader_is_established_after_one_window() -> None:
    state = challenging().lead(NOW).heartbeats
    assert not state.ignores(C2, NOW + WINDOW - 0.1)
    assert state.ignores(C2, NOW + WINDOW)


def test_an_older_heartbeat_round_does_not_extend_the_timeout() -> None:
    state = following().receive_heartbeat(Heartbeat(B1, 5.0), NO_PROPOSAL, NOW + 1).heartbeats
    assert state.followed.until == NOW + 1 + WINDOW
    assert state.receive_heartbeat(Heartbeat(B1, 4.0), NO_PROPOSAL, NOW + 5).heartbeats == state


def test_an_old_round_does_not_revive_a_timed_out_leader() -> None:
    """A network may hold back, or repeat, the heartbeats of a node that died long ago."""
    given_up = following().tick(NOW + WINDOW).heartbeats
    assert given_up.followed == NOBODY
    late = given_up.receive_heartbeat(Heartbeat(B1, 1.0), NO_PROPOSAL, NOW + WINDOW).heartbeats
    assert late == given_up


def test_a_new_round_revives_a_timed_out_leader() -> None:
    given_up = following().tick(NOW + WINDOW).heartbeats
    back = given_up.receive_heartbeat(Heartbeat(B1, 2.0), NO_PROPOSAL, NOW + WINDOW).heartbeats
    assert back.follows(NOW + WINDOW) == B1


@pytest.mark.parametrize("attempt", [0, 1, 3, MAX_CHALLENGE_WINDOWS, MAX_CHALLENGE_WINDOWS + 5])
def test_each_campaign_lasts_one_window_longer_than_the_last(attempt: int) -> None:
    state = Heartbeats.begin("A", QUORUMS, TIMING, NOW)
    for _ in range(attempt):
        state = state.end_ballot("lost", NOW).heartbeats
    state = state.ask(NOW).heartbeats
    for member in "BC":
        state = state.receive_answer(member, HeartbeatAnswer(NO_PROPOSAL, NOW), NOW).heartbeats
    assert state.stance is Stance.CHALLENGING
    assert state.waits_until == NOW + WINDOW * min(1 + attempt, MAX_CHALLENGE_WINDOWS)
    assert state.round_at == NOW + TIMING.interval


def test_winning_an_election_restarts_the_quorum_deadline() -> None:
    later = NOW + WINDOW / 2
    assert challenging().lead(later).heartbeats.waits_until == later + WINDOW


def test_a_ballot_that_has_ended_is_forgotten() -> None:
    assert challenging().end_ballot("lost", NOW).heartbeats.ballot == NO_PROPOSAL


def test_a_leader_below_the_current_leader_is_not_followed() -> None:
    state = following().receive_heartbeat(Heartbeat(C2, 2.0), NO_PROPOSAL, NOW).heartbeats
    beat = state.receive_heartbeat(Heartbeat(B1, 3.0), NO_PROPOSAL, NOW + 1)
    assert (beat.heartbeats, beat.answer) == (state, HeartbeatAnswer(C2, 3.0))


def test_a_node_whose_disk_hangs_during_a_prevote_does_not_campaign() -> None:
    state = Heartbeats.begin("A", QUORUMS, TIMING, NOW).ask(NOW).heartbeats
    state = state.persist_began(NOW - WINDOW)
    for member in "BC":
        beat = state.receive_answer(member, HeartbeatAnswer(NO_PROPOSAL, NOW), NOW)
        state = beat.heartbeats
        assert not beat.challenge
    assert state.stance is Stance.ASKING


# The node: who asks to lead and is told of a leader hands on its value.


def hear(node: HeartbeatNode[Any], sender: str, message: Any) -> Any:
    return node.step(Envelope(Identity("c", sender, "first"), "A", message), NOW)


def requests(step: Any) -> list[str]:
    return [each.recipient for each in step.messages if isinstance(each.message, Request)]


@pytest.fixture
def asking() -> HeartbeatNode[Any]:
    own = Identity("c", "A", "first")
    node = HeartbeatNode[Any].recover(own, QUORUMS, timing=TIMING, now=NOW)
    return node.step(Propose("value"), NOW).node


def test_a_node_forwards_its_value_to_the_peer_that_reports_a_leader(
    asking: HeartbeatNode[Any],
) -> None:
    assert requests(hear(asking, "C", HeartbeatAnswer(B1, NOW))) == ["C"]


def test_a_node_keeps_its_value_if_no_leader_is_reported(asking: HeartbeatNode[Any]) -> None:
    assert requests(hear(asking, "C", HeartbeatAnswer(NO_PROPOSAL, NOW))) == []


def test_a_node_forwards_no_value_after_its_prevote_ends(asking: HeartbeatNode[Any]) -> None:
    for member in "BC":
        asking = hear(asking, member, HeartbeatAnswer(NO_PROPOSAL, NOW)).node
    assert requests(hear(asking, "B", HeartbeatAnswer(B1, NOW))) == []


def test_a_value_is_forwarded_on_each_new_round_but_not_on_a_duplicate(
    asking: HeartbeatNode[Any],
) -> None:
    """A value may be large, and a network may repeat a heartbeat."""
    first = hear(asking, "B", Heartbeat(B1, 1.0))
    again = hear(first.node, "B", Heartbeat(B1, 1.0))
    newer = hear(again.node, "B", Heartbeat(B1, 2.0))
    assert [requests(step) for step in (first, again, newer)] == [["B", "C"], [], ["B", "C"]]


def test_a_value_is_not_forwarded_for_a_rejected_heartbeat(
    asking: HeartbeatNode[Any],
) -> None:
    following_c = hear(asking, "C", Heartbeat(C2, 1.0)).node
    assert requests(hear(following_c, "B", Heartbeat(B1, 5.0))) == []


def test_a_late_prepare_gets_no_promise_under_an_established_leader(
    asking: HeartbeatNode[Any],
) -> None:
    followed = hear(asking, "B", Heartbeat(B1, 1.0)).node
    late = Envelope(Identity("c", "C", "first"), "A", Prepare(C2))
    round2 = Envelope(Identity("c", "B", "first"), "A", Heartbeat(B1, 2.0))
    settled = followed.step(round2, NOW + WINDOW - 1).node
    step = settled.step(late, NOW + WINDOW)
    assert (step.messages, step.node.heartbeats) == ((), settled.heartbeats)
    assert followed.step(late, NOW + 1).node.durable.promised == C2


# And a few facts about nodes and machines.


def test_a_node_that_never_ran_has_no_ballot() -> None:
    node: Node[str] = Node.recover(Identity("c", "A", "first"), QUORUMS, DurableState())
    assert node.proposer.ballot == NO_PROPOSAL


def test_a_duplicate_promise_is_stored_once() -> None:
    node: Node[str] = Node.recover(Identity("c", "A", "first"), QUORUMS).propose("value").node
    promise: Envelope[Any] = Envelope(
        Identity("c", "B", "first"), "A", Promise(A1, NOTHING_ACCEPTED)
    )
    assert node.receive(promise).node.receive(promise).node.proposer.promised_by == ("B",)


def test_an_infinite_time_is_rejected() -> None:
    machine: Machine[Node[str], Any, str] = Machine(Node.recover(Identity("c", "A", "1"), QUORUMS))
    with pytest.raises(MisuseError, match="monotonic"):
        machine.receive(Tick(), float("inf"))


def test_a_prepare_for_an_already_accepted_ballot_gets_no_reply() -> None:
    from paxos import Accept, Proposal

    node: Node[str] = Node.recover(Identity("c", "A", "first"), QUORUMS)
    sender = Identity("c", "B", "first")
    node = node.receive(Envelope(sender, "A", Accept(Proposal(B1, "value")))).node
    assert node.receive(Envelope(sender, "A", Prepare(B1))).messages == ()
