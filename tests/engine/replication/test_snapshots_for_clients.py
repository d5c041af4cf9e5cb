"""A node's replies to a client that takes a backup."""

from collections.abc import Iterator

from paxos._wire.rpc import AskForSnapshot, Declined, Overloaded, SnapshotPart
from paxos.state_machine._replica.snapshots import decode_description
from support.ledger import Ledger, Node


def asked(node, below, reader=1):
    """Ask for the first part of a snapshot; return the answer."""
    node.call(AskForSnapshot(0, reader, below, 0))
    node.do_jobs()
    return node.replies[node.number]


def test_a_node_takes_a_snapshot_if_the_newest_one_is_too_old():
    node = Node()
    for _ in range(2):
        node.add()
        below = node.service.replica.applied_below
        assert isinstance(asked(node, below), Overloaded)
        part = asked(node, below)
        assert isinstance(part, SnapshotPart)
        assert decode_description(part.description).chosen_below == below


def test_a_node_takes_no_snapshot_for_slots_that_it_has_not_applied():
    node = Node()
    assert isinstance(asked(node, node.service.replica.applied_below + 1), Overloaded)
    assert node.archive.store.snapshot is None


def test_a_client_is_declined_if_the_node_cannot_take_a_snapshot():
    class Odd(Ledger):
        def snapshot(self) -> Iterator[bytes]:
            raise ValueError

    node = Node(Odd)
    node.add()
    below = node.service.replica.applied_below
    reason = "the node could not take a snapshot: see its log"
    answers = [asked(node, below) for _ in range(4)]  # it tries again when asked again
    assert answers == [Overloaded(2), Declined(3, reason), Overloaded(4), Declined(5, reason)]


def test_a_stopping_node_redirects_the_client():
    node = Node()
    node.service._leader_transfer.is_stopping = True
    assert "NotLeader" in repr(asked(node, 0))
