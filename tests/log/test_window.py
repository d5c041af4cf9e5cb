"""What a leader proposes, where, and when: batches, holes, and never beyond the window."""

from __future__ import annotations

from dataclasses import replace

import pytest

from log.by_hand import (
    B1,
    after,
    change,
    chosen,
    commands,
    leading,
    new_log,
    page,
    proposed,
    said,
    vote,
)
from log.log_world import SMALL, configuration
from paxos import MisuseError, Proposal
from paxos.log.entries import ENTRY_WEIGHT, NO_OP, Commands, Limits, weigh_bytes
from paxos.log.events import CommandsRefused, LogStep
from paxos.log.log import Log
from paxos.log.messages import AcceptIn, Decisions


def full(count: int = SMALL.window) -> list[str]:
    return [f"c{n}" for n in range(count)]


def test_concurrent_commands_share_a_slot() -> None:
    assert proposed(leading().append(("tea", "milk"))) == {0: commands("tea", "milk")}


def test_the_number_of_commands_in_a_batch_is_limited() -> None:
    step = leading().append(tuple("abcd"))
    assert proposed(step) == {0: commands("a", "b", "c"), 1: commands("d")}


def test_the_size_of_a_batch_is_limited() -> None:
    limits = Limits[bytes](batch_weight=4, queue_weight=100)
    log: object = leading(new_log(limits=limits))  # type: ignore[arg-type] # bytes here
    step = log.append((b"ab", b"cd", b"e"))  # type: ignore[attr-defined] # as above
    assert proposed(step) == {0: Commands((b"ab", b"cd")), 1: Commands((b"e",))}


def test_nothing_is_proposed_beyond_the_window() -> None:
    log = leading()
    for command in full(SMALL.window + 3):
        log = log.append((command,)).node
    assert log.proposer.next_slot == SMALL.window
    assert log.proposer.queue == ("c4", "c5", "c6")


def test_queued_commands_are_batched_once_the_window_has_room() -> None:
    log = leading()
    for command in full(SMALL.window + 3):
        log = log.append((command,)).node
    log = chosen(log, 0, voters="A")
    step = vote(log, "B", 0)
    assert proposed(step) == {SMALL.window: commands("c4", "c5", "c6")}
    assert step.node.proposer.queue == ()


HEAVY = Limits[str](
    window=8, window_weight=2 * (ENTRY_WEIGHT + 4), batch_weight=4, queue_weight=99, weigh=len
)
"""Two batches of four letters are open at most."""


def heavy(*each: str, limits: Limits[str] = HEAVY) -> Log[str]:
    log = leading(new_log(limits=limits))
    for command in each:
        log = log.append((command,)).node
    return log


def test_no_batch_is_proposed_while_too_many_bytes_are_in_flight() -> None:
    """A window full of large batches would be on its way for seconds, and all else behind it."""
    log = heavy("aaaa", "bbbb", "cccc", "dddd")
    assert (log.proposer.next_slot, log.proposer.queue) == (2, ("cccc", "dddd"))
    step = vote(chosen(log, 0, voters="A"), "B", 0)
    assert proposed(step) == {2: commands("cccc")}
    assert step.node.proposer.queue == ("dddd",)
    assert chosen(step.node, 1, 2, 3).proposer.queue == ()


def test_a_single_batch_is_proposed_regardless_of_its_size() -> None:
    log = heavy("aaaa", "bbbb", limits=replace(HEAVY, window_weight=1))
    assert (log.proposer.next_slot, log.proposer.queue) == (1, ("bbbb",))


def test_adopted_entries_bypass_the_size_limit_but_block_new_batches() -> None:
    log = new_log(limits=HEAVY).prepare().node
    votes = {slot: Proposal(B1, commands("aaaa")) for slot in (0, 2, 3)}
    log = after(log, "A", page(log, accepted=votes))
    log = after(log, "B", page(log)).append(("tea",)).node
    assert (log.proposer.next_slot, log.proposer.queue) == (4, ("tea",))
    assert chosen(log, 0, 1).proposer.queue == ("tea",)
    assert chosen(log, 0, 1, 2).proposer.queue == ()


