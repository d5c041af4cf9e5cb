"""Decides which of two data directories with the same node ID is the current one. No I/O.

A node that is removed and added again has a new incarnation. A peer that has not learned these two
changes cannot tell it from a member that has lost its disk, and refuses it. That is safe, but the
new node may be the only one that can bring that peer up to date.

So after such a refusal, both sides ask each other for a `PeerStatus`, as a client would, which
every node answers. The one that knows more of the same log is right.
"""

from typing import NamedTuple

from msgspec.structs import replace

from paxos._wire.rpc import LogStatus
from paxos.log.entries import is_joiner
from paxos.log.log import Log
from paxos.log.messages import Decisions, Learn, LogMessage
from paxos.messages import Envelope, Heartbeat, HeartbeatAnswer


class PeerStatus(NamedTuple):
    """What a peer reports about its cluster and its log."""

    cluster_id: str
    status: LogStatus
    address: str = ""
    """Where it was asked."""

    def incarnation_of(self, node_id: str) -> str:
        """Return the incarnation that the peer's log records for a member, or an empty string."""
        incarnations = {member: incarnation for member, incarnation, _ in self.status.members}
        return incarnations.get(node_id, "")


def conflicting_incarnation(log: Log[bytes], node_id: str, incarnation: str) -> str | None:
    """Return the other incarnation under which this log knows a member, or None.

    It is empty for an initial member that this node has never met. A joining node is not that
    member, which may have voted while this node was down.
    """
    # The node of unused slots, `blank`, holds the incarnations that apply to all slots.
    for member, known in log.slots.blank.incarnations:
        if member == node_id:
            return None if known == incarnation else known
    if is_joiner(incarnation):
        for start, configuration in log.configurations.steps:
            # The log of a joining node starts with any members that it was told about.
            is_guess = start == 0 and configuration.incarnation_of(log.node_id) is None
            if not is_guess and configuration.incarnation_of(node_id) == "":
                return ""
    return None


def is_predecessor(status: LogStatus, log: Log[bytes]) -> bool:
    """Whether a peer has the ID of another member, and is too far behind to be its successor."""
    is_other = conflicting_incarnation(log, status.node_id, status.incarnation) is not None
    return is_other and status.chosen_below < log.chosen_below


class Succession:
    """What a node knows about replaced members, beyond what its own log says."""

    def __init__(self) -> None:
        self.is_replaced = False
        """Whether this node was removed, and its ID now belongs to another data directory."""

        self._ahead: dict[str, LogStatus] = {}
        """The last status of each member that knew more of this cluster's log."""

    def record(self, peer: PeerStatus, log: Log[bytes], cluster_id: str, has_origin: bool) -> None:
        """Record a peer's status. The other arguments describe this node."""
        status = peer.status
        is_member = peer.incarnation_of(status.node_id) == status.incarnation
        if not is_member or status.chosen_below <= log.chosen_below:
            return
        if cluster_id and peer.cluster_id != cluster_id:
            return
        # Without an origin, a second cluster has the same ID. But its nodes have not joined it.
        if has_origin or is_joiner(status.incarnation) or is_joiner(log.identity.incarnation):
            self._ahead[status.node_id] = status

        successor = peer.incarnation_of(log.node_id)
        if successor in ("", log.identity.incarnation) or not cluster_id:
            return
        # A follower may list the predecessor of a node that is waiting to join.
        is_later = log.is_listed or status.leads
        if is_later and (has_origin or is_joiner(successor)):
            self.is_replaced = True

    def is_successor(self, node_id: str, incarnation: str, log: Log[bytes]) -> bool:
        """Whether this peer is a member in slots that this node has yet to learn."""
        status = self._ahead.get(node_id)
        if status is None or status.incarnation != incarnation:
            return False
        return status.chosen_below > log.chosen_below

    def for_learning(
        self, envelope: Envelope[LogMessage[bytes]], known: str
    ) -> Envelope[LogMessage[bytes]] | None:
        """Reduce a successor's message to what it says about chosen slots, if anything.

        Such facts do not depend on the sender, so they are attributed to the `known` incarnation. A
        successor's promises and votes must never count as those of its predecessor.
        """
        message = envelope.message
        if isinstance(message, Heartbeat | HeartbeatAnswer):
            # A request for later slots shows that its sender is ahead, so the log asks in return.
            message = Learn(self._ahead[envelope.sender.node_id].chosen_below)
        elif not isinstance(message, Decisions):
            return None
        sender = replace(envelope.sender, incarnation=known)
        return Envelope(sender, envelope.recipient, message)
