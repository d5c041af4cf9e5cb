"""How a new cluster gets its ID, and how a node notices that it belongs to a second cluster."""

import pytest

from engine.service_cluster import COUNT, TIMING, Cluster, add
from paxos import Envelope, Tick
from paxos._engine.cluster.identity import (
    SLOTS_A_SECOND,
    Disputes,
    cluster_id_of,
    is_only_origin,
    new_origin,
    why_not_grow,
)
from paxos._engine.events import PeerAnnounced, PeerConnected
from paxos._wire.rpc import Answered, AskToActivate
from paxos.log.entries import Commands, NoOp
from paxos.log.messages import AcceptedIn, AcceptIn
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import with_objects
from paxos.state_machine._calls.sessions import (
    MAX_POSITION,
    ActivateVersion,
    Origin,
    encode_request,
)
from paxos.state_machine._levels import NEWEST_LEVEL
from paxos.state_machine._types.versions import BOOTSTRAP, parts_of, version_of
from support.ledger import Ledger

ORIGIN = Origin(cluster_id=0xABC, position=77)
WITH_OBJECTS = with_objects(Ledger)


def new_cluster(names, make=Ledger, **options):
    return Cluster(names, make, origin=ORIGIN, **options)


def with_announcements(cluster, peers):
    for peer in peers:
        cluster.give("A", PeerAnnounced(peer, NEWEST_LEVEL))
    return cluster


def test_the_first_leader_records_the_origin_without_waiting_for_a_client():
    cluster = new_cluster("AB")
    assert cluster_id_of(cluster["A"].replica, "shop") == ""
    cluster.elect()
    replica = cluster["A"].replica
    assert (replica.origin, replica.applied_below) == (ORIGIN, 1)
    assert cluster_id_of(replica, "shop") == "0000000000000abc"


def test_the_origin_waits_for_a_missing_member_until_a_client_has_waited_too_long():
    cluster = new_cluster("ABC")
    cluster.disconnect("C")
    cluster.elect()
    number = cluster.send("A", add())
    cluster.run(TIMING.window - 0.01)
    assert cluster["A"].replica.is_blank
    cluster.run(0.02)
    assert cluster["A"].replica.origin == ORIGIN
    assert isinstance(cluster.replies[number], Answered)


def test_a_batch_that_is_held_for_the_origin_causes_no_busy_loop():
    cluster = new_cluster("ABC")
    cluster.disconnect("C")
    cluster.elect()
    cluster.send("A", COUNT)
    cluster.send("A", COUNT)
    cluster.now = cluster["A"].deadline
    cluster.give("A", Tick())
    assert cluster["A"].replica.is_blank
    assert cluster["A"].deadline > cluster.now


def test_the_origin_records_the_objects_without_activating_them():
    node = with_announcements(new_cluster("AB", WITH_OBJECTS), "B").elect()["A"]
    assert node.replica.origin == ORIGIN._replace(objects=Objects.version)
    assert node.status().active_version == version_of(Objects.version, 1)
    assert node.replica.machine.active_version == 1  # until the first write to an object


def test_the_origin_has_no_objects_if_a_member_runs_a_bare_class():
    cluster = new_cluster("AB", WITH_OBJECTS)
    cluster.give("A", PeerConnected("B", Ledger.version))
    cluster.elect()
    assert cluster["A"].replica.origin == ORIGIN
    assert cluster["A"].status().active_version == 1


def test_the_objects_of_the_origin_can_be_activated_while_a_member_is_down():
    cluster = with_announcements(new_cluster("ABC", WITH_OBJECTS), "BC").elect()
    cluster.disconnect("C")
    assert isinstance(cluster.call("A", AskToActivate(0, version_of(1, 1))), Answered)
    machine = cluster["A"].replica.machine
    assert machine.active_version == machine.version


@pytest.mark.parametrize("batch", [1, 2])
def test_a_restored_state_with_objects_is_upgraded_together_with_the_origin(batch):
    cluster = new_cluster("A", WITH_OBJECTS, batch=batch)
    machine = cluster["A"].replica.machine
    machine.active_version = version_of(1, 1)
    cluster.elect()
    assert parts_of(machine.active_version) == parts_of(machine.version)


def test_no_later_slot_is_proposed_until_the_origin_is_chosen():
    cluster = new_cluster("AB", WITH_OBJECTS, batch=1)
    cluster["A"].replica.machine.active_version = version_of(1, 1)
    cluster.elect()
    messages = [envelope.message for envelope in cluster.sent if isinstance(envelope, Envelope)]
    slots = [message.slot for message in messages if isinstance(message, AcceptIn | AcceptedIn)]
    assert slots[:2] == [0, 0]
    assert set(slots[2:]) == {1, 2}  # the mode of the class, and the version of the objects


def test_an_origin_depends_on_both_the_disk_and_the_time():
    origins = [new_origin("one", 5.0), new_origin("one", 6.0), new_origin("other", 5.0)]
    assert len({origin.cluster_id for origin in origins}) == 3
    assert all(origin.cluster_id < 1 << 62 for origin in origins)
    assert origins[1].position - origins[0].position == SLOTS_A_SECOND
    assert new_origin("one", 1e18).position < MAX_POSITION


FIRST = encode_request(ActivateVersion(BOOTSTRAP, 1))


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (Commands((FIRST,)), True),
        (Commands((FIRST, FIRST)), False),
        (Commands((encode_request(ActivateVersion(2, 1)),)), False),
        (Commands((add().request,)), False),
        (Commands((b"not a request",)), False),
        (NoOp(), False),
    ],
)
def test_only_an_entry_with_nothing_but_an_origin_is_valid_for_any_machine(entry, expected):
    assert is_only_origin(entry) is expected


def test_a_single_node_may_grow_only_if_its_file_names_other_nodes():
    assert "the cluster file of A names no other node" in why_not_grow(["A"])
    assert why_not_grow(["A", "B"]) == ""


def test_a_member_that_knows_another_disk_blocks_a_node_until_its_refusal_expires():
    disputes = Disputes("A")
    disputes.record("X", until=5.0)
    is_member = "ABC".__contains__
    assert disputes.reason(is_member, 4.0) == ""
    disputes.record("B", until=5.0)
    assert disputes.reason(is_member, 4.0).startswith("B knows another data directory of A")
    assert disputes.reason(is_member, 5.0) == ""
