"""In-memory connections between the nodes and clients in one process.

They behave like TCP: data sent over a cut link arrives once the link heals. If that takes too long,
the connection is lost. If one side closes while the link is cut, the other finds out only when its
data gets through.
"""

import asyncio
import errno
import os
import random
import socket
from collections import deque
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import Any, Final, Self, cast

from paxos.errors import MisuseError
from paxos.runtime._config.address import Address

HOST: Final = "127.0.0.1"
MAX_PORTS: Final = 64
"""Ports from 1 up to this number are virtual."""

LATENCY: Final = 0.0002
"""The mean delay of a message, in seconds."""

LOST_TIMEOUT: Final = 3.0
"""Seconds after which a connection with unacknowledged data is lost."""

HIGH_WATER_BYTES: Final = 64 << 10
"""The default size of a write buffer above which a protocol is paused, as in asyncio."""


@dataclass(eq=False)
class Host:
    """A host on the network: a node, or a client of the cluster."""

    name: str
    is_up: bool = True


CURRENT_HOST: ContextVar[Host] = ContextVar("CURRENT_HOST")
"""The host of the current task. Tasks and timers inherit it."""


@contextmanager
def on(host: Host) -> Generator[None]:
    """Assign the tasks and timers that the block starts to this host."""
    token = CURRENT_HOST.set(host)
    try:
        yield
    finally:
        CURRENT_HOST.reset(token)


def current_host() -> Host:
    """Return the host of the current task."""
    return CURRENT_HOST.get(_TEST)


_TEST = Host("test")


@dataclass(eq=False)
class VirtualNetwork:
    """The hosts of a cluster, and the links between them."""

    loop: asyncio.AbstractEventLoop
    rng: random.Random = field(default_factory=lambda: random.Random(0))  # noqa: S311 - a simulation
    """Generates the delay of each message."""

    listeners: dict[int, Listener] = field(default_factory=dict[int, "Listener"])
    """The listener at each port."""

    dialed: dict[socket.socket, int] = field(default_factory=dict[socket.socket, int])
    """Sockets that are being connected, with the remote port of each."""

    pipes: dict[Pipe, None] = field(default_factory=dict["Pipe", None])
    """The open pipes, oldest first. The order of a set would depend on memory addresses."""

    cuts: set[frozenset[str]] = field(default_factory=set[frozenset[str]])
    """Cut links, as pairs of names. A single name is cut off from all others."""

    changed: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when a link heals."""

    @staticmethod
    def has(host: object, port: object) -> bool:
        """Return whether this address is virtual."""
        if host and not isinstance(host, str):  # `create_server` also takes several hosts
            host = next(iter(cast("Iterable[object]", host)))
        return host == HOST and isinstance(port, int) and 0 < port <= MAX_PORTS

    def attach(self) -> VirtualNetwork:
        """Route the event loop's connections to virtual addresses through this network."""
        loop: Any = self.loop
        real_create_server = loop.create_server
        real_sock_connect = loop.sock_connect
        real_create_connection = loop.create_connection

        async def create_server(
            protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
        ) -> Any:
            if not self.has(host, port):
                return await real_create_server(protocol_factory, host, port, **options)
            listener = Listener(self, port, protocol_factory)
            if options.get("start_serving", True):
                await listener.start_serving()
            return listener

        async def sock_connect(sock: socket.socket, address: Any) -> None:
            host, port = address[:2]
            if self.has(host, port):
                await self.dial(sock, port)
            else:
                await real_sock_connect(sock, address)

        async def create_connection(
            protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
        ) -> Any:
            if not self.has(host, port) and options.get("sock") not in self.dialed:
                return await real_create_connection(protocol_factory, host, port, **options)
            # A virtual connection is never encrypted, so the `ssl` option is ignored.
            sock = options.get("sock") or await self._dial_new_socket(port)
            return self.connect(sock, protocol_factory)

        loop.create_server = create_server
        loop.sock_connect = sock_connect
        loop.create_connection = create_connection
        loop.network = self
        return self

    def is_cut(self, one: str, other: str) -> bool:
        """Return whether the link between these two hosts is cut."""
        if not self.cuts or one == other:
            return False
        is_isolated = frozenset({one}) in self.cuts or frozenset({other}) in self.cuts
        return is_isolated or frozenset({one, other}) in self.cuts

    def heal(self, cuts: Iterable[frozenset[str]]) -> None:
        """Restore these links."""
        self.cuts.difference_update(list(cuts))
        self.changed.set()
        self.changed = asyncio.Event()
        for pipe in tuple(self.pipes):
            pipe.flush()

    def switch_off(self, host: Host) -> None:
        """Power off a host. Its connections close, without notifying its own protocols."""
        host.is_up = False
        for listener in tuple(self.listeners.values()):
            if listener.host is host:
                listener.close()
        for pipe in tuple(self.pipes):
            if pipe.host is host:
                pipe.hang_up()

    async def dial(self, sock: socket.socket, port: int) -> None:
        """Wait until the listener at this port is reachable. Raises `OSError` if there is none."""
        await self.reach(current_host(), port)
        self.dialed[sock] = port

    async def reach(self, source: Host, port: int) -> Listener:
        """Return the listener at this port, once the host can reach it. Raises `OSError`."""
        await asyncio.sleep(LATENCY)
        listener = self.listeners.get(port)
        while listener is not None and self.is_cut(source.name, listener.host.name):
            await self.changed.wait()
            listener = self.listeners.get(port)
        if listener is None or not source.is_up:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        return listener

    async def _dial_new_socket(self, port: int) -> socket.socket:
        sock = socket.socket()
        try:
            await self.dial(sock, port)
        except BaseException:
            sock.close()
            raise
        return sock

    def connect(
        self, sock: socket.socket, factory: Callable[[], asyncio.BaseProtocol]
    ) -> tuple[Pipe, asyncio.BaseProtocol]:
        """Connect a new protocol to the listener that `sock` has dialed."""
        port = self.dialed.pop(sock)
        listener = self.listeners.get(port)
        if listener is None:
            sock.close()
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET))
        return listener.connect(factory, current_host(), sock)


