"""What a client does when some of its addresses lead to another cluster."""

from itertools import product
from random import Random

import pytest

from engine.client.test_client import members_are
from paxos._engine.client.caller import Caller
from paxos._engine.client.operations import PendingOperation, Problem
from paxos._engine.cluster.identity import ClusterPin, NodeInfo
from paxos._wire.rpc import AskForTransfer, Identified, NotLeader

OWN, FOREIGN, DOWN = "own", "foreign", "down"


class Client:
    """A client that knows its cluster ID, with one request."""

    def __init__(self, addresses, *, pinned=False):
        pin = ClusterPin("shop")
        pin.cluster_id = OWN
        targets = {address.upper(): address for address in addresses}
        first = addresses[0].upper()
        self.caller = Caller(targets, first, pinned=pinned, silence=3.0, rng=Random(1), cluster=pin)
        self.request = PendingOperation(AskForTransfer(0, "A"))
        self.caller.begin(self.request)
        self.now = 0.0

    def visit(self, hosts):
        """Make the next attempt to connect, and return its address."""
        while (address := self.caller.ready(self.now).connect) is None:
            self.now = self.caller.deadline
        if hosts[address] == DOWN:
            self.caller.lost(self.now)
            return address
        self.caller.connected()
        self.caller.ready(self.now)
        self.caller.heard(Identified(0, NodeInfo(hosts[address], "1.0")), self.now)
        return address

    def search(self, hosts):
        """Return the address of its own cluster, or None if it gives up or finds none."""
        for _ in range(5 * len(hosts)):
            address = self.visit(hosts)
            if hosts[address] == OWN:
                return address
            if self.request.has_ended:
                break
        return None


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_a_client_gives_up_only_if_most_addresses_are_foreign_and_none_is_its_own(size):
    addresses = "abcde"[:size]
    for states in product([OWN, FOREIGN, DOWN], repeat=size):
        client = Client(addresses)
        found = client.search(dict(zip(addresses, states, strict=True)))
        assert (found is not None) == (OWN in states), states
        is_replaced = OWN not in states and 2 * states.count(FOREIGN) > size
        assert (client.request.problem is Problem.OTHER_CLUSTER) == is_replaced, states


def test_addresses_that_were_foreign_at_different_times_do_not_add_up():
    client = Client("abc")
    nobody = dict.fromkeys("abc", DOWN)
    for address in "abc":
        client.search(nobody | {address: FOREIGN})
        client.search(nobody)
    assert client.search(nobody | {"c": OWN}) == "c"


def test_a_client_with_one_configured_address_tries_the_members_that_it_has_learned():
    client = Client("a")
    client.search({"a": OWN})
    client.caller.heard(members_are(A="a", B="b", C="c"), client.now)
    client.caller.lost(client.now)
    assert client.search({"a": FOREIGN, "b": DOWN, "c": OWN}) == "c"


def test_a_redirect_avoids_a_configured_address_that_is_foreign():
    client = Client("abc")
    hosts = {"a": FOREIGN, "b": OWN, "c": OWN, "moved": OWN}
    assert client.search(hosts) == "b"
    client.caller.heard(NotLeader(client.request.call.number, "A", "moved"), client.now)
    assert client.visit(hosts) == "moved"


def test_a_request_that_only_a_foreign_node_received_was_not_applied():
    client = Client("abc")
    client.search({"a": FOREIGN, "b": DOWN, "c": DOWN})
    client.caller.give_up(client.request)
    assert client.request.problem is Problem.UNREACHABLE
    assert "a does not answer: a node of another cluster has that address" in client.request.reason


def test_a_pinned_client_gives_up_at_once():
    client = Client("abc", pinned=True)
    client.visit({"a": FOREIGN})
    assert client.request.problem is Problem.OTHER_CLUSTER
