"""ReadLeases: reads without a round, for a while, if the clocks are as good as was said.

A leader must stop before any acceptor may promise to another; so the tests are of instants.
"""

from __future__ import annotations

import pytest

from core.virtual_time import WINDOW
from log.by_hand import A1, ByHand, change, envelope, new_machine
from log.log_world import SMALL, configuration
from paxos import MisuseError, Proposal, ProposalID, Timing
from paxos.log.entries import Entry
from paxos.log.events import Append, ChangeMembers, Read, ReadReady, Transfer
from paxos.log.log_node import LogMachine
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    AskToRead,
    Confirm,
    Confirmed,
    Learn,
    PrepareFrom,
    PromiseFrom,
    ReadFrom,
    TakeOver,
)
from paxos.log.reads import Lease, ReadLeases
from paxos.messages import Heartbeat

LEASE = Lease(0.25, 0.2)
HELD = 0.25 * 0.8 / 1.2
"""What is left of it to a leader, by hand."""

B2, C2 = ProposalID(2, "B"), ProposalID(2, "C")


# As a leader.


def leader(lease: Lease | None = LEASE) -> ByHand:
    """A, whom B and C follow. When it begins to lead, its own lease from its start has passed."""
    node = ByHand(new_machine(lease=lease)).candidate()
    while not node.machine.node.log.leads:
        node.hear("B", PromiseFrom(A1, 0, EVERY_LATER_SLOT, 0))
        node.hear("C", PromiseFrom(A1, 0, EVERY_LATER_SLOT, 0))
    return node


def with_lease(lease: Lease | None = LEASE, seconds: float = 0.25) -> ByHand:
    """It has one since this instant, for B confirmed the round of its first read."""
    node = leader(lease)
    node.give(Read(1))
    node.hear("B", Confirmed(A1, 1, seconds))
    assert node.told(ReadReady) == [ReadReady(1, 0)]
    node.sent.clear()
    node.events.clear()
    return node


def test_a_lease_read_is_answered_immediately_without_messages() -> None:
    node = with_lease()
    node.give(Read(2))
    assert node.told(ReadReady) == [ReadReady(2, 0)]
    assert node.said(Confirm) == []


def test_each_read_under_a_lease_is_answered_once() -> None:
    node = with_lease()
    node.give(Read(2))
    node.give(Read(3))
    assert node.told(ReadReady) == [ReadReady(2, 0), ReadReady(3, 0)]


def test_a_follower_is_answered_under_the_lease_of_its_leader() -> None:
    node = with_lease()
    node.hear("C", AskToRead((7, 8)))
    assert node.said(ReadFrom) == [ReadFrom((7, 8), 0)]


def test_a_lease_read_still_waits_for_earlier_proposals() -> None:
    node = with_lease()
    node.give(Append(("tea",)))
    node.give(Read(2))
    assert node.told(ReadReady) == [ReadReady(2, 1)]


@pytest.mark.parametrize(("passed", "asks"), [(HELD - 1e-6, False), (HELD, True)])
def test_a_lease_expires_early_enough_for_any_clock_within_the_drift_bound(
    passed: float, asks: bool
) -> None:
    node = with_lease()
    node.now += passed
    node.give(Read(2))
    assert bool(node.said(Confirm)) == asks
    assert bool(node.told(ReadReady)) != asks


def test_a_lease_starts_at_the_request_and_not_at_the_reply() -> None:
    node = leader()
    node.give(Read(1))
    node.now += HELD / 2
    node.tick()  # the question is repeated, but it is no younger for that
    node.hear("B", Confirmed(A1, 1, 0.25))
    asked = node.machine.node.leases.asked_at
    node.now = asked + HELD
    node.sent.clear()
    node.give(Read(2))
    assert node.said(Confirm) != []


def test_an_answer_that_comes_late_counts_for_the_lease_of_its_round() -> None:
    node = with_lease()
    node.hear("C", Confirmed(A1, 1, 0.25))
    assert [member for member, _ in node.machine.node.leases.grantors] == ["A", "B", "C"]


def test_a_reply_to_an_older_round_grants_no_lease() -> None:
    node = with_lease()
    node.now += HELD
    node.give(Read(2))
    node.hear("B", Confirmed(A1, 1, 0.25))
    node.hear("C", Confirmed(A1, 1, 0.25))
    node.give(Read(3))
    assert node.told(ReadReady) == []


def test_a_shorter_grant_shortens_the_lease() -> None:
    node = with_lease(seconds=0.03)
    node.now += 0.03 * 0.8 / 1.2
    node.give(Read(2))
    assert node.said(Confirm) != []


def test_a_longer_grant_does_not_extend_the_lease() -> None:
    node = with_lease(seconds=1e9)
    node.now += HELD
    node.give(Read(2))
    assert node.said(Confirm) != []


def test_a_confirmation_without_a_grant_gives_no_lease() -> None:
    node = with_lease(seconds=0.0)
    node.give(Read(2))
    assert node.said(Confirm) != []