@dataclass(frozen=True)
class NetworkInterface:
    """One host's access to a virtual network, as the runtime's `Network`."""

    network: VirtualNetwork
    host: Host

    def check(self, *, has_tls: bool) -> None:
        """Accept all settings. Nothing leaves the process, so nothing is encrypted."""

    async def connect[P: asyncio.BaseProtocol](
        self, make: Callable[[], P], address: Address, *, fail_fast: bool, timeout: float
    ) -> tuple[asyncio.Transport, P]:
        """Connect a protocol to the listener at this address. Raises `OSError`."""
        async with asyncio.timeout(timeout):
            listener = await self.network.reach(self.host, address.port)
        return listener.connect(make, self.host)

    async def listen(self, make: Callable[[], asyncio.BaseProtocol], address: Address) -> Listener:
        """Accept connections at this address. Raises `OSError` if it is taken."""
        with on(self.host):
            listener = Listener(self.network, address.port, make)
        await listener.start_serving()
        return listener


class Listener:
    """Accepts connections, like `asyncio.Server`."""

    def __init__(
        self, network: VirtualNetwork, port: int, factory: Callable[[], asyncio.BaseProtocol]
    ) -> None:
        self.host = current_host()
        self.sockets: tuple[socket.socket, ...] = ()
        self._network = network
        self._port = port
        self._factory = factory
        self._context = copy_context()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def start_serving(self) -> None:
        """Start accepting connections."""
        if not self.host.is_up:  # its tasks run on until they are cancelled
            return
        if self._port in self._network.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        self._network.listeners[self._port] = self

    def connect[P: asyncio.BaseProtocol](
        self, make: Callable[[], P], source: Host, sock: socket.socket | None = None
    ) -> tuple[Pipe, P]:
        """Connect a new protocol on another host to this listener."""
        protocol = make()
        pipe = Pipe(self._network, protocol, source, sock)
        pipe.other = self.accept(pipe)
        protocol.connection_made(pipe)
        return pipe, protocol

    def accept(self, other: Pipe) -> Pipe:
        """Return this side of a new connection."""
        protocol = self._context.run(self._factory)
        pipe = self._context.run(Pipe, self._network, protocol, self.host)
        pipe.other = other
        self._network.loop.call_soon(protocol.connection_made, pipe, context=self._context.copy())
        return pipe

    def close(self) -> None:
        """Stop accepting connections."""
        if self._network.listeners.get(self._port) is self:
            del self._network.listeners[self._port]


