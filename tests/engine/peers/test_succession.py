"""Which of two data directories with the same node ID is the current one."""

import pytest

from log.by_hand import A1, identity, new_log, page
from paxos import Envelope
from paxos._engine.peers.succession import PeerStatus, Succession, conflicting_incarnation
from paxos._wire.rpc import LogStatus
from paxos.log.entries import Configuration, Configurations, Member
from paxos.log.messages import AcceptedIn, Confirmed, Decisions, SavedBelow

LOG = new_log("A")
NEW = "new-joined"


def after_status(log=LOG, *, cluster="ours", has_origin=True, a="first", b=NEW, **fields):
    """Return what A concludes from a status of B, whose members have these incarnations."""
    defaults = dict.fromkeys(LogStatus.__struct_fields__, 0) | {
        "node_id": "B",
        "incarnation": b,
        "chosen_below": 9,
        "members": (("A", a, ""), ("B", b, "")),
    }
    succession = Succession()
    succession.record(PeerStatus(cluster, LogStatus(**defaults | fields)), log, "ours", has_origin)
    return succession


@pytest.mark.parametrize(
    ("start", "members", "incarnation", "conflict"),
    [
        (0, "ABC", "initial", None),
        (0, "ABC", NEW, ""),
        (5, "ABC", NEW, ""),
        (5, "ABD", NEW, None),
        (0, "BC", NEW, None),  # A is joining, and has these members from its settings
    ],
)
def test_a_joining_node_never_passes_for_an_initial_member(start, members, incarnation, conflict):
    unnamed = Configuration.of(Member(name, "") for name in members)
    log = new_log("A", "AB").install(9, Configurations(((start, unnamed),))).node
    assert conflicting_incarnation(log, "C", incarnation) == conflict


def test_only_the_directory_that_is_a_member_in_later_slots_is_a_successor():
    assert after_status().is_successor("B", NEW, LOG)
    assert not after_status().is_successor("B", "wiped", LOG)


@pytest.mark.parametrize(
    "doubt",
    [{"cluster": "second"}, {"has_origin": False}, {"chosen_below": 0}, {"members": ()}],
    ids=str,
)
def test_a_peer_proves_nothing_unless_it_is_a_member_with_more_of_the_same_log(doubt):
    succession = after_status(a="new", b="new", **doubt)
    assert not succession.is_successor("B", "new", LOG)
    assert not succession.is_replaced


@pytest.mark.parametrize(("listed", "is_replaced"), [("first", False), ("", False), (NEW, True)])
def test_a_member_is_replaced_if_later_slots_have_another_directory(listed, is_replaced):
    assert after_status(a=listed).is_replaced is is_replaced


@pytest.mark.parametrize("leads", [False, True])
def test_a_node_that_waits_to_join_believes_only_the_leader(leads):
    assert after_status(new_log("A", "BC"), a=NEW, leads=leads).is_replaced is leads


@pytest.mark.parametrize(
    "message", [page(LOG), AcceptedIn(0, A1), Confirmed(A1, 1, 0.0), SavedBelow(1)], ids=type
)
def test_a_successor_never_counts_toward_a_quorum_of_its_predecessor(message):
    assert after_status().for_learning(Envelope(identity("B", NEW), "A", message), "first") is None


def test_the_decisions_of_a_successor_are_learned():
    decisions = Decisions(0, (), 9)
    passed = after_status().for_learning(Envelope(identity("B", NEW), "A", decisions), "first")
    assert passed == Envelope(identity("B"), "A", decisions)
