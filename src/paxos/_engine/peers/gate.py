"""Applies the table in `rules` to the connections of a log's node. No I/O.

A peer sends its handshake, and a report about its disk. Messages and further reports follow. A
refusal raises `MalformedError` with the reason.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, TypeAlias

from paxos._engine.access.policy import AccessPolicy
from paxos._engine.capacity.headroom import LARGE_WRITE, headroom_in
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.events import PartReceived, PeerAnnounced, PeerConnected, PeerLost, ServiceInput
from paxos._engine.log_service import LogService
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.peers.cluster_guard import ClusterGuard
from paxos._engine.peers.disputes import DisputeTracker
from paxos._engine.peers.last_reports import LastReports
from paxos._engine.peers.rules import (
    OTHER_DIRECTORY,
    PEER_RULES,
    Facts,
    Pair,
    Passes,
    PeerRule,
    Relation,
    rule_for,
)
from paxos._engine.peers.succession import Succession, conflicting_incarnation
from paxos._engine.replication.deferred import size_of
from paxos._history.rolling_upgrade import level_as_time, level_in_time
from paxos._wire.handshakes import LogPeerHandshake, SharedSettings, require_own
from paxos._wire.peers import (
    ClockReport,
    Digests,
    DiskMessage,
    DiskReport,
    HeadroomReport,
    LastReport,
    LevelReport,
    Part,
    PeerReport,
    Unreachable,
    WantLastReport,
)
from paxos._wire.protocol import RefusalError
from paxos.errors import FaultError
from paxos.log.messages import LogMessage
from paxos.messages import Envelope
from paxos.state_machine._replica.replica import supported_level_of
from paxos.store._disk_tasks import SavePeerPositions

if TYPE_CHECKING:  # it does I/O, but the gate only reads its counters
    from paxos.store._log_store import LogStore

PeerMessage: TypeAlias = Envelope[LogMessage[bytes]] | Part | PeerReport


class IncarnationError(RefusalError):
    """The log knows another data directory under the peer's node ID."""


class _UnknownClusterError(FaultError):
    """Closes a connection without a refusal: see `Passes.NOTHING_YET`."""

    def __init__(self, peer: LogPeerHandshake) -> None:
        super().__init__(f"it is not known yet whether {peer.node_id} belongs to this cluster")


class PeerWorld(Protocol):
    """The I/O that a `PeerGate` needs."""

    def now(self) -> float:
        """Return the monotonic time, in seconds."""
        ...

    def ask_status(self, node_id: str, address: str) -> None:
        """Try to get a peer's status, for `Succession`."""

    def report_disk(self) -> None:
        """Send `PeerGate.report_to` to each peer now."""

    def compare_digests(self, node_id: str, message: Digests) -> None:
        """Pass a peer's message to the node's `Monitor`. A world without one ignores it."""
        return

    def compare_clocks(self, node_id: str, report: ClockReport) -> None:
        """Pass a peer's report to the node's `WallClocks`. A world without them ignores it."""
        return

    def reported_unreachable(self, node_id: str, report: Unreachable) -> None:
        """Handle a peer's report that it cannot connect to this node. A world may ignore it."""
        return

    def save_positions(self, task: SavePeerPositions) -> None:
        """Start this disk task."""

    def save_positions_at(self, when: float) -> None:
        """Call `PeerGate.save_when_due` at this time, in case no more reports arrive."""


