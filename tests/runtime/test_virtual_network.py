"""The network of `paxos.testing`."""

import asyncio
import ssl

from paxos.runtime import Address
from paxos.runtime._net.dial import open_streams
from paxos.testing.virtual_loop import run_in_virtual_time
from paxos.testing.virtual_network import HOST, VirtualNetwork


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
