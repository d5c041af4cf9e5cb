"""Who leads, as one node sees it: `Heartbeats`, one fact at a time. Times are in seconds."""

from __future__ import annotations

from dataclasses import replace

import pytest

from core.cluster import A1, A2, B1, B2, C1, C2
from paxos import NO_PROPOSAL, ProposalID, Quorums, Timing
from paxos.heartbeat import NEVER, NOBODY, Heartbeats, Reaction, Stance
from paxos.messages import Heartbeat, HeartbeatAnswer

INTERVAL, WINDOW = 1.0, 6.0
TIMING = Timing(interval=INTERVAL, window=WINDOW, backoff=0.5)
ABC = Quorums.majority("ABC")
START = 100.0


def begun(quorums: Quorums = ABC) -> Heartbeats:
    """A, just started."""
    return Heartbeats.begin("A", quorums, TIMING, START)


def asking(quorums: Quorums = ABC) -> tuple[Heartbeats, float]:
    """A, in its first round of asking, and when that began."""
    idle = begun(quorums)
    return idle.tick(idle.deadline).heartbeats, idle.deadline


def says(
    state: Heartbeats, sender: str, follows: ProposalID, began: float, now: float | None = None
) -> Reaction:
    """What an answer to the round of `began` does. It arrives at once unless `now` is given."""
    arrival = began if now is None else now
    return state.receive_answer(sender, HeartbeatAnswer(follows, began), arrival)


def challenging() -> tuple[Heartbeats, float]:
    """A, challenging with 1.A, and since when."""
    state, now = asking()
    state = says(state, "A", NO_PROPOSAL, now).heartbeats
    state = says(state, "B", NO_PROPOSAL, now).heartbeats
    return replace(state, ballot=A1), now


def leading() -> tuple[Heartbeats, float]:
    """A, leading with 1.A, and since when."""
    state, now = challenging()
    return state.lead(now).heartbeats, now


def following() -> tuple[Heartbeats, float]:
    """A, following 1.B, and when it last learned of it."""
    return hears(begun(), B1, START).heartbeats, START


def hears(
    state: Heartbeats, leader: ProposalID, now: float, promised: ProposalID = NO_PROPOSAL
) -> Reaction:
    """What a round of this leader does, or for `NO_PROPOSAL`, of one who would like to lead."""
    return state.receive_heartbeat(Heartbeat(leader, 7.0), promised, now)


def followed_in_each_round(state: Heartbeats, now: float, until: float) -> Heartbeats:
    """A leader whom A and B answer at once, in each round until then."""
    while now < until:
        now = min(state.deadline, until)
        state = state.tick(now).heartbeats
        state = says(state, "A", A1, now).heartbeats
        state = says(state, "B", A1, now).heartbeats
    return state


# At the start.


def test_a_new_node_has_no_leader() -> None:
    assert begun().follows(START) == NO_PROPOSAL


def test_a_new_node_waits_one_window_plus_jitter_for_a_leader() -> None:
    assert begun().deadline == START + WINDOW + TIMING.delay("A", 0)


def test_a_tick_before_the_deadline_does_nothing() -> None:
    assert begun().tick(begun().deadline - 0.01) == Reaction(begun())


def test_a_node_without_a_leader_sends_a_prevote_before_campaigning() -> None:
    idle = begun()
    beat = idle.tick(idle.deadline)
    assert beat.to_members == Heartbeat(NO_PROPOSAL, idle.deadline)
    assert (beat.heartbeats.stance, beat.challenge) == (Stance.ASKING, False)


# Asking.


def test_a_prevote_is_repeated_after_each_interval() -> None:
    state, now = asking()
    assert state.deadline == now + INTERVAL
    beat = state.tick(now + INTERVAL)
    assert (beat.to_members, beat.send_again) == (Heartbeat(NO_PROPOSAL, now + INTERVAL), False)


