"""A client and a node that misbehaves: a clear error, and no connection left behind."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace

import pytest

from paxos import FaultError, MisuseError, PaxosError, Quorums
from paxos._engine.decision_service import AskStatus, ChosenOutcome, Happened, Status
from paxos._wire.protocol import Refused
from paxos.codec import MalformedError
from paxos.runtime import Address, Cluster, RefusedError, UnreachableError
from paxos.runtime._config.cluster_file import LARGEST_VALUE_BYTES
from paxos.runtime._decision import client
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.protocol import ConnectionClosedError
from runtime.event_loop import TOO_LONG, in_event_loop, in_real_time, on_real_sockets
from runtime.loopback import HOST

FRESH = Status("A", "first", "none", False, "none", "none", None)


def cluster_at(port: int) -> Cluster:
    return Cluster("shop", {"A": Address(HOST, port)}, Quorums.majority("A"))


@asynccontextmanager
async def answering(said: bytes) -> AsyncGenerator[Cluster]:
    """A node that answers every call with these bytes, and hangs up."""
    connections: set[asyncio.Task[None]] = set()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(FaultError):
            await protocol.read_frame(reader, 5000)
            await protocol.read_frame(reader, 5000)
        writer.write(said)
        writer.write_eof()
        await reader.read()
        writer.transport.abort()

    def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.add(asyncio.create_task(answer(reader, writer)))

    listener = await asyncio.start_server(connected, HOST, 0)
    try:
        yield cluster_at(listener.sockets[0].getsockname()[1])
    finally:
        listener.close()
        if connections:
            await asyncio.wait(connections)


MISBEHAVIOUR: dict[str, tuple[bytes, type[PaxosError]]] = {
    "nothing": (b"", ConnectionClosedError),
    "half a frame": (protocol.encode(FRESH)[:7], ConnectionClosedError),
    "another protocol": (b"HTTP/1.1 400 Bad Request\r\n\r\n", MalformedError),
    "no MessagePack": (protocol.frame(b"\xc1"), MalformedError),
    "no Unicode": (protocol.frame(b"\x92\xa7refused\xa1\xff"), MalformedError),
    "a frame without end": (b"\xff\xff\xff\xff\x01", MalformedError),
    "a call": (protocol.encode(AskStatus()), MalformedError),
    "an event": (protocol.encode(Happened("LeaderChanged", "changed")), FaultError),
    "a refusal": (protocol.encode(Refused("no")), RefusedError),
}


@pytest.mark.parametrize("what", MISBEHAVIOUR)
@on_real_sockets
async def test_a_misbehaving_node_causes_a_clear_client_error(what: str) -> None:
    said, error = MISBEHAVIOUR[what]
    async with answering(said) as cluster:
        with pytest.raises(error, match=r".+"):
            await client.status(cluster, "A")
        with pytest.raises(error, match=r".+"):
            await client.decide(cluster, "A", b"a value")


@on_real_sockets
async def test_a_reply_of_the_wrong_type_raises_a_fault_error() -> None:
    async with answering(protocol.encode(ChosenOutcome(1, "A", b"")) * 2) as cluster:
        with pytest.raises(FaultError, match="A sent an unexpected ChosenOutcome"):
            await client.status(cluster, "A")
    async with answering(protocol.encode(FRESH)) as cluster:
        with pytest.raises(FaultError, match="A sent an unexpected Status"):
            await client.decide(cluster, "A", b"a value")


@on_real_sockets
async def test_watching_ends_with_the_connection() -> None:
    said = protocol.encode(FRESH) + protocol.encode(Happened("LeaderChanged", "changed"))
    async with answering(said) as cluster:
        watching = client.watch(cluster, "A")
        assert await anext(watching) == FRESH
        assert await anext(watching) == Happened("LeaderChanged", "changed")
        with pytest.raises(ConnectionClosedError):
            await anext(watching)


@on_real_sockets
async def test_a_watch_can_be_closed() -> None:
    async with (
        answering(protocol.encode(FRESH)) as cluster,
        aclosing(client.watch(cluster, "A")) as watching,
    ):
        assert await anext(watching) == FRESH


@in_event_loop
async def test_a_value_larger_than_the_cluster_allows_is_not_even_sent() -> None:
    # Nobody listens at this address: the error must come from the client itself.
    cluster = replace(cluster_at(1), value_bytes=10)
    with pytest.raises(MisuseError, match="11 bytes"):
        await client.decide(cluster, "A", bytes(11))


@in_real_time
async def test_an_invalid_host_name_raises_a_clear_error() -> None:
    cluster = replace(cluster_at(1), addresses={"A": Address("no..where", 7000)})
    with pytest.raises(UnreachableError, match=r"A at .* does not answer"):
        await client.status(cluster, "A")


@on_real_sockets
async def test_the_timeout_applies_when_a_node_does_not_read() -> None:
    # Such as one whose process is stopped, or whose machine is cut off.
    with socket.socket() as deaf:
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.bind((HOST, 0))
        deaf.listen()
        cluster = replace(cluster_at(deaf.getsockname()[1]), value_bytes=LARGEST_VALUE_BYTES)
        deciding = asyncio.create_task(decide_within(0.1, cluster, bytes(LARGEST_VALUE_BYTES)))
        done, _ = await asyncio.wait([deciding], timeout=TOO_LONG)
        deciding.cancel()
        with suppress(asyncio.CancelledError, TimeoutError):
            await deciding
        assert done


async def decide_within(seconds: float, cluster: Cluster, value: bytes) -> None:
    async with asyncio.timeout(seconds):
        await client.decide(cluster, "A", value)


@pytest.mark.long
def test_the_log_client_does_not_import_the_single_decision_code() -> None:
    program = "import sys; from paxos.runtime import LogClient; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "paxos.runtime._decision" not in loaded
