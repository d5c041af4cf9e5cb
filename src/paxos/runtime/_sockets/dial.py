"""Outgoing connections. Those over TCP support multi-address hosts and hung DNS lookups.

A `Relay` connects to the leader on behalf of a client that can reach only this node.
"""

import asyncio
import errno
import os
import socket
import ssl
import sys
import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, NamedTuple, TypeAlias, cast
from weakref import WeakSet

from aiohappyeyeballs import start_connection  # pyright: ignore[reportUnknownVariableType] - it has a bare `tuple`

from paxos._engine.pacing.timeouts import DEFAULT_TIMING, NetworkTimeout, stretched
from paxos._forks import call_in_children, fork_lock, keep_from_children
from paxos.runtime._config.address import Address, NodeName
from paxos.runtime._config.network import Network
from paxos.runtime._config.tls import NOT_TLS, allows_plaintext, host_in_certificate, problem_of
from paxos.runtime._sockets import protocol
from paxos.timing import Timing

CONNECT_TIMEOUT = NetworkTimeout(3.0)
"""The timeout of one connection attempt, in seconds. It is short because packets may be dropped."""

NEXT_ADDRESS_DELAY = 0.25
"""Seconds to wait for one address before also trying the next (Happy Eyeballs)."""

SLOW_LOOKUP = 0.25
"""Seconds after which a DNS lookup counts as slow, so that the name's last answer is used."""

RECENT_ANSWER = 10.0
"""For how many seconds an answer serves a client that would not recognize another cluster."""

MAX_ANSWERS = 1024
"""How many names keep their last answer."""

CLOSE_TIMEOUT = 0.5
"""Seconds allowed for flushing buffered data and shutting down TLS."""

MAX_UNREAD_BYTES = 8 << 20
"""If either side of a relay leaves more than this many bytes unread, both are disconnected."""

LINUX_TCP_OPTIONS: dict[str, int] = {"TCP_NOTSENT_LOWAT": 25} if sys.platform == "linux" else {}
"""Options that Python lacks if it was built with old headers, as on conda-forge."""

SMALL_SEGMENT_BYTES = 536
"""The TCP segment that fits into the packets of every path (RFC 9293, section 3.7.1)."""

READ_BYTES = 64 << 10
"""The most bytes per read. asyncio allocates 256 KiB for each, which glibc maps, shrinks and unmaps
every time: three system calls and a page fault per message."""

SocketAddress: TypeAlias = tuple[str, int] | tuple[str, int, int, int] | tuple[int, bytes]
AddressInfo: TypeAlias = tuple[socket.AddressFamily, socket.SocketKind, int, str, SocketAddress]
"""One address of a host, as returned by `socket.getaddrinfo`."""

_sockets: WeakSet[socket.socket] = WeakSet()


def _descriptors() -> list[int]:
    """Return the outgoing sockets that are still open."""
    return [sock.fileno() for sock in _sockets if sock.fileno() >= 0]


keep_from_children(_descriptors, _sockets.clear)


_lookups: dict[Address, Future[Sequence[AddressInfo]]] = {}
"""DNS lookups in progress. Tasks that resolve the same name share one lookup."""

call_in_children(_lookups.clear)  # their threads do not survive


class _Answer(NamedTuple):
    """The result of a DNS lookup."""

    addresses: Sequence[AddressInfo]
    arrived_at: float
    is_newest: bool = True
    """False once a later lookup of the name has failed."""

    def is_current(self, since: float) -> bool:
        """Whether the answer is recent, arrived after this time, and has not been contradicted."""
        return self.is_newest and self.arrived_at >= max(since, monotonic() - RECENT_ANSWER)


_answers: OrderedDict[Address, _Answer] = OrderedDict()
"""The last answer for each name, even if it came too late for its caller. The newest is last."""


