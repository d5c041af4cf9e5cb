"""Decides which peers a log's node accepts, and which of their messages. No I/O.

A peer sends its handshake, markers of what it supports, and a report about its disk. Messages and
further reports follow. Every check raises `MalformedError` with the reason to refuse the peer.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from paxos.codec.compatibility import OlderPeers, lost_disk
from paxos.codec.decision import MalformedError
from paxos.engine.access import ENFORCES_ROLES, AccessPolicy
from paxos.engine.events import PartReceived, PeerConnected, PeerLost, ServiceInput
from paxos.engine.handshakes import LogPeerHandshake, SharedSettings, require_own
from paxos.engine.identity import KNOWS_ORIGINS
from paxos.engine.last_reports import LastReports
from paxos.engine.log_service import LogService
from paxos.engine.rollback_detection import PeerDisks, is_report
from paxos.engine.rpc import Part, Piece
from paxos.engine.succession import Succession, conflicting_incarnation
from paxos.log.messages import LogMessage
from paxos.messages import Envelope
from paxos.store.disk_tasks import SavePeerPositions

if TYPE_CHECKING:  # it does I/O, but the gate only reads its counters
    from paxos.store.log_store import LogStore

PeerMessage: TypeAlias = Envelope[LogMessage[bytes]] | Part


class IncarnationError(MalformedError):
    """The log knows another data directory under the peer's node ID."""


class PeerWorld(Protocol):
    """The I/O that a `PeerGate` needs."""

    def now(self) -> float:
        """Return the monotonic time, in seconds."""
        ...

    def ask_status(self, node_id: str, address: str) -> None:
        """Try to get a peer's status, for `Succession.record`."""

    def report_disk(self) -> None:
        """Send `PeerGate.report_to` to each peer now."""

    def save_positions(self, task: SavePeerPositions) -> None:
        """Start this disk task."""

    def save_positions_at(self, when: float) -> None:
        """Call `PeerGate.save_when_due` at this time, in case no more reports arrive."""


