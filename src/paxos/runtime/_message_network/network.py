"""`MessageNetwork`: the runtime's connections, on any network that can pass messages."""

import _thread
import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable
from functools import partial
from inspect import iscoroutinefunction
from random import SystemRandom
from typing import Final, NamedTuple

from paxos._engine.pacing.timeouts import stretched
from paxos._engine.replication.streams import (
    MIN_PACKET_BYTES,
    NO_ID,
    SILENCE_TIMEOUT,
    HalfOpenConnections,
    Stream,
)
from paxos._wire.packets import MAX_PACKET_BYTES, Packet, PacketKind, decode_packet, encode_packet
from paxos.codec._decision import MalformedError
from paxos.errors import MisuseError
from paxos.runtime._config.address import Address, NodeName
from paxos.runtime._config.network import Listening
from paxos.runtime._errors import AddressTakenError
from paxos.runtime._message_network.send_failures import SendFailures
from paxos.runtime._message_network.transport import Mailbox, MessageTransport
from paxos.timing import Timing

MIN_MESSAGE_BYTES: Final = MIN_PACKET_BYTES

FAIL_FAST_TIMEOUT: Final = 0.25
"""Seconds that a client waits for a connection, unless the node is known to be slower.

No kernel refuses connections on behalf of a dead node, so only a timeout can reveal one.
"""

MAX_ABANDONED: Final = 1024

log = logging.getLogger("paxos.runtime")


class MessageNetwork:
    """Runs nodes and clients on your own network. Pass it as `network=`.

    The library calls `send`, and you call `deliver` for each message that arrives. Messages should
    normally arrive in order. Loss, duplicates, reordering and replays never affect safety.

    One node and any number of clients in the same process can share an instance.

    Args:
        name: This process's name on the network: its node ID, or any unique name for a client.
        send: Called as `send(recipient, data)` on the event loop of the node or client, and never
            by two threads at once. It must not block. It may drop the message, or raise.
        max_message_bytes: The largest message that your network carries, at least 128. The library
            never sends more than 65,536 bytes at once.
        thread_safe: Whether another thread may call `send` while the event loop is blocked. A node
            then tells the client of a slow query to wait, instead of blocking the next node too.

    Raises:
        MisuseError: An argument is invalid.
    """

    def __init__(
        self,
        name: str,
        send: Callable[[str, bytes], object],
        max_message_bytes: int = MAX_PACKET_BYTES,
        *,
        thread_safe: bool = False,
    ) -> None:
        _check_arguments(name, send, max_message_bytes)
        self._endpoint = MessageEndpoint(name, send, max_message_bytes, thread_safe=thread_safe)

    def __repr__(self) -> str:
        return f"<MessageNetwork of {self.name}>"

    @property
    def name(self) -> str:
        """This process's name on the network."""
        return self._endpoint.name

    @property
    def max_message_bytes(self) -> int:
        """The limit on the size of the messages that `send` gets."""
        return self._endpoint.max_message_bytes

    @property
    def malformed_messages(self) -> int:
        """How many delivered messages were dropped as garbage."""
        return self._endpoint.malformed_messages

    @property
    def failed_sends(self) -> int:
        """How many calls of `send` have raised an exception."""
        return self._endpoint.failures.failed_sends

    def deliver(self, sender: str, data: bytes | bytearray | memoryview) -> None:
        """Pass a received message to the library, from any thread and at any time.

        This never blocks, and never calls `send`. Garbage is dropped and counted.

        Args:
            sender: The `name` of the process that sent it. Your network must vouch for this.
            data: What that process's `send` was given.

        Raises:
            MisuseError: `sender` is not a string.
        """
        self._endpoint.deliver(sender, data)


def endpoint_of(network: object) -> MessageEndpoint:
    """Return the library's side of a user's network. Raises `MisuseError` for anything else."""
    if not isinstance(network, MessageNetwork):
        raise MisuseError(f"`network` must be a MessageNetwork(name, send), not {network!r:.99}")
    return network._endpoint  # pyright: ignore[reportPrivateUsage] - hidden only from users


class _Attempt(NamedTuple):
    peer: str
    own_id: int
    started_at: float
    clock: Callable[[], float]


