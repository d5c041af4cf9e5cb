"""Runs a `PeerGate` on asyncio: it adds the encoding, a timer, and the links of a log's node."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from paxos._engine.divergence.monitor import Monitor
from paxos._engine.leadership.wall_clocks import WallClocks
from paxos._engine.log_service import LogService
from paxos._engine.peers.gate import PeerGate, PeerMessage, PeerWorld
from paxos._engine.peers.last_reports import EXCHANGE_TIMEOUT
from paxos._engine.replication.link import ENVELOPE, PART
from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.peers import ClockReport, Digests, Unreachable
from paxos.codec._decision import MalformedError
from paxos.codec._log import decode_envelope
from paxos.messages import CheckedEnvelope
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._net.connection import Connection
from paxos.runtime._peers.queries import PeerQueries
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.store._disk_tasks import SavePeerPositions
from paxos.store._log_store import LogStore

EXCHANGE_POLL_INTERVAL = 0.002
"""Seconds between the checks of whether a stopping node has its peers' last reports."""


class LogPeers(PeerWorld):
    """The server hooks that concern peers."""

    _world: AsyncioWorld[Any, Any]
    _queries: PeerQueries
    _monitor: Monitor

    def __init__(
        self, own_address: str, new_gate: Callable[[PeerWorld], PeerGate], clocks: WallClocks
    ) -> None:
        self._clocks = clocks
        self.gate = new_gate(self)
        self.on_unreachable: Callable[[str, Unreachable], None] = lambda _sender, _report: None
        self._own_address = own_address

    def start(self, world: AsyncioWorld[Any, Any], queries: PeerQueries, monitor: Monitor) -> None:
        """Attach the world, which can only be created once the hooks exist."""
        self._world = world
        self._queries = queries
        self._monitor = monitor

    async def exchange_last_reports(self, service: LogService[Any], store: LogStore) -> None:
        """Wait until this node and the connected members have recorded each other's last syncs."""
        world = self._world
        gate = self.gate
        if service.is_outdated or gate.succession.is_replaced or not service.node.log.is_member:
            return
        gate.last_reports.is_stopping = True
        world.peers.report_disk()
        deadline = world.now() + max(EXCHANGE_TIMEOUT, service.node.heartbeats.timeout)
        while world.now() < deadline and not world.is_closed:
            outgoing = world.peers.connected
            peers = [
                node_id
                for node_id in service.node.log.voters
                if outgoing.get(node_id) or service.is_connected(node_id)
            ]
            has_synced = store.synced > store.began
            if gate.last_reports.is_complete(peers, store.chosen_below, has_synced=has_synced):
                return
            await asyncio.sleep(EXCHANGE_POLL_INTERVAL)

    # Server hooks.

    def handshake_to(self, node_id: str) -> bytes:
        """Return the handshake for a peer, followed by this node's level and wall clock."""
        handshake = self.gate.handshake_to(node_id, self._own_address)
        reports = self.gate.announcement(), self._clocks.report()
        return protocol.encode(handshake) + b"".join(map(wire.encode_part, reports))

    def disk_report(self, node_id: str) -> list[bytes]:
        """Return the messages that describe this node's disk to a peer."""
        return [wire.part_body(message) for message in self.gate.report_to(node_id)]

    def admit(self, peer: LogPeerHandshake) -> None:
        """Accept a peer's handshake, or raise `MalformedError` with the reason to refuse it."""
        self.gate.screen(peer)
        self.gate.check(peer)
        self._world.peers.meet(peer.node_id, peer.address)  # may refuse too, so record it later
        self._world.feed_soon(self.gate.admit(peer))
        self._monitor.on_handshake(peer.node_id)

    def on_frames(self, peer: LogPeerHandshake, bodies: Iterable[bytes]) -> None:
        """Pass a peer's messages to the service, or raise `MalformedError`."""
        messages = list(map(_decode, bodies))
        inputs = self.gate.inputs(peer, messages)
        if inputs:
            self._world.feed(*inputs)

    def lost(self, connection: Connection) -> None:
        """Report the end of a connection, if it came from a peer."""
        if connection.peer is not None:
            self._world.feed_soon(self.gate.lost(connection.peer.node_id))

    # The `PeerWorld` interface.

    def now(self) -> float:
        return self._world.now()

    def ask_status(self, node_id: str, address: str) -> None:
        if not self._world.is_closed:
            self._queries.ask(node_id, address)

    def report_disk(self) -> None:
        self._world.peers.report_disk()

    def compare_digests(self, node_id: str, message: Digests) -> None:
        if not self._world.is_closed:
            self._monitor.receive(node_id, message)

    def compare_clocks(self, node_id: str, report: ClockReport) -> None:
        self._clocks.record(node_id, report, self.now())

    def reported_unreachable(self, node_id: str, report: Unreachable) -> None:
        self.on_unreachable(node_id, report)

    def save_positions(self, task: SavePeerPositions) -> None:
        if not self._world.is_closed:
            self._world.work(task)

    def save_positions_at(self, when: float) -> None:
        if not self._world.background.is_scheduled(self.gate.save_when_due):
            self._world.background.call_at(when, self.gate.save_when_due)


def _decode(body: bytes) -> PeerMessage:
    kind = body[:1]
    if kind == ENVELOPE:
        return decode_envelope(body[1:], envelope_type=CheckedEnvelope)
    if kind == PART:
        return wire.decode_part(body[1:])
    raise MalformedError("unexpected frame: not an envelope or another message of a peer")