class AddressRotation:
    """Makes one client's connections to a DNS name take turns among the name's addresses.

    One name may stand for all nodes. The kernel of a frozen node still accepts connections, so a
    client that always started with the first address would never reach another node.
    """

    def __init__(self, nodes: Iterable[Address] = ()) -> None:
        self._nodes = tuple(nodes)
        self._used: dict[Address, list[SocketAddress]] = {}
        """The addresses of each name that were connected to, the most recent last."""

    def look_up_all(self) -> None:
        """Start resolving the names of all nodes, so that slow lookups do not add up."""
        for address in self._nodes:
            if not isinstance(address, NodeName) and address.ip is None:
                _start_lookup(address)

    def ordered(self, name: Address, found: Sequence[AddressInfo]) -> list[AddressInfo]:
        """Return the unused addresses in the resolver's order, then the least recently used."""
        by_address = {_socket_address(info): info for info in found}
        used = [address for address in self._used.get(name, []) if address in by_address]
        self._used[name] = used
        unused = [info for info in found if _socket_address(info) not in used]
        return unused + [by_address[address] for address in used]

    def connected(self, name: Address, address: SocketAddress) -> None:
        """Move an address to the end of the order."""
        others = [other for other in self._used[name] if other != address]
        self._used[name] = [*others, address]


def _socket_address(info: AddressInfo) -> SocketAddress:
    return info[4]


async def connect[P: asyncio.BaseProtocol](
    make: Callable[[], P],
    address: Address,
    tls: ssl.SSLContext | None,
    rotation: AddressRotation | None = None,
    network: Network | None = None,
    timing: Timing = DEFAULT_TIMING,
    *,
    answers_since: float | None = None,
    small_packets: bool = False,
) -> tuple[asyncio.Transport, P]:
    """Connect a protocol. Raises `OSError`, also after `CONNECT_TIMEOUT`, stretched for `timing`.

    While a cluster moves to TLS, a node that does not speak it yet is reached without.
    Only clients have a `rotation`. `network` replaces TCP. For `answers_since`, see `look_up`.
    `small_packets` get through a path with a wrong MTU, which even a TLS handshake may not.
    """
    timeout = stretched(CONNECT_TIMEOUT, timing)
    if network is not None:
        network.check(has_tls=tls is not None)
        return await network.connect(make, address, fail_fast=rotation is not None, timeout=timeout)
    new_socket = _new_socket_for_small_packets if small_packets else _new_socket
    dial = partial(
        _connected_socket, address, rotation or AddressRotation(), answers_since, new_socket
    )
    try:
        return await _connect(make, address, tls, timeout, dial)
    except ssl.SSLError as error:
        if tls is None or not allows_plaintext(tls) or error.reason not in NOT_TLS:
            raise
    return await _connect(make, address, None, timeout, dial)  # without TLS


async def _connect[P: asyncio.BaseProtocol](
    make: Callable[[], P],
    address: Address,
    tls: ssl.SSLContext | None,
    timeout: float,
    dial: Callable[[], Awaitable[socket.socket]],
) -> tuple[asyncio.Transport, P]:
    loop = asyncio.get_running_loop()
    name = host_in_certificate(address.host) if tls else None
    async with asyncio.timeout(timeout):
        sock = await dial()
        protocol = make()
        handover = _Handover(protocol)
        try:
            transport, _ = await loop.create_connection(
                lambda: handover, sock=sock, ssl=tls, server_hostname=name
            )
        except asyncio.CancelledError:
            # After the handshake, asyncio would wait for the peer to end TLS, and outlive its loop.
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            # uvloop may have closed only the socket. TLS would write to it, and log a fatal error.
            if handover.transport is not None:
                abort(handover.transport)
            raise
        return transport, protocol


class _Handover(asyncio.Protocol):
    """Passes a new transport on to its protocol, and keeps it for a connect that is canceled."""

    def __init__(self, successor: asyncio.BaseProtocol) -> None:
        self._successor = successor
        self.transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Let the other protocol take over."""
        self.transport = cast("asyncio.Transport", transport)
        transport.set_protocol(self._successor)
        self._successor.connection_made(transport)


async def open_streams(
    address: Address,
    tls: ssl.SSLContext | None,
    network: Network | None = None,
    timing: Timing = DEFAULT_TIMING,
    *,
    answers_since: float | None = None,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect a pair of streams, as `connect` does."""
    reader = asyncio.StreamReader()
    transport, stream = await connect(
        lambda: asyncio.StreamReaderProtocol(reader),
        address,
        tls,
        network=network,
        timing=timing,
        answers_since=answers_since,
    )
    writer = asyncio.StreamWriter(transport, stream, reader, asyncio.get_running_loop())
    return reader, writer