def test_a_node_campaigns_once_a_phase_1_quorum_grants_its_prevote() -> None:
    state, now = asking()
    first = says(state, "B", NO_PROPOSAL, now)
    second = says(first.heartbeats, "C", NO_PROPOSAL, now)
    assert (first.challenge, second.challenge) == (False, True)
    assert second.heartbeats.stance is Stance.CHALLENGING


def test_a_successful_prevote_starts_only_one_campaign() -> None:
    state, now = challenging()
    assert says(state, "C", NO_PROPOSAL, now) == Reaction(state)


def test_duplicate_prevotes_do_not_form_a_quorum() -> None:
    state, now = asking()
    state = says(state, "B", NO_PROPOSAL, now).heartbeats
    assert not says(state, "B", NO_PROPOSAL, now).challenge


def test_a_prevote_from_a_nonmember_does_not_count() -> None:
    state, now = asking()
    assert says(state, "X", NO_PROPOSAL, now) == Reaction(state)


def test_a_member_with_a_live_leader_does_not_grant_a_prevote() -> None:
    state, now = asking()
    state = says(state, "B", NO_PROPOSAL, now).heartbeats
    assert not says(state, "C", B1, now).challenge


def test_a_member_withdraws_its_prevote_when_it_finds_a_leader() -> None:
    state, now = asking()
    state = says(state, "B", NO_PROPOSAL, now).heartbeats
    state = says(state, "B", C1, now).heartbeats
    assert not says(state, "A", NO_PROPOSAL, now).challenge


def test_a_prevote_expires_one_window_after_its_round_began() -> None:
    state, now = asking()
    state = says(state, "B", NO_PROPOSAL, now, now + WINDOW - 0.1).heartbeats
    just_now = now + WINDOW
    assert not says(state, "C", NO_PROPOSAL, just_now).challenge
    assert says(state, "C", NO_PROPOSAL, just_now - 0.1).challenge


@pytest.mark.parametrize("began", [-WINDOW, 0.01, float("nan"), NEVER, -NEVER])
def test_a_reply_to_an_expired_or_future_round_is_ignored(began: float) -> None:
    state, now = asking()
    assert says(state, "B", NO_PROPOSAL, now + began, now) == Reaction(state)


def test_a_prevote_uses_the_configured_phase_1_quorum() -> None:
    state, now = asking(Quorums.weighted({"A": 1, "B": 3, "C": 1}))
    assert says(state, "B", NO_PROPOSAL, now).challenge


def test_a_phase_2_quorum_of_prevotes_is_not_enough_if_phase_1_needs_more() -> None:
    state, now = asking(Quorums.flexible("ABC", phase1=3, phase2=1))
    for member in "AB":
        state = says(state, member, NO_PROPOSAL, now).heartbeats
    assert state.stance is Stance.ASKING
    assert says(state, "C", NO_PROPOSAL, now).challenge


def test_a_node_in_prevote_follows_a_leader_that_appears() -> None:
    state, now = asking()
    state = hears(state, B1, now).heartbeats
    assert (state.stance, state.follows(now)) == (Stance.FOLLOWING, B1)


def test_a_node_in_prevote_backs_off_when_another_starts_a_ballot() -> None:
    state, now = asking()
    state = state.receive_prepare(B1, now)
    assert state.stance is Stance.FOLLOWING
    assert state.deadline == now + WINDOW + TIMING.delay("A", 0)


def test_a_node_with_a_proposal_starts_a_prevote_immediately() -> None:
    beat = begun().ask(START)
    assert (beat.heartbeats.stance, beat.to_members) == (
        Stance.ASKING,
        Heartbeat(NO_PROPOSAL, START),
    )


def test_a_node_with_a_live_leader_starts_no_prevote() -> None:
    state, now = following()
    assert state.ask(now + WINDOW - 0.1) == Reaction(state)


def test_no_second_prevote_starts_during_a_prevote_campaign_or_leadership() -> None:
    for state, now in (asking(), challenging(), leading()):
        assert state.ask(now) == Reaction(state)


