"""A node of a cluster that decides once, served over TCP by asyncio.

    async with serve(cluster, folder) as server:
        proposal = await server.decide(b"a value")

Leaving the block stops everything that it started, and returns when all has stopped. An error that
ends the node early (a failing disk, a proof of damage, a bug) is raised in the block.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from msgspec.structs import astuple, replace

from paxos import durable
from paxos._compat import compatible
from paxos.codec.decision import MalformedError, decode_envelope, encode_envelope, encode_state
from paxos.codec.recovery import NodeMachine, recover_machine
from paxos.engine.decision_service import ClientLost, Decide, DecisionService, Status, Watch
from paxos.engine.events import Called
from paxos.errors import FaultError
from paxos.heartbeat import HeartbeatNode
from paxos.machine import Propose
from paxos.messages import NO_PROPOSAL, Event, Identity, Proposal, ValueChosen
from paxos.node import DurableState
from paxos.runtime import protocol
from paxos.runtime._data_dir.create import open_store
from paxos.runtime._driver import loop as runtime_world
from paxos.runtime._driver.disk_thread import DiskThread, off_the_loop
from paxos.runtime._driver.loop import AsyncioWorld, running
from paxos.runtime._net import listen as listening
from paxos.runtime._net.hooks import PeerGreeting, ServerHooks
from paxos.runtime._net.inbound import Connection, require_own
from paxos.runtime._net.outbound import JITTER
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.tls import TLS

MAX_UNSEEN_EVENTS = 1024
"""How many events are kept for one watcher: those of hours. If it does not read them, it misses the
oldest."""

AddressTakenError = listening.AddressTakenError
"""The place of this name in version 0.1.0."""

StoppedError = runtime_world.StoppedError


class StoppedStatus(Status, tag="stopped state", frozen=True):
    """The status of a node after it has stopped."""


@compatible
@asynccontextmanager
async def serve(
    cluster: Cluster,
    data_dir: Path | str,
    *,
    tls: TLS | None = None,
    jitter: Callable[[], float] = JITTER,
) -> AsyncGenerator[NodeServer]:
    """Run the node whose store is in `data_dir`, as long as the block lasts.

    Before the block, it raises the errors of `durable.open`; `MisuseError` if the store does not
    belong to a node of this cluster, or has no room for its values; `MalformedError` if it does not
    hold a node's state; and `AddressTakenError` if its port is taken. In the block, or when it is
    left, it raises the error that ended the node, or an `ExceptionGroup` if there are several; and
    `SyncHungError` if its disk still hangs. Runs on the event loops of asyncio and uvloop.
    """
    data_dir = Path(data_dir)
    store = await off_the_loop(lambda: open_store(data_dir, cluster), durable.Store.close)
    disk = DiskThread(store.close, data_dir)

    def save(state: DurableState[bytes]) -> None:
        store.save(encode_state(state))

    def start(tasks: asyncio.TaskGroup) -> NodeServer:
        now = asyncio.get_running_loop().time()
        try:
            machine = recover_machine(store, cluster.quorums, timing=cluster.timing, now=now)
        except FaultError as fault:
            raise MalformedError(f"{data_dir}: {fault}") from fault
        return NodeServer(cluster, machine, save, disk, tasks, tls, jitter)

    async with running(disk, start) as server:
        yield server


class NodeServer:
    """A running node. `serve` makes it."""

    def __init__(
        self,
        cluster: Cluster,
        machine: NodeMachine,
        save: Callable[[DurableState[bytes]], object],
        disk: DiskThread,
        tasks: asyncio.TaskGroup,
        tls: TLS | None,
        jitter: Callable[[], float],
    ) -> None:
        """Put the parts together."""
        self.cluster = cluster
        self.identity: Identity = machine.node.node.identity
        self._service = DecisionService(machine)
        self._chosen: asyncio.Future[Proposal[bytes]] = asyncio.get_running_loop().create_future()
        greeting = protocol.encode(protocol.PeerGreeting(*astuple(self.identity)[:3]))
        members = dict.fromkeys(cluster.addresses, "")
        largest = protocol.largest_frame(cluster.value_bytes)
        kind = ServerHooks(
            save=save,
            greeting_to=lambda _: greeting,
            frame=lambda envelope: protocol.frame(encode_envelope(envelope)),
            disk_report=lambda _: b"",
            decode_greeting=protocol.decode_greeting,
            hint='this node makes one decision: does its cluster.toml say mode = "log"?',
            admit=self._admit,
            hear=self._hear,
            hear_call=self._hear_call,
            lost=self._lost,
            call_bytes=largest,
            peer_bytes=largest,
            members=lambda: members,
            told=self._told,
            finish=lambda: None,  # everything that matters is on the disk
        )
        self.world = AsyncioWorld(
            cluster, self.identity, self._service, kind, disk, tasks, tls, jitter
        )

    # Methods for the program that runs the node.

    @property
    def node(self) -> HeartbeatNode[bytes]:
        """The node's current state, which is immutable."""
        return self._service.node

    async def decide(self, value: bytes) -> Proposal[bytes]:
        """Propose a value, and return the chosen one, which may be another.

        Raises `MisuseError`, and does nothing, for a value that this cluster does not allow.
        Cancelling the wait does not cancel the proposal: its outcome is unknown.
        """
        self.cluster.require_value(value)
        self.world.check_loop()
        self.world.feed(Propose(value))
        return await self.chosen()

    async def chosen(self) -> Proposal[bytes]:
        """Wait for the chosen proposal.

        Raises `StoppedError` if the node stops before it knows one.
        """
        return await self.world.outcome(self._chosen)

    @contextmanager
    def watch(self) -> Generator[asyncio.Queue[Event[bytes]]]:
        """Return a queue of all events from now on. A slow reader misses the oldest.

        Raises the error that ended the node, if any, and `StoppedError` if it was stopped.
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
        """Return this node's status. Raises the error that ended it, if any.

        After a clean stop, this is a `StoppedStatus`: the node no longer leads or follows.
        """
        self.world.raise_what_ended_it()
        status = self._service.status(self.world.now())
        if self.world.is_closed:
            return StoppedStatus(*astuple(replace(status, leads=False, leader=str(NO_PROPOSAL))))
        return status

    # The functions of a `ServerHooks`.

    def _admit(self, peer: PeerGreeting) -> None:
        if peer.node_id not in self.cluster.addresses or peer.node_id == self.identity.node_id:
            raise MalformedError(f"{peer.node_id} is not another node of this cluster")
        self.world.peers.meet(peer.node_id)

    def _hear(self, peer: PeerGreeting, bodies: Iterable[bytes]) -> None:
        for body in bodies:
            envelope = decode_envelope(body, value_bytes=self.cluster.value_bytes)
            require_own(peer, envelope)
            self.world.feed(envelope)

    def _hear_call(self, client: Connection, body: bytes) -> None:
        call = protocol.decode_call(body)
        if isinstance(call, Decide):
            self.cluster.require_value(call.value)
        client.is_watching |= isinstance(call, Watch)
        self.world.feed(Called(client, call))

    def _lost(self, connection: Connection) -> None:
        if connection.peer is None:
            self.world.feed(ClientLost(connection))

    def _told(self, event: Event[bytes]) -> None:
        if isinstance(event, ValueChosen) and not self._chosen.done():
            self._chosen.set_result(event.proposal)
