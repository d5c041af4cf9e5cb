"""A node of a replicated log, served over TCP with asyncio, running the user's state machine.

    async with serve_log(cluster, data_dir, Inventory) as server:
        await server.removed()  # or whatever else the application waits for

Exiting the block transfers leadership, stops the node, and waits for all of its tasks. A fatal
error (a failing disk, a bug in the state machine or in this library) is raised from the block.
"""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Callable, Collection, Generator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from time import perf_counter
from typing import Any
from weakref import WeakSet

from msgspec import msgpack
from msgspec.structs import astuple, replace

from paxos import __version__, durable
from paxos._engine.access.client_gate import ClientGate
from paxos._engine.access.policy import AccessPolicy
from paxos._engine.capacity.quota import quota_for
from paxos._engine.cluster.identity import cluster_id_of, new_origin
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.divergence.findings import Findings
from paxos._engine.divergence.recall import position_of, recall
from paxos._engine.events import Called, HostFailed, LinkEvent, StepDown
from paxos._engine.leadership.wall_clocks import MAX_SKEW, MajorityClock, WallClocks
from paxos._engine.log_service import LogService, controls_of
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT, LARGEST_COMMAND_BYTES
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.peers.cluster_guard import ClusterGuard
from paxos._engine.peers.gate import PeerGate, PeerWorld
from paxos._engine.peers.standing import Standing, StandingWorld
from paxos._engine.peers.succession import PeerStatus
from paxos._engine.replication.link import ENVELOPE, SendQueue
from paxos._engine.replication.thrifty import Thrifty
from paxos._engine.reports.stats import Stats
from paxos._wire import rpc
from paxos._wire.protocol import RefusalKind
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import LogStatus
from paxos.codec._log import encode_unchecked
from paxos.log.events import LogEvent, MembersChanged, Removed
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.slots import LogState
from paxos.messages import Identity
from paxos.runtime._capacity.memory_monitor import MemoryMonitor
from paxos.runtime._client.inquiries import ask_applied_below
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import Cluster, require_credentials
from paxos.runtime._config.tls import TLS
from paxos.runtime._data_dir.links import without_links
from paxos.runtime._data_dir.revocations import Revocations
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._driver.loop import AsyncioWorld, StoppedError, running
from paxos.runtime._embedded.embedding import Embedding
from paxos.runtime._embedded.in_process import InProcessClient
from paxos.runtime._message_network.network import MessageNetwork
from paxos.runtime._message_network.settings import on_network
from paxos.runtime._metrics.health import Health, serve_health
from paxos.runtime._metrics.node_metrics import Monitors, metrics_of
from paxos.runtime._monitors.class_monitor import ClassMonitor
from paxos.runtime._monitors.clock_exchange import ClockExchange
from paxos.runtime._monitors.file_watch import FileWatch
from paxos.runtime._monitors.headroom_driver import HeadroomDriver
from paxos.runtime._monitors.history_driver import HistoryDriver
from paxos.runtime._monitors.monitor_driver import MonitorDriver
from paxos.runtime._monitors.slow_queries import SlowQueries
from paxos.runtime._net.access_control import AccessControl, trust_of
from paxos.runtime._net.connection import Connection
from paxos.runtime._net.hooks import ServerHooks
from paxos.runtime._net.outbound import JITTER
from paxos.runtime._peers.log_peers import LogPeers
from paxos.runtime._peers.member_checks import (
    OwnAddressCheck,
    warn_of_ignored_settings,
    why_unfit,
    why_unsafe_to_grow,
)
from paxos.runtime._peers.queries import PeerQueries
from paxos.runtime._peers.reachability import Reachability
from paxos.runtime._peers.standing_driver import StandingDriver
from paxos.runtime._process.log_once import log_once
from paxos.runtime._process.work_budget import WorkBudget, running_clock
from paxos.runtime._recovery.recover import Recovered
from paxos.runtime._server.startup import Startup
from paxos.runtime._sockets import log_protocol as wire
from paxos.state_machine._calls.combined import Combined
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, SessionLimits
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._inspection.migration_methods import migration_limits
from paxos.state_machine._replica.replica import (
    Make,
    Replica,
    come_to_rest,
    level_of,
    supported_level_of,
)
from paxos.store._disk_tasks import CloseStore, SavePeerPositions

