"""The replies of a log node when it cannot serve a request, or does not know its outcome."""

from __future__ import annotations

import pytest

from paxos import Envelope, ProposalID
from paxos._engine.calls.requests import read_numbers
from paxos._engine.events import Called, PeerConnected, PeerLost
from paxos._wire.rpc import (
    Answered,
    Ask,
    AskForMembers,
    AskForTransfer,
    AskToActivate,
    Declined,
    Done,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
)
from paxos.messages import Heartbeat, Identity, Nack
from paxos.state_machine._calls.sessions import OpenSession, encode_request
from support.ledger import Ledger, Node, replace_number

OPEN = Submit(0, encode_request(OpenSession(7)))
ALONE = (("A", "of A", ""),)
MOVED = (("A", "of A", "a:1"),)
WITH_B = (*ALONE, ("B", "of B", "b:1"))


def deposed(node):
    """A refusal of the node's ballot, for a higher one."""
    ballot = node.service.node.log.ballot
    higher = ProposalID(ballot.number + 1, "B")
    return Envelope(node.service.node.log.identity, "A", Nack(ballot, higher))


def ask(node, call, number=1):
    """Ask for something, and do nothing yet of what follows."""
    node.service.receive(Called("a client", replace_number(call, number)), node.now)


def replies(node):
    return [reply for _, reply in node.service.ready().replies]


@pytest.mark.long
def test_a_command_proposed_by_a_deposed_leader_has_an_unknown_outcome():
    node = Node()
    ask(node, OPEN)
    assert replies(node) == []
    node.service.receive(deposed(node), node.now)
    assert replies(node) == [Unclear(1)]


def test_a_command_waits_for_the_next_leader_if_there_is_none():
    node = Node()
    node.service.receive(deposed(node), node.now)
    ask(node, OPEN)
    node.give()
    assert not node.replies
    while not node.service.leads:
        node.wait()
    assert isinstance(node.replies[1], Answered)


def test_a_waiting_command_is_redirected_to_the_new_leader():
    node = Node()
    node.service.receive(deposed(node), node.now)
    ask(node, OPEN)
    leads = Heartbeat(ProposalID(9, "B"), node.now)
    node.give(PeerConnected("B", 0), Envelope(Identity("shop", "B", "of B"), "A", leads))
    assert node.replies[1] == NotLeader(1, "B", "")


def test_a_command_waits_if_a_long_standing_leader_was_just_lost():
    node = Node()
    node.service.receive(deposed(node), node.now)
    ballot, b = ProposalID(9, "B"), Identity("shop", "B", "of B")
    node.give(PeerConnected("B", 0))
    for _ in range(30):
        node.now += 0.1
        node.give(Envelope(b, "A", Heartbeat(ballot, node.now)))
    node.give(PeerLost("B"))
    ask(node, OPEN)
    node.give()
    assert not node.replies


def test_a_command_that_was_never_proposed_can_be_retried_elsewhere():
    node = Node()
    node.service.receive(deposed(node), node.now)
    ask(node, OPEN)
    node.give()
    node.now += 1.0  # long enough to find a leader
    ask(node, OPEN, 2)
    node.give()
    assert node.replies == {1: NotLeader(1, "", ""), 2: NotLeader(2, "", "")}


def test_commands_are_refused_immediately_once_the_wait_for_a_leader_is_over():
    node = Node()
    node.give(deposed(node))
    ask(node, OPEN)
    node.give()
    node.now += 1.0
    ask(node, OPEN, 2)
    node.give()
    ask(node, OPEN, 3)
    node.give()
    assert node.replies[3] == NotLeader(3, "", "")


@pytest.mark.parametrize(
    "call", [AskForMembers(0, MOVED), AskForTransfer(0, "A"), AskToActivate(0, 1)]
)
def test_only_a_leader_handles_member_leader_and_version_changes(call):
    node = Node()
    node.give(deposed(node))
    assert isinstance(node.call(call), NotLeader)


def test_a_version_is_activated_only_if_all_connected_nodes_know_it():
    node = Node()
    node.give(PeerConnected("B", 0))
    assert "B knows version 0" in node.call(AskToActivate(0, 1)).reason


def test_a_request_beyond_the_pending_limit_is_refused_as_overloaded():
    node = Node(max_pending=1)
    ask(node, OPEN)
    ask(node, Ask(0, Ledger.count.call("tea").payload, False), 2)
    ask(node, Submit(0, encode_request(OpenSession(8))), 3)
    assert replies(node) == [Overloaded(2), Overloaded(3)]


def test_large_queries_count_toward_the_pending_limit_by_their_size():
    node = Node()
    for number in range(1, 130):
        ask(node, Ask(0, bytes(256 << 10), False), number)
    ask(node, Ask(0, Ledger.count.call("tea").payload, False), 130)
    assert [it.number for it in replies(node) if isinstance(it, Overloaded)] == [128, 129]


def test_read_ids_differ_across_restarts():
    """A late answer to a read of the last run would be taken for one to a read of this run."""
    one, other = next(read_numbers(0.25)), next(read_numbers(0.5))
    assert other - one > 1 << 50


# Changes of the members.


def test_a_change_based_on_an_outdated_member_list_is_declined():
    node = Node()
    node.give(
        Called("one", AskForMembers(1, MOVED, ALONE)),
        Called("other", AskForMembers(2, (("A", "of A", "a:2"),), ALONE)),
    )
    assert node.replies[1] == Done(1)
    assert node.replies[2].reason.startswith("the members were changed concurrently")


def test_an_already_applied_change_succeeds():
    node = Node()
    assert [node.call(AskForMembers(0, MOVED, ALONE)) for _ in range(2)] == [Done(1), Done(2)]


def test_a_new_member_must_be_connected():
    """It may have ended since it caught up, and a quorum might need it."""
    reason = "start the new members first: B is not connected"
    assert Node().call(AskForMembers(0, WITH_B)) == Declined(1, reason)


def test_a_change_queued_on_a_deposed_leader_can_be_retried_elsewhere():
    node = Node()
    ask(node, AskForMembers(0, MOVED))
    ask(node, AskForMembers(0, ALONE), 2)
    node.service.ready()
    node.service.receive(deposed(node), node.now)
    assert replies(node) == [Unclear(1), NotLeader(2, "", "")]
