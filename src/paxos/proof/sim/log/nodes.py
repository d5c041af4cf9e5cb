"""The nodes of a simulated log: their stores, their services and their network.

All parts are those that users run: the service of a log's node, its archive, and a replica.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import blake2b
from typing import Any, cast

from msgspec.structs import replace

from paxos.codec.decision import MalformedError
from paxos.durable import Owner
from paxos.durable.segments import SECRET_BYTES
from paxos.engine import events as outbox
from paxos.engine import rpc as calls
from paxos.engine.catch_up import catch_up
from paxos.engine.log_service import LogService
from paxos.engine.rollback_detection import PeerDisks, encode_position
from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import Configurations, Entry, Limits
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.slots import LogState
from paxos.messages import Envelope, Identity
from paxos.proof.rules.mutants import log_node_without
from paxos.proof.scenario import happenings
from paxos.proof.scenario.cluster import folder_of
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.happenings import AnyEnvelope, TraceEvent
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.commands import Applied, Arrive, CopyRefused, LoseNewest, TookOn
from paxos.proof.sim.log.key_value import KeyValueMachine, machine_of
from paxos.proof.sim.process import Process
from paxos.proof.sim.server import Nodes, Server
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.state_machine.replica import Replica, Restored
from paxos.state_machine.sessions import Outcome, SessionLimits
from paxos.state_machine.snapshots import CHUNK_BYTES
from paxos.store import create_log_store, open_log_store
from paxos.store.archive import Archive

SEGMENT_BYTES = 4096
"""The size of a segment of the log on disk."""

VALUE_BYTES = 3000
"""The limit for a value and a batch. A segment has room for them."""

MANIFEST_BYTES = 4096
"""The size of a slot of the log's manifest: room for the few members of a simulated cluster."""

PAGE_BYTES = 2048
"""How many bytes of entries a server sends another one at once."""

KEPT_MESSAGES = 200
"""How many messages of each kind and link can still arrive."""


class Refusal(Immutable):
    """A message to a run of a node that is not heard any more. It says why."""

    run: int
    reason: str


REPORT = calls.Piece(0, 0, b"")
"""The message of a node that has nothing to say except its position."""