def test_there_is_no_lease_unless_it_is_requested() -> None:
    """B grants one all the same: this leader never asked for it."""
    node = with_lease(None)
    node.give(Read(2))
    assert node.said(Confirm) != []
    assert node.told(ReadReady) == []
    assert node.machine.node.leases == ReadLeases()


def test_a_leader_gives_up_its_lease_during_a_transfer() -> None:
    node = with_lease()
    node.give(Transfer("B"))
    assert node.said(TakeOver) == [TakeOver(A1, 0)]
    for number in (2, 3):
        node.sent.clear()
        node.give(Read(number))
        assert node.said(Confirm) == [Confirm(A1, number)] * 2
        node.hear("C", Confirmed(A1, number, 0.25))
    assert node.told(ReadReady) == [ReadReady(2, 0), ReadReady(3, 0)]


def test_commands_are_accepted_while_reads_wait_for_a_lease() -> None:
    node = leader()
    for input in (Read(1), Read(2), Append(("tea",))):
        node.give(input)
    assert len(node.said(AcceptIn)) == 2


def test_a_lease_ends_with_the_ballot() -> None:
    node = with_lease()
    node.hear("B", Heartbeat(ProposalID(2, "B"), 1.0))
    node.give(Read(2))
    assert node.told(ReadReady) == []


def test_a_lease_must_also_intersect_every_quorum_of_the_new_members() -> None:
    """A and B are bound; among A, D and E a quorum could promise to another."""
    node = leader()
    node.hear("D", Learn(0))
    node.hear("E", Learn(0))
    node.give(ChangeMembers(configuration(*"ADE")))
    node.hear("B", AcceptedIn(0, A1))
    for newcomer in "DE":
        node.hear(newcomer, PromiseFrom(A1, 1, EVERY_LATER_SLOT, 0))
    node.give(Read(1))
    node.hear("B", Confirmed(A1, 1, 0.25))
    node.hear("D", Confirmed(A1, 1))
    assert node.told(ReadReady) != []
    node.sent.clear()
    node.give(Read(2))
    assert node.said(Confirm) != []


def test_the_grant_of_a_removed_member_does_not_count() -> None:
    leases = ReadLeases(LEASE, grantors=(("A", 1.0), ("B", 1.0)))
    assert leases.of_members(("A", "C")).grantors == (("A", 1.0),)
    assert leases.of_members(("A", "B")) is leases


def test_a_leader_forgets_the_grant_of_a_member_that_left() -> None:
    node = with_lease()
    node.hear("C", Confirmed(A1, 1, 0.25))
    node.give(ChangeMembers(configuration(*"AB")))
    node.hear("B", *(AcceptedIn(slot, A1) for slot in range(SMALL.window)))
    assert [member for member, _ in node.machine.node.leases.grantors] == ["A", "B"]


def test_a_nonmember_cannot_grant_a_lease() -> None:
    node = with_lease()
    node.hear("X", Confirmed(A1, 1, 0.25))
    assert "X" not in dict(node.machine.node.leases.grantors)


BOUND = ReadLeases(LEASE, ballot=A1, asked_at=1.0, grantors=(("A", 1.1), ("B", 1.1)))
"""Of a leader that may count on A and B until 1.1."""


def test_a_lease_is_valid_only_in_its_ballot() -> None:
    members = [configuration(*"ABC")]
    assert BOUND.holds(A1, members, 1.0)
    assert not BOUND.holds(ProposalID(2, "A"), members, 1.0)


def test_a_lease_stays_valid_while_the_next_round_is_in_flight() -> None:
    assert BOUND.ask(A1, 1.05).grantors == BOUND.grantors


def test_another_ballot_begins_without_a_lease() -> None:
    assert BOUND.ask(ProposalID(2, "A"), 1.05).grantors == ()


def test_giving_up_a_lease_clears_its_grants_and_records_the_ballot() -> None:
    assert BOUND.give_up(A1) == ReadLeases(LEASE, asked_at=1.0, given_up=A1)


def test_a_reply_without_a_grant_does_not_revoke_the_lease() -> None:
    assert BOUND.granted("B", A1, 0.0) is BOUND


def test_an_answer_to_another_ballot_grants_nothing() -> None:
    assert BOUND.granted("C", ProposalID(2, "A"), 0.25) is BOUND


# As an acceptor.


def acceptor(lease: Lease | None = LEASE) -> LogMachine[str]:
    """B, one lease after its start, that has just confirmed a round of A's."""
    machine = new_machine("B", lease=lease)
    machine.receive(envelope("A", "B", PrepareFrom(A1, 0)), 1.0)
    machine.receive(envelope("A", "B", Confirm(A1, 1)), 1.0)
    said = [each.message for each in machine.ready().send]
    assert said == [Confirmed(A1, 1, 0.25 if lease else 0.0)]
    machine.persisted()
    return machine


