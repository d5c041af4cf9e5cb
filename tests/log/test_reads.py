"""Linearizable reads: after a quorum confirms the ballot, and from a slot that misses nothing.

Every `LogWorld` checks every read: its slot is not below what anybody knew when it was asked.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from core.virtual_time import WINDOW
from log.by_hand import A1, B1, C1, ByHand, change, commands, envelope
from log.clients import append_often, grown
from log.log_world import SMALL, LogWorld, configuration
from paxos import Proposal, ProposalID
from paxos.log.entries import Entry
from paxos.log.events import Append, ChangeMembers, Read, ReadFailed, ReadReady
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    MAX_READS,
    AcceptedIn,
    AcceptIn,
    AskToRead,
    ChosenBelow,
    Confirm,
    Confirmed,
    Decisions,
    Learn,
    PrepareFrom,
    PromiseFrom,
    ReadFrom,
)
from paxos.log.reads import TIMEOUTS_TO_READ, Reader, Reads
from paxos.messages import Heartbeat

W = SMALL.window


def test_a_read_is_ready_once_a_quorum_has_confirmed_the_ballot() -> None:
    node = ByHand().leader()
    node.give(Read(7))
    assert node.told(ReadReady) == []
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == [ReadReady(7, 0)]


def test_a_read_waits_for_earlier_proposals_that_are_not_yet_chosen() -> None:
    node = ByHand().leader()
    node.give(Append(("tea",)))
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == [ReadReady(7, 1)]


@pytest.mark.parametrize("slot", range(SMALL.reach))
def test_a_read_needs_no_write_after_the_leader_has_refused_a_late_proposal(slot: int) -> None:
    node = ByHand().leader()
    node.hear("C", AcceptIn(slot, Proposal(ProposalID(0, "C"), commands("tea"))))
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    node.tick()
    node.hear("B", *[AcceptedIn(each, A1) for each in range(slot + 1)])
    (read,) = node.told(ReadReady)
    assert read.slot <= node.machine.node.log.chosen_below


def test_a_read_sees_all_entries_adopted_from_promises() -> None:
    node = ByHand().candidate()
    tea = Proposal(ProposalID(0, "C"), commands("tea"))
    node.hear("B", PromiseFrom(A1, 0, EVERY_LATER_SLOT, 0, ((2, tea),)))
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == [ReadReady(7, 3)]


def test_reads_that_wait_together_are_confirmed_by_one_round() -> None:
    node = ByHand().leader()
    node.give(Read(1))
    node.give(Read(2))
    node.give(Read(3))
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == [ReadReady(1, 0)]
    node.hear("C", Confirmed(A1, 2))
    assert node.told(ReadReady)[1:] == [ReadReady(2, 0), ReadReady(3, 0)]


@pytest.mark.parametrize(
    "answer", [Confirmed(A1, 0), Confirmed(A1, 2), Confirmed(A1, -1), Confirmed(B1, 1)]
)
def test_an_answer_to_another_round_or_ballot_confirms_nothing(answer: Confirmed) -> None:
    node = ByHand().leader()
    node.give(Read(7))
    node.hear("B", answer)
    assert node.told(ReadReady) == []


def test_a_nonvoter_cannot_confirm_a_read() -> None:
    node = ByHand().leader()
    node.give(Read(7))
    node.hear("X", Confirmed(A1, 1))
    assert node.told(ReadReady) == []


def test_a_round_number_is_not_used_again_after_leadership_was_lost() -> None:
    reads = Reads().wait(Reader("A", 1)).begin((configuration(*"ABC").quorums,), 0)
    failed, readers = reads.wait(Reader("A", 2)).fail()
    assert readers == (Reader("A", 1), Reader("A", 2))
    again = failed.wait(Reader("A", 3)).begin((configuration(*"ABC").quorums,), 0)
    assert again.last_round == 2


def test_an_acceptor_with_a_higher_promise_does_not_confirm_a_read() -> None:
    node = ByHand()
    node.hear("C", PrepareFrom(C1, 0), Confirm(B1, 1))
    assert node.said(Confirmed) == []
    node.hear("C", Confirm(C1, 1))
    assert node.said(Confirmed) == [Confirmed(C1, 1)]


def test_a_leader_that_has_promised_a_higher_ballot_does_not_confirm_its_own_round() -> None:
    node = ByHand().leader()
    node.hear("C", PrepareFrom(C1, 0))
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    assert Confirm(A1, 1) in node.said(Confirm)
    assert node.told(ReadReady) == []


def test_a_lost_confirmation_request_is_resent_in_the_next_round() -> None:
    node = ByHand().leader()
    node.give(Read(7))
    node.sent.clear()
    node.tick()
    assert node.said(Confirm) == [Confirm(A1, 1)] * 2


def test_a_read_waits_until_the_leader_knows_all_accepted_entries() -> None:
    """B tells its first page, and later the rest; the read begins without another input."""
    node = ByHand().candidate()
    tea = Proposal(ProposalID(0, "C"), commands("tea"))
    node.hear("B", PromiseFrom(A1, 0, 2, 0, ((0, tea),)))
    assert node.machine.node.log.leads
    node.give(Read(7))
    assert node.said(Confirm) == []
    node.hear("B", PromiseFrom(A1, 2, EVERY_LATER_SLOT, 0, ((2, tea),)))
    assert node.said(Confirm) != []
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == [ReadReady(7, 3)]


def test_a_read_waits_until_the_leader_learns_slots_that_a_member_has_trimmed() -> None:
    """B knows 9 slots to be chosen. C tells the first page of them, and the leader leads."""
    node = ByHand().candidate()
    tea = Proposal(ProposalID(0, "C"), commands("tea"))
    node.hear("B", PromiseFrom(A1, 9, EVERY_LATER_SLOT, 9))
    node.hear("C", PromiseFrom(A1, 0, 3, 0, ((0, tea), (1, tea), (2, tea))))
    assert node.machine.node.log.leads
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == []
    assert not node.machine.node.log.knows_what_was_accepted


def test_a_read_waits_for_the_new_members_too() -> None:
    node = ByHand().leader()
    node.hear("D", Learn(0))
    node.hear("E", Learn(0))
    node.give(ChangeMembers(configuration(*"ADE")))
    node.hear("B", AcceptedIn(0, A1))
    node.give(Read(7))
    assert node.said(Confirm) == []
    node.hear("D", PromiseFrom(A1, 1, EVERY_LATER_SLOT, 0))
    assert node.said(Confirm) != []


def test_a_read_waits_for_the_members_of_a_change_that_was_found_in_a_promise() -> None:
    """C, deposed, made D, E and F the members, and with them it may have decided more."""
    node = ByHand().candidate()
    found: Proposal[Entry[str]] = Proposal(ProposalID(0, "C"), change(*"DEF"))
    node.hear("B", PromiseFrom(A1, 0, EVERY_LATER_SLOT, 0, ((0, found),)))
    node.give(Read(7))
    assert node.said(Confirm) == []
    node.hear("B", AcceptedIn(0, A1))
    assert node.said(Confirm) == []
    node.hear("D", PromiseFrom(A1, 1, EVERY_LATER_SLOT, 0))
    assert node.said(Confirm) == []
    node.hear("E", PromiseFrom(A1, 1, EVERY_LATER_SLOT, 0))
    assert node.said(Confirm) != []


def test_a_read_also_waits_for_a_change_that_is_chosen_after_a_gap() -> None:
    node = ByHand().candidate()
    found: Proposal[Entry[str]] = Proposal(ProposalID(0, "C"), change(*"DEF"))
    node.hear("B", PromiseFrom(A1, 0, EVERY_LATER_SLOT, 0, ((1, found),)))
    node.hear("B", AcceptedIn(1, A1))
    assert node.machine.node.log.chosen_below == 0
    node.give(Read(7))
    assert node.said(Confirm) == []


def test_a_read_fails_when_leadership_ends() -> None:
    node = ByHand().leader()
    node.give(Read(7))
    node.hear("B", Heartbeat(B1, 1.0))
    assert node.told(ReadFailed) == [ReadFailed(7, "this node no longer leads")]
    node.hear("C", Confirmed(A1, 1))
    assert node.told(ReadReady) == []


def test_a_confirmed_round_keeps_only_its_number() -> None:
    reads = Reads().wait(Reader("A", 7)).begin((configuration("A", "B").quorums,), 0)
    reads, _ = reads.confirm("A", 1)
    assert reads.confirm("B", 0) == (reads, ())
    assert reads.confirm("B", 1) == (Reads(1), (Reader("A", 7),))


def test_reads_beyond_the_pending_limit_fail() -> None:
    node = ByHand().leader()
    full = Reads(waiting=tuple(Reader("A", n) for n in range(MAX_READS)))
    machine_node = replace(node.machine.node, reads=full)
    step = machine_node.step(Read(MAX_READS), node.now)
    assert step.events == (ReadFailed(MAX_READS, "too many reads are waiting"),)
    step = machine_node.step(envelope("B", "A", AskToRead((5,))), node.now)
    assert Reader("B", 5) not in step.node.reads.asked
    assert len(step.node.reads.asked) == MAX_READS


def test_a_leader_accepts_follower_reads_up_to_its_limit() -> None:
    full = Reads(waiting=tuple(Reader("A", n) for n in range(MAX_READS - 1)))
    assert full.wait(Reader("B", 1), Reader("B", 2)).waiting[MAX_READS - 1 :] == (Reader("B", 1),)


def test_a_read_round_restarts_if_its_members_have_been_replaced() -> None:
    """B and C leave, and never answer. Their successors do."""
    node = ByHand().leader()
    node.hear("D", Learn(0))
    node.hear("E", Learn(0))
    node.give(Read(7))
    node.give(ChangeMembers(configuration(*"ADE")))
    node.hear("B", *(AcceptedIn(slot, A1) for slot in range(W)))
    for newcomer in "DE":
        node.hear(newcomer, PromiseFrom(A1, W, EVERY_LATER_SLOT, 0))
    assert node.machine.node.log.voters == ("A", "D", "E")
    assert Confirm(A1, 2) in node.said(Confirm)
    node.hear("D", Confirmed(A1, 2))
    assert node.told(ReadReady) == [ReadReady(7, W)]


def test_a_read_is_confirmed_by_the_new_members_too() -> None:
    """Who knows all slots of the old members to be chosen may lead without asking them."""
    node = ByHand().leader()
    node.hear("D", Learn(0))
    node.hear("E", Learn(0))
    node.give(ChangeMembers(configuration(*"ADE")))
    node.hear("B", AcceptedIn(0, A1))
    node.hear("D", PromiseFrom(A1, 1, EVERY_LATER_SLOT, 0))
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    assert node.told(ReadReady) == []
    node.hear("D", Confirmed(A1, 1))
    assert node.told(ReadReady) == [ReadReady(7, W)]


# Followers.


def follower() -> ByHand:
    node = ByHand()
    node.hear("B", Heartbeat(B1, 1.0))
    return node


def test_a_follower_forwards_a_read_to_the_leader() -> None:
    node = follower()
    node.give(Read(7))
    assert node.said(AskToRead) == [AskToRead((7,))]
    node.hear("B", ReadFrom((7,), 3))
    assert node.told(ReadReady) == [ReadReady(7, 3)]


def test_a_duplicate_reply_counts_once() -> None:
    node = follower()
    node.give(Read(7))
    node.hear("B", ReadFrom((7,), 3), ReadFrom((7,), 3), ReadFrom((8,), 1))
    assert node.told(ReadReady) == [ReadReady(7, 3)]


def test_a_follower_resends_its_reads_with_each_heartbeat_round() -> None:
    node = follower()
    node.give(Read(7))
    node.hear("B", Heartbeat(B1, 2.0))
    assert node.said(AskToRead) == [AskToRead((7,))] * 2


def test_a_follower_resends_all_pending_reads_in_one_message() -> None:
    node = follower()
    node.give(Read(7))
    node.give(Read(8))
    node.sent.clear()
    node.hear("B", Heartbeat(B1, 2.0))
    assert node.said(AskToRead) == [AskToRead((7, 8))]


def test_a_follower_gives_up_a_read_that_its_leader_does_not_answer() -> None:
    """The leader is heard all the while, and so no change of leaders ends the waiting."""
    node = follower()
    node.give(Read(7))
    interval, rounds = WINDOW / 3, 3 * TIMEOUTS_TO_READ
    for n in range(1, rounds):
        node.now = n * interval
        node.hear("B", Heartbeat(B1, 1.0 + n))
    assert node.told(ReadFailed) == []
    node.sent.clear()
    node.now = rounds * interval + 0.01
    node.hear("B", Heartbeat(B1, 1.0 + rounds))
    assert node.told(ReadFailed) == [ReadFailed(7, "no answer within 4 election timeouts")]
    assert node.said(AskToRead) == []


def test_a_leader_answers_a_follower_by_message() -> None:
    node = ByHand().leader()
    node.hear("C", AskToRead((7,)), AskToRead((7,)), Confirmed(A1, 1))
    assert node.sent[-1] == envelope("A", "C", ReadFrom((7,), 0))
    assert len(node.said(ReadFrom)) == 1


def test_a_leader_answers_all_reads_of_a_follower_in_one_message() -> None:
    node = ByHand().leader()
    node.hear("C", AskToRead((7, 8)), Confirmed(A1, 1))
    assert node.said(ReadFrom) == [ReadFrom((7, 8), 0)]


def test_a_nonleader_does_not_answer_follower_reads() -> None:
    node = ByHand()
    node.hear("C", AskToRead((7,)))
    assert node.sent == []


def test_without_a_leader_a_read_fails_at_once() -> None:
    node = ByHand()
    node.give(Read(7))
    assert node.told(ReadFailed) == [ReadFailed(7, "no leader is known")]


def test_the_pending_reads_of_a_follower_are_bounded() -> None:
    node = follower()
    full = replace(node.machine.node, asking=tuple((number, 9.0) for number in range(MAX_READS)))
    assert full.step(Read(MAX_READS), node.now).events == (
        ReadFailed(MAX_READS, "too many reads are waiting"),
    )


def test_forwarded_reads_fail_when_the_leader_changes() -> None:
    node = follower()
    node.give(Read(7))
    node.hear("C", Heartbeat(C1, 1.0))
    assert node.told(ReadFailed) == [ReadFailed(7, "the leader has changed")]
    node.hear("B", ReadFrom((7,), 3))
    assert node.told(ReadReady) == []


# In a world.


def test_every_node_of_a_healthy_cluster_reads_all_acknowledged_writes() -> None:
    world = LogWorld("ABC")
    world.elect()
    for n in range(10):
        append_often(world, 0.5, f"{n} ")
        numbers = [world.read(node_id) for node_id in "ABC"]
        assert world.run(1, until=lambda numbers=numbers: set(numbers) <= set(world.reads_done))  # type: ignore[misc] # bound at once


def test_an_unknowingly_deposed_leader_answers_no_read() -> None:
    world = LogWorld("ABCDE")
    old = world.elect()
    others = [node_id for node_id in "ABCDE" if node_id != old]
    for node_id in others:
        world.cut(old, node_id)
    number = world.read(old)
    world.run(10)
    assert number not in world.reads_done
    assert (old, ReadFailed(number, "this node no longer leads")) in world.told(ReadFailed)


def test_a_leader_that_missed_a_change_still_reads_the_new_members_decisions() -> None:
    """C leaves and D comes. Only the old leader, A, knows that all before the change is chosen.

    B leads with C, whose votes are lost, and D has promised, too. Then A and D are cut off
    together, and go on.
    """
    world = LogWorld("ABC", newcomers="D")
    old = world.elect()
    successor, leaving = (node_id for node_id in "ABC" if node_id != old)
    assert world.run(3, until=lambda: bool(world.log(old).proposer.learners))

    def tells_of_more_than_the_change(message: Any) -> bool:
        match message:
            case ChosenBelow(_, slot) | AcceptedIn(slot):
                return slot > 1
            case Decisions(slot, proposals):
                return slot + len(proposals) > 1
            case _:
                return False

    world.loses = lambda e: e.sender.node_id == old and tells_of_more_than_the_change(e.message)
    world.change(old, *sorted([old, successor, "D"]))
    assert world.run(1, until=lambda: world.log(old).chosen_below == W)
    for other in (successor, leaving, "D"):
        world.cut(old, other)
    world.loses = lambda e: (
        (
            e.sender.node_id in (leaving, "D")
            and (isinstance(e.message, Heartbeat) or tells_of_more_than_the_change(e.message))
        )
        or (e.recipient == "D" and isinstance(e.message, Heartbeat))
    )
    assert world.run(8, until=lambda: world.log(successor).knows_what_was_accepted)
    world.loses = lambda e: e.sender.node_id == leaving and tells_of_more_than_the_change(e.message)
    world.connect_only(old + "D", successor + leaving)
    assert world.run(3, until=lambda: world.leader in (old, "D"))
    world.append(world.leader, "tea")
    assert world.run(1, until=lambda: world.has_applied("tea", [world.leader]))
    assert successor in world.leaders
    number = world.read(successor)
    world.run(1)  # the world looks at each answer
    assert number not in world.reads_done


def test_reads_continue_during_a_membership_change() -> None:
    world = LogWorld("ABC", newcomers="DE")
    world.elect()
    for members in ("ABCDE", "CDE", "ABC"):
        grown(world, *members)
        number = world.read(world.elect())
        assert world.run(2, until=lambda number=number: number in world.reads_done), members  # type: ignore[misc] # bound at once


def test_a_node_with_a_pending_read_still_votes() -> None:
    node = follower()
    node.give(Read(7))
    node.hear("B", AcceptIn(0, Proposal(B1, commands("tea"))))
    assert node.said(AcceptedIn) == [AcceptedIn(0, B1)]
