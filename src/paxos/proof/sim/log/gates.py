"""The engine's decisions on connections, assembled for one process of a simulated node."""

from collections.abc import Callable
from typing import Any

from paxos import __version__
from paxos._engine.access.authentication import Authenticator, Credentials
from paxos._engine.access.client_gate import ClientGate
from paxos._engine.access.connection_limit import ConnectionLimit
from paxos._engine.access.policy import AccessPolicy
from paxos._engine.cluster.identity import cluster_id_of
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.log_service import LogService
from paxos._engine.peers.gate import PeerGate, PeerWorld
from paxos._history.scenario_stand_ins import LenientGate
from paxos._wire.grants import Grant
from paxos._wire.handshakes import LogHandshake
from paxos._wire.reports import NodeInfo
from paxos.heartbeat import NEVER
from paxos.proof.sim.log.cluster import CLUSTER_NAME, LogCluster
from paxos.proof.sim.plan import rng_for
from paxos.proof.sim.server import Server
from paxos.store._disk_tasks import SavePeerPositions
from paxos.store._log_store import LogStore

REVOKED_TOKEN = "revoked-00000000"  # noqa: S105 - the ID of a token is not secret

SHARE_WITH_ROLES = 0.88
"""The fraction of nodes with access control. Most clusters then accept tokens."""


def enforces_roles(cluster: LogCluster, node_id: str) -> bool:
    """Whether a node has access control, which affects only clients with a token."""
    return rng_for(cluster.seed, f"roles of {node_id}").random() < SHARE_WITH_ROLES


class Gates(PeerWorld):
    """The gates of a running node, and the `PeerWorld` that they use."""

    def __init__(
        self,
        cluster: LogCluster,
        server: Server,
        service: LogService[Any],
        store: LogStore,
        disks: PeerDisks,
        connection_limit: Callable[[], int],
    ) -> None:
        self._cluster = cluster
        self._server = server
        self.service = service
        self.reported_at = -NEVER
        """When the node last accepted a peer's position."""

        self.saved_at = -NEVER
        """When it last began to save those positions."""

        part = cluster.breakage.part
        policy = None
        if enforces_roles(cluster, server.node_id):
            policy = part(AccessPolicy)(server.node_id, server.now())
            policy.revoke([REVOKED_TOKEN])
        self.authenticator = part(Authenticator)(CLUSTER_NAME, server.node_id, policy)
        gate_class = part(PeerGate) if cluster.features.handshakes else LenientGate
        self.peers = gate_class(self, service, store, disks, policy)
        self.limit = part(ConnectionLimit)(connection_limit, self._peer_count, server.now)
        self.clients = part(ClientGate)(policy, self.limit, self._describe)

    def authenticate(self, handshake: LogHandshake, credentials: Credentials) -> Grant | None:
        """Return the grant of a new connection, or raise `MalformedError`."""
        members = self.service.node.log.voters
        return self.authenticator.admit(handshake, credentials, members, self.now())

    def _peer_count(self) -> int:
        return len(self._cluster.node_ids) - 1

    def _describe(self) -> NodeInfo:
        cluster_id = cluster_id_of(self.service.replica, CLUSTER_NAME)
        return NodeInfo(cluster_id, __version__)

    # The `PeerWorld` interface.

    def now(self) -> float:
        return self._server.now()

    def save_positions(self, task: SavePeerPositions) -> None:
        self.saved_at = self.now()
        self._server.work(task)

    def save_positions_at(self, when: float) -> None:
        """Set no timer, because the next message carries a report."""

    def report_disk(self) -> None:
        """Send nothing, for the same reason."""

    def ask_status(self, node_id: str, address: str) -> None:
        """Ask nobody, because no simulated node joins under the ID of another."""