def test_the_no_ops_of_a_membership_change_bypass_the_size_limit() -> None:
    log = heavy().change_members(configuration("A", "B")).node
    log = log.append(("aaaa", "bbbb", "cccc")).node
    step = vote(chosen(log, 0, voters="A"), "B", 0)
    assert proposed(step) == dict.fromkeys(range(3, HEAVY.window), NO_OP)
    assert step.node.proposer.queue == ("cccc",)


def test_a_change_is_open_until_it_is_chosen() -> None:
    log = leading().change_members(configuration("A", "B")).node
    assert log.open_changes == (configuration("A", "B"),)
    assert chosen(log, 0).open_changes == ()


def test_a_change_waits_until_all_earlier_slots_are_chosen() -> None:
    log = heavy("a", "b").change_members(configuration("A", "B")).node
    log = chosen(log, 0)
    assert log.open_changes == ()
    log = chosen(log, 1, voters="A")
    assert proposed(vote(log, "B", 1)) == {2: change("A", "B")}


def test_commands_do_not_overtake_a_waiting_change() -> None:
    log = heavy("a").change_members(configuration("A", "B")).node
    log = chosen(log.append(("b",)).node, 0, voters="A")
    assert proposed(vote(log, "B", 0)) == {1: change("A", "B"), 2: commands("b")}


def test_a_chosen_slot_after_a_gap_does_not_count_as_in_flight() -> None:
    log = after(new_log(), "B", Decisions(1, (Proposal(B1, NO_OP),), 0))
    assert leading(log).proposer.open_weights == (ENTRY_WEIGHT, 0)


def test_gaps_below_adopted_entries_are_filled_with_no_ops() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log, accepted={2: Proposal(B1, commands("tea"))}))
    log = after(log, "B", page(log))
    assert [node.proposer.proposal for node in log.slots.nodes] == [
        Proposal(log.ballot, NO_OP),
        Proposal(log.ballot, NO_OP),
        Proposal(log.ballot, commands("tea")),
    ]


def test_an_idle_leader_proposes_nothing() -> None:
    log = leading()
    assert log.slots.nodes == ()
    assert said(log.send_again(), AcceptIn) == []


def test_while_a_persist_is_in_flight_the_next_batch_waits_for_it() -> None:
    log = leading().append(("first",)).node.persist_began()
    step = log.append(("a",))
    assert proposed(step) == {}
    step = step.node.append(("b",))
    assert proposed(step.node.persist_ended()) == {1: commands("a", "b")}


def test_while_a_persist_is_in_flight_a_full_batch_is_proposed() -> None:
    log = leading().append(("first",)).node.persist_began()
    assert proposed(log.append(tuple("abc"))) == {1: commands("a", "b", "c")}


def test_a_single_command_never_waits_for_a_persist() -> None:
    assert proposed(leading().persist_began().append(("a",))) == {0: commands("a")}


def test_an_accept_is_resent_to_missing_voters_after_one_more_round() -> None:
    log = leading().append(("tea",)).node
    first = log.send_again()
    assert said(first, AcceptIn) == []
    log = chosen(first.node, 0, voters="B")
    again = log.send_again()
    assert said(again, AcceptIn, to="B") == []
    assert len(said(again, AcceptIn, to="C")) == 1


def with_limits(log: Log[str], **changed: int) -> Log[str]:
    limits = replace(log.slots.limits, **changed)  # type: ignore[arg-type] # all of them are int
    return replace(log, slots=replace(log.slots, limits=limits))


def test_retransmission_sends_at_most_one_page_starting_with_the_oldest() -> None:
    """On a slow network nothing is lost, only late: a whole window, again and again, drowns it."""
    limits = Limits[str](window=8, page_weight=3 * (ENTRY_WEIGHT + 1))
    log = leading(new_log(limits=limits))
    for command in "abcdefgh":
        log = log.append((command,)).node
    log = log.send_again().node
    assert [accept.slot for accept in said(log.send_again(), AcceptIn, to="C")] == [0, 1, 2]
    less = with_limits(log, page_weight=limits.page_weight - 1)
    assert [accept.slot for accept in said(less.send_again(), AcceptIn, to="C")] == [0, 1]
    heavy = with_limits(log, page_weight=1)
    assert [accept.slot for accept in said(heavy.send_again(), AcceptIn, to="C")] == [0]
    many = with_limits(log, page=2)
    assert [accept.slot for accept in said(many.send_again(), AcceptIn, to="C")] == [0, 1]


