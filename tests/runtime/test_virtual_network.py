"""The network of `paxos.testing`."""

import asyncio
import ssl

import pytest

from paxos.runtime import Address
from paxos.runtime._sockets.dial import open_streams
from paxos.testing._virtual_loop import run_in_virtual_time
from paxos.testing._virtual_network import HOST, LOST_TIMEOUT, Host, VirtualNetwork, on


def test_a_client_with_tls_reaches_a_virtual_port():
    def greet(_reader, writer):
        writer.write(b"hello\n")
        writer.close()

    async def main():
        VirtualNetwork(asyncio.get_running_loop()).attach()
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        async with await asyncio.start_server(greet, HOST, 1):
            reader, writer = await open_streams(Address(HOST, 1), tls)
            greeting = await reader.readline()
            writer.close()
            return greeting

    assert run_in_virtual_time(main()) == b"hello\n"


@pytest.mark.parametrize("cause", ["close", "timeout", "power cut"])
def test_a_connection_that_ends_during_a_cut_is_reset_by_the_next_write(cause):
    async def main():
        network = VirtualNetwork(asyncio.get_running_loop()).attach()
        host = Host("server")
        accepted = asyncio.Queue()
        with on(host):
            await asyncio.start_server(lambda _, writer: accepted.put_nowait(writer), HOST, 1)
        _, client = await asyncio.open_connection(HOST, 1)
        server = await accepted.get()
        network.cuts.add(frozenset({host.name}))
        if cause == "close":
            server.close()
        elif cause == "timeout":
            server.write(b"lost")
        else:
            network.switch_off(host)
        await asyncio.sleep(LOST_TIMEOUT + 1)
        network.heal(network.cuts)
        await asyncio.sleep(1)
        assert not client.is_closing()
        client.write(b"hello")
        await asyncio.sleep(1)
        assert client.is_closing()

    run_in_virtual_time(main())
