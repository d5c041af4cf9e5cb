"""Which connections a node accepts, which clients it keeps, and which cluster a client uses."""

from functools import partial
from itertools import product
from random import Random

import pytest
from msgspec.structs import replace

from engine.service_cluster import COUNT, Cluster, add
from paxos import Envelope, Identity
from paxos._engine.access.authentication import Authenticator, Credentials, require_name
from paxos._engine.access.client_gate import ClientGate
from paxos._engine.access.connection_limit import (
    ACTIVE_PERIOD,
    TOO_MANY,
    ConnectedClient,
    ConnectionLimit,
)
from paxos._engine.access.policy import AccessPolicy
from paxos._engine.client.caller import Caller
from paxos._engine.client.operations import PendingOperation, Problem
from paxos._engine.cluster.identity import ClusterPin
from paxos._engine.cluster.rollback_detection import SAVE_INTERVAL, PeerDisks
from paxos._engine.peers.gate import PeerGate, PeerWorld
from paxos._wire import rpc
from paxos._wire.grants import Grant, Role
from paxos._wire.handshakes import (
    LogClientHandshake,
    LogRelayHandshake,
    PeerHandshake,
    SharedSettings,
)
from paxos._wire.peers import DiskPosition, DiskReport
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import Identified, Identify
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError
from paxos.log.messages import Learn

CLIENT = LogClientHandshake("shop")
PEER = PeerHandshake("shop", "B", "of B")
READER = Grant("web-00000001", Role.READER)
POLL = rpc.Poll(1, COUNT.query, known=b"")
WRITE = rpc.Submit(1, b"")
RENEWAL = rpc.Submit(1, b"", time_left=1.0, is_urgent=True)


# Credentials.


def authenticate(handshake, **credentials):
    authenticator = Authenticator("shop", "A", AccessPolicy("A", now=0.0))
    return authenticator.admit(handshake, Credentials(**credentials), ["A"], now=0.0)


@pytest.mark.parametrize("handshake", [CLIENT, PEER])
def test_a_handshake_for_another_cluster_is_refused(handshake):
    with pytest.raises(MalformedError, match="this is cluster shop, not staging"):
        authenticate(replace(handshake, cluster="staging"))


@pytest.mark.parametrize("role", Role)
@pytest.mark.parametrize("handshake", [PEER, LogRelayHandshake("shop", READER)])
def test_a_token_cannot_act_as_a_node(handshake, role):
    with pytest.raises(MalformedError, match="cannot act as a node"):
        authenticate(handshake, grant=replace(READER, role=role))


@pytest.mark.parametrize("grant", [None, READER])
def test_a_relayed_client_keeps_its_rights(grant):
    handshake = Authenticator("shop", "B", None).relay_handshake(grant)
    assert authenticate(handshake) == grant


def test_tls_without_a_certificate_is_refused():
    with pytest.raises(MalformedError, match="without a client certificate"):
        authenticate(CLIENT, is_anonymous=True)


def test_a_peer_needs_its_own_certificate():
    with pytest.raises(MalformedError, match="its certificate is for C"):
        authenticate(PEER, check_name=partial(require_name, "C"))


def test_a_node_without_access_control_refuses_tokens():
    relayed = LogRelayHandshake("shop", READER)
    with pytest.raises(MalformedError, match="accepts no tokens"):
        Authenticator("shop", "A", None).admit(relayed, Credentials(), ["A"], now=0.0)


# Peers.


class Node(PeerWorld):
    """Node A of two, which has admitted B."""

    def __init__(self):
        cluster = Cluster("AB")
        store = cluster.archives["A"].store
        self.policy = AccessPolicy("A", now=0.0)
        self.gate = PeerGate(self, cluster["A"], store, PeerDisks(), self.policy)
        self.peer = replace(self.gate.handshake_to("A", ""), node_id="B", incarnation="of B")
        self.gate.admit(self.peer)
        self.saves = []

    def receive_report(self, run, synced):
        self.gate.inputs(self.peer, [DiskReport((DiskPosition(run, 0, synced),))])

    def now(self):
        return 0.0

    def save_positions(self, _task):
        self.saves.append(self.now())

    def save_positions_at(self, when):
        self.saves.append(when)


@pytest.fixture
def node():
    return Node()


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"node_id": "A", "incarnation": "of A"}, "own ID"),
        ({"recipient": "C"}, "this is A, not C"),
        ({"incarnation": "new"}, "lost its disk"),
    ],
)
def test_a_handshake_between_the_wrong_nodes_is_refused(node, change, reason):
    with pytest.raises(MalformedError, match=reason):
        node.gate.admit(replace(node.peer, **change))


def test_each_shared_setting_must_match(node):
    for name in SharedSettings.__struct_fields__:
        settings = replace(node.peer.common, **{name: 12345})
        with pytest.raises(MalformedError, match=f"differ: {name} 12345"):
            node.gate.admit(replace(node.peer, common=settings))