log = logging.getLogger("paxos.runtime")

_READS = (rpc.Ask, rpc.Poll, rpc.AskAppliedBelow)


class StoppedLogStatus(LogStatus, tag="stopped log state", frozen=True):
    """The status of a node after it has stopped."""


@asynccontextmanager
async def serve_log[M: StateMachine](
    cluster: Cluster,
    data_dir: Path | str,
    make: Make[M],
    *,
    node_id: str | None = None,
    sessions: SessionLimits = DEFAULT_LIMITS,
    tls: TLS | None = None,
    jitter: Callable[[], float] = JITTER,
    disk: durable.Disk | None = None,
    worker: type[DiskThread] = DiskThread,
    clock: Callable[[], float] = time.time,
    network: MessageNetwork | None = None,
) -> AsyncGenerator[LogServer[M]]:
    """Run a node of a replicated log for the duration of the block.

    A fatal error is raised from the block. Exiting the block transfers leadership and stops the
    node. Both asyncio and uvloop event loops are supported.

    Beyond loopback, the cluster needs a secret or TLS, and its first start waits for `paxos init`.

    Args:
        cluster: The cluster's configuration.
        data_dir: The node's data directory.
        make: A class or function that creates the state machine in its initial state.
        node_id: The node's ID. If given, `data_dir` may be missing or empty: on their first start,
            the initial members wait for each other and bootstrap the cluster. Otherwise, the
            directory must come from `create_store`, `restore` or an earlier run.
        sessions: The limits of client sessions, which must be equal on all nodes.
        tls: Contexts that override the secret, and `[tls]` in the cluster file.
        jitter: Returns a random number from 0 to 1, for retry delays and read numbers.
        disk: The disk that holds the directory. By default, the local file system.
        worker: The class that runs blocking work.
        clock: Returns the Unix time, for downtime, `Timers.now` and the first fencing token.
        network: Your own network, to use instead of TCP. Its name must be the node's ID.

    Raises:
        StorageError: The data directory cannot be opened.
        MisuseError: The directory belongs to another cluster, node or state machine.
        AddressTakenError: The node's port is in use.
        FaultError: The state machine cannot load the state on disk, or its replay differs.
        SyncHungError: The disk still hangs when the block exits.
    """
    cluster.require_log()
    cluster = on_network(cluster, network, tls)
    require_credentials(cluster, tls)
    data_dir = without_links(Path(data_dir)) if disk is None else Path(data_dir)
    may_bootstrap = node_id is not None
    startup = Startup(cluster, data_dir, tls, disk, worker)
    if node_id is None:  # resume an unfinished bootstrap, if the directory has one
        node_id = await startup.bootstrapping_node()
    # From here on, `node_id` is set only if the node may have to bootstrap.
    own_id = node_id or ""  # empty if the ID is not known yet
    if node_id is None and cluster.http is not None:  # the HTTP port opens before the log does
        own_id = await startup.owner()

    async with serve_health(cluster, own_id) as health:
        if node_id is not None:
            await startup.bootstrap(node_id, make, on_waiting=health.waits_for_members)
        recovered = await startup.recover(make, sessions)
        disk_thread = worker(recovered.close, data_dir)

        def start(tasks: asyncio.TaskGroup) -> LogServer[M]:
            return LogServer(
                cluster, recovered, disk_thread, tasks, tls, jitter, clock, may_bootstrap
            )

        async with LogServer._running(disk_thread, start, health, data_dir) as server:  # pyright: ignore[reportPrivateUsage] - its own factory
            with _advancing_time(server):
                yield server


@contextmanager
def _advancing_time(server: LogServer[Any]) -> Generator[None]:
    """Let TTLs, leases and timers run, if the node has shared objects."""
    with ExitStack() as stack:
        # The objects are in a higher layer, so the machine starts their clock.
        # A variable would keep its state in memory after a snapshot has replaced it.
        if isinstance(server.replica.machine, Combined):
            stack.callback(server.replica.machine.start_clock(server))
        yield


