# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one rule about connections.

The rules are described in the Markdown file of the same name.
"""

from collections.abc import Iterable

from paxos._engine.access.authentication import Authenticator
from paxos._engine.access.client_gate import ClientGate
from paxos._engine.access.connection_limit import ConnectedClient, ConnectionLimit, Need
from paxos._engine.client.memory import Memory
from paxos._engine.cluster.identity import ClusterPin
from paxos._engine.events import ServiceInput
from paxos._engine.peers.gate import PeerGate, PeerMessage
from paxos._engine.peers.rules import OTHER_DIRECTORY, PEER_RULES, PeerRule
from paxos._wire.handshakes import AnyHandshake, LogPeerHandshake
from paxos._wire.rpc import AppliedBelow, LogCall, LogReply, Position, Recalled
from paxos.messages import Envelope


def peer_rules_without(*names: str) -> tuple[PeerRule, ...]:
    """Return the table of a `PeerGate` without these rows."""
    return tuple(rule for rule in PEER_RULES if rule.name not in names)


class IgnoresClusterName(Authenticator):
    """Accepts connections for any cluster."""

    def _check_cluster(self, handshake: AnyHandshake) -> None:
        pass


class IgnoresRecipient(PeerGate):
    """Accepts connections for any node."""

    rules = peer_rules_without("other-recipient")


class AcceptsOwnID(PeerGate):
    """Accepts a peer with its own node ID."""

    rules = peer_rules_without("own-id")


class IgnoresIncarnation(PeerGate):
    """Accepts a peer that has lost its disk."""

    rules = peer_rules_without(*OTHER_DIRECTORY)


class IgnoresSettings(PeerGate):
    """Accepts a peer with other settings."""

    rules = peer_rules_without("other-settings")


class TrustsEnvelopes(PeerGate):
    """Takes the sender from each envelope."""

    def inputs(self, peer: LogPeerHandshake, messages: Iterable[PeerMessage]) -> list[ServiceInput]:
        inputs: list[ServiceInput] = []
        for message in messages:
            if isinstance(message, Envelope):
                inputs.append(message)
            else:
                inputs += super().inputs(peer, [message])
        return inputs


class NeverSavesPositions(PeerGate):
    """Keeps its peers' positions only in memory."""

    def save_when_due(self) -> None:
        pass


class NeverPins(ClusterPin):
    """Forgets the cluster ID with each connection."""

    def connected(self) -> None:
        super().connected()
        self.cluster_id = ""


class IdentifiesLast(ClusterPin):
    """Sends the cluster ID behind its calls."""

    def with_identify(self, calls: list[LogCall]) -> list[LogCall]:
        sent = super().with_identify(calls)
        return sent[1:] + sent[:1]


class IgnoresClusterID(ClientGate):
    """Serves the clients of any cluster with its name."""

    def _check_cluster_id(self, expected_id: str, own_id: str) -> None:
        pass


class KeepsTrying(ClusterPin):
    """Treats a node of another cluster as one that is down."""

    def mismatch(self, address: str) -> str:
        return ""


class ForgetsWhatItSaw(Memory):
    """Remembers no position."""

    def saw(self, position: Position) -> None:
        pass


class TakesLagForLoss(Memory):
    """Takes a node's own position for that of the cluster."""

    def next_question(self, reply: LogReply) -> LogCall | None:
        if isinstance(reply, Recalled) and reply.position < self.position:
            reply = AppliedBelow(reply.number, reply.position.applied_below)
        return super().next_question(reply)


class ReservesNothing(ConnectionLimit):
    """Lets clients use all connections."""

    def _capacity(self) -> int:
        return self._limit()


class KeepsWaiters(ConnectionLimit):
    """Treats every newcomer as a waiter."""

    def _displaced_by(self, need: Need, now: float) -> ConnectedClient | None:
        return super()._displaced_by(Need.WAIT, now)


class FavorsNewcomers(ConnectionLimit):
    """Treats every newcomer as urgent."""

    def _displaced_by(self, need: Need, now: float) -> ConnectedClient | None:
        return super()._displaced_by(Need.URGENT, now)
