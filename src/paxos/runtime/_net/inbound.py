"""Incoming connections: a greeting, then messages of another node, or calls of a client.

They are asyncio's protocols, not streams, so a frame is handled in the turn in which it arrives.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Any, cast
from weakref import WeakSet

from paxos.codec.decision import MalformedError
from paxos.engine import decision_service as decision
from paxos.engine import rpc as calls
from paxos.errors import FaultError, MisuseError
from paxos.runtime import protocol
from paxos.runtime._net import listen as listening
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.dial import Relay
from paxos.runtime._net.hooks import AnyEnvelope, Greeting, PeerGreeting, ServerHooks
from paxos.runtime._net.http import refusal
from paxos.runtime._net.listen import (
    TOO_MANY,
    Refusals,
    advice_for,
    count_connections,
    listen,
    stop_listening,
    warn_if_open,
)
from paxos.runtime._net.outbound import Peers
from paxos.runtime.cluster_file import Address, Cluster
from paxos.runtime.tls import TLS

MAX_PIPELINED = 1024
"""How many calls of one client may wait for an answer. Beyond that, no more are read."""

GATHERED_BYTES = 64 << 10
"""How many bytes of answers are collected for one client before they are sent. So a client that
does not read is noticed soon."""

MAX_UNREAD_BYTES = 8 << 20
"""How many bytes of answers a client may leave unread. Beyond that, it has to repeat its calls."""

log = logging.getLogger("paxos.runtime")


class Connections:
    """All connections that clients and other nodes have opened to this node."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        kind: ServerHooks[Any, Any],
        peers: Peers,
        tls: TLS | None,
        leader: Callable[[], str],
    ) -> None:
        """Accept nothing yet. `leader` returns who leads, as far as this node knows."""
        self.name = name
        """This node's ID."""

        self.kind = kind
        self.is_closed = False
        """Whether no new connection is accepted, because the node has failed or stops."""

        self._cluster = cluster
        self._peers = peers
        self._tls = tls
        self._leader = leader
        self._listener: asyncio.Server | None = None
        self._hosts: set[str] = set()
        self.begun: WeakSet[Connection] = WeakSet()
        """Connections that are not ready yet, because their TLS handshake is under way.

        One whose handshake has failed stays until Python's garbage collector runs.
        """

        self._open: dict[Connection, None] = {}
        """Open connections, the oldest first."""

        self._reaching: set[asyncio.Task[None]] = set()
        self._refusals = Refusals(cluster, name)

    async def listen(self) -> None:
        """Accept connections from now on. Raises the errors of `listen`."""
        context = None
        if self._tls is not None:
            context = self._tls.listening
            self._refusals.log_failures(context, lambda: self._is_full)
        self._listener = await listen(self._cluster, self.name, lambda: Connection(self), context)
        self._hosts = {each.getsockname()[0] for each in self._listener.sockets}
        warn_if_open(self._cluster, self.name, self._tls)

    async def stop_listening(self) -> None:
        """Accept no more connections."""
        if self._listener is not None:
            await stop_listening(self._listener)

    def finish(self) -> None:
        """Close all connections, after the pending answers are sent."""
        for connection in tuple(self._open):
            connection.finish()
        for reaching in self._reaching:
            reaching.cancel()

    @property
    def _is_full(self) -> bool:
        most = listening.connection_limit(self._cluster) + listening.MAX_WITHOUT_ROOM
        if len(self._open) + len(self.begun) <= most:
            return False
        return count_connections(self._hosts, self._cluster.bind(self.name).port) > most

    # Reports from a connection.

    def opened(self, connection: Connection) -> bool:
        """Return whether a new connection may stay until it has sent its greeting.

        It may stay while this node hands over its leadership, because the next leader needs to
        connect.
        """
        self.begun.discard(connection)
        if self.is_closed or self._is_full:
            return False
        self._open[connection] = None
        return True

    def refused(self, connection: Connection, who: str, reason: str) -> None:
        """Log why a connection is being closed, and stop counting it."""
        self._refusals.log(who, reason)
        self._open.pop(connection, None)

    def closed(self, connection: Connection) -> None:
        """Forget a connection."""
        self._open.pop(connection, None)
        peer = connection.peer
        if peer is not None and self._of(peer.node_id):
            return
        if peer is not None:
            self._peers.left(peer.node_id)
        self.kind.lost(connection)

    def greeted(self, connection: Connection, greeting: Greeting) -> int:
        """Admit a node or client after its greeting; return the largest frame that it may send."""
        if greeting.cluster != self._cluster.name:
            raise MalformedError(f"this is cluster {self._cluster.name}, not {greeting.cluster}")
        if not isinstance(greeting, PeerGreeting):
            # Keep room for members: otherwise many clients could shut them out.
            most = listening.connection_limit(self._cluster) - 2 * self._peers.count
            if len(self._open) > most:
                self._make_room()
            return self.kind.call_bytes
        if self._tls is not None and connection.transport is not None:
            self._tls.check(greeting.node_id, connection.transport)
        self.kind.admit(greeting)
        for older in self._of(greeting.node_id):
            older.abort()  # a new connection means that the old one is dead
        return self.kind.peer_bytes

    def advice_for(self, protocol: str) -> str:
        """Return what to tell somebody who speaks this protocol."""
        return advice_for(protocol, self._cluster, self.name)

    def _make_room(self) -> None:
        """Disconnect the oldest idle client. If there is none, refuse the new one."""
        idle = next((each for each in self._open if each.is_idle), None)
        if idle is None:
            raise MalformedError(TOO_MANY)
        idle.refuse(TOO_MANY)

    def _of(self, node_id: str) -> list[Connection]:
        return [each for each in self._open if each.peer and each.peer.node_id == node_id]

    def encode(self, reply: calls.LogReply | decision.Reply) -> bytes:
        """Encode a reply as a frame. Add the address if it names another node."""
        if isinstance(reply, calls.NotLeader):
            address = self._peers.address_of(reply.node_id)
            return wire.encode(calls.NotLeader(reply.number, reply.node_id, address))
        return protocol.encode(reply)

    def tell_clients(self, reply: calls.LogReply) -> None:
        """Send this to all clients, although none has asked."""
        news = self.encode(reply)
        for connection in self._open:
            if connection.is_client and connection.transport is not None:
                connection.transport.write(news)

    def relay_for(self, client: asyncio.Transport) -> Relay | None:
        """Connect a client to the leader, unless that is this node, or unknown."""
        leader = self._leader()
        if leader in {"", self.name}:
            return None
        relay = Relay(client, wire.encode(wire.LogClientGreeting(self._cluster.name)))
        address = Address.parse(self._peers.address_of(leader))
        tls = self._tls.connecting if self._tls else None
        reaching = asyncio.create_task(relay.reach(address, tls))
        self._reaching.add(reaching)
        reaching.add_done_callback(self._reaching.discard)
        return relay