class LogNodes(Nodes):
    """The nodes of a log, their newest messages, and the positions that they report of their disks.

    The runtime reports positions first on each connection, and after each sync. Here, a node also
    learns the newest position with any other message, since messages overtake each other.
    """

    def __init__(self, cluster: LogCluster) -> None:
        self.cluster = self._own = cluster
        self.nothing = LogState[bytes](configurations=cluster.initial)
        self._sent: defaultdict[tuple[Link, str], deque[AnyEnvelope]] = defaultdict(
            lambda: deque(maxlen=KEPT_MESSAGES)
        )
        self._positions: dict[tuple[Identity, int], tuple[int, bytes]] = {}
        """The newest run and position of each disk, and of each copy of a folder."""

        self._of_copies: dict[int, tuple[int, AnyEnvelope]] = {}
        """The messages of nodes that run from copies, by their IDs."""

    def fresh_disk(self, identity: Identity) -> DiskState:
        """See `Nodes`. It is a value, so it is created only once."""
        return _fresh_disk(identity, self._own.initial, self._own.window)

    def open(self, identity: Identity, disk: SimulatedDisk) -> KeptLog:
        """See `Nodes`."""
        cluster, broken = self._own, self._own.breakage
        store = open_log_store(
            folder_of(identity.node_id),
            cluster=identity.cluster,
            node_id=identity.node_id,
            disk=broken.disk(disk),
        )
        archive = broken.part(Archive)(store, kept=cluster.keep, page_bytes=PAGE_BYTES)
        if not cluster.notes:
            return KeptLog(cluster, identity, archive)
        own = identity.node_id, identity.incarnation
        disks = broken.part(PeerDisks)(store.note(), own, interval=cluster.notes)
        return KeptLog(cluster, identity, archive, disks)

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        """See `Nodes`."""
        self._sent[_kind_of(envelope)].appendleft(envelope)
        if self._own.notes:
            run = len(server.backups)
            self._positions[server.identity, server.copy] = run, store_of(server).report(run)
        if server.copy:
            self._of_copies[id(envelope)] = server.copy, envelope

    def find(self, delivery: Arrive | LoseNewest) -> AnyEnvelope:
        """See `Nodes`."""
        link, kind = delivery.link, delivery.kind
        sent = self._sent.get((link, kind), ())
        if delivery.place >= len(sent):
            raise MisuseError(f"no such {kind}: {' has sent '.join(link)} only {len(sent)}")
        return sent[delivery.place]

    def delivery_of(self, envelope: AnyEnvelope) -> Arrive | None:
        """See `Nodes`."""
        kind = _kind_of(envelope)
        for place, sent in enumerate(self._sent[kind]):
            if sent is envelope:
                return Arrive(*kind, place)
        return None

    def inputs(
        self, server: Server, process: Process, envelope: AnyEnvelope
    ) -> Iterator[outbox.ServiceInput]:
        """Yield the message, and the connection before it if it is new.

        As in the runtime, a node listens to no older copy of a folder, and says so.
        """
        sender, message = envelope.sender.node_id, envelope.message
        service = service_of(server)
        if isinstance(message, Refusal):
            if message.run != len(server.backups):  # it was for a connection of an earlier run
                server.watch(happenings.Lost(envelope))
                return
            server.watch(happenings.Arrived(envelope))
            process.is_refused = True
            yield outbox.RefusedByNode(sender, message.reason)
            return
        refusal = self._refusal(server, envelope)
        if refusal is not None:
            server.watch(happenings.Lost(envelope))
            server.watch(CopyRefused(server.node_id, sender))
            server.send([Envelope(server.identity, sender, refusal)])
            if sender in process.connected:
                process.connected.discard(sender)
                yield outbox.PeerLost(sender)
            return
        server.watch(happenings.Arrived(envelope))
        if sender not in process.connected and service is not None:
            process.connected.add(sender)
            yield outbox.PeerConnected(sender, service.replica.machine.version)
        if not isinstance(message, calls.Part):
            yield envelope
        elif message is not REPORT:
            yield outbox.PartReceived(sender, message)

    def reports(self, server: Server) -> Iterator[AnyEnvelope]:
        """Yield the reports to all other members."""
        service = service_of(server)
        if store_of(server).peer_disks is not None and service is not None:
            for member in service.node.log.configurations.members:
                if member.node_id != server.node_id:
                    yield Envelope(server.identity, member.node_id, REPORT)

    def _refusal(self, server: Server, envelope: AnyEnvelope) -> Refusal | None:
        """Return the answer to a node whose folder is known to be an older copy."""
        disks, sender = store_of(server).peer_disks, envelope.sender
        if disks is None:
            return None
        copy, _ = self._of_copies.get(id(envelope), (0, envelope))
        run, position = self._positions[sender, copy]
        try:
            disks.check(sender.node_id, sender.incarnation, position)
        except MalformedError as error:
            return Refusal(run, str(error))
        finally:
            note = disks.due_note(server.now())
            if note is not None:
                server.work(note)
        return None