def test_a_prevote_quorum_is_used_only_once() -> None:
    """Neither by the ballot after the one that it was given for, nor after another leader."""
    state, now = asking()
    state = says(state, "B", NO_PROPOSAL, now).heartbeats
    assert hears(state, B1, now).heartbeats.answers == ()
    assert says(state, "A", NO_PROPOSAL, now).heartbeats.answers == ()


def test_a_node_with_a_hung_disk_starts_no_prevote() -> None:
    hung = begun().persist_began(START)
    beat = hung.ask(START + WINDOW)
    assert (beat.heartbeats.stance, beat.to_members) == (Stance.FOLLOWING, None)


def test_a_node_whose_disk_hangs_tries_again_a_window_later() -> None:
    hung = begun().persist_began(START).tick(begun().deadline).heartbeats
    assert hung.deadline == begun().deadline + WINDOW
    asks = hung.persist_ended().tick(hung.deadline)
    assert asks.heartbeats.stance is Stance.ASKING


# Challenging.


def test_a_candidate_retransmits_each_interval_without_a_new_prevote() -> None:
    state, now = challenging()
    assert state.deadline == now + INTERVAL
    beat = state.tick(now + INTERVAL)
    assert (beat.send_again, beat.to_members) == (True, None)


def test_a_campaign_ends_if_no_quorum_promises_within_a_window() -> None:
    state, now = challenging()
    assert state.tick(now + WINDOW - 0.1).ended is None
    assert state.tick(now + WINDOW).ended == "no quorum promises"


def test_the_backoff_grows_after_each_failed_campaign() -> None:
    state, now = challenging()
    for attempt in (1, 2, 3):
        state = state.end_ballot("for a test", now).heartbeats
        assert state.stance is Stance.FOLLOWING
        assert state.deadline == now + TIMING.delay("A", attempt)


def test_following_a_leader_resets_the_backoff() -> None:
    state, now = challenging()
    state = hears(state.end_ballot("for a test", now).heartbeats, B1, now).heartbeats
    assert state.attempt == 0


def test_becoming_leader_resets_the_backoff() -> None:
    state, now = challenging()
    state = state.end_ballot("for a test", now).heartbeats
    assert replace(state, ballot=A2).lead(now).heartbeats.attempt == 0


def test_a_candidate_does_not_back_off_when_another_starts_a_ballot() -> None:
    """One of the two will win; if both held back, none would."""
    state, now = challenging()
    assert state.receive_prepare(B1, now) == state


def test_a_candidate_yields_to_a_leader_with_a_higher_ballot() -> None:
    state, now = challenging()
    beat = hears(state, B1, now, promised=B1)
    assert beat.ended == "another node leads under a higher ID"
    assert (beat.heartbeats.follows(now), beat.heartbeats.ballot) == (B1, NO_PROPOSAL)


def test_a_candidate_does_not_follow_a_leader_below_its_own_promise() -> None:
    state, now = challenging()
    assert hears(state, A1, now, promised=B2).heartbeats == state


def test_a_candidate_does_not_follow_a_leader_below_its_own_ballot() -> None:
    """Else its Prepare, once on disk, ends the leader's ballot as well, and neither is left."""
    state, now = challenging()
    state = replace(state, ballot=A2)  # and its acceptor has not learned of that yet
    assert hears(state, B1, now, promised=B1).heartbeats == state


# Leading.


def test_a_new_leader_sends_a_heartbeat_immediately() -> None:
    state, now = challenging()
    beat = state.lead(now)
    assert (beat.to_members, beat.send_again) == (Heartbeat(A1, now), False)
    assert (beat.heartbeats.stance, beat.heartbeats.follows(now)) == (Stance.LEADING, A1)


def test_only_the_leader_state_reports_leadership() -> None:
    assert leading()[0].leads
    assert not any(state.leads for state, _ in (asking(), challenging(), following()))