class PeerGate:
    """Turns what peers send into inputs of a service, or refuses them."""

    rules: ClassVar[tuple[PeerRule, ...]] = PEER_RULES

    def __init__(
        self,
        world: PeerWorld,
        service: LogService[Any],
        store: LogStore,
        disks: PeerDisks,
        policy: AccessPolicy | None,
        guard: ClusterGuard | None = None,
    ) -> None:
        """The gate records what it learns about each peer in `disks` and `policy`.

        A world that has only one cluster needs no `guard`, and need not call `screen`.
        """
        self._guard = guard
        self._presumed: dict[str, Pair] = {}
        """The peers that were accepted without evidence, which are checked until there is some."""

        self._world = world
        self._service = service
        self._headroom = service.quota.headroom
        self._store = store
        self._policy = policy
        self._own = service.node.log.identity
        self._unaffiliated = Affiliation(self._own.node_id, self._own.incarnation)
        self.disks = disks
        self.settings = SharedSettings.of(store.machine, store.window, service.replica.limits)
        self.succession = Succession()
        self.last_reports = LastReports()
        self.disputes = DisputeTracker(service)

    # What this node sends.

    def handshake_to(self, node_id: str, own_address: str) -> LogPeerHandshake:
        """Return this node's handshake for a peer."""
        own = self._unaffiliated if self._guard is None else self._guard.own
        return LogPeerHandshake(
            cluster=self._own.cluster,
            node_id=self._own.node_id,
            incarnation=self._own.incarnation,
            address=own_address,
            recipient=node_id,
            common=self.settings,
            version=self._service.replica.machine.version,
            enforces_roles=self._policy is not None,
            cluster_id=own.cluster_id,
            is_id_chosen=own.is_id_chosen,
            members=own.members,
        )

    def announcement(self) -> PeerReport:
        """Return the message that follows each handshake, with the level of this node's code."""
        return ClockReport(level_as_time(supported_level_of(self._service.replica)))

    def report_to(self, node_id: str) -> list[DiskMessage]:
        """Return the messages that describe this node's disk to a peer."""
        report = self.disks.report(node_id, self._store.synced)
        chosen_below = self._service.node.log.chosen_below
        return [report, *self.last_reports.after_report_to(node_id, chosen_below)]

    # What it receives.

    def screen(self, peer: LogPeerHandshake) -> None:
        """Check which cluster a new connection comes from, before it has any effect."""
        if self._guard is None:
            return
        pair = Pair(self._guard.own, Affiliation.from_handshake(peer))
        facts = self._facts(peer, pair, self._guard.relation(pair))
        self.disputes.record_handshake(facts, self._world.now())
        self._enforce(facts)
        self._record_relation(facts)

    def check(self, peer: LogPeerHandshake) -> None:
        """Check a handshake that the `Authenticator` and `screen` have accepted."""
        self._enforce(self._current_facts(peer))

    def admit(self, peer: LogPeerHandshake) -> PeerConnected:
        """Check a handshake, and forget what the peer's last connection has announced."""
        self.check(peer)
        self.disputes.record_admission(peer.node_id)
        self.last_reports.forget(peer.node_id)
        if self._policy is not None:
            self._policy.peer_connected(peer.node_id, enforces_roles=peer.enforces_roles)
        return PeerConnected(peer.node_id, peer.version, peer.incarnation)

    def inputs(self, peer: LogPeerHandshake, messages: Iterable[PeerMessage]) -> list[ServiceInput]:
        """Check an admitted peer's messages, and return those that the service must get."""
        predecessor = self._check_again(peer)
        inputs: list[ServiceInput] = []
        for message in messages:
            if isinstance(message, Envelope):
                if self._headroom.is_compacting and self._is_large(message):
                    continue  # as if it were lost: this node catches up afterward
                require_own(peer, message)
                if predecessor is None:
                    inputs.append(message)
                elif reduced := self.succession.for_learning(message, predecessor):
                    inputs.append(reduced)
            elif isinstance(message, PeerReport):
                inputs += self._on_report(peer, message)
            else:
                inputs.append(PartReceived(peer.node_id, message))
        return inputs

    def lost(self, node_id: str) -> PeerLost:
        """Handle the end of a peer's connection."""
        self.last_reports.forget(node_id)
        self._presumed.pop(node_id, None)
        return PeerLost(node_id)

    def save_when_due(self) -> None:
        """Save the peers' positions, now or at the end of the interval between two saves."""
        task = self.disks.due_save(self._world.now())
        if task is None:
            self._world.save_positions_at(self.disks.next_save)
        else:
            self._world.save_positions(task)

    def _on_report(self, peer: LogPeerHandshake, report: PeerReport) -> list[ServiceInput]:
        """Handle a report, and return what the service must learn of it."""
        node_id = peer.node_id
        match report:
            case LevelReport(level):
                return [PeerAnnounced(node_id, level)]
            case ClockReport(unix_time) if announced := level_in_time(unix_time):
                return [PeerAnnounced(node_id, announced)]
            case DiskReport():
                self._compare_disks(peer, report)
            case WantLastReport() | LastReport():
                if self.last_reports.receive(node_id, report):
                    self._world.report_disk()
            case HeadroomReport():
                self._headroom.record(node_id, headroom_in(report), self._world.now())
            case Digests():
                self._world.compare_digests(node_id, report)
            case ClockReport():
                self._world.compare_clocks(node_id, report)
            case Unreachable():
                self._world.reported_unreachable(node_id, report)
        return []

    def _is_large(self, envelope: Envelope[LogMessage[bytes]]) -> bool:
        return size_of(envelope.message, self._service.node.log.slots.limits) > LARGE_WRITE

    def _facts(self, peer: LogPeerHandshake, pair: Pair, relation: Relation) -> Facts:
        log = self._service.node.log
        return Facts(
            peer,
            pair,
            relation,
            is_member=log.is_member,
            is_replaced=self.succession.is_replaced,
            predecessor=conflicting_incarnation(log, peer.node_id, peer.incarnation),
            is_successor=self.succession.is_successor(peer.node_id, peer.incarnation, log),
            differences=peer.common.differs_from(self.settings),
            machine=self.settings.machine,
        )

    def _current_facts(self, peer: LogPeerHandshake) -> Facts:
        """Return the facts about a peer that has passed `screen`."""
        presumed = self._presumed.get(peer.node_id)
        if presumed is not None and self._guard is not None:
            pair = presumed._replace(own=self._guard.own)
            relation = self._guard.relation(pair)
            if relation is Relation.FOREIGN:  # the peer may know more by now, so let it dial again
                relation = Relation.UNKNOWN
            return self._facts(peer, pair, relation)
        pair = Pair(self._unaffiliated, Affiliation(peer.node_id, peer.incarnation))
        return self._facts(peer, pair, Relation.SAME)

    def _enforce(self, facts: Facts) -> Passes:
        """Return what may pass, or raise the error that closes the connection."""
        peer = facts.handshake
        rule = rule_for(facts, self.rules)
        if rule.name in OTHER_DIRECTORY:  # its status may show that it is a successor
            self._world.ask_status(peer.node_id, peer.address)
            raise IncarnationError(rule.reason(facts), rule.kind)
        if rule.passes is Passes.NOTHING:
            raise RefusalError(rule.reason(facts), rule.kind)
        if rule.passes is Passes.NOTHING_YET:
            raise _UnknownClusterError(peer)
        return rule.passes

    def _check_again(self, peer: LogPeerHandshake) -> str | None:
        """Check the facts that change while a connection lasts.

        Return the incarnation of the peer's predecessor if only its decisions may pass.
        """
        log = self._service.node.log
        predecessor = conflicting_incarnation(log, peer.node_id, peer.incarnation)
        is_in_doubt = self.succession.is_replaced or peer.node_id in self._presumed
        if predecessor is None and not is_in_doubt:
            return None
        facts = self._current_facts(peer)
        passes = self._enforce(facts)
        self._record_relation(facts)
        return predecessor if passes is Passes.DECISIONS else None

    def _record_relation(self, facts: Facts) -> None:
        if facts.relation is Relation.PRESUMED_SAME:
            self._presumed[facts.peer_id] = facts.pair
        else:
            self._presumed.pop(facts.peer_id, None)

    def _compare_disks(self, peer: LogPeerHandshake, report: DiskReport) -> None:
        """Record a peer's report, unless it shows that the peer's data directory is stale."""
        self.disks.is_member = self._service.node.log.is_member
        self.disks.check(peer.node_id, peer.incarnation, report, self._store.synced)
        self.save_when_due()
