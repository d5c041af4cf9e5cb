"""The store on one node of the log: writes, linearizable reads, and periodic maintenance."""

import asyncio
import logging
import secrets
import ssl
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Any, NoReturn

from paxos import PaxosError
from paxos.runtime import LogServer, Member
from paxos_etcd import errors
from paxos_etcd.commands import (
    SINCE_VERSION,
    Advertise,
    Command,
    Compact,
    Lead,
    Piece,
    Registration,
    Renew,
    Result,
    Revoke,
    Sweep,
    Versioned,
    decode_result,
    decode_seconds,
    encode,
)
from paxos_etcd.compaction import Compactor
from paxos_etcd.errors import EtcdError
from paxos_etcd.leases import LeaseClock
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Store
from paxos_etcd.roster import Roster, numeric_id
from paxos_etcd.sessions import REQUEST_TIMEOUT, Sessions
from paxos_etcd.tasks import Pacer, race
from paxos_etcd.watches import WatchHub

TICK = 0.25
"""Seconds between two rounds of maintenance."""

MAX_TICK = 1.5
"""A node whose rounds are further apart has been paused, and has served no renewals meanwhile."""

MAX_REVOKES = 500
"""How many expired leases one round revokes."""

MAX_DEFERRED = 10_000
"""How many commands `write_later` keeps."""

MAX_DEFERRED_AT_ONCE = 500
"""How many of those one round writes."""

SWEEP_TIMEOUT = 300.0

PIECE_OVERHEAD = 512
"""The bytes that a `Piece` may need beside its data."""

log = logging.getLogger("paxos_etcd")


