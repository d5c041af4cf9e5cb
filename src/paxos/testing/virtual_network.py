"""Connections in memory, between nodes and clients in one process.

They behave as TCP does: what is sent over a cut link arrives once it works again. If that takes too
long, the connection is lost.
"""

from __future__ import annotations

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
from typing import Any, Final, cast

from paxos.errors import MisuseError

HOST: Final = "127.0.0.1"
MAX_PORTS: Final = 64
"""The ports from 1 up to this one are virtual."""

LATENCY: Final = 0.0002
"""About how many seconds a message takes."""

LOST_TIMEOUT: Final = 3.0
"""After how many seconds a connection ends whose other side acknowledges nothing."""


@dataclass(eq=False)
class Host:
    """A machine of the network: a node, or a program that uses the cluster."""

    name: str
    is_up: bool = True


HERE: ContextVar[Host] = ContextVar("HERE")
"""The machine on which the present task runs. Tasks and timers inherit it."""


@contextmanager
def on(host: Host) -> Generator[None]:
    """Run what the block starts on this machine."""
    before = HERE.set(host)
    try:
        yield
    finally:
        HERE.reset(before)


def here() -> Host:
    """Return the machine on which the present task runs."""
    return HERE.get(_TEST)


_TEST = Host("test")


@dataclass(eq=False)
class VirtualNetwork:
    """The machines of a cluster, and the links between them."""

    loop: asyncio.AbstractEventLoop
    rng: random.Random = field(default_factory=lambda: random.Random(0))  # noqa: S311 - no secret
    """Decides how long each message takes."""

    listeners: dict[int, Listener] = field(default_factory=dict[int, "Listener"])
    """The listener at each port."""

    dialled: dict[socket.socket, int] = field(default_factory=dict[socket.socket, int])
    """Sockets that are about to be connected, with the port of the other side."""

    pipes: set[Pipe] = field(default_factory=set["Pipe"])
    cuts: set[frozenset[str]] = field(default_factory=set[frozenset[str]])
    """Links that do not work, as pairs of names. A single name is cut off from all others."""

    changed: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when a link works again."""

    @staticmethod
    def has(host: object, port: object) -> bool:
        """Return whether this address is virtual."""
        at = host if isinstance(host, str) else next(iter(cast("Iterable[object]", host or [""])))
        return at == HOST and isinstance(port, int) and 0 < port <= MAX_PORTS

    def is_cut(self, one: str, other: str) -> bool:
        """Return whether the link between these two machines is cut."""
        return one != other and not self.cuts.isdisjoint(
            map(frozenset, ([one], [other], [one, other]))
        )

    def heal(self, cuts: Iterable[frozenset[str]]) -> None:
        """Let these links work again."""
        self.cuts.difference_update([*cuts])
        self.changed.set()
        self.changed = asyncio.Event()
        for pipe in tuple(self.pipes):
            pipe.send_on()

    def switch_off(self, host: Host) -> None:
        """End this machine without a word. Its system closes its connections."""
        host.is_up = False
        for listener in tuple(self.listeners.values()):
            if listener.host is host:
                listener.close()
        for pipe in tuple(self.pipes):
            if pipe.host is host:
                pipe.hang_up()

    async def dial(self, sock: socket.socket, port: int) -> None:
        """Find out who listens there. Raises `OSError`."""
        own = here()
        await asyncio.sleep(LATENCY)
        while (found := self.listeners.get(port)) and self.is_cut(own.name, found.host.name):
            await self.changed.wait()
        if found is None or not own.is_up:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        self.dialled[sock] = port

    def connect(
        self, sock: socket.socket, make: Callable[[], asyncio.BaseProtocol]
    ) -> tuple[Pipe, asyncio.BaseProtocol]:
        """Connect two protocols."""
        listener = self.listeners.get(self.dialled.pop(sock))
        if listener is None:
            sock.close()
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET))
        protocol = make()
        mine = Pipe(self, protocol, here(), sock)
        mine.other = listener.accept(mine)
        protocol.connection_made(mine)
        return mine, protocol


class Listener:
    """Accepts connections, as `asyncio.Server` does."""

    def __init__(
        self, network: VirtualNetwork, port: int, make: Callable[[], asyncio.BaseProtocol]
    ) -> None:
        """Prepare to listen at this port."""
        self.host = here()
        self.sockets: tuple[socket.socket, ...] = ()
        self._network, self._port, self._make = network, port, make
        self._context = copy_context()

    async def start_serving(self) -> None:
        """Accept connections from now on."""
        if self._port in self._network.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        self._network.listeners[self._port] = self

    def accept(self, other: Pipe) -> Pipe:
        """Return this side of a new connection."""
        protocol = self._context.run(self._make)
        pipe = self._context.run(Pipe, self._network, protocol, self.host)
        pipe.other = other
        self._network.loop.call_soon(protocol.connection_made, pipe, context=self._context.copy())
        return pipe

    def close(self) -> None:
        """Accept no more connections."""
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
        """Prepare one end for this machine. `sock` is what a program may set options of."""
        super().__init__({"socket": sock})
        self.host = host
        self._network, self._protocol, self._sock = network, protocol, sock
        self._context = copy_context()
        self._is_closing = self._is_paused = self._is_full = False
        self._unsent = deque[bytes]()
        self._unread = deque[bytes]()
        self._most_unsent = 64 << 10
        self._giving_up: asyncio.TimerHandle | None = None
        self._free_at = 0.0
        network.pipes.add(self)

    # Sending.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """See `asyncio.WriteTransport`."""
        if self._is_closing or not data:
            return
        self._unsent.append(bytes(data))
        self.send_on()

    def send_on(self) -> None:
        """Send what waits, unless the link is cut."""
        if not self._unsent:
            return
        if not self._network.is_cut(self.host.name, self.other.host.name):
            while self._unsent:
                self._after_a_moment(self.other.hear, self._unsent.popleft())
            if self._giving_up is not None:
                self._giving_up.cancel()
                self._giving_up = None
        elif self._giving_up is None:
            self._giving_up = self._network.loop.call_later(
                LOST_TIMEOUT,
                self._end,
                TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)),
            )
        is_full = self.get_write_buffer_size() > self._most_unsent
        if is_full != self._is_full:
            self._is_full = is_full
            protocol = cast("asyncio.Protocol", self._protocol)
            (protocol.pause_writing if is_full else protocol.resume_writing)()

    def _after_a_moment(self, call: Callable[..., object], *arguments: object) -> None:
        """Let something reach the other side, behind all that was sent before."""
        network = self._network
        arrives_at = network.loop.time() + LATENCY * (0.5 + network.rng.random())
        self._free_at = max(arrives_at, self._free_at + 1e-7)
        network.loop.call_at(self._free_at, call, *arguments, context=self.other.context)

    @property
    def context(self) -> Any:
        """The context in which its protocol is called."""
        return self._context

    # Receiving.

    def hear(self, data: bytes) -> None:
        """Pass on what has arrived."""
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
        """See `asyncio.ReadTransport`."""
        self._is_paused = True

    def resume_reading(self) -> None:
        """See `asyncio.ReadTransport`."""
        self._is_paused = False
        while self._unread and not self._is_paused:
            self.hear(self._unread.popleft())

    def is_reading(self) -> bool:
        """See `asyncio.ReadTransport`."""
        return not self._is_paused and not self._is_closing

    # Ending.

    def close(self) -> None:
        """See `asyncio.BaseTransport`. Earlier data still arrives."""
        self._end(None)

    abort = close

    def hang_up(self) -> None:
        """End without a word to this side's protocol, whose machine is off."""
        self._protocol = asyncio.Protocol()
        self._end(None)

    def _end(self, error: Exception | None) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        self._network.pipes.discard(self)
        if self._giving_up is not None:
            self._giving_up.cancel()
        self._network.loop.call_soon(self._protocol.connection_lost, error, context=self._context)
        if self._sock is not None:
            self._sock.close()
        if not self._network.is_cut(self.host.name, self.other.host.name):
            self._after_a_moment(self.other.close)
        else:
            self._unsent.clear()

    def is_closing(self) -> bool:
        """See `asyncio.BaseTransport`."""
        return self._is_closing

    # The rest of a transport.

    def get_protocol(self) -> asyncio.BaseProtocol:
        """See `asyncio.BaseTransport`."""
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """See `asyncio.BaseTransport`."""
        self._protocol = protocol

    def get_write_buffer_size(self) -> int:
        """See `asyncio.WriteTransport`."""
        return sum(map(len, self._unsent))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """See `asyncio.WriteTransport`."""
        self._most_unsent = 64 << 10 if high is None else high