def test_a_leader_sends_heartbeats_and_retransmits_in_each_round() -> None:
    state, now = leading()
    assert state.deadline == now + INTERVAL
    beat = state.tick(now + INTERVAL)
    assert (beat.to_members, beat.send_again) == (Heartbeat(A1, now + INTERVAL), True)


def test_a_leader_with_a_quorum_of_followers_keeps_leading() -> None:
    state, now = leading()
    state = followed_in_each_round(state, now, now + 50 * WINDOW)
    assert (state.stance, state.follows(now + 50 * WINDOW)) == (Stance.LEADING, A1)


def test_a_leader_without_followers_steps_down_after_a_window() -> None:
    state, now = leading()
    assert state.tick(now + WINDOW - 0.1).ended is None
    beat = state.tick(now + WINDOW)
    assert (beat.ended, beat.heartbeats.stance) == ("no quorum follows it", Stance.FOLLOWING)


def test_a_leaders_deadline_is_when_its_quorum_expires() -> None:
    state, now = leading()
    late_round = state.tick(now + WINDOW - 0.1).heartbeats
    assert late_round.deadline == now + WINDOW


def test_a_leader_steps_down_one_window_after_its_last_quorum_round() -> None:
    state, now = leading()
    last = now + 10 * INTERVAL
    state = followed_in_each_round(state, now, last)
    assert state.tick(last + WINDOW - 0.1).ended is None
    assert state.tick(last + WINDOW).ended == "no quorum follows it"


def test_a_late_reply_does_not_extend_leadership_further() -> None:
    state, now = leading()
    for member in "AB":
        state = says(state, member, A1, now + 1, now + WINDOW).heartbeats
    assert state.tick(now + 1 + WINDOW).ended == "no quorum follows it"


def test_a_duplicate_reply_counts_once() -> None:
    state, now = leading()
    for arrival in (1.0, 2.0, 3.0, WINDOW, WINDOW + 0.9):
        for member in "AB":
            state = says(state, member, A1, now + 1, now + arrival).heartbeats
    assert state.tick(now + 1 + WINDOW).ended == "no quorum follows it"


def test_a_reordered_older_reply_does_not_undo_a_newer_one() -> None:
    state, now = leading()
    for began in (3.0, 1.0):
        for member in "AB":
            state = says(state, member, A1, now + began, now + 4).heartbeats
    assert state.tick(now + 1 + WINDOW).ended is None


@pytest.mark.parametrize("follows", [NO_PROPOSAL, B1, A2])
def test_a_follower_of_another_ballot_does_not_count_for_a_leader(follows: ProposalID) -> None:
    state, now = leading()
    for member in "ABC":
        state = says(state, member, follows, now + 3).heartbeats
    assert state.tick(now + WINDOW).ended == "no quorum follows it"


def test_a_former_follower_counts_until_its_last_reply_expires() -> None:
    state, now = leading()
    for member in "AB":
        state = says(state, member, A1, now + 1).heartbeats
    state = says(state, "B", C1, now + 2).heartbeats
    assert state.tick(now + 1 + WINDOW - 0.1).ended is None
    assert state.tick(now + 1 + WINDOW).ended == "no quorum follows it"


def test_a_nonmember_does_not_count_toward_a_leaders_quorum() -> None:
    state, now = leading()
    state = says(says(state, "A", A1, now + 3).heartbeats, "X", A1, now + 3).heartbeats
    assert state.tick(now + WINDOW).ended == "no quorum follows it"


def test_a_leader_needs_a_phase_2_quorum() -> None:
    quorums = Quorums.flexible("ABC", phase1=3, phase2=1)
    state = replace(begun(quorums), ballot=A1).lead(START).heartbeats
    state = says(state, "C", A1, START + 3).heartbeats
    assert state.tick(START + WINDOW).ended is None
    assert state.tick(START + 3 + WINDOW).ended == "no quorum follows it"