class PeerGate:
    """Turns what peers send into inputs of a service, or refuses them."""

    def __init__(
        self,
        world: PeerWorld,
        service: LogService[Any],
        store: LogStore,
        disks: PeerDisks,
        older: OlderPeers,
        policy: AccessPolicy | None,
    ) -> None:
        """The gate records what it learns about each peer in `disks`, `older` and `policy`."""
        self._world = world
        self._service = service
        self._store = store
        self._older = older
        self._policy = policy
        self._own = service.node.log.identity
        self.disks = disks
        self.settings = SharedSettings.of(store.machine, store.window, service.replica.limits)
        self.succession = Succession()
        self.last_reports = LastReports()

    # What this node sends.

    def handshake_to(self, node_id: str, own_address: str) -> LogPeerHandshake:
        """Return this node's handshake for a peer."""
        return LogPeerHandshake(
            cluster=self._own.cluster,
            node_id=self._own.node_id,
            incarnation=self._own.incarnation,
            address=own_address,
            recipient=node_id,
            common=self.settings,
            version=self._service.replica.machine.version,
        )

    def markers(self) -> list[Part]:
        """Return the messages that follow a handshake, and show what this node supports."""
        if self._policy is None:
            return [KNOWS_ORIGINS]
        return [KNOWS_ORIGINS, ENFORCES_ROLES]

    def report_to(self, node_id: str) -> list[Piece]:
        """Return the messages that describe this node's disk to a peer."""
        report = self.disks.report(node_id, self._store.synced)
        chosen_below = self._service.node.log.chosen_below
        return [*report, *self.last_reports.after_report_to(node_id, chosen_below)]

    # What it receives.

    def check(self, peer: LogPeerHandshake) -> None:
        """Check a handshake that the `Authenticator` has accepted."""
        self._check_node_id(peer)
        self._check_recipient(peer)
        self._check_incarnation(peer)
        self._check_settings(peer)

    def admit(self, peer: LogPeerHandshake) -> PeerConnected:
        """Check a handshake, and forget what the peer's last connection has announced."""
        self.check(peer)
        self._older.connected(peer.node_id)
        self.last_reports.forget(peer.node_id)
        if self._policy is not None:
            self._policy.peer_connected(peer.node_id)
        return PeerConnected(peer.node_id, peer.version, peer.incarnation)

    def inputs(self, peer: LogPeerHandshake, messages: Iterable[PeerMessage]) -> list[ServiceInput]:
        """Check an admitted peer's messages, and return those that the service must get."""
        predecessor = self._check_incarnation(peer)  # the members change while a connection lasts
        inputs: list[ServiceInput] = []
        for message in messages:
            match message:
                case Envelope():
                    require_own(peer, message)
                    if predecessor is None:
                        inputs.append(message)
                    elif reduced := self.succession.for_learning(message, predecessor):
                        inputs.append(reduced)
                case Piece() if is_report(message):
                    self._compare_disks(peer, message)
                case _:
                    self._record_marker(peer.node_id, message)
                    if message != ENFORCES_ROLES:  # the service knows nothing of roles
                        inputs.append(PartReceived(peer.node_id, message))
        return inputs

    def lost(self, node_id: str) -> PeerLost:
        """Handle the end of a peer's connection."""
        self.last_reports.forget(node_id)
        return PeerLost(node_id)

    def save_when_due(self) -> None:
        """Save the peers' positions, now or at the end of the interval between two saves."""
        task = self.disks.due_save(self._world.now())
        if task is None:
            self._world.save_positions_at(self.disks.next_save)
        else:
            self._world.save_positions(task)

    def _check_node_id(self, peer: LogPeerHandshake) -> None:
        if peer.node_id == self._own.node_id:
            raise MalformedError(f"the peer uses this node's own ID, {peer.node_id}")

    def _check_recipient(self, peer: LogPeerHandshake) -> None:
        if peer.recipient != self._own.node_id:
            raise MalformedError(f"this is {self._own.node_id}, not {peer.recipient}")

    def _check_incarnation(self, peer: LogPeerHandshake) -> str | None:
        """Refuse a peer unless both nodes may be the current ones with their IDs.

        Return the incarnation of the peer's predecessor if the log still has it as a member.
        """
        own_id = self._own.node_id
        if self.succession.is_replaced:
            raise MalformedError(f"this is an earlier {own_id}, which was removed: stop it")
        log = self._service.node.log
        known = conflicting_incarnation(log, peer.node_id, peer.incarnation)
        if known is None or self.succession.is_successor(peer.node_id, peer.incarnation, log):
            return known
        self._world.ask_status(peer.node_id, peer.address)
        if not log.is_member:
            raise IncarnationError(f"{own_id} is catching up, and knows another {peer.node_id}")
        raise IncarnationError(lost_disk(peer.node_id))

    def _check_settings(self, peer: LogPeerHandshake) -> None:
        differences = peer.common.differs_from(self.settings)
        if differences:
            raise MalformedError(
                f"the settings of {peer.node_id} and {self._own.node_id} differ: {differences}. "
                "Run the same program with the same limits on all nodes"
            )

    def _record_marker(self, node_id: str, part: Part) -> None:
        """If the part is a marker that follows a handshake, record what the peer supports."""
        if part == KNOWS_ORIGINS:
            self._older.knows_origins(node_id)
        if part == ENFORCES_ROLES and self._policy is not None:
            self._policy.peer_enforces_roles(node_id)

    def _compare_disks(self, peer: LogPeerHandshake, report: Piece) -> None:
        """Record a peer's report, unless it shows that the peer's data directory is stale."""
        self.disks.is_member = self._service.node.log.is_member
        self.disks.receive(peer.node_id, peer.incarnation, report, self._store.synced)
        if self.last_reports.receive(peer.node_id, report):
            self._world.report_disk()
        self.save_when_due()
