"""All incoming connections of a node: accepting them, and their limit."""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from paxos._engine.access.authentication import Authenticator, Credentials
from paxos._engine.access.connection_limit import ConnectionLimit
from paxos._wire import rpc
from paxos._wire.grants import Grant
from paxos.codec._decision import MalformedError
from paxos.messages import MAX_NAME_LENGTH
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.network import IN_PROCESS, SENDER, Listening
from paxos.runtime._config.tls import CLIENT, TLS, attribute_of
from paxos.runtime._config.tokens import grant_of
from paxos.runtime._net.connection import Connection
from paxos.runtime._net.hooks import Handshake, PeerHandshake, ServerHooks
from paxos.runtime._net.outbound import Peers
from paxos.runtime._net.turns import Turns
from paxos.runtime._process.resources import shortage_in
from paxos.runtime._sockets import listen, protocol
from paxos.runtime._sockets.accept import AcceptLoop
from paxos.runtime._sockets.dial import Relay, reason_of
from paxos.runtime._sockets.listen import Refusals, advice_for, warn_if_open
from paxos.timing import NEVER

FEW_CONNECTIONS = 16
"""Up to this many connections, one request from each takes too little time to need a budget."""

log = logging.getLogger("paxos.runtime")


class Connections:
    """All connections that clients and other nodes have opened to this node."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        hooks: ServerHooks[Any, Any, Connection],
        peers: Peers,
        tls: TLS | None,
        leader: Callable[[], str],
    ) -> None:
        """`leader` returns the ID of the current leader, as far as this node knows."""
        self.name = name
        """This node's ID."""

        self.hooks = hooks
        self.is_closed = False
        """Whether new connections are rejected because the node has failed or is stopping."""

        self.last_client_at = -NEVER
        self.timing = cluster.timing
        self._cluster = cluster
        self._peers = peers
        peers.timing = cluster.timing
        self._tls = tls
        self._leader = leader
        policy = None if hooks.access is None else hooks.access.policy
        if policy is not None:
            policy.allow_for(cluster.timing)
        self._authenticator = Authenticator(cluster.name, name, policy)
        self._listener: Listening | None = None
        self._accept_loop = AcceptLoop(
            make_protocol=lambda: Connection(self),
            tls=tls.listening if tls else None,
            room=self._room,
            on_error=self._cannot_accept,
            on_refusal=lambda reason: self._refusals.log("a connection", reason),
            allows_plaintext=cluster.allows_plaintext,
            is_private=not cluster.insecure,
            timing=cluster.timing,
        )
        self._open: dict[Connection, None] = {}
        """All connections that have a transport, including those that are closing."""

        self._from_peer: dict[str, Connection] = {}
        """The latest connection from each peer."""

        self.admitted = ConnectionLimit(
            limit=lambda: listen.connection_limit(cluster),
            peers=lambda: peers.count,
            clock=asyncio.get_running_loop().time,
        )
        """The clients that have a place within the connection limit."""

        self.turns = Turns()
        """The time budget that all clients share in each event loop iteration."""

        self._announcement = b""
        self._uninformed: list[Connection] = []
        """The connections that have yet to get `_announcement`."""

        self._relay_tasks: set[asyncio.Task[None]] = set()
        self._refusals = Refusals(cluster, name)

    async def listen(self) -> None:
        """Start accepting connections. Raises the errors of `listen`."""
        if self._tls is not None:
            self._refusals.log_failures(self._tls.listening)
        self._listener = await listen.listen(
            self._cluster, self.name, lambda: Connection(self), start=self._accept_loop.start
        )
        if self.hooks.access is not None:
            self.hooks.access.start()
        warn_if_open(self._cluster, self.name, self._tls)

    async def stop_listening(self) -> None:
        """Stop accepting connections."""
        try:
            await self._accept_loop.close()
        finally:
            if self._listener is not None:
                await listen.stop_listening(self._listener)

    def finish(self) -> None:
        """Flush pending replies and close all connections."""
        if self.hooks.access is not None:
            self.hooks.access.stop()
        while self._uninformed:
            self._uninformed.pop().announce(self._announcement)
        for connection in tuple(self._open):
            connection.finish()
        for task in self._relay_tasks:
            task.cancel()

    def cut_off_clients(self) -> None:
        """Disconnect all clients. Called from another thread while the event loop is blocked."""
        for client in self._open:
            if client.peer is None and client.transport is not None:
                with suppress(OSError, AttributeError):  # an in-process client has no socket
                    _shut_down(client.transport)
        log.warning(
            "%s: a hung disk sync is blocking this node, so its clients were disconnected",
            self.name,
        )

    @property
    def may_skip_budget(self) -> bool:
        """Whether single requests may skip the budget, which costs an extra loop iteration."""
        return len(self._open) <= FEW_CONNECTIONS

    def _room(self) -> int:
        """Return how many more connections may be open."""
        return listen.connection_limit(self._cluster) + listen.MAX_OVERFLOW - len(self._open)

    def _cannot_accept(self, error: OSError) -> None:
        self._refusals.log("a connection", reason_of(error))
        reason = shortage_in(error) or reason_of(error)
        self.hooks.host_failed(f"it cannot accept connections: {reason}")

    # Callbacks from a connection.

    def opened(self, connection: Connection) -> bool:
        """Register a new connection, and return whether it may proceed to its handshake.

        Connections are still accepted during a leadership transfer, because the next leader needs
        to connect.
        """
        if self.is_closed or self._room() <= 0:
            return False
        self._open[connection] = None
        return True

    def refused(self, who: str, reason: str) -> None:
        """Log why a connection is being closed."""
        self._refusals.log(who, reason)

    def closed(self, connection: Connection) -> None:
        """Forget a connection."""
        self._open.pop(connection, None)
        self._accept_loop.resume()
        if self.hooks.access is not None:
            self.hooks.access.forget(connection)
        peer = connection.peer
        if peer is not None:
            if self._from_peer.get(peer.node_id) is not connection:
                return  # a newer one has replaced it
            del self._from_peer[peer.node_id]
            self._peers.left(peer.node_id)
        self.hooks.lost(connection)

    def admit(self, connection: Connection, handshake: Handshake) -> int:
        """Check the handshake of a peer or client, and return its maximum frame size."""
        transport = connection.transport
        assert transport is not None  # noqa: S101 - a closed connection handles no frames
        access = self.hooks.access
        members = () if access is None else access.members()
        credentials = self._credentials_of(transport)
        now = asyncio.get_running_loop().time()
        connection.grant = self._authenticator.admit(handshake, credentials, members, now)
        if not isinstance(handshake, PeerHandshake):
            connection.proven_name = self._proven_name(connection.grant, transport)
            if not transport.get_extra_info(IN_PROCESS):
                self.last_client_at = now
            if access is not None:
                access.add(
                    connection, transport, is_plaintext=self._is_allowed_plaintext(transport)
                )
            return self.hooks.call_bytes
        return self.hooks.peer_bytes

    def _proven_name(self, grant: Grant | None, transport: asyncio.Transport) -> str:
        """The certificate of a node does not count, because that node may only relay a client."""
        if grant is not None:
            return grant.token_id
        name = attribute_of(transport.get_extra_info("peercert") or {}, "subject", "commonName")
        is_shared = name in {"", CLIENT} or name in self.hooks.members()
        return "" if is_shared else name[:MAX_NAME_LENGTH]

    def admit_peer(self, connection: Connection, handshake: PeerHandshake) -> None:
        """Make this the connection of a peer that has passed `admit`."""
        self.hooks.admit(handshake)
        older = self._from_peer.get(handshake.node_id)
        self._from_peer[handshake.node_id] = connection
        if older is not None:
            older.abort()  # a new connection means that the old one is dead

    def _credentials_of(self, transport: asyncio.Transport) -> Credentials:
        sender = transport.get_extra_info(SENDER)
        if sender is not None:
            return Credentials(check_name=partial(_require_sender, sender))
        if self._tls is None or self._is_allowed_plaintext(transport):
            return Credentials()
        has_tls = transport.get_extra_info("ssl_object") is not None  # not if it is in-process
        return Credentials(
            grant=grant_of(transport),
            is_anonymous=has_tls and not transport.get_extra_info("peercert"),
            check_name=partial(self._tls.check, transport=transport),
        )

    def _is_allowed_plaintext(self, transport: asyncio.Transport) -> bool:
        """Whether this is a socket without TLS, while the cluster is moving to TLS."""
        if not self._cluster.allows_plaintext or transport.get_extra_info("socket") is None:
            return False
        return transport.get_extra_info("ssl_object") is None

    def advice_for(self, protocol: str) -> str:
        """Return the error message for a client that speaks the wrong protocol."""
        return advice_for(protocol, self._cluster, self.name)

    def with_address(self, redirect: rpc.NotLeader) -> rpc.NotLeader:
        """Add the address of the node that a redirect names."""
        self.hooks.redirected(redirect.node_id)
        address = self._peers.address_of(redirect.node_id)
        return rpc.NotLeader(redirect.number, redirect.node_id, address)

    def broadcast(self, reply: rpc.LogReply) -> None:
        """Send an unsolicited reply to all clients. It replaces any that is still being sent."""
        if type(reply) is rpc.NotLeader:
            reply = self.with_address(reply)
        self._announcement = protocol.encode(reply)
        self._uninformed = list(self._open)
        self._announce()

    def _announce(self) -> None:
        while self._uninformed and self.turns.has_time():
            self._uninformed.pop().announce(self._announcement)
        if self._uninformed:
            self.turns.defer(self._announce)

    def relay_for(self, client: asyncio.Transport, grant: Grant | None) -> Relay | None:
        """Relay a client to the leader. Return None if this node is the leader or knows of none."""
        leader = self._leader()
        if leader in {"", self.name}:
            return None
        self.hooks.redirected(leader)
        handshake = self._authenticator.relay_handshake(grant)
        relay = Relay(client, protocol.encode(handshake))
        address = Address.parse(self._peers.address_of(leader))
        tls = self._tls.connecting if self._tls else None
        reaching = relay.reach(
            address, tls, self._cluster.network, self.timing, has_token=grant is not None
        )
        task = asyncio.create_task(reaching)
        self._relay_tasks.add(task)
        task.add_done_callback(self._relay_tasks.discard)
        return relay


def _require_sender(sender: str, node_id: str) -> None:
    if sender != node_id:
        raise MalformedError(
            f"its messages come from {sender!r:.99}: deliver those of {node_id} under that node ID"
        )


def _shut_down(transport: asyncio.Transport) -> None:
    """End a connection from any thread. Its transport belongs to the event loop, and stays open."""
    descriptor = transport.get_extra_info("socket").fileno()
    with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
        duplicate.shutdown(socket.SHUT_RDWR)