def test_a_leader_that_cannot_persist_within_a_window_steps_down() -> None:
    state, now = leading()
    state = followed_in_each_round(state.persist_began(now), now, now + WINDOW - 0.1)
    assert (state.stance, state.deadline) == (Stance.LEADING, now + WINDOW)
    assert state.tick(now + WINDOW).ended == "its disk takes too long"


def test_a_timely_persist_does_not_end_leadership() -> None:
    state, now = leading()
    state = followed_in_each_round(state.persist_began(now), now, now + WINDOW - 0.1)
    state = followed_in_each_round(state.persist_ended(), now + WINDOW - 0.1, now + 3 * WINDOW)
    assert state.stance is Stance.LEADING


def test_a_leader_yields_to_a_leader_with_a_higher_ballot() -> None:
    state, now = leading()
    beat = hears(state, B1, now, promised=B1)
    assert beat.ended == "another node leads under a higher ID"
    assert beat.answer == HeartbeatAnswer(B1, 7.0)


def test_a_leader_does_not_yield_to_a_leader_with_a_lower_ballot() -> None:
    state, now = leading()
    older = hears(state, ProposalID(1, "0"), now, promised=A1)
    assert older == Reaction(state, answer=HeartbeatAnswer(A1, 7.0))


def test_a_leader_follows_itself() -> None:
    state, now = leading()
    assert hears(state, A1, now, promised=A1) == Reaction(state, answer=HeartbeatAnswer(A1, 7.0))


def test_a_leader_with_a_higher_local_promise_does_not_count_itself() -> None:
    state, now = leading()
    assert hears(state, A1, now, promised=C2).answer == HeartbeatAnswer(NO_PROPOSAL, 7.0)


def test_a_leader_does_not_back_off_when_another_starts_a_ballot() -> None:
    state, now = leading()
    assert state.receive_prepare(B2, now) == state


def test_a_leader_answers_a_prevote_with_its_own_ballot() -> None:
    state, now = leading()
    assert hears(state, NO_PROPOSAL, now) == Reaction(state, answer=HeartbeatAnswer(A1, 7.0))


# Following.


def test_a_leader_is_followed_for_one_window_after_its_last_heartbeat() -> None:
    state, now = following()
    assert state.follows(now + WINDOW - 0.1) == B1
    assert state.follows(now + WINDOW) == NO_PROPOSAL


def test_a_followers_deadline_is_when_its_leader_times_out() -> None:
    state, now = following()
    assert state.deadline == now + WINDOW
    assert state.tick(now + WINDOW - 0.1) == Reaction(state)
    assert state.tick(now + WINDOW).heartbeats.followed == NOBODY


def test_a_follower_starts_a_prevote_shortly_after_its_leader_times_out() -> None:
    state, now = following()
    state = state.tick(now + WINDOW).heartbeats
    assert state.stance is Stance.FOLLOWING
    assert state.deadline == now + WINDOW + TIMING.delay("A", 0)
    assert state.tick(state.deadline).heartbeats.stance is Stance.ASKING


def test_a_follower_that_wakes_late_starts_a_prevote_immediately() -> None:
    state, now = following()
    assert state.tick(now + 9 * WINDOW).heartbeats.stance is Stance.ASKING


def test_each_heartbeat_round_resets_the_follower_timeout() -> None:
    state, now = following()
    state = state.receive_heartbeat(Heartbeat(B1, 8.0), NO_PROPOSAL, now + 5).heartbeats
    assert state.follows(now + 5 + WINDOW - 0.1) == B1


def test_a_duplicate_heartbeat_does_not_reset_the_timeout() -> None:
    """A network may repeat the heartbeats of a dead leader forever."""
    state, now = following()
    again = state.heard
    assert state.receive_heartbeat(again, NO_PROPOSAL, now + 5).heartbeats == state


def test_a_follower_switches_to_a_leader_with_a_higher_ballot() -> None:
    state, now = following()
    beat = hears(state, C1, now)
    assert (beat.heartbeats.follows(now), beat.ended) == (C1, None)


