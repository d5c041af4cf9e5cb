"""The stores, services and network of a simulated log.

The log service, the archive and the replica are the production classes.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from functools import lru_cache, partial
from hashlib import blake2b
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from paxos._engine import events as outbox
from paxos._engine.access.authentication import Credentials, require_name
from paxos._engine.capacity.headroom import Free
from paxos._engine.cluster.identity import new_origin
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.leadership.wall_clocks import MajorityClock
from paxos._engine.log_service import LogService, controls_of
from paxos._engine.pacing.defaults import LARGEST_COMMAND_BYTES
from paxos._engine.peers.gate import IncarnationError
from paxos._engine.replication.catch_up import catch_up
from paxos._engine.replication.thrifty import Thrifty
from paxos._history.scenario_stand_ins import fixed_service, with_stand_ins
from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.peers import DiskPosition, DiskReport, Part, PeerReport, Piece
from paxos._wire.protocol import RefusalKind, refusal_for
from paxos.codec._decision import MalformedError
from paxos.durable import Owner
from paxos.durable.errors import FullError
from paxos.durable.segments import SECRET_BYTES
from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import Configurations, Entry, Limits
from paxos.log.log import Log
from paxos.log.log_node import LogNode
from paxos.log.slots import LogState
from paxos.messages import Envelope, Identity
from paxos.proof.scenario import trace
from paxos.proof.scenario.cluster import data_dir_of
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.trace import AnyEnvelope, TraceEvent
from paxos.proof.sim.clock import WorkClock
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.log._shop import TIME_LIMIT, check_release, shop_of
from paxos.proof.sim.log._wall_time import SimulatedWallClocks, WallTime
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.commands import (
    Applied,
    Arrive,
    CopyRefused,
    LoseNewest,
    SetWallClock,
    TookOn,
)
from paxos.proof.sim.log.gates import Gates
from paxos.proof.sim.log.key_value import KeyValueMachine, machine_of
from paxos.proof.sim.log.watched_machine import watched_machine
from paxos.proof.sim.process import SimulatedProcess
from paxos.proof.sim.server import NeverSentError, Nodes, Server
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.state_machine._calls.sessions import (
    ANSWER_OVERHEAD,
    REQUEST_OVERHEAD,
    Outcome,
    SessionID,
    SessionLimits,
)
from paxos.state_machine._levels import LEVEL_1, LEVEL_2
from paxos.state_machine._replica.replica import Replica, Restored, executor_of
from paxos.state_machine._replica.snapshots import CHUNK_BYTES
from paxos.store import create_log_store, open_log_store
from paxos.store._archive import PAGE_BYTES, Archive
from paxos.store._disk_tasks import ReadEntries, ReadSnapshot


class Sizes(NamedTuple):
    """The size limits of a simulated log, in bytes."""

    segment: int
    """The size of a write-ahead log segment, which holds at least one batch."""

    value: int
    batch: int
    queue: int
    page: int
    """The maximum size of the entries in one catch-up message."""


SMALL_SIZES = Sizes(segment=4096, value=3000, batch=3000, queue=1 << 16, page=2048)
"""Limits that a short run with small values reaches."""

FULL_SIZES = Sizes(
    segment=1 << 19,
    value=LARGEST_COMMAND_BYTES,
    batch=LARGEST_COMMAND_BYTES + REQUEST_OVERHEAD,
    queue=Limits[bytes]().queue_weight,
    page=PAGE_BYTES,
)
"""The limits of a real server. Only segments are smaller, because they are slow to simulate."""

MANIFEST_BYTES = 4096
"""The size of a manifest slot, which is enough for the few members of a simulated cluster."""

KEPT_MESSAGES = 200
"""How many messages of each type each link retains for later delivery."""

KEPT_LARGE_MESSAGES = 20_000
"""`KEPT_MESSAGES` with `FULL_SIZES`, where a message may be queued for seconds."""

AMPLE_BYTES = 1 << 40
"""More than any run stores."""

MANY_CLIENTS = 1000
"""More connections than the clients of any run open."""

SHARE_OF_EARLY_OFFERS = 0.6
"""With `early_offers`, the fraction of requests for entries that get a snapshot if there is one."""

EPOCH = 1_800_000_000.0
"""The Unix time at which a simulated cluster starts."""

LIBRARIES = {"level-1": LEVEL_1, "level-2": LEVEL_2}
"""The releases of the library that `deploy` takes, with the format level that each supports."""


class Refusal(Immutable):
    """Notifies a process that its messages are rejected, and why."""

    generation: int
    kind: RefusalKind


REPORT = Piece(0, 0, b"")
"""An empty message whose only purpose is to carry the sender's disk position."""


