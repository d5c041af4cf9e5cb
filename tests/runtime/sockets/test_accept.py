"""A node that stops accepting leaves no connection half open."""

import asyncio
import socket

import pytest
import uvloop

from paxos.runtime._sockets.accept import AcceptLoop


class Recorder(asyncio.Protocol):
    transport = None

    def connection_made(self, transport):
        self.transport = transport

    def connection_lost(self, exc):
        self.transport = None


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("iterations", range(8))
def test_a_connection_is_usable_or_closing_whenever_accepting_stops(new_loop, iterations):
    protocol = Recorder()

    async def main():
        loop = asyncio.get_running_loop()
        server = await loop.create_server(Recorder, "127.0.0.1", 0, start_serving=False)
        accepting = AcceptLoop(
            lambda: protocol, None, lambda: 1, pytest.fail, on_refusal=pytest.fail
        )
        await accepting.start(server)
        with socket.create_connection(server.sockets[0].getsockname()) as client:
            for _ in range(iterations):
                await asyncio.sleep(0)
            await accepting.close()
            server.close()
            transport = protocol.transport
            if transport is not None and not transport.is_closing():
                transport.write(b"reply")
                assert client.recv(5) == b"reply"
                transport.close()
        await asyncio.sleep(0)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
    assert protocol.transport is None