@dataclass(slots=True)
class KeptLog:
    """The store of a log's node on its disk."""

    cluster: LogCluster
    identity: Identity
    archive: Archive
    peer_disks: PeerDisks | None = None
    """The positions of other disks, if this node compares them."""

    replica: Replica[KeyValueMachine] = field(init=False)
    """That of the newest process, also while it starts."""

    def report(self, run: int) -> bytes:
        """Encode the position of this disk, as the runtime reports it."""
        return encode_position(run, self.archive.store.began, self.archive.store.synced)

    @property
    def state(self) -> LogState[bytes]:
        """The state on stable storage."""
        return self.archive.store.state

    def perform(self, work: Any) -> Any:
        """See `Archive.perform`."""
        return self.archive.perform(work)

    def start(
        self, now: float, tell: Callable[[TraceEvent], object]
    ) -> LogService[KeyValueMachine]:
        """Start a service. Raises `StorageError` if its store turns out to be damaged."""
        cluster, store, broken = self.cluster, self.archive.store, self.cluster.breakage
        mutant: Any = broken.part(Replica[KeyValueMachine])
        replica = self.replica = _watched(mutant)(
            machine_of(cluster.typed, broken, cluster.changes),
            limits=SessionLimits(cluster.sessions, 8, VALUE_BYTES, 1 << 20),
            window=store.window,
        )
        replica.watch(self.identity.node_id, tell)
        catch_up(replica, store, self.archive.stored_chunks(CHUNK_BYTES))
        limits = Limits[bytes](
            window=cluster.window,
            batch=cluster.batch,
            batch_weight=VALUE_BYTES,
            queue=cluster.queue,
            queue_weight=1 << 16,
            page=cluster.page,
            page_weight=cluster.page_weight,
        )
        node = LogNode[bytes].recover(
            self.identity, store.state, limits=limits, timing=cluster.timing, now=now,
            lease=cluster.terms,
        )  # fmt: skip
        return broken.part(LogService[KeyValueMachine])(
            broken.part(LogMachine[bytes])(log_node_without(broken, node), now),
            replica,
            store,
            value_bytes=VALUE_BYTES,
            snapshot_entries=cluster.snapshot,
            draw=_draw(cluster.seed, self.identity.node_id, now),
            most_waiting=cluster.waiting,
            piece_bytes=cluster.piece,
            disks=self.peer_disks,
        )


def store_of(server: Server) -> KeptLog:
    """Return the store of a log's node."""
    return cast("KeptLog", server.memory)


def service_of(server: Server) -> LogService[KeyValueMachine] | None:
    """Return the service of a log's node, if it is up."""
    return cast("LogService[KeyValueMachine] | None", server.machine)


def _kind_of(envelope: AnyEnvelope) -> tuple[Link, str]:
    return (envelope.sender.node_id, envelope.recipient), type(envelope.message).__name__


class WatchedReplica(Replica[KeyValueMachine]):
    """A replica that reports its applied entries, and the slots of its answers."""

    def watch(self, node_id: str, tell: Callable[[Any], object]) -> None:
        """Report to `tell` from now on."""
        self._node_id, self._tell = node_id, tell

    def apply(self, slot: int, entry: Entry[bytes]) -> list[Outcome]:
        """See `Replica.apply`."""
        expected = self.applied_below
        outcomes = super().apply(slot, entry)
        self._tell(Applied(self._node_id, slot, expected, entry, outcomes, self.digest))
        return outcomes

    def take_on(self, restored: Restored[KeyValueMachine]) -> None:
        """See `Replica.take_on`."""
        super().take_on(restored)
        self._tell(TookOn(self._node_id, self.applied_below, self.digest))

    def query(self, query: bytes) -> Outcome:
        """Answer a query.

        The outcome's unused sequence tells below which slot everything is applied.
        """
        return replace(super().query(query), sequence=self.applied_below)


@lru_cache
def _watched(mutant: Any) -> type[WatchedReplica]:
    """Return the class of watched replicas for this mutant."""
    is_none = mutant is Replica[KeyValueMachine]
    return WatchedReplica if is_none else type("Watched", (WatchedReplica, mutant), {})


def _draw(*seed: object) -> float:
    """Return a number from 0 to 1, which differs for each start of each node."""
    digest = blake2b(repr(seed).encode(), digest_size=6).digest()
    return int.from_bytes(digest) / (1 << 48)


@lru_cache(maxsize=256)
def _fresh_disk(identity: Identity, initial: Configurations, window: int) -> DiskState:
    disk = SimulatedDisk()
    name = f"{identity.node_id}/{identity.incarnation}"
    create_log_store(
        folder_of(identity.node_id),
        Owner(identity.cluster, identity.node_id, identity.incarnation),
        initial,
        window=window,
        secret=blake2b(name.encode(), digest_size=SECRET_BYTES).digest(),
        segment_bytes=SEGMENT_BYTES,
        manifest_bytes=MANIFEST_BYTES,
        disk=disk,
    )
    return disk.state