def test_open_slots_after_a_chosen_slot_are_retransmitted_too() -> None:
    log = leading().append(("a",)).node.append(("b",)).node.append(("c",)).node
    log = chosen(log, 1).send_again().node
    assert [accept.slot for accept in said(log.send_again(), AcceptIn, to="C")] == [0, 2]


def test_a_nonleader_refuses_commands() -> None:
    log, refused = new_log(), CommandsRefused(("tea",), "this node does not lead")
    assert log.append(("tea",)) == LogStep(log, (), (refused,))


def test_more_commands_than_the_queue_holds_are_refused() -> None:
    step = leading().append(tuple(map(str, range(SMALL.queue + 1))))
    (refused,) = step.events
    assert isinstance(refused, CommandsRefused)
    assert len(refused.commands) == SMALL.queue + 1
    assert step.node.proposer.queue == ()


def test_commands_are_accepted_up_to_the_queue_limit() -> None:
    assert leading().append(tuple(map(str, range(SMALL.queue)))).events == ()


def test_commands_beyond_the_queue_size_limit_are_refused() -> None:
    limits = Limits[str](window=1, batch_weight=4, queue_weight=8, weigh=len)
    log = leading(new_log(limits=limits)).append(("open",)).node
    log = log.append(("wait", "also")).node
    refused = CommandsRefused(("x",), "overloaded: try again later")
    assert log.append(("x",)) == LogStep(log, (), (refused,))


def test_an_empty_append_proposes_nothing() -> None:
    log = leading()
    assert log.append(()) == LogStep(log)


def test_a_command_too_large_for_any_batch_is_refused() -> None:
    limits = Limits[str](batch_weight=1, queue_weight=9, weigh=len)
    log, refused = (
        leading(new_log(limits=limits)),
        CommandsRefused(("tea",), "a command is too large"),
    )
    assert log.append(("tea",)) == LogStep(log, (), (refused,))


def test_stepping_down_refuses_queued_commands_but_not_proposed_ones() -> None:
    log = leading().persist_began().append(tuple("abcd")).node.abandon()
    step = log.drop_queue()
    assert step.events == (CommandsRefused(("d",), "this node no longer leads"),)


def test_refused_commands_are_removed_from_the_queue() -> None:
    log = leading().persist_began().append(tuple("abcd")).node
    waiting = replace(log.proposer, changes=(configuration("A"),))
    log = replace(log, proposer=waiting).abandon()
    assert (log.proposer.queue, log.proposer.queue_weight) == (("d",), 1)
    step = log.drop_queue()
    assert step.messages == ()
    proposer = step.node.proposer
    assert (proposer.queue, proposer.queue_weight, proposer.changes) == ((), 0, ())


@pytest.mark.parametrize(
    "limits",
    [
        {"window": 0},
        {"window_weight": 0},
        {"batch": 0},
        {"page": 0},
        {"queue": 0},
        {"queue_weight": 1},
    ],
)
def test_a_limit_that_is_too_small_raises_misuse_error(limits: dict[str, int]) -> None:
    with pytest.raises(MisuseError, match=r"^every limit must be 1 or more"):
        Limits[str](**limits)


def test_a_decisions_message_holds_at_most_one_page_of_entries() -> None:
    weight = 3 * (ENTRY_WEIGHT + 1)
    entries = [commands(each) for each in "abcd"]
    assert Limits[str](page_weight=weight).how_many(entries) == 3
    assert Limits[str](page_weight=weight - 1).how_many(entries) == 2


def test_a_queue_may_hold_one_batch_and_no_more() -> None:
    assert Limits[str](batch_weight=9, queue_weight=9).queue_weight == 9


def test_a_bytes_command_weighs_its_length_and_any_other_weighs_one() -> None:
    assert weigh_bytes(b"abc") == 3
    assert weigh_bytes("abc") == 1
    assert Limits[bytes]().weight(Commands((b"abc", b"d"))) == ENTRY_WEIGHT + 4
    assert Limits[bytes]().weight(NO_OP) == ENTRY_WEIGHT
