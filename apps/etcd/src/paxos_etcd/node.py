"""The store on one node of the log: writes, linearizable reads, and the leader's chores.

It builds on three calls of `LogServer`: `client`, `read_barrier` and `on_applied`.
"""

import asyncio
import secrets
from contextlib import suppress
from dataclasses import dataclass
from typing import NoReturn, cast

from paxos import PaxosError
from paxos.runtime import LogClient, LogServer, OverloadedError
from paxos.state_machine import CommandError
from paxos_etcd import errors
from paxos_etcd.commands import (
    Advertise,
    Command,
    Compact,
    Lead,
    Piece,
    Result,
    Sweep,
    decode_result,
    encode,
)
from paxos_etcd.errors import EtcdError
from paxos_etcd.leases import LeaseClock
from paxos_etcd.machine import Store
from paxos_etcd.watches import WatchHub

REQUEST_TIMEOUT = 5.0
TICK = 0.25
"""Seconds between two rounds of chores."""

MAX_REVOKES = 500
"""How many expired leases one round revokes."""

PIECE_OVERHEAD = 512


@dataclass(frozen=True)
class Limits:
    """What a node allows. The command line has an option for each field."""

    quota_bytes: int = 256 << 20
    keep_revisions: int = 10_000
    max_request_bytes: int = 1536 << 10
    max_connections: int = 1000
    max_streams: int = 1000
    max_watchers: int = 10_000


class StoreNode:
    """A running replica of the store."""

    def __init__(self, server: LogServer, client: LogClient, url: str, limits: Limits) -> None:
        """`client` comes from `server.client()`. Clients reach this node at `url`."""
        self.server = server
        self.limits = limits
        self.lease_clock = LeaseClock()
        self.hub = WatchHub(lambda: self.store, limits.max_watchers)
        self._client = client
        self._advertisement = Advertise(server.identity.node_id, url)
        self._uploading = asyncio.Lock()
        self._next_barrier: asyncio.Task[bool] | None = None
        self._acknowledged = 0
        """The latest revision that a write through this node has returned."""

        self._sweep_below = 0
        self._leader_seen_at = asyncio.get_running_loop().time()
        server.on_applied(lambda _: self.hub.notify())

    @property
    def store(self) -> Store:
        """The local replica. Never keep it across an `await`: a snapshot may replace it."""
        return cast("Store", self.server.replica.machine)

    @property
    def has_leader(self) -> bool:
        """False once the node has been without a leader for three election timeouts."""
        absence = asyncio.get_running_loop().time() - self._leader_seen_at
        return absence < TICK + 3 * self.server.cluster.timing.window

    async def write(self, command: Command) -> Result:
        """Have every replica apply this command exactly once, and return its result."""
        payload, size = encode(command), self.server.cluster.value_bytes
        if len(payload) <= size:
            return await self._submit(payload)
        size -= PIECE_OVERHEAD
        node_id, upload = self.server.identity.node_id, secrets.randbits(62) + 1
        async with self._uploading:
            result = Result(0)
            for start in range(0, len(payload), size):
                end = start + size
                piece = Piece(node_id, upload, payload[start:end], start == 0, end >= len(payload))
                result = await self._submit(encode(piece))
            return result

    async def linearize(self) -> None:
        """Wait until the local replica has every write that was acknowledged before this call.

        Requests of the same event loop iteration share one barrier.
        """
        if self._next_barrier is None:
            self._next_barrier = asyncio.create_task(self._barrier())
        if not await asyncio.shield(self._next_barrier):
            raise EtcdError(errors.TIMED_OUT)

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

    async def _barrier(self) -> bool:
        """Return whether a barrier succeeded. It never raises: all its waiters may be gone."""
        self._next_barrier = None  # a barrier that has started does not cover later requests
        try:
            await self.server.read_barrier(timeout=REQUEST_TIMEOUT)
        except PaxosError:
            return False
        return True

    async def _submit(self, payload: bytes) -> Result:
        try:
            result = decode_result(await self._client.command(payload, timeout=REQUEST_TIMEOUT))
        except CommandError as error:
            raise EtcdError(str(error)) from error
        except OverloadedError as error:
            raise EtcdError(errors.TOO_MANY_REQUESTS) from error
        except PaxosError as error:  # this is how etcd reports an unknown outcome
            raise EtcdError(errors.TIMED_OUT) from error
        self._acknowledged = max(self._acknowledged, result.revision)
        return result

    # Background work.

    async def run(self) -> NoReturn:
        """Count down the leases and do the chores, until canceled or until either fails."""
        loop = asyncio.get_running_loop()
        writing: asyncio.Future[None] = loop.create_future()
        writing.set_result(None)
        try:
            while True:
                status = self.server.status()
                if status.leader:
                    self._leader_seen_at = loop.time()
                    if self.hub.watchers and not status.leads and self._next_barrier is None:
                        # The leader delays no entry for a follower that has read recently.
                        self._next_barrier = asyncio.create_task(self._barrier())
                leases = self.store.state.leases
                expired = self.lease_clock.tick(leases, loop.time(), status.leader)
                if writing.done():
                    writing.result()
                    chores: list[Command] = [*expired[:MAX_REVOKES]] if status.leads else []
                    chores += self._chores(status.promised if status.leads else None)
                    writing = asyncio.create_task(self._attempt(chores))
                await asyncio.sleep(TICK)
        finally:
            writing.cancel()

    def _chores(self, ballot: str | None) -> list[Command]:
        """Return the commands that are due. `ballot` is None unless this node leads."""
        state, chores = self.store.state, list[Command]()
        if state.urls.get(self._advertisement.node_id) != self._advertisement.url:
            chores.append(self._advertisement)
        if ballot is None:
            return chores
        if state.ballot != ballot:
            chores.append(Lead(ballot))
        keep = self.limits.keep_revisions
        if keep and state.revision - state.compacted > keep + keep // 10:
            chores.append(Compact(state.revision - keep))
        if self.store.keys.oldest < self._sweep_below:
            chores.append(Sweep(self._sweep_below))
        # The sweep lags one round behind, so that reads and watches in progress can finish.
        self._sweep_below = state.compacted
        return chores

    async def _attempt(self, chores: list[Command]) -> None:
        """Write these commands. Whatever fails is due again in the next round."""

        async def attempt(command: Command) -> None:
            with suppress(EtcdError):
                await self.write(command)

        await asyncio.gather(*map(attempt, chores))