class Position(NamedTuple):
    """How far a process had written its disk when it last sent a message."""

    start: int
    """The number of the process among the starts of its node."""

    memory: LogMemory
    synced: int


def certificate_of(name: str) -> Credentials:
    """Return the credentials of a connection that uses the certificate with this name."""
    return Credentials(check_name=partial(require_name, name))


class LogNodes(Nodes):
    """The nodes of a log, their recent messages, and their reported disk positions.

    The runtime reports a position at the start of each connection, and after each sync. Here, every
    message also carries the latest position, because messages can be reordered.
    """

    def __init__(self, cluster: LogCluster) -> None:
        self.cluster = self._own = cluster  # `_own` has the narrower type
        self.nothing = LogState[bytes](configurations=cluster.initial)
        kept = KEPT_LARGE_MESSAGES if cluster.full_size else KEPT_MESSAGES
        self._sent = defaultdict[tuple[Link, str], deque[Any]](lambda: deque(maxlen=kept))
        self._positions: dict[tuple[Identity, int], Position] = {}
        """The latest position of each data directory or stale copy."""

        self._openings = 0
        """How often a store was opened, which gives each process a unique run number."""

        self._nonces: set[float] = set()
        self._sent_from_copies: dict[int, tuple[int, AnyEnvelope]] = {}
        """The messages sent by nodes that run from stale copies, by `id()`."""

        self.wall_time = WallTime()
        self.max_clients = MANY_CLIENTS
        """How many clients the connection limit leaves room for at each node."""

        self._releases = dict.fromkeys(cluster.node_ids, cluster.release)
        self._levels = dict.fromkeys(cluster.node_ids, cluster.level or cluster.features.level)
        self._gates: dict[str, Gates] = {}
        self._announcements: dict[str, PeerReport] = {}
        """That of each node's latest process. The object changes only with the node's level."""

        self._announced: dict[Link, PeerReport] = {}
        self._handshakes = trace.Values[tuple[Identity, str], LogPeerHandshake]()

    def gates_of(self, server: Server) -> Gates:
        """Return the gates of a running node's process."""
        service = service_of(server)
        assert service is not None  # noqa: S101 - the node is running
        gates = self._gates.get(server.node_id)
        if gates is None or gates.service is not service:
            memory = store_of(server)
            store = memory.archive.store
            disks = memory.peer_disks or PeerDisks()
            gates = Gates(self._own, server, service, store, disks, self._connection_limit)
            self._gates[server.node_id] = gates
        return gates

    def _connection_limit(self) -> int:
        peer_count = len(self._own.node_ids) - 1
        return self.max_clients + 2 * peer_count

    def fresh_disk(self, identity: Identity) -> DiskState:
        return _fresh_disk(identity, self._own.initial, self._own.window, sizes_of(self._own))

    def open(self, identity: Identity, disk: SimulatedDisk) -> LogMemory:
        self._openings += 1
        memory = LogMemory(self._own, identity, disk, self._openings, self._nonces, self.wall_time)
        memory.release = self._releases[identity.node_id]
        memory.level = self._levels[identity.node_id]
        return memory

    def deploy(self, node_id: str, release: str) -> None:
        if release in LIBRARIES:
            self._levels[node_id] = LIBRARIES[release]
            return
        if self._own.release is None:
            raise MisuseError("this log has no releases: add release=first to the first line")
        check_release(release)
        self._releases[node_id] = release

    def set_wall_clock(self, setting: SetWallClock, now: Callable[[], float]) -> None:
        self.wall_time.set(setting, now)

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        self._sent[_kind_of(envelope)].appendleft(envelope)
        route = envelope.sender, envelope.recipient
        if route not in self._handshakes:  # the sender may be down when its message arrives
            gate = self.gates_of(server).peers
            self._handshakes[route] = gate.handshake_to(envelope.recipient, server.node_id)
        memory = store_of(server)
        if not memory.has_announced:
            self._announce(server)
        position = Position(len(server.backups), memory, memory.archive.store.synced)
        self._positions[server.identity, server.copy] = position
        if server.copy:
            self._sent_from_copies[id(envelope)] = server.copy, envelope

    def _announce(self, server: Server) -> None:
        store_of(server).has_announced = True
        announcement = self.gates_of(server).peers.announcement()
        if announcement != self._announcements.get(server.node_id):
            self._announcements[server.node_id] = announcement

    def find(self, delivery: Arrive | LoseNewest) -> AnyEnvelope:
        link = delivery.link
        kind = delivery.kind
        sent = self._sent.get((link, kind), ())
        if delivery.place >= len(sent):
            raise NeverSentError(f"no such {kind}: only {len(sent)} were sent on {'>'.join(link)}")
        return cast("AnyEnvelope", sent[delivery.place])

    def delivery_of(self, envelope: AnyEnvelope) -> Arrive | None:
        kind = _kind_of(envelope)
        for place, sent in enumerate(self._sent[kind]):
            if sent is envelope:
                return Arrive(*kind, place)
        return None

    def inputs(
        self, server: Server, process: SimulatedProcess, envelope: AnyEnvelope
    ) -> Iterator[object]:
        """Yield the inputs that a message produces, or tell its sender why it was refused."""
        sender = envelope.sender.node_id
        message = envelope.message
        if isinstance(message, Refusal):
            # Each start adds a backup, so their count is the number of the current process.
            if message.generation != len(server.backups):  # addressed to an earlier process
                server.watch(trace.Lost(envelope))
                return
            server.watch(trace.Arrived(envelope))
            if message.kind is RefusalKind.STALE_DIRECTORY:
                process.is_refused = True
            yield outbox.RefusedByNode(sender, message.kind)
            return

        gates = self.gates_of(server)
        try:
            inputs = self._pass_gates(gates, process, envelope)
        except MalformedError as error:
            server.watch(trace.Lost(envelope))
            if not isinstance(error, IncarnationError):
                server.watch(CopyRefused(server.node_id, sender))
            refusal = Refusal(self._position_of(envelope).start, refusal_for(error).kind)
            server.send([Envelope(server.identity, sender, refusal)])
            if sender in process.connected:
                process.connected.discard(sender)
                yield gates.peers.lost(sender)
        else:
            server.watch(trace.Arrived(envelope))
            yield from inputs

    def measurements(self, server: Server) -> Iterator[object]:
        disk = server.disk
        archive = store_of(server).archive
        free = Free(
            pages=None,
            addresses=None,
            in_allocator=0,
            resident=0,
            disk=AMPLE_BYTES if disk.capacity is None else disk.capacity - disk.used,
            own_files=archive.file_bytes,
            segment=sizes_of(self._own).segment,
        )
        yield outbox.Measured(free)
        written = 0 if archive.writing is None else archive.writing.wanted
        yield outbox.FilesChanged(archive.file_bytes, written)

    def reports(self, server: Server) -> Iterator[AnyEnvelope]:
        """Yield a position report for each other member."""
        service = service_of(server)
        if store_of(server).peer_disks is not None and service is not None:
            for member in service.node.log.configurations.members:
                if member.node_id != server.node_id:
                    yield Envelope(server.identity, member.node_id, REPORT)

    def _pass_gates(
        self, gates: Gates, process: SimulatedProcess, envelope: AnyEnvelope
    ) -> list[object]:
        """Present the sender's position, the handshake of a new connection, and the message."""
        peer = self._handshakes[envelope.sender, envelope.recipient]
        if self._own.notes:
            position = self._position_of(envelope)
            gates.peers.inputs(peer, [position.memory.report_to(peer.recipient, position.synced)])
            gates.reported_at = gates.now()
        inputs: list[object] = []
        link = peer.node_id, peer.recipient
        announcement = self._announcements[peer.node_id]
        # A process with another release has its own connection, even if the old one seems open.
        if peer.node_id not in process.connected or self._announced.get(link) is not announcement:
            self._announced[link] = announcement
            gates.authenticate(peer, certificate_of(peer.node_id))
            inputs.append(gates.peers.admit(peer))
            inputs += gates.peers.inputs(peer, [announcement])
            process.connected.add(peer.node_id)
        if not isinstance(envelope.message, Part):
            inputs += gates.peers.inputs(peer, [envelope])
        elif envelope.message is not REPORT:
            inputs += gates.peers.inputs(peer, [envelope.message])
        return inputs

    def _position_of(self, envelope: AnyEnvelope) -> Position:
        """Return the latest position of the data directory, or stale copy, that sent a message."""
        copy_number, _ = self._sent_from_copies.get(id(envelope), (0, envelope))
        return self._positions[envelope.sender, copy_number]


