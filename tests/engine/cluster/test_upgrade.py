"""The leader switches formats once all members support the new ones, and never before."""

import pytest

from engine.service_cluster import TIMING, Cluster, add, members
from paxos._engine.events import PeerAnnounced, PeerConnected, PeerLost
from paxos._history.rolling_upgrade import level_as_time, level_in_time
from paxos._wire.rpc import AskForMembers, AskToActivate, Declined
from paxos.log.entries import Commands
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import with_objects
from paxos.state_machine._calls.sessions import Origin, switch_request
from paxos.state_machine._levels import LEVEL_1, LEVEL_2, switch_version
from paxos.state_machine._replica.replica import level_of
from paxos.state_machine._types.versions import version_of
from support.ledger import Ledger

A_WHILE = 4 * TIMING.interval
ORIGIN = Origin(cluster_id=7, position=0)


def announce(cluster, *names):
    for name in names:
        for peer in cluster.services.keys() - {name}:
            cluster.give(peer, PeerAnnounced(name, LEVEL_2))


def levels_after_a_while(cluster):
    cluster.run(A_WHILE)
    return {level_of(service.replica) for service in cluster.services.values()}


def logged(cluster):
    cluster.call("A", add())  # the next vote records that the earlier entries are chosen
    return [each.value for each in cluster.archives["A"].store.entries(0, 1 << 20)]


def in_use(make=Ledger):
    """Return a cluster whose nodes have announced nothing, like those of 0.12.0."""
    cluster = Cluster("ABC", make, origin=ORIGIN).elect()
    cluster.call("A", add())
    return cluster


def test_the_switch_waits_for_the_last_member():
    cluster = in_use()
    announce(cluster, "B")
    assert levels_after_a_while(cluster) == {LEVEL_1}
    announce(cluster, "C")
    assert levels_after_a_while(cluster) == {LEVEL_2}


def test_the_switch_is_logged_once():
    cluster = in_use()
    announce(cluster, "B", "C")
    cluster.run(10 * A_WHILE)
    assert logged(cluster).count(Commands((switch_request(LEVEL_2),))) == 1


@pytest.mark.parametrize("event", [PeerLost("B"), PeerConnected("B", 1)])
def test_an_announcement_ends_with_its_connection(event):
    cluster = in_use()
    announce(cluster, "B")
    cluster.give("A", event)
    announce(cluster, "C")
    assert levels_after_a_while(cluster) == {LEVEL_1}


def test_a_silent_member_is_awaited_although_its_connection_is_open():
    cluster = in_use()
    announce(cluster, "B")
    cluster.run(A_WHILE)
    cluster.silent.add("B")
    announce(cluster, "C")
    assert levels_after_a_while(cluster) == {LEVEL_1}


def test_a_node_that_is_no_member_is_not_awaited():
    cluster = in_use()
    cluster.give("A", PeerConnected("D", 1))
    announce(cluster, "B", "C")
    assert levels_after_a_while(cluster) == {LEVEL_2}


def test_a_new_cluster_switches_in_its_first_entry():
    cluster = Cluster("ABC", with_objects(Ledger), origin=ORIGIN)
    announce(cluster, "B", "C")
    cluster.elect().run(A_WHILE)
    assert switch_request(LEVEL_2) in logged(cluster)[0].commands


@pytest.mark.parametrize(
    ("announced", "reason"),
    [("B", "D has not caught up"), ("BC", "the code of D does not support")],
)
def test_an_earlier_release_cannot_join_once_the_switch_is_due(announced, reason):
    cluster = in_use()
    announce(cluster, *announced)
    cluster.give("A", PeerConnected("D", 1))
    number = cluster.send("A", AskForMembers(0, members("ABCD")))
    cluster.run(A_WHILE)
    assert cluster.replies[number].reason.startswith(reason)


def test_no_client_can_ask_for_the_switch():
    cluster = in_use(with_objects(Ledger))
    assert isinstance(cluster.call("A", AskToActivate(0, switch_version(LEVEL_2))), Declined)


def test_a_new_version_of_the_objects_waits_for_the_switch(monkeypatch):
    monkeypatch.setattr(Objects, "version", 10)
    cluster = in_use(with_objects(Ledger))
    objects = cluster["A"].replica.machine.objects
    cluster.call("A", AskToActivate(0, version_of(10, 1)))
    cluster.call("A", add())
    assert (objects.active_version, cluster["A"].replica.origin.objects) == (9, 9)
    announce(cluster, "B", "C")
    cluster.run(A_WHILE)
    cluster.call("A", add())
    assert objects.active_version == 10


@pytest.mark.parametrize("time", [2e9, 0.0, -1.0, -2.5, -1e9, float("-inf"), float("nan")])
def test_a_clock_is_not_taken_for_an_announcement(time):
    assert level_in_time(time) is None


def test_an_announcement_keeps_its_level():
    assert level_in_time(level_as_time(LEVEL_2)) == LEVEL_2
