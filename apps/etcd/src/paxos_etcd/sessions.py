"""The node's clients of the log."""

import asyncio
import ssl
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

from paxos import PaxosError
from paxos.runtime import (
    Address,
    LogClient,
    LogServer,
    Member,
    OverloadedError,
    UnknownOutcomeError,
)
from paxos.state_machine import CommandError, SessionLimits
from paxos_etcd import errors
from paxos_etcd.errors import Code, EtcdError

REQUEST_TIMEOUT = 5.0

MAX_SESSIONS = 8
"""A session has a fixed window of commands in flight, so more sessions allow more per round trip.
"""

WINDOW = SessionLimits().window
LEADER_TIMEOUT = 1.0


class Pool:
    """As many clients as the load needs. Each has a session."""

    def __init__(self, server: LogServer, clients: AsyncExitStack) -> None:
        self.load: dict[LogClient, int] = {}
        """How many commands each client has in progress."""

        self._server = server
        self._clients = clients

    async def client(self) -> LogClient:
        """Return a client with room in its window, or else the one with the least load."""
        for client, load in self.load.items():
            if load < WINDOW:
                return client
        if len(self.load) >= MAX_SESSIONS:
            return min(self.load, key=lambda client: self.load[client])
        client = await self._clients.enter_async_context(self._server.client())
        self.load[client] = 0
        return client


class Sessions:
    """Submits commands, and queries the leader."""

    def __init__(self, server: LogServer, tls: ssl.SSLContext | None) -> None:
        """`tls` is the context with which this node connects to its peers."""
        self.failed = 0
        """How many commands have timed out or were shed."""

        self._server = server
        self._tls = tls
        self._clients = AsyncExitStack()
        self._normal = Pool(server, self._clients)
        self._urgent = Pool(server, self._clients)
        """Urgent commands have their own sessions, since others could fill a session's window."""

        self._leader_address: Address | None = None
        self._leader_client: LogClient | None = None
        """The client for `ask_leader`. It is replaced when the address of the leader changes."""

        self._leader_stack = AsyncExitStack()
        self._opening = asyncio.Lock()

    @property
    def pending(self) -> int:
        """How many commands are in progress."""
        return sum(self._normal.load.values()) + sum(self._urgent.load.values())

    async def close(self) -> None:
        """Close all clients."""
        await self._leader_stack.aclose()
        await self._clients.aclose()

    async def submit(self, command: bytes, *, urgent: bool = False) -> bytes:
        """Have a command applied exactly once. Raises `EtcdError` if that fails or is unknown."""
        pool = self._urgent if urgent else self._normal
        client = await pool.client()
        pool.load[client] += 1
        try:
            return await client.command(command, timeout=REQUEST_TIMEOUT, urgent=urgent)
        except CommandError as error:
            raise EtcdError(str(error)) from error
        except OverloadedError as error:
            self.failed += 1
            raise EtcdError(errors.TOO_MANY_REQUESTS) from error
        except PaxosError as error:  # this is how etcd reports an unknown outcome
            self.failed += 1
            raise EtcdError(errors.TIMED_OUT) from error
        finally:
            pool.load[client] -= 1

    async def activate(self, version: int) -> None:
        """Activate a version of the commands. Raises `EtcdError` unless all members support it."""
        client = await self._normal.client()
        try:
            await client.activate_version(version, timeout=REQUEST_TIMEOUT)
        except PaxosError as error:
            reason = f"this needs all members to be running and up to date: {error}"
            raise EtcdError(reason, Code.FAILED_PRECONDITION) from error

    async def change_members(self, voters: Sequence[Member], expected: Sequence[Member]) -> None:
        """Change the voters, and wait until it is safe. See `LogClient.change_members`."""
        refusal_delay = 2 * self._server.cluster.timing.window
        timeout = REQUEST_TIMEOUT + refusal_delay
        async with self._server.client() as client:
            change = partial(client.change_members, voters, expected=expected, wait=True)
            try:
                await change(timeout=timeout)
            except UnknownOutcomeError as unknown:  # the request is idempotent
                try:
                    await change(timeout=timeout)
                except PaxosError as error:  # the first attempt may still succeed
                    raise unknown from error

    async def ask_leader(self, query: bytes) -> bytes | None:
        """Run a query on the leader. Return None if this node leads, or if there is no answer."""
        status = self._server.status()
        addresses = {name: address for name, _, address in status.members}
        if status.leads or status.leader not in addresses:
            return None
        try:
            address = Address.parse(addresses[status.leader])
            client = await self._client_of(status.leader, address)
            return await client.query(query, stale=True, timeout=LEADER_TIMEOUT)
        except PaxosError:
            return None

    async def _client_of(self, leader: str, address: Address) -> LogClient:
        async with self._opening:
            if self._leader_client is None or self._leader_address != address:
                self._leader_client = None
                await self._leader_stack.aclose()
                cluster = self._server.cluster  # its file may be older than the leader
                cluster = replace(cluster, addresses=cluster.addresses | {leader: address})
                client = LogClient(cluster, node_id=leader, pinned=True, tls=self._tls)
                client.cluster_id = self._server.cluster_id
                self._leader_client = await self._leader_stack.enter_async_context(client)
                self._leader_address = address
            return self._leader_client
