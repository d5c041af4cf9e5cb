"""A node of a log, served over TCP by asyncio, with the application's state machine on top.

    async with serve_log(cluster, folder, Inventory) as server:
        await server.removed()  # or whatever else the program waits for

Leaving the block hands over the leadership, stops everything, and returns when all has stopped. An
error that ends the node early (a failing disk, a bug in the machine or in this library) is raised
in the block.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from time import perf_counter
from typing import cast

import msgspec
from msgspec.structs import astuple, replace

from paxos import __version__, durable
from paxos._compat import compatible
from paxos.codec.decision import MalformedError
from paxos.codec.log import decode_envelope, encode_unchecked
from paxos.engine import rpc as calls
from paxos.engine.events import (
    Called,
    GiveWay,
    PartReceived,
    PeerConnected,
    PeerLost,
    RefusedByNode,
    ServiceInput,
)
from paxos.engine.identity import (
    IDENTIFY,
    KNOWS_ORIGINS,
    Disputes,
    NodeInfo,
    cluster_id_of,
    lost_disk,
    new_origin,
    why_not_grow,
)
from paxos.engine.log_service import REFUSAL_LASTS, LogService
from paxos.engine.rollback_detection import is_report
from paxos.engine.rpc import LogStatus
from paxos.engine.stats import NODE_FIGURES, Stats
from paxos.errors import MisuseError
from paxos.log.events import LogEvent, MembersChanged, Removed
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.slots import LogState
from paxos.messages import Identity
from paxos.runtime import protocol
from paxos.runtime._bootstrap.first_start import found_log, founder_in, machine_of_peers
from paxos.runtime._data_dir.recover import Recovered, recover
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._driver.loop import AsyncioWorld, StoppedError, running
from paxos.runtime._http.health import answering
from paxos.runtime._in_process import AppliedCallbacks, InProcessClient
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.hooks import PeerGreeting, ServerHooks
from paxos.runtime._net.inbound import Connection, require_own
from paxos.runtime._net.outbound import JITTER
from paxos.runtime.cluster_file import LARGEST_COMMAND_BYTES, Address, Cluster, read_cluster_file
from paxos.runtime.log_client import DEFAULT_TIMEOUT, LogClient
from paxos.runtime.tls import TLS, first_end
from paxos.state_machine.application import StateMachine
from paxos.state_machine.replica import Make, Replica, WithObjects, adapted
from paxos.state_machine.sessions import DEFAULT_LIMITS, Outcome, SessionLimits, Verdict
from paxos.state_machine.snapshots import APPLIED_BELOW
from paxos.store.jobs import CloseStore, KeepNote

log = logging.getLogger("paxos.runtime")


class StoppedLogStatus(LogStatus, tag="stopped log state", frozen=True):
    """The status of a node after it has stopped."""


@compatible
@asynccontextmanager
async def serve_log(
    cluster: Cluster,
    data_dir: Path | str,
    make: Make[StateMachine],
    *,
    node_id: str | None = None,
    sessions: SessionLimits = DEFAULT_LIMITS,
    tls: TLS | None = None,
    jitter: Callable[[], float] = JITTER,
    disk: durable.Disk | None = None,
    worker: type[DiskThread] = DiskThread,
    clock: Callable[[], float] = time.time,
) -> AsyncGenerator[LogServer]:
    """Run the node with this folder, as long as the block lasts.

    With a `node_id`, the folder may be missing or empty: on their first start, the founders wait
    for each other, and begin the log together. Without it, the folder comes from `create_store` or
    `restore`.

    `make` makes the state machine in its initial state, and may be a class. `jitter` draws random
    numbers from 0 to 1, for pauses and for the numbers of this run's reads. `disk` holds the
    folder, if it is not on this computer's disk. `worker` does all work that blocks. `clock`
    returns the Unix time, from which a new cluster derives its first fencing token.

    Before the block, it raises the errors of `open_log_store`; `MisuseError` if the folder belongs
    to another cluster or machine; `AddressTakenError` if its port is taken; and a `FaultError` if
    the machine cannot load the state on disk. In the block, or when it is left, it raises the error
    that ended the node, and `SyncHungError` if the disk still hangs. Runs on the event loops of
    asyncio and uvloop.
    """
    cluster.require_log()
    data_dir, may_bootstrap = Path(data_dir), node_id is not None
    if node_id is None:
        card = await worker.run_blocking(lambda: founder_in(data_dir, disk), lambda _: None)
        node_id = None if card is None else card.node_id
    name = node_id or ""
    if node_id is None and cluster.http is not None:
        report = await worker.run_blocking(
            lambda: durable.inspect(data_dir, disk=disk), lambda _: None
        )
        name = "" if report.owner is None else report.owner.node_id
    async with answering(cluster, name) as health:
        if node_id is not None:
            await found_log(cluster, node_id, data_dir, make, tls=tls, disk=disk, worker=worker)
        if name in cluster.joining and isinstance(cast("object", make), WithObjects):
            make = adapted(make, await machine_of_peers(cluster, name, tls))
        found = await worker.run_blocking(
            lambda: recover(data_dir, cluster, make, sessions, disk),
            lambda late: late.archive.close(),
        )
        works = worker(found.archive.close, data_dir)
        start = partial(LogServer, cluster, found, works, clock=clock, may_bootstrap=may_bootstrap)
        async with running(works, lambda tasks: start(tasks, tls, jitter)) as server:
            health.serves(server, data_dir)
            async with server.client(pinned=True) as reader:
                server._reader = reader  # pyright: ignore[reportPrivateUsage] - its own factory
                yield server


@compatible
class LogServer:
    """A running node of a log. `serve_log` makes it."""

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
        """Put the parts together."""
        self.cluster = cluster
        self._store, replica = found.archive.store, found.replica
        owner, now = self._store.owner, asyncio.get_running_loop().time()
        self.identity = Identity(owner.cluster, owner.node_id, owner.incarnation)
        self._service: LogService[StateMachine] = LogService(
            LogMachine[bytes](
                LogNode[bytes].recover(
                    self.identity,
                    self._store.state,
                    limits=cluster.log_limits,
                    timing=cluster.timing,
                    now=now,
                    lease=cluster.lease,
                ),
                now,
            ),
            replica,
            self._store,
            value_bytes=cluster.value_bytes,
            snapshot_entries=cluster.snapshot_entries,
            draw=jitter(),
            disks=found.peer_disks,
            origin=new_origin(owner.incarnation, clock()),
        )
        self._disputes = Disputes(owner.node_id)
        self._common = wire.SharedSettings.of(
            self._store.machine, self._store.window, replica.limits
        )
        self._peer_disks = found.peer_disks
        self._note_timer: asyncio.TimerHandle | None = None
        self._known_to_clients = self._members()
        self._removed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._applied = AppliedCallbacks(lambda: self.replica.applied_below)
        self._reader: LogClient | None = None
        self._may_bootstrap = may_bootstrap
        self.world = AsyncioWorld(
            cluster, self.identity, self._service, self._kind(found), disk, tasks, tls, jitter
        )
        if self._service.is_outdated:
            self.world.peers.fall_silent()

    def _kind(self, found: Recovered) -> ServerHooks[LogState[bytes], LogEvent[bytes]]:
        """Return the functions that the links, connections and world of this node call."""
        return ServerHooks(
            save=self._save,
            work=found.archive.perform,
            greeting_to=self._greeting_to,
            frame=lambda envelope: protocol.frame(wire.ENVELOPE + encode_unchecked(envelope)),
            disk_report=self._disk_report,
            decode_greeting=wire.decode_greeting,
            hint='this is a node of a log: does your cluster.toml say mode = "log"?',
            admit=self._admit,
            hear=self._hear,
            hear_call=self._hear_call,
            lost=self._lost,
            # A command above value_bytes is declined. Closing the connection would fail others.
            call_bytes=max(self.cluster.value_bytes, LARGEST_COMMAND_BYTES) + wire.CALL_OVERHEAD,
            peer_bytes=wire.LARGEST_PEER_FRAME,
            members=self._members,
            told=self._told,
            finish=self._finish,
            performed=self._applied.check,
            refused=self._refused,
            give_way=lambda: self.world.feed(GiveWay()),
        )

    # Methods for the program that runs the node.

    @property
    def node(self) -> LogNode[bytes]:
        """The node's current state, which is immutable."""
        return self._service.node

    @property
    def replica(self) -> Replica[StateMachine]:
        """This node's copy of the application. Only read it, and only in the event loop."""
        return self._service.replica

    @property
    def cluster_id(self) -> str:
        """The ID of the cluster, or an empty string until this node has applied a command."""
        return cluster_id_of(self.replica, self.cluster.name)

    @property
    def leads(self) -> bool:
        """Whether this node leads, as far as it knows.

        Raises the error that ended the node, if any.
        """
        self.world.raise_what_ended_it()
        return not self.world.is_closed and self._service.leads

    async def removed(self) -> None:
        """Wait until this node is no longer a member, and no longer needed.

        Keep it running until then.

        Raises the error that ended the node, if any, and `StoppedError` if it was stopped.

        Other nodes replace it some time before this returns. But until enough of them have its
        knowledge on disk, switching it off may lose acknowledged commands. A node that was removed
        before it was started gets no notice, because it looks like one that is about to join.
        """
        try:
            await self.world.outcome(self._removed)
        except StoppedError:
            self.world.raise_what_ended_it()
            raise

    def not_ready_reason(self) -> str:
        """Return why this node is not ready to serve clients, or an empty text if it is.

        It is ready if the leader counts its votes, and if it has applied what was chosen a liveness
        window ago. Raises the error that ended the node, if any.
        """
        self.world.raise_what_ended_it()
        return (
            "it has stopped"
            if self.world.is_closed
            else self._service.not_ready_reason(self.world.now()) or self._dispute()
        )

    @property
    def stats(self) -> Stats:
        """The counts and durations of this node since its start."""
        return self._service.stats

    def watch(self, told: Callable[[LogEvent[bytes]], object]) -> Callable[[], None]:
        """Call `told` with each event from now on. Call the returned function to stop that.

        An error in `told` is logged, and the node goes on. Raises the error that ended the node, if
        any, and `StoppedError` if it was stopped.
        """
        return self.world.watch(told)

    def on_applied(self, callback: Callable[[int], object]) -> Callable[[], None]:
        """Call a function after entries were applied, or a snapshot was installed.

        Args:
            callback: Gets `replica.applied_below`, at most once per event loop iteration. After a
                snapshot, `replica.machine` is a new object. An exception in the callback goes to
                the event loop's exception handler, and the node keeps running.

        Returns:
            A function that unregisters the callback.
        """
        return self._applied.add(callback)

    def client(self, *, pinned: bool = False, rng: Random | None = None) -> LogClient:
        """Return a client that reaches this node without a socket, for use with `async with`.

        It connects to the leader if that is another node, with this node's certificate.

        Args:
            pinned: Use only this node.
            rng: The source of the session ID and of retry delays.
        """
        return InProcessClient(self.cluster, self.identity.node_id, self.world, pinned, rng)

    async def read_barrier(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Wait until this replica has applied every command acknowledged before the call.

        Reading `replica.machine` afterward is linearizable, on followers too.

        Args:
            timeout: How many seconds to wait.

        Raises:
            UnreachableError: No quorum confirmed the read in time.
            StoppedError: The node has stopped.
        """
        self.world.raise_what_ended_it()
        if self.world.is_closed or self._reader is None:
            raise StoppedError("the node stopped before it knew")
        await self._reader.query(APPLIED_BELOW.payload, timeout=timeout)

    def status(self) -> LogStatus:
        """Return this node's status. Raises the error that ended it, if any.

        After a clean stop, this is a `StoppedLogStatus`: the node no longer leads or follows.
        """
        self.world.raise_what_ended_it()
        status = self._service.status()
        if self.world.is_closed:
            return StoppedLogStatus(*astuple(replace(status, leads=False, leader="")))
        return status

    # The functions of a `ServerHooks`.

    def _save(self, state: LogState[bytes]) -> None:
        """Save a state on the disk's thread."""
        began = perf_counter()
        self._store.save(state)
        self.stats.saves.add(perf_counter() - began)

    def _members(self) -> dict[str, str]:
        deciding = [each.members for _, each in self.node.log.configurations.steps]
        return {member.node_id: member.address for members in deciding for member in members}

    def _greeting_to(self, node_id: str) -> bytes:
        own, address = self.identity, self.cluster.addresses[self.identity.node_id]
        return wire.encode(
            wire.LogPeerGreeting(
                own.cluster, own.node_id, own.incarnation, str(address), node_id, self._common,
                self.replica.machine.version,
            )
        ) + wire.encode_part(KNOWS_ORIGINS)  # fmt: skip

    def _disk_report(self, node_id: str) -> bytes:
        return b"".join(map(wire.encode_part, self._peer_disks.report(node_id, self._store.synced)))

    def _admit(self, peer: PeerGreeting) -> None:
        assert isinstance(peer, wire.LogPeerGreeting)  # noqa: S101 - from `decode_greeting`
        node_id, own = peer.node_id, self.identity.node_id
        if node_id == own:
            raise MalformedError(f"{node_id} is this node's own name")
        if peer.recipient != own:
            raise MalformedError(f"this is {own}, not {peer.recipient}")
        known = dict(self.node.log.slots.blank.incarnations).get(node_id)
        if known not in (None, peer.incarnation):
            raise MalformedError(lost_disk(node_id))
        differs = peer.common.differs_from(self._common)
        if differs:
            raise MalformedError(
                f"{node_id} and {own} differ: {differs}. "
                "Run the same program with the same limits on all nodes"
            )
        self.world.peers.meet(node_id, peer.address)
        self.world.feed_soon(PeerConnected(node_id, peer.version))

    def _hear(self, peer: PeerGreeting, bodies: Iterable[bytes]) -> None:
        inputs: list[ServiceInput] = []
        for body in bodies:
            if body[:1] == wire.ENVELOPE:
                envelope = decode_envelope(body[1:])
                require_own(peer, envelope)
                inputs.append(envelope)
            elif body[:1] == wire.PIECE:
                part = wire.decode_part(body[1:])
                if isinstance(part, calls.Piece) and is_report(part):
                    self._compare_disks(peer, part)
                else:
                    inputs.append(PartReceived(peer.node_id, part))
            else:
                raise MalformedError("a frame that is neither an envelope nor part of a snapshot")
        if inputs:
            self.world.feed(*inputs)

    def _compare_disks(self, peer: PeerGreeting, report: calls.Piece) -> None:
        """Record a peer's report. Raises `MalformedError` if its data directory is stale."""
        self._peer_disks.receive(peer.node_id, peer.incarnation, report, self._store.synced)
        if self._note_timer is None:
            self._save_note_when_due()

    def _save_note_when_due(self) -> None:
        """Save the records now, or set a timer: an idle cluster sends no further report."""
        self._note_timer = None
        if self.world.is_closed:
            return
        if (note := self._peer_disks.due_note(self.world.now())) is not None:
            self.world.work(note)
        else:
            loop = asyncio.get_running_loop()
            self._note_timer = loop.call_at(self._peer_disks.next_note, self._save_note_when_due)

    def _refused(self, node_id: str, reason: str) -> None:
        if self.identity.node_id not in self.cluster.joining:  # a lagging peer refuses a newcomer
            self._disputes.refused(node_id, reason, self.world.now() + REFUSAL_LASTS)
        self.world.feed(RefusedByNode(node_id, reason))
        if self._service.is_outdated:
            self.world.peers.fall_silent()

    def _hear_call(self, client: Connection, body: bytes) -> None:
        call = wire.decode_call(body)
        if isinstance(call, calls.Ask) and call.query == NODE_FIGURES.payload:
            outcome = Outcome(None, 0, Verdict.ANSWERED, msgspec.msgpack.encode(self._figures()))
            client.reply(calls.Answered(call.number, outcome))
        elif isinstance(call, calls.Ask) and call.query.startswith(IDENTIFY):
            self._identify(client, call)
        elif isinstance(call, calls.Ask) and call.stale:
            # Answer at once, to notice at once if the client does not read.
            self.world.feed(Called(client, call))
        elif isinstance(call, calls.AskForMembers) and (flaw := self._flaw_in(call)):
            client.reply(calls.Declined(call.number, flaw))
        elif isinstance(call, calls.Submit | calls.Ask) and (dispute := self._dispute()):
            elsewhere = calls.NotLeader(call.number, "", "")
            client.reply(calls.Declined(call.number, dispute) if self.leads else elsewhere)
        else:
            self.world.feed_soon(Called(client, call), is_alone=client.has_sent_one)

    def _identify(self, client: Connection, call: calls.Ask) -> None:
        """Describe this node. Raises `MalformedError` if the client expects another cluster."""
        info = NodeInfo(self.cluster_id, __version__, self._store.machine)
        outcome = Outcome(None, 0, Verdict.ANSWERED, msgspec.msgpack.encode(info))
        client.reply(calls.Answered(call.number, outcome))
        if call.query.removeprefix(IDENTIFY) not in {b"", info.cluster_id.encode()}:
            own = info.cluster_id or "not known yet"
            raise MalformedError(f"cluster ID mismatch: the ID of this node is {own}")

    def _dispute(self) -> str:
        disputes = self._disputes
        return disputes.reason(self._is_admitted, self.world.now()) if disputes.until else ""

    def _is_admitted(self, node_id: str) -> bool:
        """Whether this is a member, and has connected with the disk that this node expects."""
        return node_id in self.node.log.voters and self._service.is_connected(node_id)

    def _flaw_in(self, call: calls.AskForMembers) -> str:
        """Return why this change of the members is refused, or an empty string."""
        flaw, cluster = _flaw_in_addresses(call), self.cluster
        grows = self.leads and len(self.node.log.voters) == 1 < len(call.members)
        if flaw or not grows or not self._may_bootstrap:
            return flaw
        if cluster.source is not None and cluster.source.is_file():  # as the next start will
            with suppress(MisuseError):
                cluster = read_cluster_file(cluster.source)
        risk = why_not_grow(cluster.addresses)
        if risk and cluster.source is None:  # built in code: the next start may get the new nodes
            log.warning("%s", risk)
            return ""
        return risk

    def _figures(self) -> dict[str, float]:
        """Answer `NODE_FIGURES`."""
        tls = self.world.tls
        ends = {} if tls is None else {"certificate_end": float(first_end(tls))}
        return self.stats.figures() | ends

    def _lost(self, connection: Connection) -> None:
        if connection.peer is not None:
            self.world.feed_soon(PeerLost(connection.peer.node_id))

    def _told(self, event: LogEvent[bytes]) -> None:
        if isinstance(event, MembersChanged) and self._members() != self._known_to_clients:
            # In time, all nodes that a client knows may be replaced.
            self._known_to_clients = self._members()
            self.world.tell_clients(self.status())
        if isinstance(event, Removed) and not self._removed.done():
            self._removed.set_result(None)

    def _finish(self) -> None:
        if self._note_timer is not None:
            self._note_timer.cancel()
        self._service.give_up()
        self.world.feed()
        # The last write records which slots are known to be chosen, for the next start.
        self.world.work(KeepNote(self._peer_disks.note()))
        self.world.work(CloseStore(self.node.durable))


def _flaw_in_addresses(call: calls.AskForMembers) -> str:
    """Return why the addresses of new members cannot be used, or an empty text if they can."""
    try:
        for _, _, address in call.members:
            Address.written(address)
    except MisuseError as error:
        return str(error)[:1000]
    return ""