class StoreNode:
    """A running replica of the store."""

    def __init__(
        self,
        server: LogServer[Store],
        lease_clock: LeaseClock,
        url: str,
        limits: Limits,
        peer_tls: ssl.SSLContext | None = None,
    ) -> None:
        """Clients reach this node at `url`, which may be a comma-separated list."""
        self.server = server
        self.limits = limits
        self.peer_tls = peer_tls
        self.node_id = server.identity.node_id
        self.incarnation = server.identity.incarnation
        self.member_id = numeric_id(self.node_id)
        self.pacer = Pacer(server.work_budget)
        self.sessions = Sessions(server, peer_tls)
        self.hub = WatchHub(lambda: self.store, limits.max_watchers)
        self.is_leaderless = asyncio.Event()
        """Set once the node has been without a leader for three election timeouts."""

        self._lease_clock = lease_clock
        self._compactor = Compactor(limits)
        self.advertisement = Advertise(self.node_id, url)
        self._uploading = asyncio.Lock()
        self._next_barrier: asyncio.Task[bool] | None = None
        self._acknowledged = 0
        """The latest revision that a write through this node has returned."""

        self.has_caught_up = False
        self._changed = asyncio.Event()
        self._deferred: dict[Command, None] = {}
        """The commands of `write_later` that have yet to succeed, as an ordered set."""

        self._sweep_below = 0
        """The compacted revision as of the leader's previous round of maintenance."""

        self._registrations: tuple[Registration, ...] = ()
        """The registrations from which `member_id` was derived."""

        self._update_member_id()
        self._had_alarm = False
        self._leader_timer: asyncio.TimerHandle | None = None
        server.on_applied(self._on_applied)
        server.on_leader_changed(self._on_leader_changed)
        server.add_readiness_check(self.no_data_reason)
        self._on_leader_changed(server.leader)

    @property
    def store(self) -> Store:
        """The local replica. Never keep it across an `await`: a snapshot may replace it."""
        return self.server.machine

    @property
    def roster(self) -> Roster:
        """The members, as far as this node knows."""
        voters = [Member(*fields) for fields in self.server.status().members]
        return Roster(voters, self.store.registrations)

    @property
    def has_vote(self) -> bool:
        """Whether this node votes. Without a vote, it follows no leader."""
        return self.server.node.log.is_member

    @property
    def has_leader(self) -> bool:
        """False once the node has been without a leader for three election timeouts."""
        return not self.is_leaderless.is_set()

    def stamped(self, response: Any, revision: int | None = None) -> Any:
        """Complete the header of a response, and return the response."""
        header = response.header
        state = self.store.state
        header.cluster_id = int(self.server.cluster_id or "0", 16)
        header.member_id = self.member_id
        header.revision = revision or header.revision or state.revision
        header.raft_term = state.term
        return response

    def _on_applied(self, _: int) -> None:
        self._update_member_id()
        self.hub.notify()
        self._wake()

    def _update_member_id(self) -> None:
        if self.store.registrations is not self._registrations:
            self._registrations = self.store.registrations
            self.member_id = self.roster.id_of(self.node_id, self.incarnation)

    def _on_leader_changed(self, leader: str) -> None:
        loop = asyncio.get_running_loop()
        self._lease_clock.tick(self.store.state.leases, loop.time(), leader)
        if self._leader_timer is not None:
            self._leader_timer.cancel()
        if leader:
            self.is_leaderless.clear()
        else:
            delay = 3 * self.server.cluster.timing.window
            self._leader_timer = loop.call_later(delay, self.is_leaderless.set)

    def _wake(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def until(self, holds: Callable[[], bool], timeout: float = REQUEST_TIMEOUT) -> bool:
        """Wait for a condition on the local replica, and return whether it holds."""
        if holds():
            return True
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not holds():
                    await self._changed.wait()
        return holds()

    # Readiness.

    def mark_caught_up(self) -> None:
        """Start to show the local replica to clients."""
        self.has_caught_up = True
        self._wake()

    def no_data_reason(self) -> str:
        """Return why the local replica must not be shown to clients, or an empty string."""
        if not self.has_caught_up:
            return "the node has not caught up with the cluster since it started"
        return errors.IMPORTING if self.store.extras.import_id else ""

    async def require_data(self) -> None:
        """Wait until the replica has caught up since this process started, or raise `EtcdError`."""
        if not await self.until(lambda: self.has_caught_up):
            raise EtcdError(errors.TIMED_OUT)
        if self.store.extras.import_id:
            await self.linearize()  # the import may have ended
            self.refuse_during_import()

    def refuse_during_import(self) -> None:
        """Raise `EtcdError` if the replica is a partial copy. That can change at any `await`."""
        if self.store.extras.import_id:
            raise EtcdError(errors.IMPORTING)

    async def require_leader(self) -> NoReturn:
        """Raise an error as soon as this node has no leader, so that the client tries another."""
        await self.is_leaderless.wait()
        await self.pacer.step()
        raise EtcdError(errors.NO_LEADER)

    # The quota.

    @property
    def is_over_quota(self) -> bool:
        """Whether the store is too large, apart from history that will go away by itself."""
        store = self.store
        # The deletions of the compacted revision stay until a later write, so they must allow one.
        is_swept = store.keys.oldest >= store.state.revision
        if self.limits.compacts or is_swept:
            return store.live_size > self.limits.quota_bytes
        return store.size > self.limits.quota_bytes

    def alarms(self) -> list[int]:
        """Return the member IDs of the NOSPACE alarms. Any alarm stops puts on all nodes."""
        members = self.store.extras.alarms
        if self.is_over_quota and self.member_id not in members:
            return [*members, self.member_id]
        return list(members)

    async def require_room(self) -> None:
        """Raise `EtcdError` if the store is full. Wait if only compaction lags behind."""
        if self.store.size <= self.limits.quota_bytes and not self.store.extras.alarms:
            return  # the fast path

        def is_decided() -> bool:
            store = self.store
            if store.size <= self.limits.quota_bytes or self.alarms():
                return True
            return store.keys.oldest >= store.state.revision - 1

        if not await self.until(is_decided):
            raise EtcdError(errors.NO_SPACE)
        if self.alarms():
            await self.catch_up()  # the client may just have made room
            if self.alarms():
                raise EtcdError(errors.NO_SPACE)

    async def swept(self) -> None:
        """Wait until the memory of the history that is compacted now has been freed."""
        compacted = self.store.state.compacted
        if not await self.until(lambda: self.store.keys.oldest >= compacted, SWEEP_TIMEOUT):
            raise EtcdError(errors.TIMED_OUT)

    # Writes and reads.

    async def write(self, command: Command) -> Result:
        """Have every replica apply this command exactly once, and return its result."""
        payload = encode(command)
        max_bytes = self.server.cluster.value_bytes
        if len(payload) <= max_bytes:
            return await self._submit(payload, urgent=isinstance(command, Renew))
        return await self._submit_in_pieces(payload, max_bytes - PIECE_OVERHEAD)

    async def _submit_in_pieces(self, payload: bytes, piece_bytes: int) -> Result:
        """Upload a large command. The last piece runs it, and gets its result."""
        upload = secrets.randbits(62) + 1
        async with self._uploading:
            result = Result(0)
            for start in range(0, len(payload), piece_bytes):
                end = start + piece_bytes
                is_first = start == 0
                is_last = end >= len(payload)
                piece = Piece(self.node_id, upload, payload[start:end], is_first, is_last)
                result = await self._submit(encode(piece))
            return result

    async def write_versioned(self, command: Versioned) -> Result:
        """Write a command that version 1 lacks, and first activate its version if necessary."""
        version = SINCE_VERSION[type(command)]
        if self.store.active_version < version:
            await self.sessions.activate(version)
        return await self.write(command)

    def write_later(self, command: Command) -> None:
        """Keep trying to write an idempotent command, for a caller that cannot wait."""
        if len(self._deferred) < MAX_DEFERRED:
            self._deferred[command] = None

    async def _submit(self, payload: bytes, *, urgent: bool = False) -> Result:
        answer = await self.sessions.submit(payload, urgent=urgent)
        result = decode_result(answer)
        self._acknowledged = max(self._acknowledged, result.revision)
        return result

    async def linearize(self) -> None:
        """Wait until the local replica has every write that was acknowledged before this call.

        Requests of the same event loop iteration share one barrier.
        """
        if not await asyncio.shield(self._shared_barrier()):
            raise EtcdError(errors.TIMED_OUT)
        await self.pacer.step()  # all of them wake up together

    async def catch_up(self) -> None:
        """Wait until the local replica has the writes that were made through this node.

        The leader replies before a follower has applied a write, but etcd's clients expect to see
        their own writes. Without a quorum this gives up, because local reads must stay available.
        """
        if self.store.state.revision < self._acknowledged:
            try:
                await self.linearize()
            except EtcdError:
                self._acknowledged = 0

    def _shared_barrier(self) -> asyncio.Task[bool]:
        """Return the barrier that is about to start. Schedule one if there is none."""
        if self._next_barrier is None:
            self._next_barrier = asyncio.create_task(self._barrier())
        return self._next_barrier

    async def _barrier(self) -> bool:
        """Return whether a barrier succeeded. It never raises: all its waiters may be gone."""
        self._next_barrier = None  # a barrier that has started does not cover later requests
        try:
            await self.server.read_barrier(timeout=REQUEST_TIMEOUT)
        except PaxosError:
            return False
        return True

    async def seconds_left(self, lease_id: int) -> float:
        """Return how long a lease has left, by the clock of the leader, which will end it.

        This node's own countdown began late if the node has restarted, or was behind.
        """
        answer = await self.sessions.ask_leader(encode(lease_id))
        seconds = decode_seconds(answer) if answer else None
        if seconds is not None:
            return seconds
        lease = self.store.state.leases.get(lease_id)
        return 0 if lease is None else self._lease_clock.left(lease)

    # Background work.

    async def run(self) -> None:
        """Catch up, and run the periodic maintenance, until canceled or until either fails."""
        await race(self._start(), self._maintain())

    async def _start(self) -> None:
        await self.server.caught_up()
        await self._attempt(self._own_commands())  # so that the member list includes this node
        await self._barrier()
        self.mark_caught_up()
        await asyncio.Future[None]()  # returning would end `run`

    async def _maintain(self) -> NoReturn:
        loop = asyncio.get_running_loop()
        # Commands are written in the background, one round at a time, so that a slow write does
        # not stop the lease clock. At first, no write is in progress.
        writing: asyncio.Future[None] = loop.create_future()
        writing.set_result(None)
        last_round = loop.time()
        try:
            while True:
                status = self.server.status()
                now = loop.time()
                if self.hub.watchers and status.leader and not status.leads:
                    # Keep watches prompt: the leader sends entries without delay to a follower
                    # that has read recently, and a barrier counts as a read.
                    self._shared_barrier()
                was_paused = now - last_round >= MAX_TICK
                last_round = now
                leader = "" if was_paused else status.leader
                expired = self._lease_clock.tick(self.store.state.leases, now, leader)
                compaction = self._compactor.due(self.store, now)
                self._log_alarm()
                if writing.done():
                    writing.result()  # an unexpected error stops the node
                    commands = self._own_commands() if self.has_caught_up else []
                    if status.leads:
                        commands += self._leader_commands(status.promised, expired, compaction)
                    writing = asyncio.create_task(self._attempt(commands))
                await asyncio.sleep(TICK)
        finally:
            writing.cancel()

    def _log_alarm(self) -> None:
        has_alarm = bool(self.alarms())
        if has_alarm == self._had_alarm or not self.has_caught_up:
            return
        self._had_alarm = has_alarm
        if not has_alarm:
            log.info("alarm NOSPACE is cleared: puts are accepted again")
        elif self.is_over_quota:
            log.warning(
                "alarm NOSPACE: the store has %d bytes, but the quota is %d, so puts are refused. "
                "Delete keys and compact, or raise --quota-bytes",
                self.store.size,
                self.limits.quota_bytes,
            )
        else:
            log.warning("alarm NOSPACE: a client raised it. Clear it with `etcdctl alarm disarm`")

    def _own_commands(self) -> list[Command]:
        """Return the commands that are due on any node."""
        commands = list(islice(self._deferred, MAX_DEFERRED_AT_ONCE))
        if self.store.state.urls.get(self.node_id) != self.advertisement.url:
            commands.append(self.advertisement)
        return commands

    def _leader_commands(
        self, ballot: str, expired: list[Revoke], compaction: int | None
    ) -> list[Command]:
        """Return the commands that are due on the leader."""
        state = self.store.state
        commands: list[Command] = []
        if state.ballot != ballot:
            commands.append(Lead(ballot))
        if self.store.extras.import_id:  # the commands below would fail until the import ends
            return commands
        commands += expired[:MAX_REVOKES]
        if compaction is not None:
            commands.append(Compact(compaction))
        if self.store.keys.oldest < self._sweep_below:
            commands.append(Sweep(self._sweep_below))
        # The sweep lags one round behind, so that reads and watches in progress can finish.
        self._sweep_below = state.compacted
        return commands

    async def _attempt(self, commands: list[Command]) -> None:
        """Write these commands. One that fails is due again in the next round."""

        async def attempt(command: Command) -> None:
            await self.pacer.step()
            with suppress(EtcdError):
                await self.write(command)
                self._deferred.pop(command, None)

        await asyncio.gather(*map(attempt, commands))
