"""Asks peers for their status, which shows their cluster and how much of its log they know."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from random import Random

from paxos._engine.pacing.timeouts import NetworkTimeout
from paxos._engine.peers.succession import PeerStatus
from paxos._wire.rpc import ECHO_BYTES, Echo, Echoed
from paxos.errors import PaxosError
from paxos.log.entries import MAX_MEMBERS
from paxos.runtime._client.client_driver import UNNUMBERED
from paxos.runtime._client.inquiries import inquire
from paxos.runtime._client.log_client import ProbeClient
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.tls import TLS

QUERY_TIMEOUT = NetworkTimeout(3.0)
"""Seconds that a peer may take to answer."""

QUERY_INTERVAL = 1.0
"""The minimum number of seconds between two queries to the same peer."""

MAX_QUERIES = 2 * MAX_MEMBERS
"""The maximum number of queries in progress."""

SHORT_ECHO_BYTES = 2 << 10
"""More than an ordinary Ethernet frame holds."""


class PeerQueries:
    """The queries in progress: at most one per node ID and address."""

    def __init__(
        self,
        cluster: Cluster,
        tls: TLS | None,
        tasks: asyncio.TaskGroup,
        jitter: Callable[[], float],
        on_status: Callable[[PeerStatus], None],
    ) -> None:
        self._cluster = cluster
        self._tls = None if tls is None else tls.connecting
        self._tasks = tasks
        self._jitter = jitter
        self._on_status = on_status
        self._running: dict[tuple[str, str], asyncio.Task[None]] = {}

    def ask(self, node_id: str, address: str) -> None:
        """Start a query. It is not retried, because a refusal that matters happens again."""
        if (node_id, address) not in self._running and len(self._running) < MAX_QUERIES:
            self._running[node_id, address] = self._tasks.create_task(self._query(node_id, address))

    def stop(self) -> None:
        """Cancel all queries."""
        for task in self._running.values():
            task.cancel()

    async def _query(self, node_id: str, address: str) -> None:
        status = await self.status_of(node_id, address, QUERY_TIMEOUT)
        if status is not None:
            with suppress(PaxosError):
                self._on_status(status)
        await asyncio.sleep(QUERY_INTERVAL)
        del self._running[node_id, address]

    async def status_of(self, node_id: str, address: str, timeout: float) -> PeerStatus | None:
        """Ask a peer on a new connection. Return None if that fails."""
        with suppress(PaxosError):
            async with self._client_of(node_id, address) as client:
                info = await client.node_info(timeout=timeout)
                status = await client.status(timeout=timeout)
            return PeerStatus(info.cluster_id, status, address)
        return None

    async def echoes(self, node_id: str, address: str, timeout: float) -> bool:
        """Return whether large packets reach a peer on a new connection, and come back.

        On a slow link, a jumbo frame's worth of bytes would hold up the leader's heartbeats.
        """
        clock = asyncio.get_running_loop().time
        with suppress(PaxosError):
            async with self._client_of(node_id, address) as client:
                await client.node_info(timeout=timeout)  # so that connecting is not measured
                started_at = clock()
                await inquire(client, Echo(UNNUMBERED, bytes(SHORT_ECHO_BYTES)), Echoed, timeout)
                long_echo_seconds = (clock() - started_at) * ECHO_BYTES / SHORT_ECHO_BYTES
                if long_echo_seconds < self._cluster.timing.window / 2:
                    await inquire(client, Echo(UNNUMBERED, bytes(ECHO_BYTES)), Echoed, timeout)
            return True
        return False

    def _client_of(self, node_id: str, address: str) -> ProbeClient:
        rng = Random(self._jitter())  # noqa: S311 - only for retry delays
        peer = replace(self._cluster, addresses={node_id: Address.parse(address)})
        return ProbeClient(peer, node_id=node_id, pinned=True, tls=self._tls, rng=rng)
