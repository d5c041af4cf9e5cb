"""Runs a node: the replicated log, and one client port for both gRPC and JSON."""

import asyncio
import logging
import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from paxos import MisuseError
from paxos.runtime import Address, Cluster, serve_log
from paxos_etcd.gateway import GatewayConnection
from paxos_etcd.grpc import GrpcConnection
from paxos_etcd.machine import Store
from paxos_etcd.node import Limits, StoreNode
from paxos_etcd.service import Service
from paxos_etcd.tasks import race

COMMAND_BYTES = 256 << 10
"""The largest command of the log. Larger requests travel in pieces."""

FIRST_BYTES_TIMEOUT = 10.0
HTTP2_PREFACE = b"PRI "

log = logging.getLogger("paxos_etcd")


async def serve_store(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    listen: Address,
    *,
    url: str,
    tls: ssl.SSLContext | None = None,
    limits: Limits = Limits(),  # noqa: B008 - it is frozen
) -> None:
    """Run a node until it is removed from the cluster. `url` is where clients reach `listen`."""
    cluster = replace(cluster, value_bytes=COMMAND_BYTES)
    async with (
        serve_log(cluster, data_dir, Store, node_id=node_id) as server,
        server.client() as client,
    ):
        node = StoreNode(server, client, url, limits)
        port = ClientPort(Service(node))
        try:
            listener = await asyncio.start_server(port.accept, listen.host, listen.port, ssl=tls)
        except OSError as error:
            raise MisuseError(
                f"cannot listen on {listen}: {error.strerror}. Choose another address with --listen"
            ) from error
        log.info("%s serves etcd clients at %s", node_id, url)
        try:
            # If the chores fail, the node stops: a leader without them would never expire a lease.
            await race(server.removed(), node.run())
            log.info("%s is no longer a member, exiting", node_id)
        finally:
            listener.close()
            for task in port.connections:
                task.cancel()
            await asyncio.gather(*port.connections, return_exceptions=True)


class ClientPort:
    """Accepts connections, and tells the two protocols apart by their first bytes."""

    def __init__(self, service: Service) -> None:
        self.connections: set[asyncio.Task[None]] = set()
        self._service = service
        self._is_full = False

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Start serving a new connection, unless there are too many."""
        was_full, limit = self._is_full, self._service.node.limits.max_connections
        self._is_full = len(self.connections) >= limit
        if self._is_full:
            if not was_full:
                log.warning("refusing clients: %d are connected. Raise --max-connections", limit)
            writer.transport.abort()
            return
        task = asyncio.create_task(self._serve(reader, writer))
        self.connections.add(task)
        task.add_done_callback(self.connections.remove)
        task.add_done_callback(_log_failure)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError, asyncio.IncompleteReadError):
                # An idle watch sends nothing, so only TCP notices a client that is gone.
                connection = writer.get_extra_info("socket")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                async with asyncio.timeout(FIRST_BYTES_TIMEOUT):
                    first = await reader.readexactly(len(HTTP2_PREFACE))
                protocol = GrpcConnection if first == HTTP2_PREFACE else GatewayConnection
                await protocol(self._service, reader, writer).serve(first)
        finally:
            writer.close()


def _log_failure(task: asyncio.Task[object]) -> None:
    if not task.cancelled() and task.exception() is not None:
        log.error("unexpected error", exc_info=task.exception())
