"""A path that drops large packets, in virtual time."""

import asyncio
import socket
from contextlib import suppress

import pytest

from paxos import FaultError
from paxos.runtime import Address
from paxos.runtime._sockets import dial
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from paxos.testing._virtual_network import Pipe
from runtime.event_loop import on_real_sockets
from runtime.loopback import HOST


@pytest.mark.parametrize("large", ["write", "query", "reply"])
def test_a_lock_is_kept_while_a_large_message_blocks_its_clients_connection(monkeypatch, large):
    deliver_later = Pipe._deliver_later
    blocked = set()

    def drop_large(pipe, call, *arguments):
        if arguments and len(arguments[0]) > 1400:
            blocked.add(pipe)
        if pipe not in blocked:
            deliver_later(pipe, call, *arguments)

    async def main():
        cluster = AsyncLocalCluster(nodes="A")
        async with cluster, cluster.connect("holder", session_ttl=4) as client:
            notes = client.dict[str, str]("notes")
            await notes.set("stored", "x" * 2000)
            held = await client.acquire("billing")
            monkeypatch.setattr(Pipe, "_deliver_later", drop_large)
            with suppress(FaultError):
                if large == "write":
                    await notes.set("new", "x" * 2000)
                else:
                    await notes.get("stored" if large == "reply" else "k" * 1400)
            assert blocked
            assert not held.is_lost

    run_in_virtual_time(main())


@pytest.mark.skipif(not hasattr(socket, "TCP_CORK"), reason="only Linux reports the agreed size")
@on_real_sockets
async def test_small_packets_limit_the_segments_of_the_other_side_too():
    with socket.create_server((HOST, 0)) as listener:
        address = Address(*listener.getsockname())
        transport, _ = await dial.connect(asyncio.Protocol, address, None, small_packets=True)
        accepted, _ = listener.accept()
        with accepted:
            segment_bytes = accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        transport.abort()
    assert segment_bytes <= dial.SMALL_SEGMENT_BYTES
