"""Real ports for a test cluster, through which an application reaches the in-memory nodes."""

import asyncio
import socket
from contextlib import suppress
from functools import partial
from typing import Any, Final

from paxos.runtime._config.address import Address
from paxos.testing._virtual_network import HOST, LOST_TIMEOUT, NetworkInterface

READ_BYTES: Final = 64 << 10


class Gateway:
    """Relays each port to the node with the same address, which is where redirects point."""

    def __init__(self, nodes: tuple[str, ...]) -> None:
        """Reserve a free port for each node."""
        self._sockets = {node: socket.create_server((HOST, 0)) for node in nodes}
        self.addresses = {
            node: Address(HOST, sock.getsockname()[1]) for node, sock in self._sockets.items()
        }
        self._servers: list[asyncio.Server] = []
        self._relays: dict[asyncio.StreamWriter, asyncio.Task[Any]] = {}

    async def start(self, interface: NetworkInterface) -> None:
        """Accept connections, and continue them from this host of the virtual network."""
        for node, sock in self._sockets.items():
            accept = partial(self._accept, interface, self.addresses[node])
            self._servers.append(await asyncio.start_server(accept, sock=sock))

    async def close(self) -> None:
        """Close the ports and all connections."""
        for server in self._servers:
            server.close()
        for sock in self._sockets.values():
            sock.close()
        relays = dict(self._relays)
        for writer, relay in relays.items():
            writer.transport.abort()
            relay.cancel()
        await asyncio.gather(*relays.values(), return_exceptions=True)

    def _accept(
        self,
        interface: NetworkInterface,
        address: Address,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        relay = asyncio.create_task(_relay(interface, address, reader, writer))
        self._relays[writer] = relay
        relay.add_done_callback(lambda _: self._relays.pop(writer))


async def _relay(
    interface: NetworkInterface,
    address: Address,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Pass a client's data to a node, until one of them hangs up."""
    with suppress(OSError):  # the node is down or cut off, or the client has gone
        pipe, _ = await interface.connect(
            partial(_ToClient, writer), address, fail_fast=True, timeout=LOST_TIMEOUT
        )
        try:
            while data := await reader.read(READ_BYTES):
                pipe.write(data)
        finally:
            pipe.close()
    writer.close()


class _ToClient(asyncio.Protocol):
    """Passes a node's data to a client."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer

    def data_received(self, data: bytes) -> None:
        if not self._writer.is_closing():
            self._writer.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc  # the client only sees that the connection has ended
        self._writer.close()