def test_a_follower_tells_a_stale_leader_about_the_higher_ballot() -> None:
    state, now = following()
    assert hears(state, A1, now) == Reaction(state, answer=HeartbeatAnswer(B1, 7.0))


def test_a_leader_below_the_promised_ballot_is_not_followed() -> None:
    assert hears(begun(), B1, START, promised=C1) == Reaction(
        begun(), answer=HeartbeatAnswer(NO_PROPOSAL, 7.0)
    )


def test_a_follower_drops_its_leader_after_promising_a_higher_ballot() -> None:
    state, now = following()
    beat = hears(state, B1, now + 5, promised=C1)
    assert beat.answer == HeartbeatAnswer(NO_PROPOSAL, 7.0)
    assert beat.heartbeats.follows(now + WINDOW) == NO_PROPOSAL


def test_a_prevote_reply_names_the_current_leader() -> None:
    state, now = following()
    assert hears(state, NO_PROPOSAL, now + WINDOW - 0.1).answer == HeartbeatAnswer(B1, 7.0)


def test_a_prevote_reply_names_no_leader_after_the_leader_times_out() -> None:
    state, now = following()
    assert hears(state, NO_PROPOSAL, now + WINDOW).answer == HeartbeatAnswer(NO_PROPOSAL, 7.0)


@pytest.mark.parametrize("leader", [NO_PROPOSAL, B1], ids=["asker", "leader"])
def test_a_node_with_a_hung_disk_does_not_reply(leader: ProposalID) -> None:
    hung = begun().persist_began(START)
    assert hears(hung, leader, START + WINDOW - 0.1).answer is not None
    assert hears(hung, leader, START + WINDOW) == Reaction(hung)


def test_a_node_answers_again_once_its_disk_has_caught_up() -> None:
    caught_up = begun().persist_began(START).persist_ended()
    assert hears(caught_up, B1, START + 2 * WINDOW).answer == HeartbeatAnswer(B1, 7.0)


def test_a_node_backs_off_one_window_plus_jitter_for_another_nodes_ballot() -> None:
    now = begun().deadline - 0.1
    held = begun().receive_prepare(B1, now)
    assert held.deadline == now + WINDOW + TIMING.delay("A", 0)


def test_another_nodes_ballot_never_shortens_the_backoff() -> None:
    state = begun()
    for _ in range(20):
        state = state.end_ballot("for a test", START).heartbeats
        assert state.receive_prepare(B1, START).deadline >= state.deadline


def test_a_node_does_not_back_off_for_its_own_ballot() -> None:
    assert begun().receive_prepare(A1, START + 1) == begun()


def test_replies_count_only_during_a_prevote_or_leadership() -> None:
    for state, now in ((begun(), START), following(), challenging()):
        assert says(state, "B", NO_PROPOSAL, now) == Reaction(state)


def test_a_node_does_not_follow_a_ballot_that_it_has_ended_itself() -> None:
    """What it said to itself as leader may still be on the way when it stops leading."""
    state, now = leading()
    ended = state.end_ballot("a quorum refuses it", now + 1).heartbeats
    assert hears(ended, A1, now + 1, promised=A1).heartbeats.follows(now + 1) == NO_PROPOSAL


def test_a_leadership_transfer_skips_the_prevote() -> None:
    state, now = following()
    assert state.leader == B1
    reaction = state.take_over(now)
    assert reaction.challenge
    assert reaction.to_members is None
    assert reaction.heartbeats.stance is Stance.CHALLENGING
    assert reaction.heartbeats.leader == NO_PROPOSAL


def test_a_leader_ignores_a_takeover_request() -> None:
    state, now = leading()
    assert state.take_over(now) == Reaction(state)


def test_a_node_that_cannot_persist_ignores_a_takeover_request() -> None:
    state, now = following()
    state = state.persist_began(now - WINDOW)
    assert state.take_over(now) == Reaction(state)
