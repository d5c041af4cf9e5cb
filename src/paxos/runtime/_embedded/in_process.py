"""A client for an application that runs in its node's process.

It uses the same protocol and passes the same checks as any other client. But its commands and all
replies cross the connection as objects, which saves encoding, framing and decoding them.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, TypeAlias, cast

from paxos._engine import decision_service
from paxos._engine.pacing.timeouts import LONGEST_ROUND_TRIP, stretched
from paxos._wire import rpc
from paxos.runtime._client.client_driver import NodeConnection
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.network import IN_PROCESS
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._net.connection import Connection
from paxos.runtime._net.inbound import Connections

Serve: TypeAlias = Callable[[Connection, rpc.LogCall], None]
"""Checks and handles a decoded request."""

_COMMANDS = frozenset({rpc.Submit})
"""The requests that the client builds from valid parts, and that the node only queues."""


class InProcessClient(LogClient):
    """A client that talks to its own node through a `Pipe`, and to all others over TCP."""

    def __init__(
        self,
        cluster: Cluster,
        node_id: str,
        world: AsyncioWorld[Any, Any],
        serve: Serve,
        pinned: bool,
        rng: Random | None,
    ) -> None:
        tls = None if world.tls is None else world.tls.connecting
        cluster = replace(cluster, token_context=None)  # it acts as its node
        super().__init__(cluster, node_id=node_id, pinned=pinned, tls=tls, rng=rng)
        self._own_address = cluster.addresses[node_id]
        self._world = world
        self._serve = serve

    def _round_trip(self) -> float:
        """Allow for the round trip to a quorum too, because that to the own node is nothing."""
        longest = stretched(LONGEST_ROUND_TRIP, self._cluster.timing)
        return max(super()._round_trip(), min(self._world.peers.round_trip, longest))

    async def _dial(self, address: Address) -> NodeConnection:
        if address != self._own_address:
            return await super()._dial(address)
        connection = ClientEnd(self, self._world, self._serve)
        Pipe.connect(connection, connection.node_end)
        return connection


class ClientEnd(NodeConnection):
    """A client's connection to its own node."""

    def __init__(self, client: LogClient, world: AsyncioWorld[Any, Any], serve: Serve) -> None:
        super().__init__(client, has_tls=True)
        self.node_end = world.accept(partial(NodeEnd, serve=serve, deliver=self._on_replies))

    def send(self, calls: list[rpc.LogCall]) -> None:
        """Hand commands to the node, unless they would overtake requests in the pipe."""
        is_pipe_empty = self.transport is not None and not self.transport.get_write_buffer_size()
        if is_pipe_empty and self.node_end.may_take(calls):
            self.node_end.take(calls)
        else:
            super().send(calls)

    def _on_replies(self, replies: list[rpc.LogReply]) -> None:
        self._close_reason = ""
        self._deliver(replies)


class NodeEnd(Connection):
    """A node's connection to a client in its own process."""

    def __init__(
        self, connections: Connections, serve: Serve, deliver: Callable[[list[rpc.LogReply]], None]
    ) -> None:
        super().__init__(connections)
        self._serve = serve
        self._deliver = deliver
        self._undelivered: list[rpc.LogReply] = []

    def may_take(self, calls: list[rpc.LogCall]) -> bool:
        """Whether these requests are commands that may skip the pipe, because none would wait."""
        is_admitted = self.is_open and self.is_client and self.place is not None
        return is_admitted and not self._paused and _COMMANDS.issuperset(map(type, calls))

    def take(self, calls: list[rpc.LogCall]) -> None:
        """Queue commands. Their effects wait for the next loop iteration, in no caller's task."""
        self.has_sent_one = False
        self.pending += len(calls)
        self._limit.update(self)
        for call in calls:
            self._serve(self, call)
        self._update_flow_control()  # a session's window limits the excess

    def _send(self, reply: rpc.LogReply | decision_service.Reply) -> None:
        if not self._undelivered:
            if not self.is_open:
                return
            self._loop.call_soon(self._deliver_replies)
        self._undelivered.append(cast("rpc.LogReply", reply))  # only a log has such clients

    def _deliver_replies(self) -> None:
        replies = self._undelivered
        self._undelivered = []
        self._deliver(replies)
        self._update_flow_control()


class Pipe(asyncio.Transport):
    """One end of a connection without a socket. Data arrives in the next loop iteration."""

    _other: Pipe

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__({IN_PROCESS: True})
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._unread = bytearray()
        self._is_paused = False
        self._is_closing = False

    @classmethod
    def connect(cls, client: asyncio.Protocol, server: asyncio.Protocol) -> None:
        """Connect two protocols to each other."""
        client_end = cls(client)
        server_end = cls(server)
        client_end._other = server_end
        server_end._other = client_end
        client.connection_made(client_end)
        server.connection_made(server_end)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closing:
            self._other._unread += data
            self._loop.call_soon(self._other._deliver)

    def _deliver(self) -> None:
        if self._unread and not self._is_paused:
            data = bytes(self._unread)
            self._unread = bytearray()
            self._protocol.data_received(data)

    def close(self) -> None:
        if not self._is_closing:
            for end in self, self._other:
                end._is_closing = True
                self._loop.call_soon(end._protocol.connection_lost, None)

    abort = close

    def is_closing(self) -> bool:
        return self._is_closing

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        self._loop.call_soon(self._deliver)

    def get_write_buffer_size(self) -> int:
        return len(self._other._unread)