def test_a_peer_cannot_send_as_another_node(node):
    own = Identity("shop", "B", "of B")
    for name in "cluster", "node_id", "incarnation":
        envelope = Envelope(replace(own, **{name: "other"}), "A", Learn(0))
        with pytest.raises(MalformedError, match="sent a message as"):
            node.gate.inputs(node.peer, [envelope])


def test_a_peer_enforces_roles_only_if_its_handshake_says_so(node):
    node.gate.admit(replace(node.peer, enforces_roles=False))
    assert node.policy.not_enforcing("AB") == ["B"]
    node.gate.admit(node.peer)
    assert node.policy.not_enforcing("AB") == []


def test_a_peer_whose_disk_has_gone_back_is_refused(node):
    node.receive_report(run=1, synced=9)
    with pytest.raises(MalformedError, match="older copy"):
        node.receive_report(run=2, synced=3)


def test_a_position_is_saved_at_once_and_the_next_after_an_interval(node):
    node.receive_report(run=1, synced=1)
    node.receive_report(run=1, synced=2)
    assert node.saves == [0.0, SAVE_INTERVAL]


# The connection limit.


class Client(ConnectedClient):
    def __init__(self):
        super().__init__()
        self.received = []

    def reply(self, reply):
        self.received.append(reply)

    def refuse(self, reason):
        self.received.append(reason)


class FullNode:
    """A node with two peers, and one place for each of these clients."""

    def __init__(self, kinds):
        self.now = 0.0
        self.limit = ConnectionLimit(lambda: len(kinds) + 4, lambda: 2, lambda: self.now)
        self.clients = {kind: self._connect(kind) for kind in kinds}
        self.now = ACTIVE_PERIOD

    def _connect(self, kind):
        self.now = 0.0 if kind == "long idle" else 1.0
        client = Client()
        self.limit.connected(client, CLIENT)
        if kind in ("waiting", "working"):
            client.pending = 1
            self.limit.admit_call(client, POLL if kind == "waiting" else WRITE)
        self.limit.update(client)
        return client


MAKES_ROOM_FOR = {
    "long idle": {POLL, WRITE, RENEWAL},
    "waiting": {WRITE, RENEWAL},
    "recently idle": {WRITE, RENEWAL},
    "working": {RENEWAL},
}


@pytest.mark.parametrize("call", [POLL, WRITE, RENEWAL])
def test_a_full_node_evicts_the_lowest_priority_client(call):
    for is_there in product([False, True], repeat=len(MAKES_ROOM_FOR)):
        present = [kind for kind, there in zip(MAKES_ROOM_FOR, is_there, strict=True) if there]
        node = FullNode(present)
        expected = [kind for kind in present if call in MAKES_ROOM_FOR[kind]][:1]
        assert node.limit.admit_call(Client(), call) == bool(expected)
        assert [kind for kind in present if node.clients[kind].received] == expected


@pytest.mark.parametrize("call", [POLL, WRITE, RENEWAL])
def test_a_refused_client_is_disconnected(call):
    limit = FullNode([]).limit
    client = Client()
    limit.admit_call(client, call)
    limit.dismiss(client)
    assert TOO_MANY in client.received


# Cluster IDs.


@pytest.mark.parametrize(("own_id", "reason"), [("new", "mismatch"), ("", "not learned it yet")])
def test_a_node_disconnects_a_client_that_expects_another_cluster_id(own_id, reason):
    gate = ClientGate(None, FullNode([]).limit, lambda: NodeInfo(own_id))
    client = Client()
    with pytest.raises(FaultError, match=reason):
        gate.admit(client, Identify(0, "old"))
    assert client.received == [Identified(0, NodeInfo(own_id))]


def caller_that_heard(node):
    pin = ClusterPin("shop")
    caller = Caller({"A": "A"}, "A", pinned=False, silence=3.0, rng=Random(1), cluster=pin)
    caller.connected()
    assert caller.ready(0.0).send[0] == Identify(0, "")
    caller.heard(Identified(0, node), 0.0)
    return caller


@pytest.mark.parametrize(
    ("node", "asks_again"),
    [(NodeInfo("old", "1.0"), False), (NodeInfo("", "1.0"), True)],
)
def test_a_client_asks_for_the_cluster_id_while_its_node_may_learn_one(node, asks_again):
    caller = caller_that_heard(node)
    assert caller.ready(0.0).send == []
    caller.begin(PendingOperation(add()))
    assert (Identify(0, "") in caller.ready(0.0).send) == asks_again


def test_a_client_writes_nothing_to_a_second_cluster():
    caller = caller_that_heard(NodeInfo("old", "1.0"))
    caller.lost(0.0)
    write = PendingOperation(add())
    caller.begin(write)
    caller.connected()
    assert caller.ready(0.0).send[0] == Identify(0, "old")
    caller.heard(Identified(0, NodeInfo("new", "1.0")), 0.0)
    assert write.problem is Problem.OTHER_CLUSTER
