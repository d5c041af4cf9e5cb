"""Rules that a log adds, one fact each: those that the other files do not ask about by themselves.

Each is the test that an entry of the table of rules names: it fails without that rule.
"""

from __future__ import annotations

import pytest

from log.by_hand import (
    A1,
    B1,
    B2,
    ByHand,
    after,
    chosen,
    commands,
    hear,
    leading,
    new_log,
    said,
)
from paxos import FaultError, MisuseError, Nack, Proposal
from paxos.log.events import Append, CommandsRefused, Read, ReadReady
from paxos.log.messages import (
    AcceptedIn,
    AcceptIn,
    Confirm,
    Confirmed,
    Decisions,
    PrepareFrom,
    PromiseFrom,
)
from paxos.machine import Tick

TEA, MILK = (Proposal(B1, commands(each)) for each in ("tea", "milk"))


def test_a_promise_reports_the_vote_in_each_slot() -> None:
    log = after(new_log(), "B", AcceptIn(0, TEA), AcceptIn(2, MILK))
    (page,) = said(hear(log, "C", PrepareFrom(B2, 0)), PromiseFrom)
    assert page.accepted == ((0, TEA), (2, MILK))


def test_a_promise_also_covers_empty_slots_already_in_memory() -> None:
    """A vote in slot 2 makes it remember slot 0, in which nothing was accepted."""
    log = after(new_log(), "B", AcceptIn(2, MILK), PrepareFrom(B2, 0))
    step = hear(log, "B", AcceptIn(0, TEA))
    assert said(step, AcceptedIn) == []
    assert said(step, Nack)


def test_an_acceptor_replies_with_a_vote_and_not_a_decision() -> None:
    step = hear(new_log(), "B", AcceptIn(0, TEA))
    assert said(step, AcceptedIn) == [AcceptedIn(0, B1)]
    assert said(step, Decisions) == []


def test_commands_already_proposed_by_a_deposed_leader_are_not_refused() -> None:
    """It has voted for it itself, as any leader does."""
    log = leading().append(("tea",)).node
    log = after(log, "A", AcceptIn(0, Proposal(A1, commands("tea"))))
    events = log.abandon().drop_queue().events
    assert [event for event in events if isinstance(event, CommandsRefused)] == []


def test_a_decision_in_the_current_ballot_does_not_end_leadership() -> None:
    log = chosen(leading().append(("tea",)).node, 0)
    assert log.leads
    assert log.chosen_below == 1


# A leader that cannot save.


def test_a_leader_with_a_full_disk_stops_sending() -> None:
    node = ByHand().leader()
    machine = node.machine
    machine.receive(Append(("tea",)), node.now)
    assert machine.ready().persist is not None
    machine.failed(FaultError("no space left"))
    ready = machine.ready()
    assert (ready.persist, ready.send, ready.send_after_persist) == (None, (), ())
    assert machine.deadline is None
    with pytest.raises(MisuseError, match="no space left"):
        machine.receive(Tick(), node.now + 10)


# Reads.


def test_each_read_round_has_a_new_number() -> None:
    node = ByHand().leader()
    node.give(Read(1))
    node.hear("B", Confirmed(A1, 1))
    node.give(Read(2))
    assert {each.round for each in node.said(Confirm)} == {1, 2}


def test_a_read_that_arrives_during_a_round_waits_for_the_next() -> None:
    node = ByHand().leader()
    node.give(Read(1))
    node.give(Read(2))
    node.hear("B", Confirmed(A1, 1))
    assert [event.number for event in node.told(ReadReady)] == [1]
    node.hear("B", Confirmed(A1, 2))
    assert [event.number for event in node.told(ReadReady)] == [1, 2]
