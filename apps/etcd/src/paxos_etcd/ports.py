"""Listening for clients, within the limit of open files."""

import asyncio
import errno
import logging
import os
import socket
import ssl
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from typing import NamedTuple, NoReturn

from paxos import MisuseError
from paxos.runtime import Address
from paxos_etcd.exchange import Handler
from paxos_etcd.http1 import Http1Connection
from paxos_etcd.http2 import PREFACE, Http2Connection
from paxos_etcd.tasks import Pacer, race

RESERVED_FILES = 128
"""File descriptors that clients cannot take: for the log, snapshots, peers and monitoring."""

FIRST_BYTES = PREFACE[:4]
FIRST_BYTES_TIMEOUT = 10.0
CLOSE_TIMEOUT = 30.0
ACCEPT_RETRY_DELAY = 0.1
LOG_INTERVAL = 60.0

log = logging.getLogger("paxos_etcd")


class Endpoint(NamedTuple):
    """An address to listen on."""

    address: Address
    tls: ssl.SSLContext | None = None


def connection_limit(wanted: int) -> int:
    """Return how many clients may connect without using up the files that the node needs."""
    files = os.sysconf("SC_OPEN_MAX")  # -1 if there is no limit
    possible = max(files - RESERVED_FILES, files // 4)
    if files < 0 or wanted <= possible:
        return wanted
    log.warning(
        "accepting only %d clients, because the limit of open files is %d: raise `ulimit -n`",
        possible,
        files,
    )
    return possible


class Port:
    """Accepts connections, and tells the HTTP versions apart by their first bytes.

    It has its own accept loop, so that a connection counts from before its TLS handshake until its
    descriptor is closed.
    """

    def __init__(
        self, handler: Handler, pacer: Pacer, max_connections: int, max_streams: int
    ) -> None:
        self._handler = handler
        self._pacer = pacer
        self._max_connections = max_connections
        self._max_streams = max_streams
        self._connections: set[asyncio.Task[None]] = set()
        self._quiet_until = 0.0

    async def serve(self, endpoints: Iterable[Endpoint]) -> None:
        """Serve until canceled. Raises `MisuseError` if an address is not available."""
        try:
            with ExitStack() as stack:
                listeners: dict[socket.socket, ssl.SSLContext | None] = {}
                for endpoint in endpoints:
                    for listener in await _listen(endpoint.address, stack):
                        listeners[listener] = endpoint.tls
                accepting = [self._accept(listener, tls) for listener, tls in listeners.items()]
                await race(*accepting)
        finally:
            for task in self._connections:
                task.cancel()
            await asyncio.gather(*self._connections, return_exceptions=True)

    async def _accept(self, listener: socket.socket, tls: ssl.SSLContext | None) -> NoReturn:
        loop = asyncio.get_running_loop()
        while True:
            await self._pacer.step()
            try:
                client, _ = await loop.sock_accept(listener)
            except OSError as error:
                self._warn(f"cannot accept a client: {error}")
                await asyncio.sleep(ACCEPT_RETRY_DELAY)
                continue
            if len(self._connections) >= self._max_connections:
                client.close()
                self._warn(
                    f"refusing clients: {self._max_connections} are connected. Raise "
                    "--max-connections, and check `ulimit -n`"
                )
                continue
            task = asyncio.create_task(self._serve(client, tls))
            self._connections.add(task)
            task.add_done_callback(self._forget)
            if tls is not None:
                # A handshake computes outside of the work budget, so start one per iteration.
                await asyncio.sleep(0)

    def _warn(self, text: str) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._quiet_until:
            self._quiet_until = now + LOG_INTERVAL
            log.warning("%s", text)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._connections.remove(task)
        if not task.cancelled() and task.exception() is not None:
            log.error("unexpected error", exc_info=task.exception())

    async def _serve(self, client: socket.socket, tls: ssl.SSLContext | None) -> None:
        try:
            reader, writer = await _open_streams(client, tls)
        except OSError:
            client.close()
            return
        try:
            with suppress(OSError, asyncio.IncompleteReadError):
                await self._serve_http(reader, writer)
            writer.close()
            with suppress(OSError):
                async with asyncio.timeout(CLOSE_TIMEOUT):
                    await writer.wait_closed()
        except asyncio.CancelledError:
            writer.close()  # unlike `abort`, this still sends a pending HTTP/2 GOAWAY frame
            raise
        except BaseException:
            writer.transport.abort()
            raise
        writer.transport.abort()  # in case the orderly close has timed out

    async def _serve_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.timeout(FIRST_BYTES_TIMEOUT):
            first = await reader.readexactly(len(FIRST_BYTES))
        await self._pacer.step()
        if first == FIRST_BYTES:
            http2 = Http2Connection(self._handler, reader, writer, self._pacer, self._max_streams)
            await http2.serve(first)
        else:
            await Http1Connection(self._handler, reader, writer).serve(first)


async def _listen(address: Address, stack: ExitStack) -> list[socket.socket]:
    """Listen on all IP addresses of a host. `localhost` may have one that does not work."""
    loop = asyncio.get_running_loop()
    listeners: list[socket.socket] = []
    try:
        address_infos = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        with_duplicates = [(family, socket_address) for family, *_, socket_address in address_infos]
        candidates = list(dict.fromkeys(with_duplicates))
        for family, socket_address in candidates:
            try:
                listener = socket.create_server(
                    socket_address, family=family, backlog=socket.SOMAXCONN
                )
            except OSError as error:
                # Skip an address that this host cannot use, unless no other one works.
                is_last_chance = not listeners and (family, socket_address) == candidates[-1]
                if is_last_chance or error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
            else:
                listener.setblocking(False)
                listeners.append(stack.enter_context(listener))
    except OSError as error:
        raise MisuseError(
            f"cannot listen on {address}: {error.strerror}. Choose another address with --listen "
            "or --listen-client-urls"
        ) from error
    return listeners


async def _open_streams(
    client: socket.socket, tls: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # An idle watch sends nothing, so only TCP notices a client that is gone.
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    timeout = FIRST_BYTES_TIMEOUT if tls else None
    transport, _ = await loop.connect_accepted_socket(
        lambda: protocol, client, ssl=tls, ssl_handshake_timeout=timeout
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)
