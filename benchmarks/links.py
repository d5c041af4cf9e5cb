"""A TCP proxy that puts slow links between processes on one host.

Each ordered pair of nodes has one link. All data from one node to another shares that link's rate
and its FIFO buffer, whichever connection it is on. So a second connection cannot overtake the
first, just as behind a real router. Connections from other processes, such as clients, are fast.
"""

import asyncio
import socket
import struct
import time
from collections import defaultdict
from collections.abc import Generator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import Popen

from paxos.runtime import Address

PACKET_BYTES = 1460
TIMER_SECONDS = 0.005
"""A fast link forwards this much of its traffic at a time, to save CPU time."""

SOCKET_BUFFER_BYTES = 32 * 1024
"""Keeps the proxy's own sockets from adding megabytes to a link's buffer."""

MAX_PACKETS = 4096
"""Packets in transit on one connection. Reached only if the recipient stops reading."""

NETLINK_SOCK_DIAG = 4
SOCK_DIAG_BY_FAMILY = 20
NLM_F_REQUEST = 1
ANY = 0xFFFF_FFFF
INODE_OFFSET = 84
"""Constants of Linux's socket diagnostics: see sock_diag(7)."""

Addresses = Mapping[str, Address]
"""The address of each node."""

Packets = asyncio.Queue[tuple[float, bytes]]
"""Each packet with its time of arrival. An empty packet ends the connection."""


@dataclass(frozen=True)
class Shape:
    """The properties of a link, in each direction."""

    bits_per_second: float = 1e10
    round_trip: float = 0.0
    """In seconds."""

    buffer_bytes: int = 256 * 1024


class Link:
    """One direction between two nodes."""

    def __init__(self, shape: Shape) -> None:
        self._rate = shape.bits_per_second / 8
        self._delay = shape.round_trip / 2
        self._buffer_seconds = shape.buffer_bytes / self._rate
        self._idle_at = 0.0
        self.packet_bytes = min(max(PACKET_BYTES, int(self._rate * TIMER_SECONDS)), 64 * 1024)

    def enqueue(self, size: int, now: float) -> float:
        """Put a packet behind all earlier ones, and return when it arrives."""
        self._idle_at = max(self._idle_at, now) + size / self._rate
        return self._idle_at + self._delay

    @property
    def full_until(self) -> float:
        """When the buffer has room again."""
        return self._idle_at - self._buffer_seconds


class Proxy:
    """Forwards connections to nodes. It recognizes the sender by the process that connected."""

    def __init__(self, shape: Shape, processes: Mapping[str, Popen[bytes]]) -> None:
        self._shape = shape
        self._processes = processes
        self._links: dict[tuple[str, str], Link] = defaultdict(lambda: Link(shape))

    @contextmanager
    def running(self, public: Addresses, private: Addresses) -> Generator[None]:
        """Forward connections on a separate thread.

        The caller's event loop may block, for example to delete another cluster's files. On that
        loop, all links would stop meanwhile, and the leader would lose its quorum.
        """
        stop = Future[None]()
        with ThreadPoolExecutor(max_workers=1) as thread:
            serving = thread.submit(asyncio.run, self._serve_all(public, private, stop))
            try:
                yield
            finally:
                stop.set_result(None)
                serving.result()

    async def _serve_all(self, public: Addresses, private: Addresses, stop: Future[None]) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._serve(node, public[node], private[node])) for node in public
            ]
            await asyncio.wait([asyncio.wrap_future(stop)])
            for task in tasks:
                task.cancel()

    async def _serve(self, node: str, public: Address, private: Address) -> None:
        """Forward connections from a node's public address to the one that it listens on."""
        loop = asyncio.get_running_loop()
        with socket.create_server((public.host, public.port)) as listener:
            _configure(listener)
            async with asyncio.TaskGroup() as connections:
                while True:
                    near, _ = await loop.sock_accept(listener)
                    connections.create_task(self._forward(near, node, private))

    async def _forward(self, near: socket.socket, node: str, private: Address) -> None:
        loop = asyncio.get_running_loop()
        with near, socket.socket() as far, suppress(OSError):
            _configure(near)
            _configure(far)
            sender = self._sender(near)
            if sender is None:
                there = Link(Shape())
                back = Link(Shape())
            else:
                there = self._links[sender, node]
                back = self._links[node, sender]
                await asyncio.sleep(self._shape.round_trip)  # TCP's handshake
            await loop.sock_connect(far, (private.host, private.port))
            await asyncio.gather(_carry(near, far, there), _carry(far, near, back))

    def _sender(self, connection: socket.socket) -> str | None:
        """Return the node whose process has the other end of this connection, if any."""
        other_end = Path(f"socket:[{_inode_of_other_end(connection)}]")
        for node, process in dict(self._processes).items():  # another thread adds nodes
            if other_end in _open_files(process.pid):
                return node
        return None


def _open_files(pid: int) -> list[Path]:
    files: list[Path] = []
    with suppress(OSError):  # the node was killed
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):  # it was closed meanwhile
                files.append(descriptor.readlink())
    return files


def _inode_of_other_end(connection: socket.socket) -> int:
    """Ask the kernel for one socket. Reading all of /proc/net/tcp would stall the links."""
    source_host, source_port = connection.getpeername()
    host, port = connection.getsockname()
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, ANY)  # in any state
    request += struct.pack("!HH", source_port, port)
    request += struct.pack("16s16s", socket.inet_aton(source_host), socket.inet_aton(host))
    request += struct.pack("=III", 0, ANY, ANY)  # on any interface, with any cookie
    header = struct.pack("=IHHII", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        reply = kernel.recv(4096)
    (kind,) = struct.unpack_from("=H", reply, 4)
    if kind != SOCK_DIAG_BY_FAMILY:
        raise ConnectionResetError("the other end no longer exists")
    (inode,) = struct.unpack_from("=I", reply, INODE_OFFSET)
    return inode


def _configure(connection: socket.socket) -> None:
    connection.setblocking(False)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


async def _carry(source: socket.socket, target: socket.socket, link: Link) -> None:
    """Carry one direction of a connection, until either end closes it."""
    packets = Packets(MAX_PACKETS)
    reader = asyncio.create_task(_read(source, link, packets))
    try:
        with suppress(OSError):
            await _deliver(packets, target)
    finally:
        reader.cancel()
        await asyncio.wait([reader])


async def _read(source: socket.socket, link: Link, packets: Packets) -> None:
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while data := await loop.sock_recv(source, link.packet_bytes):
            await packets.put((link.enqueue(len(data), time.monotonic()), data))
            await _sleep_until(link.full_until)
    await packets.put((link.enqueue(0, time.monotonic()), b""))


async def _deliver(packets: Packets, target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while True:
        arrival, data = await packets.get()
        await _sleep_until(arrival)
        if not data:
            target.shutdown(socket.SHUT_WR)
            return
        await loop.sock_sendall(target, data)


async def _sleep_until(moment: float) -> None:
    seconds = moment - time.monotonic()
    if seconds > 0.0005:  # a timer would round less than this up to a millisecond
        await asyncio.sleep(seconds)