class LogServer[M: StateMachine = StateMachine](Embedding[M]):
    """A running log node, as yielded by `serve_log`."""

    def __init__(
        self,
        cluster: Cluster,
        found: Recovered,
        disk: DiskThread,
        tasks: asyncio.TaskGroup,
        tls: TLS | None,
        jitter: Callable[[], float],
        clock: Callable[[], float] = time.time,
        may_bootstrap: bool = False,
    ) -> None:
        """Use `serve_log` instead of calling this directly."""
        super().__init__()
        self.cluster = cluster
        self.work_budget = WorkBudget()
        """Keeps the application's tasks from delaying this node's heartbeats."""

        self._store = found.archive.store
        self._commit_storage = found.commit
        self._checked_replay = found.checked_replay
        self._ids = found.ids
        self._has_finished = False
        owner = self._store.owner
        self.identity = Identity(owner.cluster, owner.node_id, owner.incarnation)
        self._clocks = WallClocks(clock, stretched(MAX_SKEW, cluster.timing))
        self._majority_clock = MajorityClock(
            self._clocks,
            owner.node_id,
            lambda: self.node.log.voters,
            asyncio.get_running_loop().time,
        )
        self._service = self._new_service(found, disk, jitter(), clock())
        self._memory = MemoryMonitor(self._service, found.memory)
        self._unpinned = WeakSet[Connection]()
        self._known_to_clients = self._members()
        """The members as of the start, or of the last change that was broadcast to clients."""

        self._removed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._reader: LogClient | None = None
        """The client that `read_barrier` creates on its first call."""

        self._may_bootstrap = may_bootstrap
        self._helpers = AsyncExitStack()
        """Closes helpers, such as `_reader`, when the block of `serve_log` exits."""

        self._access: AccessControl | None = None
        if cluster.access is not None:
            self._warn = log_once(log.warning)
            remembered = found.revocations.token_ids
            remember = partial(self._remember, found.revocations)
            self._access = AccessControl(
                cluster.access, owner.node_id, self._members, remembered, remember
            )
        policy = None if self._access is None else self._access.policy
        self._guard = ClusterGuard(self._service, found.binding)
        if policy is not None:
            policy.migrations = migration_limits(found.replica.machine)
        self._log_peers = self._new_log_peers(found.peer_disks, policy)
        self._peer_gate = self._log_peers.gate
        self.world = AsyncioWorld(
            cluster, self.identity, self._service, self._hooks(found), disk, tasks, tls, jitter
        )
        self._client_gate = ClientGate(policy, self.world.connection_limit, self._describe)
        self._queries = PeerQueries(cluster, self.world.tls, tasks, jitter, self._on_peer_status)
        self._headroom = HeadroomDriver(self.world, self._service, found.archive)
        self._reachability = Reachability(
            self.world, self._queries, self._service.is_connected, self._members
        )
        self._log_peers.on_unreachable = self._reachability.record_report
        self._start_checks(found)

    def _new_service(
        self, found: Recovered, disk: DiskThread, nonce: float, unix_time: float
    ) -> LogService[StateMachine]:
        cluster = self.cluster
        replica = found.replica
        now = asyncio.get_running_loop().time()
        node = self._recover_node(now)
        service = LogService(
            LogMachine[bytes](node, now),
            replica,
            self._store,
            value_bytes=cluster.value_bytes,
            snapshot_entries=cluster.snapshot_entries,
            nonce=nonce,
            disks=found.peer_disks,
            origin=new_origin(self.identity.incarnation, unix_time),
            thrifty=Thrifty(node.log),
            clock=running_clock(),
            may_redirect=self._may_redirect,
            object_bytes=_object_bytes(cluster, found.memory.size),
            idle_pace=True,
            unix_time=self._time_to_record,
            clocks=self._majority_clock,
            aligned_snapshots=True,
            max_command_seconds=cluster.max_command_seconds,
        )
        controls = controls_of(service)
        queries = SlowQueries(replica, cluster.timing.window, disk, cluster.max_query_seconds)
        controls.requests.run_query = queries.run
        controls.requests.class_queries.supervisor = queries
        controls.catch_up.seeds_new_nodes = True
        controls.candidacy.yields_if_behind = True
        return service

    def _start_checks(self, found: Recovered) -> None:
        """Start checking this node's identity, replica and files, and keeping its history."""
        self._address_check = OwnAddressCheck(
            self.cluster,
            self._service,
            self._members,
            is_ready=lambda: not self._standing.not_ready_reason(self.world.now()),
            background=self.world.background,
        )
        self._clock_exchange = ClockExchange(self.world, self._service, self._clocks)
        self._class_monitor = ClassMonitor(self.world, self._service, self._clock_exchange)
        self._monitor_driver = MonitorDriver(
            self.world,
            self._service,
            found,
            stops_serving=self.cluster.stop_serving_if_diverged,
        )
        self._monitor = self._monitor_driver.monitor
        self._monitors = Monitors(self._memory, self._monitor, controls_of(self._service))
        self._log_peers.start(self.world, self._queries, self._monitor)
        self._standing_driver = StandingDriver(
            self._new_standing, self.world, self._queries, found.binding_file, self._on_replaced
        )
        self._standing = self._standing_driver.standing
        self._standing.start()
        self._history = HistoryDriver(self.world, self._service, found, self.cluster.history_bytes)
        self._file_watch = FileWatch(self.world, self._service, self._store)
        self._helpers.push_async_callback(self._file_watch.finish)
        self._monitor.start()

    def _new_standing(self, world: StandingWorld) -> Standing:
        addresses = {name: str(address) for name, address in self.cluster.addresses.items()}
        return Standing(
            world,
            self._service,
            self._guard,
            self._peer_gate,
            addresses,
            self.cluster.joining,
            self.world.now(),
        )

    def _new_log_peers(self, disks: PeerDisks, policy: AccessPolicy | None) -> LogPeers:
        def new_gate(world: PeerWorld) -> PeerGate:
            return PeerGate(world, self._service, self._store, disks, policy, self._guard)

        return LogPeers(str(self.cluster.addresses[self.identity.node_id]), new_gate, self._clocks)

    def _recover_node(self, now: float) -> LogNode[bytes]:
        cluster = self.cluster
        node = LogNode[bytes].recover(
            self.identity,
            self._store.state,
            limits=cluster.log_limits,
            timing=cluster.timing,
            now=now,
            lease=cluster.lease,
        )
        if node.log.is_member:
            warn_of_ignored_settings(cluster, node.node_id, node.log.configurations.newest)
        return replace(node, contacts=tuple(cluster.addresses))

    def _hooks(
        self, recovered: Recovered
    ) -> ServerHooks[LogState[bytes], LogEvent[bytes], Connection]:
        return ServerHooks(
            save=self._save,
            work=recovered.perform,
            handshake_to=self._log_peers.handshake_to,
            encode=lambda envelope: ENVELOPE + encode_unchecked(envelope),
            new_send_queue=partial(SendQueue, self.cluster.timing),
            on_link_event=self._on_link_event,
            disk_report=self._log_peers.disk_report,
            decode_handshake=wire.decode_handshake,
            hint='this node runs in log mode: does your cluster.toml say mode = "log"?',
            admit=self._log_peers.admit,
            on_frames=self._log_peers.on_frames,
            on_call=self._on_call,
            lost=self._log_peers.lost,
            # Accept oversized commands and decline them. Disconnecting would fail other calls.
            call_bytes=max(self.cluster.value_bytes, LARGEST_COMMAND_BYTES) + wire.CALL_OVERHEAD,
            peer_bytes=wire.LARGEST_PEER_FRAME,
            members=self._peers,
            lost_directory=lambda: self._file_watch.record_directory(is_lost=True),
            on_event=self._on_event,
            finish=self._finish,
            release=self._release,
            performed=self._performed,
            refused=self._refused,
            step_down=lambda: self.world.feed(StepDown()),
            host_failed=lambda reason: self.world.feed_soon(HostFailed(reason)),
            redirected=self._redirected,
            access=self._access,
        )

    # The interface for the application.

    @property
    def node(self) -> LogNode[bytes]:
        """The node's current state, which is immutable."""
        return self._service.node

    @property
    def replica(self) -> Replica[StateMachine]:
        """This node's copy of the application state. Read-only, and only for the event loop."""
        return self._service.replica

    @property
    def cluster_id(self) -> str:
        """The ID of the cluster, or an empty string until this node has applied a command."""
        return cluster_id_of(self.replica, self.cluster.name)

    @property
    def leads(self) -> bool:
        """Whether this node is the leader, as far as it knows.

        If the node has failed, this raises its error.
        """
        self.world.raise_if_failed()
        return not self.world.is_closed and self._service.leads

    @property
    def leader(self) -> str:
        """The ID of the leader as far as this node knows, or an empty string."""
        return "" if self.world.is_closed else self._service.leader

    async def removed(self) -> None:
        """Wait until this node has been removed from the cluster and is safe to stop.

        The membership change takes effect some time before this returns. Until enough of the new
        members have saved this node's entries, stopping it may lose acknowledged commands.

        A node that knew of its removal before it started waits to be added again. It is notified
        only if another node joins under its ID. If the node has failed, this raises its error.

        Raises:
            StoppedError: The node was stopped.
        """
        try:
            await self.world.outcome(self._removed)
        except StoppedError:
            self.world.raise_if_failed()
            raise

    def not_ready_reason(self) -> str:
        """Return why this node is not ready to serve clients, or an empty string if it is.

        A node is ready if the leader counts its votes, and it has applied everything that was
        chosen one election timeout ago. If the node has failed, this raises its error.
        """
        self.world.raise_if_failed()
        if self.world.is_closed:
            return "the node has stopped"
        reason = self._standing.not_ready_reason(self.world.now())
        return reason or self._application_not_ready_reason()

    @property
    def stats(self) -> Stats:
        """This node's counters and latency histograms since it started."""
        return self._service.stats

    @property
    def queue_delay(self) -> float:
        """How long the oldest queued command or query has waited for its turn, in seconds."""
        return self._service.queue_delay

    @property
    def round_trips(self) -> dict[str, float]:
        """The latest round-trip time to each connected member, in seconds."""
        return self._service.round_trips.latest

    def watch(self, callback: Callable[[LogEvent[bytes]], object]) -> Callable[[], None]:
        """Subscribe to this node's events. If the node has failed, this raises its error.

        Args:
            callback: Called with each future event. An exception in it is logged, and the node
                keeps running.

        Returns:
            A function that unsubscribes.

        Raises:
            StoppedError: The node was stopped.
        """
        return self.world.watch(callback)

    def client(self, *, pinned: bool = False, rng: Random | None = None) -> LogClient:
        """Return a client that reaches this node without a socket, for use with `async with`.

        It connects to the leader if that is another node, with this node's certificate.

        Args:
            pinned: Use only this node.
            rng: The source of the session ID and of retry delays.
        """
        node_id = self.identity.node_id
        return InProcessClient(self.cluster, node_id, self.world, self._serve, pinned, rng)

    async def read_barrier(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Wait until this replica has applied every command acknowledged before the call.

        Reading `replica.machine` afterward is linearizable, on followers too.

        Args:
            timeout: How many seconds to wait.

        Raises:
            UnreachableError: No quorum confirmed the read in time.
            StoppedError: The node has stopped.
        """
        self.world.raise_if_failed()
        if self.world.is_closed:
            raise StoppedError("the node stopped before the outcome was known")
        if self._reader is None:
            self._reader = await self._helpers.enter_async_context(self.client(pinned=True))
        await ask_applied_below(self._reader, timeout=timeout)

    def status(self) -> LogStatus:
        """Return this node's status. If the node has failed, raise its error.

        After a clean stop, the result is a `StoppedLogStatus`, which has no leader.
        """
        self.world.raise_if_failed()
        status = self._service.status()
        if self.world.is_closed:
            leaderless = replace(status, leads=False, leader="")
            return StoppedLogStatus(*astuple(leaderless))
        return status

    def _why_unreadable(self) -> str:
        """Return why this node serves no stale reads, or an empty string."""
        return self._standing.why_unreadable(self.world.now())

    # Server hooks.

    def _save(self, state: LogState[bytes]) -> None:
        """Save a state. Runs on the disk thread."""
        started = perf_counter()
        self._store.save(state)
        self.stats.saves.add(perf_counter() - started)

    def _time_to_record(self) -> float:
        return self._clock_exchange.time_to_record()

    def _remember(self, revocations: Revocations, token_ids: Collection[str]) -> None:
        """Save revoked tokens in the data directory."""

        def done(_: object, error: BaseException | None) -> None:
            if error is not None:
                node_id = self.identity.node_id
                self._warn(f"{node_id} cannot save its revoked tokens: {error}")

        self.world.disk.perform(partial(revocations.save, token_ids), done)

    def _members(self) -> dict[str, str]:
        """Return the address of each member, in the current and in all pending configurations."""
        addresses: dict[str, str] = {}
        for _, configuration in self.node.log.configurations.steps:
            for member in configuration.members:
                addresses[member.node_id] = member.address
        return addresses

    def _peers(self) -> dict[str, str]:
        """Return the nodes to connect to. An empty address means the one in the cluster file."""
        if self.node.log.is_member:
            return self._members()
        peers = dict.fromkeys(self.node.contacts, "") | self._members()
        del peers[self.identity.node_id]  # a member with this ID is another node
        return peers

    @staticmethod
    @asynccontextmanager
    async def _running(
        disk: DiskThread,
        start: Callable[[asyncio.TaskGroup], LogServer[Any]],
        health: Health,
        data_dir: Path,
    ) -> AsyncGenerator[LogServer[Any]]:
        """Yield a server that has started. Afterward, hand over to the other members."""
        async with running(disk, start, LogServer._close_store) as server:
            health.serves(server, server._monitors, data_dir)
            async with server._helpers:
                yield server
            await server.world.transfer_leadership()
            await server._exchange_last_reports()

    async def _exchange_last_reports(self) -> None:
        await self._log_peers.exchange_last_reports(self._service, self._store)

    def _on_peer_status(self, peer: PeerStatus) -> None:
        if not self.world.is_closed:
            self._standing.record_status(peer, self.world.now())

    def _redirected(self, leader: str) -> None:
        self._reachability.record_redirect(leader)

    def _refused(self, node_id: str, kind: RefusalKind) -> None:
        self._standing.record_refusal(node_id, kind, self.world.now())

    def _on_replaced(self, reported_by: str) -> None:
        if not self._removed.done():
            self._removed.set_result(None)
            log.warning(
                "%s was removed, and another node has joined under its ID (reported by %s). "
                "Stop this node, and move its data directory aside",
                self.identity.node_id,
                reported_by,
            )

    def _on_call(self, client: Connection, body: bytes) -> None:
        self._serve(client, wire.decode_call(body))

    def _serve(self, client: Connection, call: rpc.LogCall) -> None:
        if not self._client_gate.admit(client, call):
            return
        standing = self._standing
        if standing.may_refuse() and (refusal := standing.refusal(call, self.world.now())):
            client.reply(refusal)
        elif isinstance(call, rpc.Submit):
            if not call.request.startswith(client.named_sessions):
                self._history.name_caller(client, call.request)
            self.world.feed_soon(Called(client, call), is_alone=client.has_sent_one)
        elif isinstance(call, rpc.Ask) and call.stale:
            # Reply immediately, so that a client that does not read is detected early.
            self.world.feed(Called(client, call))
        elif isinstance(call, _READS):
            self.world.feed_soon(Called(client, call), is_alone=client.has_sent_one)
        else:
            self._on_admin_call(client, call)

    def _on_admin_call(self, client: Connection, call: rpc.LogCall) -> None:
        if _is_member_refresh(call):
            self._unpinned.add(client)
        if isinstance(call, rpc.AskForMetrics):
            metrics = metrics_of(self, self._monitors, self._class_monitor.report(), self._ids)
            client.reply(rpc.MetricsReport(call.number, metrics))
        elif isinstance(call, rpc.Recall):
            client.position = partial(position_of, self.replica)
            client.reply(recall(call, self.replica, self._monitor))
        elif isinstance(call, rpc.Introduce | rpc.AskForHistory):
            self._history.serve(client, call)
        elif isinstance(call, rpc.Echo):
            client.reply(rpc.Echoed(call.number, call.padding))
        elif isinstance(call, rpc.AskForFindings):
            self._monitor_driver.report_findings(partial(_send_findings, client, call.number))
        elif isinstance(call, rpc.AskForTrust):
            trust = trust_of(client.transport, self._access, call.position)
            client.reply(rpc.TrustReport(call.number, trust))
        elif isinstance(call, rpc.AskForMembers) and (problem := self._why_invalid(call)):
            client.reply(rpc.Declined(call.number, problem))
        elif isinstance(call, rpc.AskForSnapshot) and self._withholds_snapshot(client):
            client.reply(rpc.NotLeader(call.number, node_id="", address=""))
        else:
            self.world.feed_soon(Called(client, call), is_alone=client.has_sent_one)

    def _withholds_snapshot(self, client: Connection) -> bool:
        """Whether this node is outvoted, and the operator has not asked for this node."""
        return self._monitor.containment.declines_backups and self._may_redirect(client)

    def _may_redirect(self, client: Connection) -> bool:
        """Whether the client is unpinned, or has disconnected and no longer needs an answer."""
        return client in self._unpinned or not client.is_open

    def _describe(self) -> NodeInfo:
        return NodeInfo(
            self.cluster_id,
            __version__,
            self._store.machine,
            access=None if self._access is None else self._access.status(),
            node_id=self.identity.node_id,
            has_tls=self.cluster.tls is not None,
            level=supported_level_of(self._service.replica),
            active_level=level_of(self._service.replica),
        )

    def _why_invalid(self, call: rpc.AskForMembers) -> str:
        """Return why this membership change is refused, or an empty string."""
        voters = self.node.log.voters
        problem = why_unfit(call, voters, self._access, self.cluster)
        if not problem:
            problem = self._monitor.why_not_add(node_id for node_id, _, _ in call.members)[:1000]
        grows_from_one = self.leads and len(voters) == 1 and len(call.members) > 1
        if not problem and grows_from_one and self._may_bootstrap:
            return why_unsafe_to_grow(self.cluster)
        return problem

    def _performed(self) -> None:
        self._check_changes()
        self._memory.check()
        self._headroom.check()

    def _on_link_event(self, event: LinkEvent) -> None:
        self.world.feed_soon(event)

    def _on_event(self, event: LogEvent[bytes]) -> None:
        if isinstance(event, MembersChanged) and self._members() != self._known_to_clients:
            # Every node that a client knows may eventually be replaced.
            self._known_to_clients = self._members()
            self.world.broadcast(self.status())
        if isinstance(event, Removed) and not self._removed.done():
            self._removed.set_result(None)

    def _finish(self) -> None:
        self._headroom.stop()  # so that it starts no snapshot
        self._service.give_up()
        self.world.feed()
        try:
            come_to_rest(self.replica)  # or else the state has no checksum
        except Exception as error:  # noqa: BLE001 - raised where the server is awaited
            self.world.fail(error)
            return
        self._monitor_driver.save_last_page()
        self._commit_storage()
        self.world.work(SavePeerPositions(self._peer_gate.disks.encode()))
        self._has_finished = True

    async def _close_store(self) -> None:
        """Complete a clean stop."""
        if not self._has_finished:
            return
        try:
            await self._checked_replay.record_large_state(self.world.disk)
        finally:  # the last write records which slots are known to be chosen, for the next start
            self.world.work(CloseStore(self.node.durable))

    def _release(self) -> None:
        self._queries.stop()
        self._monitor.cancel_reads()


def _object_bytes(cluster: Cluster, memory: int) -> int:
    return quota_for(memory) if cluster.object_bytes is None else cluster.object_bytes


def _send_findings(client: Connection, number: int, findings: Findings) -> None:
    client.reply(rpc.FindingsReport(number, msgpack.encode(findings)))


def _is_member_refresh(call: rpc.LogCall) -> bool:
    """Whether this is the member list request that an unpinned client sends when it connects.

    Nothing else on the wire shows whether a client is pinned. A pinned client's probe of a slow
    leader looks the same, but costs it at most one retry, which uses a new connection.
    """
    return isinstance(call, rpc.AskLogStatus) and not call.number