async def is_trusted(address: Address, tls: ssl.SSLContext) -> bool:
    """Return whether the node at this address presents a certificate that clients accept.

    Before TLS 1.3, the node may reject our certificate and disconnect. That still counts as
    success, because its certificate is verified first.
    """
    try:
        _, writer = await open_streams(address, tls)
    except ssl.SSLCertVerificationError:
        return False
    except ssl.SSLError, ConnectionResetError:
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
        abort(writer.transport)


def abort(transport: asyncio.WriteTransport) -> None:
    """Close a transport immediately, whatever its state."""
    # asyncio raises this if `close` had to wait for buffered data, and has finished since,
    # or if a TLS connection was closed during a stall.
    with suppress(AttributeError):
        transport.abort()


def set_tcp_options(sock: socket.socket | None, **options: int) -> None:
    """Set these TCP options, skipping any that the OS lacks or rejects."""
    if sock is None:  # the connection is on another network
        return
    for name, value in options.items():
        option = getattr(socket, name, LINUX_TCP_OPTIONS.get(name))
        if option is not None:
            with suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, option, value)


def limit_reads(transport: Any) -> None:
    """Read at most `READ_BYTES` at a time. Other transports than asyncio's ignore this."""
    with suppress(AttributeError):
        transport.max_size = READ_BYTES


def reason_of(error: OSError) -> str:
    """Return a short description of a connection error."""
    if isinstance(error, ssl.SSLError):
        return problem_of(error)
    if isinstance(error, TimeoutError):
        return os.strerror(errno.ETIMEDOUT)
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or str(error) or type(error).__name__  # for example, a DNS error


def _new_socket(info: tuple[int, int, int, str, object]) -> socket.socket:
    """Create a socket that no child inherits, even if it is forked while the socket connects."""
    family, kind, ip_protocol, _, _ = info
    with fork_lock:
        sock = socket.socket(family, kind, ip_protocol)
        _sockets.add(sock)
    return sock


def _new_socket_for_small_packets(info: tuple[int, int, int, str, object]) -> socket.socket:
    """Create a socket whose SYN also tells the other side to send small packets."""
    sock = _new_socket(info)
    set_tcp_options(sock, TCP_MAXSEG=SMALL_SEGMENT_BYTES)
    return sock


async def _connected_socket(
    address: Address,
    rotation: AddressRotation,
    answers_since: float | None,
    new_socket: Callable[[tuple[int, int, int, str, object]], socket.socket],
) -> socket.socket:
    if_slow = asyncio.get_running_loop().call_later(SLOW_LOOKUP, rotation.look_up_all)
    try:
        resolved = await look_up(address, answers_since=answers_since)
    finally:
        if_slow.cancel()
    candidates = rotation.ordered(address, resolved)
    try:
        sock = await start_connection(
            candidates, happy_eyeballs_delay=NEXT_ADDRESS_DELAY, socket_factory=new_socket
        )
    except RuntimeError as error:  # uvloop raises it for some addresses
        raise OSError(str(error)) from error
    with suppress(OSError):  # it was reset already, which its protocol will find out
        rotation.connected(address, sock.getpeername())
    return sock


async def look_up(
    address: Address, max_wait: float | None = SLOW_LOOKUP, *, answers_since: float | None = None
) -> Sequence[AddressInfo]:
    """Resolve a host to all of its addresses. Raises `OSError`.

    If the lookup fails, or takes more than `max_wait` seconds, the name's last answer is used.

    That address may belong to another cluster by now. A caller that would not notice passes the
    monotonic time `answers_since`, and gets the last answer only if that is still current.
    """
    if isinstance(address, NodeName):
        raise OSError("only a MessageNetwork can reach a node without an address")
    if address.ip is not None:
        return socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    lookup = asyncio.wrap_future(_start_lookup(address))
    try:
        await asyncio.wait([lookup], timeout=max_wait)
        has_succeeded = lookup.done() and lookup.exception() is None
        last = _answers.get(address)
        if has_succeeded or last is None:
            return await lookup
        if answers_since is None or last.is_current(answers_since):
            return last.addresses
        return await lookup
    finally:
        lookup.cancel()  # otherwise, asyncio would log a late failure


