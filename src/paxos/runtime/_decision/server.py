"""A node of a single-decision cluster, served over TCP with asyncio.

    async with serve(cluster, data_dir) as server:
        proposal = await server.decide(b"a value")

Exiting the block stops the node and waits for all of its tasks. A fatal error (a failing disk,
detected corruption, a bug) is raised from the block.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

from msgspec.structs import astuple, replace

from paxos import durable
from paxos._engine.decision_service import (
    AskStatus,
    ClientLost,
    Decide,
    DecisionService,
    Status,
    Watch,
)
from paxos._engine.events import Called
from paxos._engine.replication.link import SendQueue
from paxos._wire import handshakes
from paxos._wire.handshakes import require_own
from paxos.codec._decision import MalformedError, decode_envelope, encode_envelope, encode_state
from paxos.codec._recovery import NodeMachine, recover_machine
from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import HeartbeatNode
from paxos.machine import Propose
from paxos.messages import NO_PROPOSAL, Event, Identity, Proposal, ValueChosen
from paxos.node import DurableState
from paxos.runtime._config.cluster_file import Cluster, require_credentials
from paxos.runtime._config.early_imports import import_for_node
from paxos.runtime._config.tls import TLS
from paxos.runtime._data_dir.create import open_store
from paxos.runtime._data_dir.links import without_links
from paxos.runtime._driver.disk_thread import DiskThread, off_the_loop
from paxos.runtime._driver.loop import AsyncioWorld, running
from paxos.runtime._net.connection import Connection
from paxos.runtime._net.hooks import PeerHandshake, ServerHooks
from paxos.runtime._net.outbound import JITTER
from paxos.runtime._sockets import decision_protocol, protocol

MAX_UNSEEN_EVENTS = 1024
"""The number of events buffered per watcher. A watcher that falls behind misses the oldest."""

CHECK_INTERVAL = 5.0
"""Seconds between two checks that the data directory is still there."""

NO_DIRECTORY = "its data directory was deleted or moved. Move it back"

log = logging.getLogger("paxos.runtime")


class StoppedStatus(Status, tag="stopped state", frozen=True):
    """The status of a node after it has stopped."""


@asynccontextmanager
async def serve(
    cluster: Cluster,
    data_dir: Path | str,
    *,
    tls: TLS | None = None,
    jitter: Callable[[], float] = JITTER,
) -> AsyncGenerator[NodeServer]:
    """Run a node of a single-decision cluster for the duration of the block.

    A fatal error is raised from the block, or an `ExceptionGroup` if there are several. Both
    asyncio and uvloop event loops are supported. Beyond loopback, it needs a secret or TLS.

    Args:
        cluster: The cluster's configuration.
        data_dir: The node's data directory, created by `create_store`.
        tls: Contexts that override the secret, and `[tls]` in the cluster file.
        jitter: Returns a random number from 0 to 1, for retry delays.

    Raises:
        StorageError: The data directory cannot be opened.
        MisuseError: The directory belongs to another cluster, or cannot hold this cluster's values.
        MalformedError: The directory does not hold a node's state.
        AddressTakenError: The node's port is in use.
        SyncHungError: The disk still hangs when the block exits.
    """
    import_for_node(cluster)
    require_credentials(cluster, tls)
    data_dir = without_links(Path(data_dir))
    store = await off_the_loop(lambda: open_store(data_dir, cluster), discard=durable.Store.close)
    disk = DiskThread(store.close, data_dir)

    def start(tasks: asyncio.TaskGroup) -> NodeServer:
        now = asyncio.get_running_loop().time()
        try:
            machine = recover_machine(store, cluster.quorums, timing=cluster.timing, now=now)
        except FaultError as fault:
            raise MalformedError(f"{data_dir}: {fault}") from fault
        return NodeServer(cluster, machine, store, disk, tasks, tls, jitter)

    async with running(disk, start) as server:
        yield server


class NodeServer:
    """A running node of a single-decision cluster, as yielded by `serve`."""

    def __init__(
        self,
        cluster: Cluster,
        machine: NodeMachine,
        store: durable.Store,
        disk: DiskThread,
        tasks: asyncio.TaskGroup,
        tls: TLS | None,
        jitter: Callable[[], float],
    ) -> None:
        """Use `serve` instead of calling this directly."""
        self.cluster = cluster
        heartbeat_node = machine.node  # wraps the Paxos node
        self.identity: Identity = heartbeat_node.node.identity
        self._service = DecisionService(machine)
        self._store = store
        self._has_lost_directory = False
        self._chosen: asyncio.Future[Proposal[bytes]] = asyncio.get_running_loop().create_future()
        identity = self.identity
        handshake = protocol.encode(
            handshakes.PeerHandshake(identity.cluster, identity.node_id, identity.incarnation)
        )
        members = dict.fromkeys(cluster.addresses, "")  # only a log reports its members' addresses
        max_frame_bytes = protocol.largest_frame(cluster.value_bytes)
        hooks = ServerHooks(
            save=self._save,
            lost_directory=partial(self._record_directory, is_lost=True),
            handshake_to=lambda _: handshake,
            encode=encode_envelope,
            new_send_queue=partial(SendQueue, cluster.timing),
            disk_report=lambda _: (),  # only a log has rollback detection
            decode_handshake=protocol.decode_handshake,
            hint='this node makes one decision: does its cluster.toml say mode = "log"?',
            admit=self._admit,
            on_frames=self._on_frames,
            on_call=self._on_call,
            lost=self._lost,
            call_bytes=max_frame_bytes,
            peer_bytes=max_frame_bytes,
            members=lambda: members,
            on_event=self._on_event,
            finish=lambda: None,  # everything that matters is on the disk
        )
        self.world = AsyncioWorld(
            cluster, self.identity, self._service, hooks, disk, tasks, tls, jitter
        )
        self.world.background.call_later(CHECK_INTERVAL, self._check_directory)

    # The interface for the application.

    @property
    def node(self) -> HeartbeatNode[bytes]:
        """The node's current state, which is immutable."""
        return self._service.node

    async def decide(self, value: bytes) -> Proposal[bytes]:
        """Propose a value, and return the chosen proposal, which may have another value.

        Cancelling the call does not withdraw the proposal, so its outcome is then unknown.

        Raises:
            MisuseError: The value is not bytes, or is too large. Nothing was proposed.
            StoppedError: The node stopped before it learned the chosen value.
        """
        self.cluster.require_value(value)
        self.world.check_loop()
        self.world.feed(Propose(value))
        return await self.chosen()

    async def chosen(self) -> Proposal[bytes]:
        """Wait for the chosen proposal.

        Raises:
            StoppedError: The node stopped before it learned the chosen value.
        """
        return await self.world.outcome(self._chosen)

    @contextmanager
    def watch(self) -> Generator[asyncio.Queue[Event[bytes]]]:
        """Yield a queue of all future events. A slow reader misses the oldest.

        If the node has failed, this raises its error.

        Raises:
            StoppedError: The node was stopped.
        """
        queue: asyncio.Queue[Event[bytes]] = asyncio.Queue(MAX_UNSEEN_EVENTS)

        def put(event: Event[bytes]) -> None:
            if queue.full():
                queue.get_nowait()
            queue.put_nowait(event)

        unwatch = self.world.watch(put)
        try:
            yield queue
        finally:
            unwatch()

    def status(self) -> Status:
        """Return this node's status. If the node has failed, raise its error.

        After a clean stop, the result is a `StoppedStatus`, which has no leader.
        """
        self.world.raise_if_failed()
        status = self._service.status(self.world.now())
        if self.world.is_closed:
            leaderless = replace(status, leads=False, leader=str(NO_PROPOSAL))
            return StoppedStatus(*astuple(leaderless))
        return status

    # The data directory.

    def _save(self, state: DurableState[bytes]) -> None:
        self._store.save(encode_state(state))
        self._restore_file()  # a promise in a deleted file is none

    def _restore_file(self) -> None:
        self._store._restore_file()  # pyright: ignore[reportPrivateUsage] - same library

    def _check_directory(self) -> None:
        self.world.disk.perform(self._restore_file, self._checked_directory)

    def _checked_directory(self, _: object, error: BaseException | None) -> None:
        # Any other error stops the node at its next save, if it lasts.
        if not self.world.is_closed:
            self._record_directory(is_lost=isinstance(error, durable.LostError))
            self.world.background.call_later(CHECK_INTERVAL, self._check_directory)

    def _record_directory(self, *, is_lost: bool) -> None:
        if is_lost and not self._has_lost_directory:
            log.error("%s neither votes nor serves: %s", self.identity.node_id, NO_DIRECTORY)
        self._has_lost_directory = is_lost

    # Server hooks.

    def _admit(self, peer: PeerHandshake) -> None:
        if peer.node_id not in self.cluster.addresses or peer.node_id == self.identity.node_id:
            raise MalformedError(f"{peer.node_id} is not another node of this cluster")
        self.world.peers.meet(peer.node_id)

    def _on_frames(self, peer: PeerHandshake, bodies: Iterable[bytes]) -> None:
        for body in bodies:
            envelope = decode_envelope(body, value_bytes=self.cluster.value_bytes)
            require_own(peer, envelope)
            self.world.feed(envelope)

    def _on_call(self, client: Connection, body: bytes) -> None:
        call = decision_protocol.decode_call(body)
        if self._has_lost_directory and isinstance(call, AskStatus | Watch):
            raise MisuseError(NO_DIRECTORY)
        if isinstance(call, Decide):
            self.cluster.require_value(call.value)
        if isinstance(call, Watch):
            client.is_watching = True
        self.world.feed(Called(client, call))

    def _lost(self, connection: Connection) -> None:
        if connection.peer is None:
            self.world.feed(ClientLost(connection))

    def _on_event(self, event: Event[bytes]) -> None:
        if isinstance(event, ValueChosen) and not self._chosen.done():
            self._chosen.set_result(event.proposal)