class Pipe(asyncio.Transport):
    """One end of a connection."""

    other: Pipe

    def __init__(
        self,
        network: VirtualNetwork,
        protocol: asyncio.BaseProtocol,
        host: Host,
        sock: socket.socket | None = None,
    ) -> None:
        """`sock` exists only so that the caller can set socket options on it."""
        super().__init__({"socket": sock})
        self.host = host
        self._network = network
        self._protocol = protocol
        self._sock = sock
        self._context = copy_context()
        self._is_closing = False
        self._is_half_open = False
        """Whether this side closed while the link was cut, and has yet to notify the other."""

        self._is_paused = False
        """Whether reading is paused. Meanwhile, received data waits in `_unread`."""

        self._is_full = False
        """Whether the unsent data exceeds `_high_water`, so that writing is paused."""

        self._unsent = deque[bytes]()
        self._unread = deque[bytes]()
        self._high_water = HIGH_WATER_BYTES
        self._loss_timer: asyncio.TimerHandle | None = None
        """Ends the connection if its data cannot be sent for too long."""

        self._last_arrival = 0.0
        """When the latest delivery reaches the other end. Later ones must not overtake it."""

        network.pipes[self] = None  # a dict serves as an ordered set

    @property
    def _is_cut(self) -> bool:
        return self._network.is_cut(self.host.name, self.other.host.name)

    # Sending.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer the data, and send it unless the link is cut."""
        if self._is_closing or not data:
            return
        self._unsent.append(bytes(data))
        self.flush()

    def flush(self) -> None:
        """Send the buffered data, unless the link is cut."""
        if not self._unsent:
            return
        if not self._is_cut:
            while self._unsent:
                self._deliver_later(self.other.receive, self._unsent.popleft())
            if self._loss_timer is not None:
                self._loss_timer.cancel()
                self._loss_timer = None
        elif self._loss_timer is None:
            timed_out = TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
            self._loss_timer = self._network.loop.call_later(LOST_TIMEOUT, self._end, timed_out)
        self._update_flow_control()

    def _update_flow_control(self) -> None:
        """Pause or resume the protocol's writing if the buffer has crossed the high-water mark."""
        is_full = self.get_write_buffer_size() > self._high_water
        if is_full == self._is_full:
            return
        self._is_full = is_full
        if is_full:
            self._protocol.pause_writing()
        else:
            self._protocol.resume_writing()

    def _deliver_later(self, call: Callable[..., object], *arguments: object) -> None:
        """Schedule a call on the other side, after a delay and after everything sent before."""
        network = self._network
        delay = LATENCY * (0.5 + network.rng.random())
        arrives_at = network.loop.time() + delay
        self._last_arrival = max(arrives_at, self._last_arrival + 1e-7)
        network.loop.call_at(self._last_arrival, call, *arguments, context=self.other._context)

    # Receiving.

    def receive(self, data: bytes) -> None:
        """Pass received data to the protocol, or buffer it while reading is paused."""
        if self._is_half_open:
            self._close_other_side()  # TCP replies with a reset
        if self._is_closing:
            return
        if self._is_paused:
            self._unread.append(data)
            return
        protocol = self._protocol
        if isinstance(protocol, asyncio.BufferedProtocol):
            raise MisuseError("a virtual connection needs a plain asyncio.Protocol")
        cast("asyncio.Protocol", protocol).data_received(data)

    def pause_reading(self) -> None:
        """Buffer received data until `resume_reading`."""
        self._is_paused = True

    def resume_reading(self) -> None:
        """Pass the buffered data to the protocol."""
        self._is_paused = False
        while self._unread and not self._is_paused:
            self.receive(self._unread.popleft())

    def is_reading(self) -> bool:
        """Return whether received data is passed to the protocol."""
        return not self._is_paused and not self._is_closing

    # Closing.

    def close(self) -> None:
        """Close the connection. Data that was already sent still arrives."""
        self._end(None)

    abort = close

    def hang_up(self) -> None:
        """Close without notifying this side's protocol, whose host is powered off."""
        self._protocol = asyncio.Protocol()
        self._end(None)

    def _end(self, error: Exception | None) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        del self._network.pipes[self]
        if self._loss_timer is not None:
            self._loss_timer.cancel()
        self._network.loop.call_soon(self._protocol.connection_lost, error, context=self._context)
        if self._sock is not None:
            self._sock.close()
        self._unsent.clear()
        self._close_other_side()

    def _close_other_side(self) -> None:
        self._is_half_open = self._is_cut
        if not self._is_cut:
            self._deliver_later(self.other.close)

    def is_closing(self) -> bool:
        """Return whether the connection is closed."""
        return self._is_closing

    # The rest of the `asyncio.Transport` interface.

    def get_protocol(self) -> asyncio.BaseProtocol:
        """Return the protocol."""
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Replace the protocol."""
        self._protocol = protocol

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes."""
        return sum(map(len, self._unsent))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high-water mark. `low` is ignored."""
        self._high_water = HIGH_WATER_BYTES if high is None else high