class LogMemory:
    """The open store of a log's node."""

    replica: Replica[KeyValueMachine]
    """The replica of the latest process. It is available even while that process starts."""

    release: str | None = None
    """The code of that process, if the cluster's class has releases."""

    level = LEVEL_1
    """The highest format level that its release of the library supports."""

    has_announced = False

    def __init__(
        self,
        cluster: LogCluster,
        identity: Identity,
        disk: SimulatedDisk,
        run: int,
        nonces: set[float],
        wall_time: WallTime,
    ) -> None:
        """Open a node's store. `run` is a unique number for the process that opens it.

        `nonces` collects the nonces of all processes of the cluster.
        """
        self._nonces = nonces
        self._wall_time = wall_time
        self.cluster = cluster
        self.identity = identity
        self._run = run
        # `breakage` substitutes deliberately broken classes, if this run has any.
        breakage = cluster.breakage
        node_id = identity.node_id
        store = open_log_store(
            data_dir_of(node_id),
            cluster=identity.cluster,
            node_id=node_id,
            disk=breakage.disk(disk),
        )
        page_bytes = sizes_of(cluster).page
        self.archive = breakage.part(Archive)(store, kept=cluster.keep, page_bytes=page_bytes)
        self.peer_disks: PeerDisks | None = None
        """The peers' disk positions, if rollback detection is enabled."""

        if cluster.notes:  # the interval for saving the peers' positions in the store's note
            own_identity = node_id, identity.incarnation
            self.peer_disks = breakage.part(PeerDisks)(
                store.note(), own_identity, interval=cluster.notes
            )
            if cluster.lineages:  # record this run in the history of the data directory
                self._start_run(self.peer_disks)

    def _start_run(self, disks: PeerDisks) -> None:
        try:
            self.archive.perform(disks.start(self._run, self.archive.store.began))
        except FullError:
            disks.start_failed()

    def report_to(self, node_id: str, synced: int) -> DiskReport:
        """Describe this disk, with `synced` batches, to a peer."""
        if self.peer_disks is not None and self.cluster.lineages:
            return self.peer_disks.report(node_id, synced)
        return DiskReport((DiskPosition(self._run, self.archive.store.began, synced),))

    @property
    def state(self) -> LogState[bytes]:
        """The state on stable storage."""
        return self.archive.store.state

    def perform(self, work: Any) -> Any:
        if isinstance(work, ReadEntries) and self._offers_early(work):
            covering = ReadSnapshot(work.recipient, work.slot + 1, offset=0, size=0, now=work.now)
            found = self.archive.perform(covering)
            if isinstance(found, tuple):
                info, _ = found
                return info
        return self.archive.perform(work)

    def _offers_early(self, read: ReadEntries) -> bool:
        """Whether to offer a snapshot although the log has the entries, so that the two race."""
        if not self.cluster.early_offers or read.slot < self.archive.store.first_kept:
            return False
        return _draw(self.cluster.seed, read.recipient, read.now) < SHARE_OF_EARLY_OFFERS

    def _new_nonce(self, now: float) -> float:
        nonce = _draw(self.cluster.seed, self.identity.node_id, now)
        while nonce in self._nonces:  # a node may start twice at the same instant
            nonce = _draw(nonce)
        self._nonces.add(nonce)
        return nonce

    def start(self, now: float, emit: Callable[[TraceEvent], object]) -> LogService[Any]:
        """Start a service. Raises `StorageError` if its store turns out to be damaged."""
        cluster = self.cluster
        store = self.archive.store
        breakage = self.cluster.breakage
        sizes = sizes_of(cluster)
        # `breakage.part` returns the given class, or the mutant that replaces it in this run.
        replica_class: Any = breakage.part(Replica[KeyValueMachine])
        replica = _watched(replica_class)(
            self._machine_class(), limits=session_limits(cluster), window=store.window
        )
        self.replica = replica
        executor_of(replica).supported_level = self.level
        replica.watch(self.identity.node_id, emit)
        catch_up(replica, store, self.archive.stored_chunks(CHUNK_BYTES))
        limits = Limits[bytes](
            window=cluster.window,
            batch=cluster.batch,
            batch_weight=sizes.batch,
            queue=cluster.queue,
            queue_weight=sizes.queue,
            page=cluster.page,
            page_weight=cluster.page_weight,
        )
        node = LogNode[bytes].recover(
            self.identity, store.state, limits=limits, timing=cluster.timing, now=now,
            lease=cluster.terms,
        )  # fmt: skip
        if breakage.has_own(Log):  # a user's class may override `recover`
            log = breakage.part(Log[bytes]).recover(self.identity, store.state, limits)
            node = replace(node, log=log)
        breakage = with_stand_ins(breakage, cluster.features)
        # Unless the cluster is adaptive, timeouts and admission ignore the measured delays.
        adaptive_class: Any = breakage.part(LogService[KeyValueMachine])
        service_class: type[LogService[Any]] = (
            adaptive_class if cluster.features.adaptive else fixed_service(adaptive_class)
        )
        self.clocks = self._new_clocks(lambda: service)
        service: LogService[Any] = service_class(
            watched_machine(breakage, node, now, emit),
            replica,
            store,
            value_bytes=sizes.value,
            snapshot_entries=cluster.snapshot,
            nonce=self._new_nonce(now),
            max_pending=cluster.waiting,
            piece_bytes=cluster.piece,
            disks=self.peer_disks,
            origin=new_origin(self.identity.node_id, EPOCH + now) if cluster.origins else None,
            thrifty=breakage.part(Thrifty)(node.log, cluster.thrifty),
            clock=WorkClock(cluster.work).read,
            may_redirect=lambda _: True,  # no simulated client is pinned
            object_bytes=AMPLE_BYTES if cluster.features.headroom else 0,
            idle_pace=bool(cluster.idle_pace),
            aligned_snapshots=cluster.features.aligned_snapshots,
            unix_time=lambda: self._unix_time(service._now),  # pyright: ignore[reportPrivateUsage] - the node's clock
            clocks=self.clocks,
            max_command_seconds=TIME_LIMIT,
        )
        controls_of(service).requests.class_queries.supervisor.limit = TIME_LIMIT
        return service

    def _machine_class(self) -> type[Any]:
        if self.release is not None:
            return shop_of(self.release)
        cluster = self.cluster
        # Commands that declare that they validate first skip undo and checks, except on node B.
        # Replicas are compared, so a wrong declaration shows up as a difference.
        return machine_of(
            cluster.typed,
            cluster.breakage,
            cluster.changes,
            is_checked=self.identity.node_id == "B",
            version=cluster.features.objects,
        )

    def _new_clocks(self, service: Callable[[], LogService[Any]]) -> MajorityClock:
        def members() -> Collection[str]:
            return service().node.log.voters

        node_id = self.identity.node_id
        clocks = SimulatedWallClocks(self._wall_time, node_id, members)
        majority_class = self.cluster.breakage.part(MajorityClock)
        return majority_class(clocks, node_id, members, lambda: service()._now)  # pyright: ignore[reportPrivateUsage] - the node's clock

    def _unix_time(self, now: float) -> float:
        """Read a wall clock that may jump twice a second, in either direction, and ever further."""
        period = self.cluster.seed, self.identity.node_id, int(2 * now)
        if _draw("is right", *period) < 0.5:
            return EPOCH + now
        return EPOCH + now + 3600 * now * (_draw("error", *period) - 0.5)


