"""Opens TCP connections, also to names with several addresses, and while a name server hangs.

A `Relay` does so for a client that can reach only this node, and not the leader.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeAlias, TypeVar, cast
from weakref import WeakSet

from aiohappyeyeballs import (
    start_connection,  # pyright: ignore[reportUnknownVariableType] - it has a bare `tuple`
)

from paxos.durable.forks import keep_from_children
from paxos.runtime import protocol
from paxos.runtime.cluster_file import Address
from paxos.runtime.tls import host_in_certificate, problem_of

CONNECT_TIMEOUT = 3.0
"""Seconds for one attempt to connect. A dropped packet must not delay it for long."""

NEXT_ADDRESS_DELAY = 0.25
"""After how many seconds without an answer from one address the next one is tried, too."""

CLOSE_TIMEOUT = 0.5
"""How many seconds closing may take, to send the rest and to end TLS."""

MAX_UNREAD_BYTES = 8 << 20
"""The most bytes that either side may leave unread before both connections end."""

Place: TypeAlias = tuple[str, int] | tuple[str, int, int, int] | tuple[int, bytes]
Found: TypeAlias = tuple[socket.AddressFamily, socket.SocketKind, int, str, Place]
"""One address of a host, as returned by `socket.getaddrinfo`."""

_sockets: WeakSet[socket.socket] = WeakSet()
keep_from_children(lambda: [sock.fileno() for sock in _sockets if sock.fileno() >= 0])

P = TypeVar("P", bound=asyncio.BaseProtocol)

_look_ups: dict[Address, Future[Sequence[Found]]] = {}
"""Look-ups under way. Tasks that need the same name share one."""


async def connect(
    make: Callable[[], P], address: Address, tls: ssl.SSLContext | None
) -> tuple[asyncio.Transport, P]:
    """Connect a protocol. Raises `OSError`, also after `CONNECT_TIMEOUT`."""
    loop, name = asyncio.get_running_loop(), host_in_certificate(address.host) if tls else None
    async with asyncio.timeout(CONNECT_TIMEOUT):
        sock = await _connected_socket(address)
        return await loop.create_connection(make, sock=sock, ssl=tls, server_hostname=name)


async def open_streams(
    address: Address, tls: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect a pair of streams. Raises `OSError`, also after `CONNECT_TIMEOUT`."""
    reader = asyncio.StreamReader()
    transport, stream = await connect(lambda: asyncio.StreamReaderProtocol(reader), address, tls)
    return reader, asyncio.StreamWriter(transport, stream, reader, asyncio.get_running_loop())


async def is_trusted(address: Address, tls: ssl.SSLContext) -> bool:
    """Return whether a node answers here with a certificate that clients accept.

    Before TLS 1.3, the node may refuse ours, and hang up. But we judge its certificate first.
    """
    try:
        _, writer = await open_streams(address, tls)
    except ssl.SSLCertVerificationError:
        return False
    except (ssl.SSLError, ConnectionResetError):
        return True
    except OSError:
        return False
    await close(writer)
    return True


async def close(writer: asyncio.StreamWriter) -> None:
    """Close a connection, whatever its state."""
    writer.close()
    try:
        with suppress(OSError):
            async with asyncio.timeout(CLOSE_TIMEOUT):
                await writer.wait_closed()
    finally:
        writer.transport.abort()


def set_tcp_options(sock: socket.socket, **options: int) -> None:
    """Set these options, as far as the system has them and the connection still exists."""
    for name, value in options.items():
        if hasattr(socket, name):
            with suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def reason_of(error: OSError) -> str:
    """Describe briefly why there is no connection."""
    if isinstance(error, ssl.SSLError):
        return problem_of(error)
    number = errno.ETIMEDOUT if isinstance(error, TimeoutError) else error.errno or 0
    if number > 0:
        return os.strerror(number)
    return error.strerror or str(error)  # for example of a look-up


async def _connected_socket(address: Address) -> socket.socket:
    found = await look_up(address)
    try:
        sock = await start_connection(found, happy_eyeballs_delay=NEXT_ADDRESS_DELAY)
        _sockets.add(sock)
        return sock
    except RuntimeError as error:  # uvloop raises it for some addresses
        raise OSError(str(error)) from error


async def look_up(address: Address) -> Sequence[Found]:
    """Return all addresses of a host. Raises `OSError`.

    A name server may take half a minute to fail. asyncio's own look-ups share their threads with
    other work, and a program waits for them when it exits. So each name gets its own thread, which
    does not delay the exit.
    """
    if address.ip is not None:
        return socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    mine = Future[Sequence[Found]]()
    mine.set_running_or_notify_cancel()  # a cancelled task must not cancel it for the others
    found = _look_ups.setdefault(address, mine)
    if found is mine:
        looking = threading.Thread(
            target=_look_up, args=(address, mine), name="paxos look-up", daemon=True
        )
        try:
            looking.start()
        except RuntimeError as error:  # no thread is free at the moment
            del _look_ups[address]
            raise OSError(str(error)) from error
    return await asyncio.wrap_future(found)


def _look_up(address: Address, found: Future[Sequence[Found]]) -> None:
    try:
        result = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except Exception as error:  # noqa: BLE001 - `UnicodeError` for an impossible name, `MemoryError`
        del _look_ups[address]
        found.set_exception(error if isinstance(error, OSError) else OSError(str(error)))
    else:
        del _look_ups[address]
        found.set_result(result)


class Relay(asyncio.Protocol):
    """A connection to the leader on behalf of one client."""

    def __init__(self, client: asyncio.Transport, greeting: bytes) -> None:
        """Send `greeting` to the leader first. Until then, read nothing from the client."""
        self._client = client
        self._leader: asyncio.Transport | None = None
        self._early = [greeting]
        client.pause_reading()

    async def reach(self, leader: Address, tls: ssl.SSLContext | None) -> None:
        """Connect to the leader. If that fails, close the client's connection."""
        try:
            await connect(lambda: self, leader, tls)
        except OSError:
            self._client.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Forward what the client has sent so far, and read on."""
        self._leader = cast("asyncio.Transport", transport)
        self._leader.writelines(self._early)
        if self._client.is_closing():
            self._leader.close()
        else:
            self._client.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the client's connection, too: the client will connect again."""
        self._client.close()

    def data_received(self, data: bytes) -> None:
        """Forward the leader's data to the client."""
        _carry(data, self._client)

    def hear(self, body: bytes) -> None:
        """Forward a frame from the client to the leader."""
        if self._leader is None:
            self._early.append(protocol.frame(body))
        else:
            _carry(protocol.frame(body), self._leader)

    def close(self) -> None:
        """Close the connection to the leader, because the client is gone."""
        if self._leader is not None:
            self._leader.close()


def _carry(data: bytes, to: asyncio.Transport) -> None:
    to.write(data)
    if to.get_write_buffer_size() > MAX_UNREAD_BYTES:
        to.abort()
