"""Real TLS on the connections of a virtual network, which otherwise ignores the `ssl` option."""

import asyncio
from asyncio.sslproto import SSLProtocol
from functools import partial

from paxos._engine.pacing.timeouts import stretched
from paxos.runtime._sockets.accept import AcceptLoop
from paxos.runtime._sockets.listen import HANDSHAKE_TIMEOUT
from paxos.testing._virtual_network import Pipe


class Encrypted(asyncio.Protocol):
    """Connects asyncio's TLS layer to a `Pipe`, which supports no buffered protocols."""

    def __init__(self, protocol, context, handshake=None, **options):
        self.tls = SSLProtocol(asyncio.get_running_loop(), protocol, context, handshake, **options)
        self.transport = self.tls._app_transport

    def connection_made(self, transport):
        self.tls.connection_made(transport)

    def connection_lost(self, error):
        self.tls.connection_lost(error)

    def data_received(self, data):
        self.tls._incoming.write(data)
        self.tls.buffer_updated(0)


def accept(make, context, timeout):
    return Encrypted(make(), context, server_side=True, ssl_handshake_timeout=timeout)


def encrypt(patch, loop):
    """Let the connections of this loop use the contexts that they are given."""
    create_plain_server = loop.create_server
    create_plain_connection = loop.create_connection

    async def create_server(make, *address, ssl, ssl_handshake_timeout, **options):
        if ssl is not None:
            make = partial(accept, make, ssl, ssl_handshake_timeout)
        return await create_plain_server(make, *address, **options)

    async def start(accept_loop, listener):
        """An `AcceptLoop` adds TLS only to real sockets."""
        timeout = stretched(HANDSHAKE_TIMEOUT, accept_loop._timing)
        listener._factory = partial(accept, listener._factory, accept_loop._tls, timeout)
        await listener.start_serving()

    async def create_connection(make, *, sock, ssl, server_hostname):
        protocol = make()
        handshake = loop.create_future()
        layer = Encrypted(protocol, ssl, handshake, server_hostname=server_hostname)
        pipe, _ = await create_plain_connection(lambda: layer, sock=sock)
        try:
            await handshake
        except BaseException:
            pipe.abort()
            raise
        return layer.transport, protocol

    patch.setattr(loop, "create_server", create_server)
    patch.setattr(loop, "create_connection", create_connection)
    patch.setattr(AcceptLoop, "start", start)
    patch.setattr(Pipe, "_force_close", Pipe._end, raising=False)
