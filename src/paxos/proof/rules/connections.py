# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one rule about connections.

The rules are described in the Markdown file of the same name.
"""

from collections.abc import Iterable

from paxos.engine.authentication import Authenticator
from paxos.engine.client_gate import ClientGate
from paxos.engine.connection_limit import ConnectedClient, ConnectionLimit, Need
from paxos.engine.events import ServiceInput
from paxos.engine.handshakes import AnyHandshake, LogPeerHandshake
from paxos.engine.identity import ClusterPin
from paxos.engine.peer_handshake import PeerGate, PeerMessage
from paxos.engine.rpc import LogCall
from paxos.messages import Envelope


class IgnoresClusterName(Authenticator):
    """Accepts connections for any cluster."""

    def _check_cluster(self, handshake: AnyHandshake) -> None:
        pass


class IgnoresRecipient(PeerGate):
    """Accepts connections for any node."""

    def _check_recipient(self, peer: LogPeerHandshake) -> None:
        pass


class AcceptsOwnID(PeerGate):
    """Accepts a peer with its own node ID."""

    def _check_node_id(self, peer: LogPeerHandshake) -> None:
        pass


class IgnoresIncarnation(PeerGate):
    """Accepts a peer that has lost its disk."""

    def _check_incarnation(self, peer: LogPeerHandshake) -> str | None:
        return None


class IgnoresSettings(PeerGate):
    """Accepts a peer with other settings."""

    def _check_settings(self, peer: LogPeerHandshake) -> None:
        pass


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

    def _check_cluster_id(self, expected_id: bytes, own_id: str) -> None:
        pass


class KeepsTrying(ClusterPin):
    """Treats a node of another cluster as one that is down."""

    def mismatch(self, address: str) -> str:
        return ""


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