def answers(machine: LogMachine[str], prepare: PrepareFrom, now: float) -> bool:
    """Whether it says anything, after the disk."""
    machine.receive(envelope(prepare.id.node_id, "B", prepare), now)
    ready = machine.ready()
    if ready.persist is not None:
        machine.persisted()
    return bool(ready.send or ready.send_after_persist)


@pytest.mark.parametrize(("now", "promises"), [(1.0, False), (1.25 - 1e-6, False), (1.25, True)])
def test_a_grantor_promises_no_other_node_while_the_lease_lasts(now: float, promises: bool) -> None:
    assert answers(acceptor(), PrepareFrom(C2, 0), now) == promises


def test_a_grantor_does_not_promise_its_own_ballot_during_the_lease() -> None:
    assert not answers(acceptor(), PrepareFrom(B2, 0), 1.2)


def test_an_acceptor_promises_immediately_without_leases() -> None:
    assert answers(acceptor(None), PrepareFrom(C2, 0), 1.0)
    assert answers(new_machine("B"), PrepareFrom(C2, 0), 0.0)


def test_a_grantor_promises_the_lease_holder() -> None:
    assert answers(acceptor(), PrepareFrom(ProposalID(2, "A"), 0), 1.1)


def test_a_grantor_promises_the_successor_chosen_by_the_holder() -> None:
    assert answers(acceptor(), PrepareFrom(C2, 0, A1), 1.1)


def test_a_grantor_ignores_a_successor_chosen_by_another_ballot() -> None:
    assert not answers(acceptor(), PrepareFrom(C2, 0, ProposalID(0, "A")), 1.1)


def test_a_restarted_node_makes_no_promise_for_one_lease_duration() -> None:
    machine = new_machine("B", lease=LEASE)
    for prepare in (PrepareFrom(A1, 0), PrepareFrom(B2, 0), PrepareFrom(C2, 0, A1)):
        assert not answers(machine, prepare, 0.2499)
    assert answers(machine, PrepareFrom(C2, 0), 0.25)


def test_an_active_grant_is_not_replaced_by_a_grant_to_another_node() -> None:
    """C leads where the members are others. B confirms its rounds, and is bound to A alone."""
    machine = acceptor()
    machine.receive(envelope("C", "B", Confirm(C2, 1)), 1.1)
    assert [each.message for each in machine.ready().send] == [Confirmed(C2, 1, 0.0)]
    assert not answers(machine, PrepareFrom(ProposalID(3, "C"), 0), 1.2)


def test_a_ballot_that_has_ended_renews_nothing() -> None:
    leases = ReadLeases(LEASE).grant(ProposalID(2, "A"), 1.0)[0]
    assert leases.grant(A1, 1.1) == (leases, 0.0)
    assert leases.grant(A1, 9.0) == (leases, 0.0)


def test_an_expired_lease_allows_a_new_one() -> None:
    leases, seconds = ReadLeases(LEASE).grant(A1, 1.0)[0].grant(C2, 1.25)
    assert (leases.holder, leases.granted_until, seconds) == (C2, 1.5, 0.25)


# What may be asked for.


def test_zero_clock_drift_is_allowed() -> None:
    assert Lease(0.25, 0.0).held_of(0.25) == 0.25


@pytest.mark.parametrize(
    ("duration", "drift", "message"),
    [
        (0.0, 0.1, "duration must be positive"),
        (-1.0, 0.1, "duration must be positive"),
        (float("inf"), 0.1, "duration must be positive"),
        (float("nan"), 0.1, "duration must be positive"),
        (0.2, -0.1, "the lease drift"),
        (0.2, 1.0, "the lease drift"),
        (0.2, float("nan"), "the lease drift"),
    ],
)
def test_invalid_lease_settings_are_refused(duration: float, drift: float, message: str) -> None:
    with pytest.raises(MisuseError, match=message):
        Lease(duration, drift)


def test_a_lease_that_outlasts_the_liveness_window_is_refused() -> None:
    with pytest.raises(MisuseError, match="outlasts the election timeout"):
        new_machine(lease=Lease(Timing().window + 0.001, 0.01))
    new_machine(lease=Lease(WINDOW, 0.01))


def test_a_lease_entirely_consumed_by_drift_is_refused() -> None:
    with pytest.raises(MisuseError, match="leaves no usable lease time"):
        new_machine(lease=Lease(5e-324, 0.9))


def test_a_change_found_in_a_promise_also_suspends_the_lease() -> None:
    node = ByHand(new_machine(lease=LEASE)).candidate()
    found: Proposal[Entry[str]] = Proposal(ProposalID(0, "C"), change(*"DEF"))
    node.hear("B", PromiseFrom(A1, 0, EVERY_LATER_SLOT, 0, ((0, found),)))
    node.give(Read(7))
    assert node.told(ReadReady) == []
    assert node.said(Confirm) == []