def _start_lookup(address: Address) -> Future[Sequence[AddressInfo]]:
    """Return the lookup of this name that is in progress, or a new one.

    A DNS lookup may take half a minute to fail. asyncio runs lookups in a shared thread pool, and
    the process waits for that pool at exit. We use a daemon thread per name instead.
    """
    new_lookup = Future[Sequence[AddressInfo]]()
    new_lookup.set_running_or_notify_cancel()  # a cancelled task must not cancel it for the others
    lookup = _lookups.setdefault(address, new_lookup)
    if lookup is new_lookup:  # no other task is resolving this name
        thread = threading.Thread(
            target=_look_up, args=(address, lookup), name="paxos look-up", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:  # the thread limit is reached
            del _lookups[address]
            lookup.set_exception(OSError(str(error)))
    return lookup


def _look_up(address: Address, lookup: Future[Sequence[AddressInfo]]) -> None:
    try:
        result = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except Exception as error:  # noqa: BLE001 - `UnicodeError` for an impossible name, `MemoryError`
        _record_failure(address)
        del _lookups[address]
        lookup.set_exception(error if isinstance(error, OSError) else OSError(str(error)))
    else:
        _remember(address, result)
        del _lookups[address]
        lookup.set_result(result)


def _remember(address: Address, answer: Sequence[AddressInfo]) -> None:
    with fork_lock:  # other lookups may end at the same time
        _answers[address] = _Answer(answer, monotonic())
        _answers.move_to_end(address)
        if len(_answers) > MAX_ANSWERS:
            _answers.popitem(last=False)


def _record_failure(address: Address) -> None:
    with fork_lock:
        if address in _answers:
            _answers[address] = _answers[address]._replace(is_newest=False)


class Relay(asyncio.Protocol):
    """A connection to the leader on behalf of one client."""

    def __init__(self, client: asyncio.Transport, handshake: bytes) -> None:
        """Pause reading from the client until `handshake` has been sent to the leader."""
        self._client = client
        self._leader: asyncio.Transport | None = None
        self._unsent = [handshake]
        client.pause_reading()

    @property
    def is_connected(self) -> bool:
        """Whether frames are forwarded to the leader, instead of being buffered."""
        return self._leader is not None

    async def reach(
        self,
        leader: Address,
        tls: ssl.SSLContext | None,
        network: Network | None = None,
        timing: Timing = DEFAULT_TIMING,
        *,
        has_token: bool = False,
    ) -> None:
        """Connect to the leader. If that fails, close the client's connection.

        The requests of a client with a token never travel in plaintext.
        """
        try:
            if has_token:
                dial = partial(_connected_socket, leader, AddressRotation(), None, _new_socket)
                await _connect(lambda: self, leader, tls, stretched(CONNECT_TIMEOUT, timing), dial)
            else:
                await connect(lambda: self, leader, tls, network=network, timing=timing)
        except OSError:
            self._client.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Forward the frames buffered so far, and resume reading from the client."""
        self._leader = cast("asyncio.Transport", transport)
        self._leader.writelines(self._unsent)
        if self._client.is_closing():
            self._leader.close()
        else:
            self._client.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Disconnect the client as well, so that it reconnects."""
        self._client.close()

    def data_received(self, data: bytes) -> None:
        """Forward the leader's data to the client."""
        _forward(data, self._client)

    def forward(self, body: bytes) -> None:
        """Forward a frame from the client to the leader."""
        if self._leader is None:
            self._unsent.append(protocol.frame(body))
        else:
            _forward(protocol.frame(body), self._leader)

    def close(self) -> None:
        """Close the connection to the leader, because the client is gone."""
        if self._leader is not None:
            self._leader.close()


def _forward(data: bytes, transport: asyncio.Transport) -> None:
    if transport.is_closing():  # uvloop would raise an error
        return
    transport.write(data)
    if transport.get_write_buffer_size() > MAX_UNREAD_BYTES:
        abort(transport)
