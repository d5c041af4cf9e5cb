"""One decision in each slot: votes, choices, and what is forgotten."""

from __future__ import annotations

from dataclasses import replace

import pytest

from log.by_hand import A1, A2, B1, B2, after, chosen, commands, hear, leading, new_log, said, vote
from log.log_world import SMALL
from paxos import NO_PROPOSAL, NOTHING_ACCEPTED, ConflictError, Nack, Proposal
from paxos.log.entries import NO_OP
from paxos.log.events import EntryChosen
from paxos.log.messages import AcceptedIn, AcceptIn, ChosenBelow, Decisions, Learn, PrepareFrom
from paxos.log.slots import vote_of

TEA = Proposal(B1, commands("tea"))


def test_an_acceptor_votes_in_the_slot_that_it_was_asked_about() -> None:
    step = hear(new_log(), "B", AcceptIn(2, TEA))
    assert said(step, AcceptedIn, to="B") == [AcceptedIn(2, B1)]
    assert step.node.durable.vote(2) == TEA
    assert step.node.durable.vote(1) is NOTHING_ACCEPTED


def test_accepting_in_one_slot_raises_the_promise_for_all_slots() -> None:
    log = after(new_log(), "B", AcceptIn(2, Proposal(B2, NO_OP)))
    assert said(hear(log, "A", AcceptIn(0, Proposal(A1, NO_OP))), Nack, to="A") == [Nack(A1, B2)]
    assert said(hear(log, "A", AcceptIn(3, Proposal(A1, NO_OP))), Nack) == [Nack(A1, B2)]


def test_a_second_value_under_one_id_in_one_slot_is_reported_as_corruption() -> None:
    with pytest.raises(ConflictError):
        hear(after(new_log(), "B", AcceptIn(0, TEA)), "B", AcceptIn(0, Proposal(B1, NO_OP)))


def test_one_ballot_may_have_different_values_in_different_slots() -> None:
    log = after(new_log(), "B", AcceptIn(0, TEA), AcceptIn(1, Proposal(B1, NO_OP)))
    assert log.durable.votes == (TEA, Proposal(B1, NO_OP))


def test_a_slot_is_chosen_once_a_quorum_has_voted_in_it() -> None:
    log = vote(leading().append(("tea",)).node, "A", 0).node
    step = vote(log, "C", 0)
    assert step.events == (EntryChosen(0, Proposal(A1, commands("tea"))),)
    assert step.node.chosen_below == 1


def test_votes_in_different_slots_are_not_combined() -> None:
    log = leading().append(("tea",)).node.append(("milk",)).node
    log = vote(log, "A", 0).node
    assert vote(log, "B", 1).node.chosen_below == 0


def test_a_chosen_slot_after_a_gap_waits_until_the_gap_is_filled() -> None:
    log = leading().append(("tea",)).node.append(("milk",)).node
    log = chosen(log, 1)
    assert log.chosen_below == 0
    events = vote(vote(log, "A", 0).node, "B", 0).events
    assert [event.slot for event in events if isinstance(event, EntryChosen)] == [0, 1]


def test_a_duplicate_vote_counts_once() -> None:
    log = leading().append(("tea",)).node
    assert vote(log, "B", 0, 0, 0).node.chosen_below == 0


@pytest.mark.parametrize("wrong", [AcceptedIn(7, A1), AcceptedIn(-1, A1), AcceptedIn(0, B1)])
def test_a_vote_for_an_unknown_proposal_changes_nothing(wrong: AcceptedIn) -> None:
    log = leading().append(("tea",)).node
    assert hear(log, "B", wrong).node is log


def test_a_vote_of_a_nonmember_does_not_count() -> None:
    log = leading().append(("tea",)).node
    assert vote(log, "X", 0).node is log
    assert vote(vote(log, "A", 0).node, "X", 0).node.chosen_below == 0


def test_an_accept_for_a_chosen_slot_is_answered_with_the_decision() -> None:
    log = chosen(leading().append(("tea",)).node, 0)
    step = hear(log, "C", AcceptIn(0, Proposal(B1, NO_OP)))
    assert said(step, Decisions, to="C") == [Decisions(0, (Proposal(A1, commands("tea")),), 1)]
    assert said(step, AcceptedIn) == []


def test_a_leader_sends_no_decision_to_itself() -> None:
    log = chosen(leading().append(("tea",)).node, 0)
    late = AcceptIn(0, Proposal(A1, commands("tea")))
    assert hear(log, "A", late).messages == ()


def test_an_accept_for_an_evicted_slot_is_answered_with_the_commit_index() -> None:
    log = chosen(leading().append(("tea",)).node, 0).persist_began().persist_ended().node
    assert log.slots.first == 1
    step = hear(log, "C", AcceptIn(0, Proposal(B2, NO_OP)))
    assert said(step, ChosenBelow, to="C") == [ChosenBelow(A1, 1)]
    assert said(hear(log.abandon(), "C", AcceptIn(0, Proposal(B2, NO_OP))), ChosenBelow) == [
        ChosenBelow(NO_PROPOSAL, 1)
    ]


def test_an_accept_too_far_ahead_triggers_a_catch_up_request() -> None:
    step = hear(new_log(), "B", AcceptIn(SMALL.reach, TEA))
    assert said(step, Learn, to="B") == [Learn(0)]
    assert step.node.slots == new_log().slots


def test_chosen_slots_are_evicted_only_after_a_later_persist_completes() -> None:
    log = leading().append(("tea",)).node.persist_began()
    log = chosen(log, 0).persist_ended().node
    assert log.slots.first == 0
    assert log.persist_began().persist_ended().node.slots.first == 1


def test_the_ballot_reported_for_a_slot_never_decreases() -> None:
    """A vote of its own under a later ID stays, though the decision is known under a lower one."""
    voted = after(new_log(), "A", AcceptIn(0, Proposal(A2, commands("tea"))))
    log = after(voted, "C", Decisions(0, (TEA,), 1))
    assert log.chosen_below == 1
    assert vote_of(log.slots.at(0)) == Proposal(A2, commands("tea"))


def test_a_decision_is_reported_in_place_of_an_older_vote() -> None:
    log = after(new_log(), "A", AcceptIn(0, Proposal(A1, NO_OP)))
    log = after(log, "C", Decisions(0, (Proposal(B2, commands("tea")),), 1))
    assert vote_of(log.slots.at(0)) == Proposal(B2, commands("tea"))


def test_a_slot_range_yields_only_the_slots_in_memory() -> None:
    none = new_log().slots
    slots = none.put(2, none.blank)
    assert (slots.first, slots.end) == (0, 3)
    assert [slot for slot, _ in slots.between(1, 9)] == [1, 2]
    assert [slot for slot, _ in slots.between(-5, -1)] == []
    assert slots.get(3) is None
    assert slots.forget(0) is slots
    assert slots.forget(2).first == 2
    assert slots.forget(9) == replace(none, first=9)


def test_a_leader_with_a_higher_promise_does_not_vote_for_its_own_proposal() -> None:
    step = after(leading(), "B", PrepareFrom(B2, 0)).append(("tea",))
    assert said(step, AcceptIn, to="C") == [AcceptIn(0, Proposal(A1, commands("tea")))]
    assert said(step, AcceptedIn) == []
    assert step.node.durable.vote(0) is NOTHING_ACCEPTED