class MessageEndpoint:
    """The `Network` behind a `MessageNetwork`. Each connection stays on the loop that opened it."""

    def __init__(
        self,
        name: str,
        send: Callable[[str, bytes], object],
        max_message_bytes: int,
        *,
        thread_safe: bool,
    ) -> None:
        self.name = name
        self.send = send
        self.max_message_bytes = max_message_bytes
        self.malformed_messages = 0
        self.failures = SendFailures(name, max_message_bytes)
        self._silence_timeout = SILENCE_TIMEOUT
        self._thread_safe = thread_safe
        self._send_lock = _thread.RLock()  # gevent does not patch this kind
        self._transports: dict[int, MessageTransport] = {}
        self._half_open = HalfOpenConnections()
        self._listener: Mailbox[tuple[str, Packet]] | None = None
        self._abandoned = deque[_Attempt](maxlen=MAX_ABANDONED)
        """The last connection attempts that timed out."""

        self._slow_nodes: dict[str, float] = {}
        """The nodes that have answered such an attempt after all, and the seconds that it took."""

        self._process_id = os.getpid()
        self._is_used = False

    @property
    def slowest_round_trip(self) -> float:
        """The seconds that the slowest node took to answer an abandoned attempt, or 0."""
        return max(self._slow_nodes.copy().values(), default=0.0)

    def allow_for(self, timing: Timing) -> None:
        """Lengthen the timeouts of new connections for a cluster with this `window`."""
        self._silence_timeout = max(self._silence_timeout, stretched(SILENCE_TIMEOUT, timing))

    def deliver(self, sender: object, data: object) -> None:
        """Route a message to the event loop of its connection. Runs on any thread."""
        if not isinstance(sender, str):
            raise MisuseError(f"`sender` must be a str, not {sender!r:.99}: decode it first")
        try:
            packet = decode_packet(as_bytes(data))
        except MalformedError as fault:
            self._count_malformed(sender, fault)
            return
        transport = self._transports.get(packet.destination)
        listener = self._listener
        if transport is not None and transport.peer == sender:
            transport.mailbox.put(packet)
        elif packet.kind is PacketKind.ACCEPT:
            self._record_late_answer(sender, packet.destination)
        elif listener is not None:
            listener.put((sender, packet))

    # The `Network` interface.

    def check(self, *, has_tls: bool) -> None:
        """Refuse TLS, and a network that was in use when this process was forked."""
        if has_tls:
            raise MisuseError(
                "a MessageNetwork does not use TLS, so it cannot check certificates or roles: "
                "remove [tls], [access], `tls=` and any token, and let your network authenticate "
                "and encrypt"
            )
        is_inherited = self._process_id != os.getpid()
        if is_inherited and self._is_used:
            raise MisuseError(
                f"the MessageNetwork of {self.name} belongs to the parent process: after a fork, "
                "create another with its own name, and connect again"
            )
        if is_inherited:  # that works if it is the only child, and receives its own messages
            log.warning(
                "the MessageNetwork of %s was created before this process was forked. Create it "
                "afterward: no two processes may share a name, and no thread survives a fork",
                self.name,
            )
        self._process_id = os.getpid()
        self._is_used = True

    async def connect[P: asyncio.BaseProtocol](
        self, make: Callable[[], P], address: Address, *, fail_fast: bool, timeout: float
    ) -> tuple[asyncio.Transport, P]:
        """Connect a protocol to a node. Raises `OSError`."""
        if not isinstance(address, NodeName):
            raise OSError("a MessageNetwork cannot reach a TCP address")
        if fail_fast and address.host not in self._slow_nodes:
            timeout = FAIL_FAST_TIMEOUT
        transport = await self._dial(address.host, timeout)
        protocol = make()
        transport.attach(protocol)
        return transport, protocol

    async def listen(self, make: Callable[[], asyncio.BaseProtocol], address: Address) -> Listening:
        """Accept connections until `close` is called."""
        if address.host != self.name:
            raise MisuseError(
                f"node {address.host} cannot run on the network of {self.name!r}: "
                f'pass MessageNetwork("{address.host}", send)'
            )
        if self._listener is not None:
            raise AddressTakenError(f"{self.name} already runs on this network: stop it first")
        self._listener = Mailbox(partial(self._accept_all, make))
        return self

    def close(self) -> None:
        """Stop accepting connections."""
        self._listener = None

    # Connections.

    async def _dial(self, peer: str, timeout: float) -> MessageTransport:
        clock = asyncio.get_running_loop().time
        started = clock()
        stream = self._new_stream(_new_id(), NO_ID)
        transport = self._new_transport(peer, stream)
        transport.perform()
        try:
            await asyncio.wait([transport.accepted], timeout=timeout)
        except asyncio.CancelledError:
            transport.abort()
            raise
        if transport.accepted.done() and not transport.is_closing():
            stream.round_trip = clock() - started
            if stream.round_trip < FAIL_FAST_TIMEOUT / 2:
                self._slow_nodes.pop(peer, None)
            return transport
        transport.abort()
        self._abandoned.append(_Attempt(peer, stream.own_id, started, clock))
        failure = self.failures.last_to(peer)
        if failure is not None:
            raise OSError(f"`send` raised {failure.description}")
        raise OSError("no reply was delivered")

    def _record_late_answer(self, sender: str, own_id: int) -> None:
        for attempt in self._abandoned.copy():
            if attempt.own_id == own_id and attempt.peer == sender:
                self._slow_nodes.setdefault(sender, attempt.clock() - attempt.started_at)

    def _accept_all(
        self, make: Callable[[], asyncio.BaseProtocol], packets: list[tuple[str, Packet]]
    ) -> None:
        for sender, packet in packets:
            if self._listener is not None:
                self._accept(make, sender, packet)

    def _accept(
        self, make: Callable[[], asyncio.BaseProtocol], sender: str, packet: Packet
    ) -> None:
        """Handle a packet that belonged to no connection when it was delivered."""
        now = asyncio.get_running_loop().time()
        transport = self._transports.get(packet.destination)
        round_trip = self._half_open.age(sender, packet, now)
        if transport is not None and transport.peer == sender:
            transport.mailbox.put(packet)
        elif packet.kind is PacketKind.OPEN:
            self._send_packet(sender, self._half_open.offer(sender, packet, _new_id(), now))
        elif self._half_open.confirm(sender, packet, now, self._silence_timeout):
            stream = self._new_stream(packet.destination, packet.source)
            stream.round_trip = round_trip
            transport = self._new_transport(sender, stream)
            transport.attach(make())
            transport.mailbox.put(packet)
        elif packet.kind is not PacketKind.CLOSE:  # for example, this node has restarted
            self._send_packet(sender, Packet(PacketKind.CLOSE, packet.destination, packet.source))

    def _new_stream(self, own_id: int, peer_id: int) -> Stream:
        packet_bytes = self.failures.packet_bytes(asyncio.get_running_loop().time())
        return Stream(own_id, peer_id, packet_bytes, self._silence_timeout)

    def _new_transport(self, peer: str, stream: Stream) -> MessageTransport:
        on_end = partial(self._ended, peer, stream)
        transport = MessageTransport(
            peer, stream, self._send_packet, on_end, thread_safe=self._thread_safe
        )
        self._transports[stream.own_id] = transport
        return transport

    def _ended(self, peer: str, stream: Stream) -> None:
        del self._transports[stream.own_id]
        now = asyncio.get_running_loop().time()
        with self._send_lock:
            if stream.stall is not None:
                self.failures.stalled(peer, stream.stall, now)
            elif stream.peer_id != NO_ID:
                self.failures.ended(peer, now)

    def _send_packet(self, recipient: str, packet: Packet) -> None:
        data = encode_packet(packet)
        if recipient == self.name:  # many networks have no route from a process to itself
            self.deliver(self.name, data)
            return
        with self._send_lock:
            try:
                self.send(recipient, data)
            except Exception as error:  # noqa: BLE001 - the contract treats any error as a loss
                self.failures.raised(recipient, len(data), error)
            else:
                self.failures.sent(recipient, len(data))

    def _count_malformed(self, sender: str, fault: MalformedError) -> None:
        self.malformed_messages += 1
        if self.malformed_messages.bit_count() == 1:  # only at powers of two, to limit logging
            log.warning(
                "%s dropped a malformed message from %.99r (%d so far): %s. Deliver exactly the "
                "bytes that `send` was given",
                self.name,
                sender,
                self.malformed_messages,
                fault,
            )


def as_bytes(data: object) -> bytes:
    """Return a delivered message in a buffer that cannot change. Raises `MalformedError`."""
    if not isinstance(data, bytes | bytearray | memoryview):
        raise MalformedError(f"it is {type(data).__name__}, not bytes")
    return bytes(data)  # pyright: ignore[reportUnknownArgumentType] - any memoryview will do


def _new_id() -> int:
    """Return half of a connection's ID. It has no seed, because a restart must not repeat it."""
    return SystemRandom().randrange(1, 1 << 64)


def _check_arguments(name: object, send: object, max_message_bytes: object) -> None:
    if not isinstance(name, str) or not name:
        raise MisuseError(f"`name` must be a node ID or a client's name, not {name!r:.99}")
    if not callable(send) or iscoroutinefunction(send):
        raise MisuseError(
            "`send` must be a plain function that does not block. To use an async API, let it put "
            "the message in a bounded queue that a task empties"
        )
    if not isinstance(max_message_bytes, int) or max_message_bytes < MIN_MESSAGE_BYTES:
        raise MisuseError(f"`max_message_bytes` must be an int of at least {MIN_MESSAGE_BYTES}")