class Connection(asyncio.Protocol):
    """One connection, from its first byte to its last."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        connections.begun.add(self)
        self._frames = wire.Frames(wire.GREETING_BYTES)
        self._loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        self._patience: asyncio.TimerHandle | None = None
        self._replies = bytearray()
        self._kept: Iterator[bytes] = iter(())
        """Frames that have arrived, but wait until fewer calls of this client are pending."""

        self._waiting = 0
        self._is_slow = False
        self._paused = False
        self.has_sent_one = False
        """Whether the newest data was exactly one frame."""

        self.is_watching = False
        """Whether this is a client that wants to hear of all events."""

        self._who = "a connection"
        self._relay: Relay | None = None
        self.peer: PeerGreeting | None = None
        """The peer's greeting, if it is a node."""

        self._hear: Callable[[bytes], None] = self._greet

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the connection if the server accepts it, and wait for the greeting."""
        self.transport = cast("asyncio.Transport", transport)
        if not self._connections.opened(self):
            self.transport.abort()
            return
        self._patience = self._loop.call_later(listening.HANDSHAKE_TIMEOUT, self.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection."""
        if self._patience is not None:
            self._patience.cancel()
        self.transport = None
        self._kept = iter(())
        if self._relay is not None:
            self._relay.close()
        self._connections.closed(self)

    def data_received(self, data: bytes) -> None:
        """Handle received data. Faults of the other side end only this connection.

        Without data, continue with the frames that were kept.
        """
        try:
            if self.peer is not None:
                self._connections.kind.hear(self.peer, self._frames.cut(data))
                return
            only = self._frames.only(data)
            self.has_sent_one = only is not None
            if only is not None:
                self._hear(only)
                return
            if data:
                self._kept = self._frames.cut(data)
            for body in self._kept:
                self._hear(body)
                if self._has_enough:
                    return
        except protocol.OtherProtocolError as fault:
            advice = self._connections.advice_for(fault.name)
            self.refuse(advice, refusal(advice) if fault.name == "HTTP" else b"")
        except (MalformedError, MisuseError) as fault:
            self.refuse(str(fault))
        except FaultError as fault:
            log.debug("%s: %s", self._connections.name, fault)
            self.abort()

    def pause_writing(self) -> None:
        """The other side does not read its answers, so stop reading its calls."""
        self._is_slow = True
        self._balance()

    def resume_writing(self) -> None:
        """The other side reads again."""
        self._is_slow = False
        self._balance()

    @property
    def is_client(self) -> bool:
        """Whether it has introduced itself as a client."""
        return self._hear == self._hear_call

    @property
    def is_idle(self) -> bool:
        """Whether this is a client that waits for nothing."""
        is_waiting = self.is_watching or self._waiting or self._replies
        return self.is_client and not is_waiting

    @property
    def is_open(self) -> bool:
        """Whether data can still be sent here."""
        return self.transport is not None and not self.transport.is_closing()

    def reply(self, reply: calls.LogReply | decision.Reply) -> None:
        """Answer a call. If others are pending, their answers probably come in this turn, too."""
        self._waiting -= 1
        if self._is_slow and self._leaves_too_much:
            if isinstance(reply, decision.Happened):
                return
            if isinstance(reply, calls.Answered):
                reply = calls.Unclear(reply.number)
        if self._waiting and not self._replies:
            self._loop.call_soon(self.flush)
        self._replies += self._connections.encode(reply)
        if not self._waiting or len(self._replies) >= GATHERED_BYTES:
            self.flush()

    def refuse(self, reason: str, answer: bytes = b"") -> None:
        """Send the reason, or this answer, and close the connection."""
        self._connections.refused(self, self._who, reason)
        if self.transport is not None:
            self.transport.write(answer or protocol.encode(protocol.Refused(reason[:1000])))
            self.transport.close()

    def abort(self) -> None:
        """Close the connection at once."""
        if self.transport is not None:
            self.transport.abort()

    def finish(self) -> None:
        """Close the connection, after the pending answers are sent."""
        self.flush()
        if self.transport is not None:
            self.transport.close()

    def flush(self) -> None:
        """Send the pending answers."""
        if self._replies:
            replies, self._replies = self._replies, bytearray()
            if self.transport is not None:
                self.transport.write(replies)
        if self._paused:
            self._balance()

    def _greet(self, body: bytes) -> None:
        kind = self._connections.kind
        try:
            greeting = kind.decode_greeting(body)
        except MalformedError as fault:
            raise MalformedError(f"{fault}; {kind.hint}") from fault
        self._who = getattr(greeting, "node_id", "a client")
        self._frames.max_bytes = self._connections.greeted(self, greeting)
        if self._patience is not None:
            self._patience.cancel()
        if isinstance(greeting, PeerGreeting):
            self.peer = greeting
            self._hear = self._hear_early
            return
        if isinstance(greeting, wire.LogGuestGreeting) and self.transport is not None:
            self._relay = self._connections.relay_for(self.transport)
        self._hear = self._relay.hear if self._relay else self._hear_call

    def _hear_early(self, body: bytes) -> None:
        """Handle a peer's first frames, which may arrive together with its greeting."""
        if self.peer is not None:
            self._connections.kind.hear(self.peer, [body])

    def _hear_call(self, body: bytes) -> None:
        self._waiting += 1
        self._connections.kind.hear_call(self, body)
        if self._waiting >= MAX_PIPELINED and not self._paused:
            self._balance()

    @property
    def _has_enough(self) -> bool:
        """Whether this client does not read its answers, or waits for too many."""
        return self._is_slow or self._waiting >= MAX_PIPELINED

    @property
    def _leaves_too_much(self) -> bool:
        """Whether there is no room for more answers until the client reads some."""
        transport = self.transport
        return transport is not None and transport.get_write_buffer_size() >= MAX_UNREAD_BYTES

    def _balance(self) -> None:
        """Read from a client only while it can take more answers."""
        transport = self.transport
        if transport is None or transport.is_closing() or self._paused == self._has_enough:
            return
        if self._paused:
            self._loop.call_soon(self._go_on)
        else:
            self._paused = True
            transport.pause_reading()

    def _go_on(self) -> None:
        """Handle the frames that were kept, then read again, unless there are too many calls."""
        if self.is_open:
            self.data_received(b"")
        if self.transport is not None and self._paused and not self._has_enough:
            self._paused = False
            self.transport.resume_reading()


def require_own(peer: PeerGreeting, envelope: AnyEnvelope) -> None:
    """Raise `MalformedError` if this node speaks for another one."""
    sender = envelope.sender
    own = sender.node_id == peer.node_id and sender.incarnation == peer.incarnation
    if not own or sender.cluster != peer.cluster:
        raise MalformedError(f"{peer.node_id} speaks for {sender.node_id} of {sender.cluster}")