def sizes_of(cluster: LogCluster) -> Sizes:
    """Return the size limits of a cluster."""
    return FULL_SIZES if cluster.full_size else SMALL_SIZES


def session_limits(cluster: LogCluster) -> SessionLimits:
    """Return the limits of a cluster's client sessions."""
    if cluster.full_size:
        return SessionLimits(sessions=cluster.sessions)
    window = cluster.session_window
    if not cluster.answer_bytes:
        return SessionLimits(cluster.sessions, window, SMALL_SIZES.value, 1 << 20)
    one_full_session = window * (cluster.answer_bytes + ANSWER_OVERHEAD)
    return SessionLimits(cluster.sessions, window, cluster.answer_bytes, one_full_session)


def store_of(server: Server) -> LogMemory:
    """Return the store of a log's node."""
    return cast("LogMemory", server.memory)


def service_of(server: Server) -> LogService[KeyValueMachine] | None:
    """Return the service of a log's node, if it is up."""
    return cast("LogService[KeyValueMachine] | None", server.machine)


def _kind_of(envelope: AnyEnvelope) -> tuple[Link, str]:
    return (envelope.sender.node_id, envelope.recipient), type(envelope.message).__name__


class WatchedReplica(Replica[KeyValueMachine]):
    """A replica that reports each applied entry, and the slot that each query result reflects."""

    _commands_run = 0
    """How many commands of a partly applied entry have run."""

    def watch(self, node_id: str, emit: Callable[[Any], object]) -> None:
        """Send trace events to `emit` from now on."""
        self._node_id = node_id
        self._emit = emit

    def apply(self, slot: int, entry: Entry[bytes]) -> list[Outcome]:
        expected = self.applied_below
        # The replica would raise an error for another slot. The checker names the invariant.
        outcomes = super().apply(slot, entry) if slot == expected else []
        self._commands_run = 0
        self._emit(Applied(self._node_id, slot, expected, entry, outcomes, self.digest))
        return outcomes

    def apply_part(
        self,
        slot: int,
        entry: Entry[bytes],
        must_pause: Callable[[], bool],
        finish: Callable[[], object],
    ) -> bool:
        if slot != self.applied_below:
            return True  # `apply` reports it

        def after_command() -> bool:
            self._commands_run += 1
            return must_pause()

        return super().apply_part(slot, entry, after_command, finish)

    def install(self, restored: Restored[KeyValueMachine]) -> None:
        super().install(restored)
        self._emit(TookOn(self._node_id, self.applied_below, self.digest))

    def query(self, query: bytes) -> Outcome:
        """Run a query, and record what it reflects in the fields that only commands use.

        `sequence` is `applied_below`. Within an entry, `session` is the next command's position.
        """
        position = SessionID(self.applied_below, self._commands_run) if self._commands_run else None
        return replace(super().query(query), session=position, sequence=self.applied_below)


@lru_cache
def _watched(mutant: Any) -> type[WatchedReplica]:
    """Return the `WatchedReplica` class for this mutant."""
    is_unbroken = mutant is Replica[KeyValueMachine]
    return WatchedReplica if is_unbroken else type("Watched", (WatchedReplica, mutant), {})


def _draw(*seed: object) -> float:
    """Return a pseudorandom number in [0, 1) that depends only on the arguments."""
    digest = blake2b(repr(seed).encode(), digest_size=6).digest()
    return int.from_bytes(digest) / (1 << 48)


@lru_cache(maxsize=256)
def _fresh_disk(
    identity: Identity, initial: Configurations, window: int, sizes: Sizes
) -> DiskState:
    """Return a disk that holds a newly created log store for this node."""
    disk = SimulatedDisk()
    name = f"{identity.node_id}/{identity.incarnation}"  # hashed into a repeatable secret
    create_log_store(
        data_dir_of(identity.node_id),
        Owner(identity.cluster, identity.node_id, identity.incarnation),
        initial,
        window=window,
        secret=blake2b(name.encode(), digest_size=SECRET_BYTES).digest(),
        segment_bytes=sizes.segment,
        manifest_bytes=MANIFEST_BYTES,
        disk=disk,
    )
    return disk.state
