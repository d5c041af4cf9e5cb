"""A follower that is far behind holds an unpinned client's query only for a limited time."""

from collections import deque

import pytest

from engine.service_cluster import COUNT, TIMING, Cluster, add
from paxos import Envelope
from paxos._wire.rpc import NotLeader
from paxos.log.messages import AcceptIn, Decisions, ReadFrom
from paxos.log.reads import TIMEOUTS_TO_READ
from support.ledger import Ledger

pytestmark = pytest.mark.long

LIMIT = TIMEOUTS_TO_READ * TIMING.window


class LossyInputs(deque):
    """The inputs of a cluster, without the messages of these types to C."""

    def __init__(self, *lost):
        super().__init__()
        self.lost = lost

    def append(self, item):
        name, event = item
        is_lost = isinstance(event, Envelope) and isinstance(event.message, self.lost)
        if name != "C" or not is_lost:
            super().append(item)


def cluster_with_lagging_follower(may_redirect=lambda _: True):
    """Return a cluster in which C follows A, but gets none of its entries."""
    cluster = Cluster(may_redirect=may_redirect).elect()
    cluster.inputs = LossyInputs(AcceptIn, Decisions)
    cluster.call("A", add())
    return cluster


def test_a_follower_that_stays_behind_redirects_a_query_to_the_leader():
    cluster = cluster_with_lagging_follower()
    number = cluster.send("C", COUNT)
    cluster.run(LIMIT - TIMING.interval)
    assert number not in cluster.replies
    cluster.run(2 * TIMING.interval)
    assert cluster.replies[number] == NotLeader(number, "A", "")


def test_a_follower_that_catches_up_answers_the_queries_that_still_have_time():
    cluster = cluster_with_lagging_follower()
    early = cluster.send("C", COUNT)
    cluster.run(LIMIT / 2)
    late = cluster.send("C", COUNT)
    cluster.run(LIMIT / 2 + TIMING.interval)
    cluster.inputs = deque()
    cluster.run(TIMING.window)
    assert isinstance(cluster.replies[early], NotLeader)
    assert Ledger.count.call("tea").decode(cluster.replies[late].outcome.value()) == 1


def test_the_time_limit_applies_only_to_clients_that_may_be_redirected():
    unpinned_clients = set()
    cluster = cluster_with_lagging_follower(unpinned_clients.__contains__)
    pinned = cluster.send("C", COUNT)
    unpinned = cluster.send("C", COUNT)
    unpinned_clients.add(f"client {unpinned}")
    cluster.run(2 * LIMIT)
    cluster.inputs = deque()
    cluster.run(TIMING.window)
    assert isinstance(cluster.replies[unpinned], NotLeader)
    assert Ledger.count.call("tea").decode(cluster.replies[pinned].outcome.value()) == 1


def test_a_service_holds_a_query_without_limit_by_default():
    cluster = Cluster().elect()
    cluster.inputs = LossyInputs(AcceptIn, Decisions)
    cluster.call("A", add())
    number = cluster.send("C", COUNT)
    cluster.run(2 * LIMIT)
    assert number not in cluster.replies


def test_a_late_confirmation_does_not_extend_the_limit():
    cluster = cluster_with_lagging_follower()
    cluster.inputs = LossyInputs(AcceptIn, Decisions, ReadFrom)
    number = cluster.send("C", COUNT)
    cluster.run(LIMIT / 2)
    cluster.inputs = LossyInputs(AcceptIn, Decisions)
    cluster.run(LIMIT / 2 + TIMING.interval)
    assert cluster.replies[number] == NotLeader(number, "A", "")
