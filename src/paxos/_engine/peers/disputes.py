"""Decides when a node must not serve clients because it may belong to a second cluster. No I/O.

A peer *disputes* this node if it knows another data directory under this node's ID. That counts
only if the peer may be a member, because any cluster can dial a reused address.
"""

from collections.abc import Collection
from typing import Any

from paxos._engine.cluster.identity import Disputes
from paxos._engine.log_service import REFUSAL_LASTS, LogService
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.peers.rules import Facts, Relation
from paxos.log.entries import is_joiner


class DisputeTracker:
    """Records the disputes of one node, and decides which of them count."""

    def __init__(self, service: LogService[Any]) -> None:
        self._service = service
        self._own = service.node.log.identity
        self._refusals = Disputes(self._own.node_id)
        """The peers that have refused this node's data directory."""

        self._foreign = Disputes(self._own.node_id)
        """The nodes of other clusters that have dialed this node as one of their members."""

        self.has_recorded = False
        """Whether a dispute was ever recorded. It may have expired."""

    @property
    def _lifetime(self) -> float:
        """Seconds for which a dispute counts. It must last until the peer has dialed again."""
        heartbeats = self._service.node.heartbeats
        return stretched(REFUSAL_LASTS, heartbeats.timing) + heartbeats.link_lag

    def record_refusal(self, node_id: str, now: float) -> None:
        """Record that a peer has refused this node, because it knows another data directory."""
        self._refusals.record(node_id, now + self._lifetime)
        self.has_recorded = True

    def record_handshake(self, facts: Facts, now: float) -> None:
        """Record a foreign peer that may be in the cluster of this node's lost data directory."""
        if facts.relation is not Relation.FOREIGN:
            return
        own, peer = facts.pair
        is_for_this_node = facts.handshake.recipient == own.node_id
        claims_this_node = is_for_this_node and peer.is_member and peer.knows_another(own)
        # Once this node has met a member, no other node with that ID can be that member.
        has_met = facts.predecessor is not None or self._service.is_connected(peer.node_id)
        is_alone = len(own.members) == 1
        may_be_member = (is_alone or own.expects(peer)) and not has_met
        if claims_this_node and may_be_member:
            self._foreign.record(facts.peer_id, now + self._lifetime)
            self.has_recorded = True

    def record_admission(self, node_id: str) -> None:
        """Forget any foreign node with this ID, because the real peer has connected."""
        self._foreign.until.pop(node_id, None)

    def reason(self, joining: Collection[str], now: float) -> str:
        """Return why this node must not serve clients, or an empty string.

        `joining` lists the nodes that are configured to join an existing cluster.
        """
        if not self.has_recorded:
            return ""
        if is_joiner(self._own.incarnation) or self._own.node_id in joining:
            return ""  # the peer may not have learned of this node's addition yet
        reason = self._refusals.reason(self._refusal_counts, now)
        return reason or self._foreign.reason(self._foreign_peer_counts, now)

    def _refusal_counts(self, node_id: str) -> bool:
        """A refusal counts if the peer has connected with the expected incarnation."""
        return self._may_dispute(node_id) and self._service.is_connected(node_id)

    def _foreign_peer_counts(self, node_id: str) -> bool:
        """A foreign peer counts until the log records a data directory under its ID."""
        recorded = dict(self._service.node.log.slots.blank.incarnations)
        return self._may_dispute(node_id) and node_id not in recorded

    def _may_dispute(self, node_id: str) -> bool:
        """Whether the peer is a voter, or this node bootstrapped alone and so asked nobody."""
        log = self._service.node.log
        is_alone = len(log.voters) == 1 and not log.configurations.start
        return is_alone or node_id in log.voters
