"""When a follower reports that its leader gets no new connections, and who believes it."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from paxos._engine.events import ReportedUnreachable
from paxos._wire.peers import Unreachable
from paxos.heartbeat import NEVER
from paxos.runtime._peers.reachability import (
    MAX_REDIRECT_GAP,
    MIN_REDIRECT_GAP,
    Reachability,
)
from paxos.runtime._sockets.log_protocol import part_body
from paxos.timing import Timing

WITH_CLIENT = Unreachable(has_new_client=True)
WITHOUT_CLIENT = Unreachable(has_new_client=False)


class Node:
    """The surroundings of a `Reachability`, in which a connection succeeds or fails at once."""

    def __init__(self, reachable="", timing=None):
        self.time = 0.0
        self.last_client_at = -NEVER
        self.connected = {"A", "B"}
        self.reachable = reachable
        self.drops_large_packets = ""
        self.dialed = []
        self.sent = []
        self.inputs = []
        self.feed_soon = self.inputs.append
        self.background = SimpleNamespace(start=self._start)
        self.peers = SimpleNamespace(
            timing=timing or Timing(),
            address_of=str,
            send_control=lambda *message: self.sent.append(message),
        )
        self.reachability = Reachability(self, self, self.connected.__contains__, lambda: "ABC")

    def now(self):
        return self.time

    async def status_of(self, node_id, _address, _timeout):
        self.dialed.append((self.time, node_id))
        return "a status" if node_id in self.reachable else None

    async def echoes(self, node_id, _address, _timeout):
        return node_id in self.reachable and node_id not in self.drops_large_packets

    def _start(self, _key, work):
        with suppress(StopIteration):
            work().send(None)

    def redirect(self, *times, leader="A"):
        for time in times:
            self.time = time
            self.reachability.record_redirect(leader)


@pytest.mark.parametrize(
    ("times", "checks"),
    [
        ([0], []),
        ([0, 0.9 * MIN_REDIRECT_GAP], []),
        ([0, MIN_REDIRECT_GAP], [MIN_REDIRECT_GAP]),
        ([0, MAX_REDIRECT_GAP], [MAX_REDIRECT_GAP]),
        ([0, MAX_REDIRECT_GAP + 1], []),
        ([0, 100, 102], [102]),
        ([0, 0.5, 1, 1.5, 2], [1, 2]),
    ],
)
def test_only_clients_that_keep_coming_back_start_a_check(times, checks):
    node = Node()
    node.redirect(*times)
    assert node.dialed == [(time, "A") for time in checks]


def test_clients_may_take_longer_to_come_back_on_a_slow_network():
    node = Node(timing=Timing(window=2 * Timing().window))
    node.redirect(0, 2 * MAX_REDIRECT_GAP)
    assert len(node.dialed) == 1


def test_a_redirect_to_an_earlier_leader_does_not_count():
    node = Node()
    node.redirect(0, leader="B")
    node.redirect(2, 4)
    assert node.dialed == [(4, "A")]


def test_a_leader_without_a_link_is_not_checked():
    node = Node()
    node.redirect(0, 2, leader="C")
    assert node.dialed == []


def test_a_leader_whose_link_breaks_during_the_check_gets_no_report():
    class Disconnecting(Node):
        async def status_of(self, node_id, *_):
            self.connected.remove(node_id)

    node = Disconnecting()
    node.redirect(0, 2)
    assert (node.connected, node.sent) == ({"B"}, [])


def test_a_leader_that_accepts_the_connection_gets_no_report():
    node = Node(reachable="A")
    node.redirect(0, 2)
    assert node.sent == []


@pytest.mark.parametrize(("client_at", "is_new"), [(-NEVER, False), (10, False), (11, True)])
def test_a_report_says_whether_a_client_has_connected_since_the_last_redirect(client_at, is_new):
    node = Node()
    node.redirect(10)
    node.last_client_at = client_at
    node.redirect(12)
    assert node.sent == [("A", part_body(Unreachable(is_new)))]


@pytest.mark.parametrize(
    ("report", "reachable", "counts"),
    [(WITH_CLIENT, "", True), (WITHOUT_CLIENT, "B", True), (WITHOUT_CLIENT, "", False)],
    ids=["a client reaches it", "the leader reaches it", "nobody reaches it"],
)
def test_a_report_counts_only_if_its_sender_gets_new_connections(report, reachable, counts):
    node = Node(reachable)
    node.last_client_at = -5.0
    node.reachability.record_report("B", report)
    assert node.inputs == ([ReportedUnreachable("B", -5.0)] if counts else [])


@pytest.mark.parametrize(("dropping", "is_reported"), [("", False), ("A", True), ("AB", False)])
def test_lost_large_packets_are_reported_only_if_they_reach_another_member(dropping, is_reported):
    node = Node(reachable="AB")
    node.drops_large_packets = dropping
    node.redirect(0, 2)
    report = part_body(Unreachable(has_new_client=False, drops_large_packets=True))
    assert node.sent == [("A", report)] * is_reported


def test_a_leader_accepts_a_report_of_lost_large_packets_without_a_check():
    node = Node()
    node.reachability.record_report("B", Unreachable(False, drops_large_packets=True))
    assert [(it.node_id, it.drops_large_packets) for it in node.inputs] == [("B", True)]
