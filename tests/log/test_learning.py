"""How those who missed something come to know it, and on whose word."""

from __future__ import annotations

import pytest

from log.by_hand import (
    A1,
    B1,
    B2,
    C1,
    after,
    chosen,
    commands,
    hear,
    leading,
    new_log,
    said,
    vote,
)
from log.log_world import SMALL, LogWorld
from paxos import ConflictError, Proposal
from paxos.log.entries import NO_OP, Limits
from paxos.log.events import EntriesWanted, EntryChosen
from paxos.log.log import Log
from paxos.log.messages import AcceptIn, ChosenBelow, Decisions, Learn

TEA, MILK = Proposal(B1, commands("tea")), Proposal(C1, commands("milk"))


def knowing(count: int) -> Log[str]:
    """A leader that knows so many slots, and remembers them."""
    log = leading()
    for slot in range(count):
        log = chosen(log.append((f"c{slot}",)).node, slot)
    return log


# On the leader's word.


def test_a_follower_that_voted_in_the_leaders_ballot_trusts_its_commit_index() -> None:
    step = hear(after(new_log(), "B", AcceptIn(0, TEA)), "B", ChosenBelow(B1, 1))
    assert step.events == (EntryChosen(0, TEA),)
    assert step.messages == ()


def test_a_follower_that_voted_in_another_ballot_fetches_the_entry() -> None:
    step = hear(after(new_log(), "B", AcceptIn(0, TEA)), "C", ChosenBelow(C1, 1))
    assert step.events == ()
    assert said(step, Learn, to="C") == [Learn(0)]


def test_a_commit_index_applies_only_up_to_the_first_missing_vote() -> None:
    log = after(new_log(), "B", AcceptIn(0, TEA), AcceptIn(2, TEA))
    step = hear(log, "B", ChosenBelow(B1, 3))
    assert step.events == (EntryChosen(0, TEA),)
    assert said(step, Learn, to="B") == [Learn(1)]
    assert len(hear(step.node, "B", Decisions(1, (TEA,), 3)).events) == 2


def test_a_leader_announces_chosen_slots_immediately() -> None:
    log = vote(leading().append(("tea",)).node, "A", 0).node
    step = vote(log, "B", 0)
    assert said(step, ChosenBelow, to="B") == said(step, ChosenBelow, to="C")
    assert said(step, ChosenBelow, to="C") == [ChosenBelow(A1, 1)]
    assert said(step, ChosenBelow, to="A") == []


def test_a_leader_repeats_its_commit_index_in_each_round() -> None:
    assert said(knowing(2).send_again(), ChosenBelow, to="C") == [ChosenBelow(A1, 2)]


def test_a_leader_that_learns_a_higher_ballots_decision_steps_down_silently() -> None:
    log = leading().append(("own",)).node
    step = hear(log, "B", Decisions(0, (Proposal(B2, commands("tea")),), 1))
    assert not step.node.leads
    assert said(step, ChosenBelow) == []


def test_a_leader_keeps_leading_after_learning_a_lower_ballots_decision() -> None:
    """What was chosen there is what it proposes itself (P2b)."""
    log = leading().append(("own",)).node
    lower = Proposal(A1._replace(number=0), commands("own"))
    step = hear(log, "B", Decisions(0, (lower,), 1))
    assert step.node.leads
    assert said(step, ChosenBelow, to="C") == [ChosenBelow(A1, 1)]


def test_a_leader_treats_slots_learned_beyond_its_proposals_as_closed() -> None:
    log = after(leading(), "B", Decisions(0, (Proposal(A1._replace(number=0), NO_OP),), 1))
    assert (log.leads, log.proposer.next_slot, log.proposer.open_weights) == (True, 1, ())


# By asking.


def test_decisions_are_accepted_from_any_sender() -> None:
    step = hear(new_log(), "C", Decisions(0, (TEA, MILK), 2))
    assert [event for event in step.events if isinstance(event, EntryChosen)] == [
        EntryChosen(0, TEA),
        EntryChosen(1, MILK),
    ]
    assert step.messages == ()


def test_a_partial_catch_up_reply_triggers_a_request_for_the_rest() -> None:
    assert said(hear(new_log(), "C", Decisions(0, (TEA,), 9)), Learn, to="C") == [Learn(1)]


def test_duplicate_decisions_change_nothing() -> None:
    log = after(new_log(), "C", Decisions(0, (TEA, MILK), 2))
    assert hear(log, "B", Decisions(0, (TEA, MILK), 2)).events == ()


