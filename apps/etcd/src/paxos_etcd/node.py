"""The store on one node of the log: writes, linearizable reads, and the leader's chores.

This is the only module that talks to the running node, through three calls of `LogServer`:
`client`, `read_barrier` and `on_applied`.
"""

import asyncio
import secrets
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn, TypeVar, cast

from paxos import FaultError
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

T = TypeVar("T")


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
        self._next_barrier: asyncio.Task[None] | None = None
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
        await asyncio.shield(self._next_barrier)

    async def _barrier(self) -> None:
        self._next_barrier = None  # a barrier that has started does not cover later requests
        await self._translated(self.server.read_barrier(timeout=REQUEST_TIMEOUT))

    async def _submit(self, payload: bytes) -> Result:
        submitting = self._client.command(payload, timeout=REQUEST_TIMEOUT)
        return decode_result(await self._translated(submitting))

    async def _translated(self, call: Coroutine[Any, Any, T]) -> T:
        """Await a call of the library, and raise its errors as etcd's."""
        try:
            return await call
        except CommandError as error:
            raise EtcdError(str(error)) from error
        except OverloadedError as error:
            raise EtcdError(errors.TOO_MANY_REQUESTS) from error
        except FaultError as error:
            raise EtcdError(errors.TIMED_OUT) from error

    # Background work.

    async def run(self) -> NoReturn:
        """Count down the leases, and do the chores, until canceled."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as tasks:
            working: asyncio.Task[None] | None = None
            while True:
                status = self.server.status()
                if status.leader:
                    self._leader_seen_at = loop.time()
                leases = self.store.state.leases
                expired = self.lease_clock.tick(leases, loop.time(), has_leader=bool(status.leader))
                if working is None or working.done():
                    chores: list[Command] = [*expired[:MAX_REVOKES]] if status.leads else []
                    chores += self._chores(status.promised if status.leads else None)
                    working = tasks.create_task(self._attempt(chores)) if chores else None
                await asyncio.sleep(TICK)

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