def test_two_decisions_in_one_slot_are_reported_as_corruption() -> None:
    log = after(new_log(), "C", Decisions(1, (TEA,), 0))
    with pytest.raises(ConflictError):
        hear(log, "C", Decisions(1, (MILK,), 0))


def test_a_conflicting_vote_at_or_above_a_decision_is_reported_as_corruption() -> None:
    log = after(new_log(), "C", AcceptIn(0, MILK))
    with pytest.raises(ConflictError):
        hear(log, "B", Decisions(0, (TEA,), 1))


def test_only_one_catch_up_request_is_in_flight() -> None:
    log = new_log()
    first = hear(log, "B", ChosenBelow(B1, 3))
    assert len(said(first, Learn)) == 1
    second = hear(first.node, "C", ChosenBelow(B1, 4))
    assert said(second, Learn) == []
    third = hear(second.node, "B", Decisions(0, (TEA,), 3))
    assert len(said(third, Learn)) == 1


def test_a_catch_up_request_is_repeated_each_round() -> None:
    log = after(new_log(), "B", ChosenBelow(B1, 3)).send_again().node
    assert said(hear(log, "B", ChosenBelow(B1, 3)), Learn, to="B") == [Learn(0)]


def test_an_up_to_date_node_sends_no_catch_up_request() -> None:
    assert hear(new_log(), "B", ChosenBelow(B1, 0)).messages == ()


def test_a_catch_up_reply_is_limited_to_one_message() -> None:
    step = hear(knowing(5), "C", Learn(1))
    (decisions,) = said(step, Decisions, to="C")
    assert (decisions.slot, decisions.chosen_below) == (1, 5)
    assert len(decisions.proposals) == SMALL.page


def test_a_request_for_evicted_slots_is_served_from_disk() -> None:
    log = knowing(5).persist_began().persist_ended().node
    assert hear(log, "C", Learn(1)).events == (EntriesWanted("C", 1),)


def test_a_node_that_receives_a_request_beyond_its_log_catches_up_from_the_sender() -> None:
    """It knows all before. Perhaps nobody else does any more: the old members may be gone."""
    step = hear(knowing(5), "C", Learn(9))
    assert said(step, Learn, to="C") == [Learn(5)]
    again = hear(step.node, "C", Learn(9))
    assert said(again, Learn, to="C") == [Learn(5)], "the answer was lost, and nobody leads"


@pytest.mark.parametrize("slot", [5, -1])
def test_a_request_for_undecided_slots_gets_no_reply(slot: int) -> None:
    step = hear(knowing(5), "C", Learn(slot))
    assert (step.messages, step.events) == ((), ())


def test_catch_up_is_limited_to_the_slots_that_fit_in_memory() -> None:
    many = tuple(TEA for _ in range(100))
    step = hear(new_log(), "C", Decisions(0, many, 100))
    assert step.node.chosen_below == SMALL.reach
    assert said(step, Learn, to="C") == [Learn(SMALL.reach)]


# In a world.


@pytest.mark.long
@pytest.mark.no_cover
def test_a_node_that_is_hundreds_of_slots_behind_catches_up_within_4_windows() -> None:
    world = LogWorld("ABC", limits=Limits[str]())
    leader = world.elect()
    away = next(node_id for node_id in "ABC" if node_id != leader)
    world.crash(away)
    for n in range(400):
        world.append(leader, f"c{n}")
        world.run(0.06)
    world.run(1)
    assert len(world.applied[leader]) > 300
    world.start(away)
    world.run(1)
    assert world.run(4, until=lambda: world.commands(away) == world.commands(leader))


def test_lost_catch_up_replies_are_requested_again() -> None:
    world = LogWorld("ABC")
    leader = world.elect()
    away = next(node_id for node_id in "ABC" if node_id != leader)
    world.crash(away)
    for n in range(50):
        world.append(leader, f"c{n}")
        world.run(0.1)
    world.lose(0.5)
    world.start(away)
    assert world.run(60, until=lambda: world.commands(away) == world.commands(leader))


def test_an_accept_for_a_chosen_slot_after_a_gap_is_answered_with_the_decision() -> None:
    log = after(new_log(), "B", Decisions(1, (TEA,), 0))
    step = hear(log, "C", AcceptIn(1, Proposal(C1, NO_OP)))
    assert said(step, Decisions, to="C") == [Decisions(1, (TEA,), 0)]
