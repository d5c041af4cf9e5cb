"""Invalid input to a log node closes that connection, and affects nothing else."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from paxos._engine.replication.link import ENVELOPE, PART
from paxos._wire import rpc
from paxos._wire.handshakes import (
    LogClientHandshake,
    LogPeerHandshake,
    PeerHandshake,
    SharedSettings,
)
from paxos._wire.protocol import PROTOCOL, Refused
from paxos.codec import MalformedError
from paxos.codec._log import Encoder
from paxos.log.messages import Learn
from paxos.messages import Envelope, Identity
from paxos.runtime import RefusedError, serve_log
from paxos.runtime._decision import client
from paxos.runtime._net import connection as connections
from paxos.runtime._sockets import listen, protocol
from paxos.runtime._sockets.protocol import Frames
from paxos.state_machine import TypedStateMachine, query
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from runtime.event_loop import in_event_loop, on_real_sockets, until
from runtime.log_loopback import Ledger, LogLoopback
from variants import first_quick

COMMON = SharedSettings.of("Ledger", 64, DEFAULT_LIMITS)


def handshake(
    node_id: str = "B",
    incarnation: str = "x",
    address: str = "127.0.0.1:1",
    recipient: str = "A",
    common: SharedSettings = COMMON,
) -> bytes:
    """What a peer of A says first."""
    peer = LogPeerHandshake(
        "shop", node_id, incarnation, address, recipient, common, 1, members=(("A", "of A"),)
    )
    return protocol.encode(peer)


PEER = handshake(incarnation="founder")
CLIENT = protocol.encode(LogClientHandshake("shop"))

BAD = {
    "noise": b"\xff" * 100,
    "another version": b"\0\0\0\1\xff.",
    "no handshake": protocol.encode(rpc.AskLogStatus(1)),
    "a peer of one decision": protocol.encode(PeerHandshake("shop", "B", "first")),
    "another cluster": protocol.encode(LogClientHandshake("bank")),
    "this node's own name": handshake(node_id="A"),
    "a peer nowhere": handshake(address="nowhere"),
    "a peer that means another": handshake(recipient="C"),
    "a peer with another window": handshake(common=SharedSettings.of("Ledger", 32, DEFAULT_LIMITS)),
    "a peer of another machine": handshake(common=SharedSettings.of("Orders", 64, DEFAULT_LIMITS)),
    "a huge frame": CLIENT + protocol.FRAME.pack(0x7FFFFFFF, PROTOCOL),
    "a call that is none": CLIENT + protocol.frame(b"\xc0"),
    "a peer's frame of no kind": PEER + protocol.frame(b"\7"),
    "a broken envelope": PEER + protocol.frame(ENVELOPE + b"\x90"),
    "a broken part": PEER + protocol.frame(PART + b"\x90"),
    "a peer for another": PEER
    + protocol.frame(
        ENVELOPE + Encoder().envelope(Envelope(Identity("shop", "C", "founder"), "A", Learn(0)))
    ),
}


@pytest.mark.parametrize("said", BAD.values(), ids=BAD.keys())
@in_event_loop
async def test_a_protocol_violation_closes_the_connection(
    log_of_one: LogLoopback, said: bytes
) -> None:
    async with log_of_one.serve("A") as server, log_of_one.speaking("A", said) as speaker:
        assert isinstance(await speaker.hear(), Refused)
        assert await speaker.is_hung_up_on()
        assert server.status().node_id == "A"


@on_real_sockets
async def test_listening_publicly_without_tls_logs_a_warning(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    bind = replace(log_of_one.cluster.addresses["A"], host="0.0.0.0")  # noqa: S104 - to see it
    async with log_of_one.with_cluster(binds={"A": bind}, insecure=True).serve("A"):
        assert f"A listens at {bind}, and its links are unauthenticated" in caplog.text


@on_real_sockets
async def test_an_unreachable_address_triggers_a_warning_without_a_cluster_file(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    everywhere = replace(log_of_one.cluster.addresses["A"], host="0.0.0.0")  # noqa: S104 - to see it
    async with log_of_one.with_cluster(addresses={"A": everywhere}, insecure=True).serve("A"):
        assert f"other hosts cannot reach A at {everywhere}" in caplog.text


@in_event_loop
async def test_a_single_decision_client_of_a_log_gets_a_hint(log_of_one: LogLoopback) -> None:
    async with log_of_one.serve("A"):
        with pytest.raises(RefusedError, match=r'does your cluster.toml say mode = "log"'):
            await client.status(log_of_one.cluster, "A")


@in_event_loop
async def test_a_silent_connection_is_closed(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listen, "HANDSHAKE_TIMEOUT", 0.01)
    async with log_of_one.serve("A"), log_of_one.speaking("A") as speaker:
        assert await speaker.is_hung_up_on()


@on_real_sockets
async def test_a_node_stops_reading_from_a_client_that_does_not_read(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "MAX_PIPELINED", 4)
    query = Ledger.count.call("tea").payload
    asked = [protocol.encode(rpc.Ask(number, query, True)) for number in range(100)]
    async with log_of_one.serve("A"), log_of_one.speaking("A", CLIENT, *asked) as speaker:
        replies = [await speaker.hear() for _ in asked]
    assert [reply.number for reply in replies] == list(range(100))


class Library(TypedStateMachine):
    """Its answers are long."""

    @query
    def book(self) -> str:
        """All of it."""
        return "x" * 60_000


@pytest.mark.parametrize("stale", first_quick([False, True]))
@on_real_sockets
async def test_answers_that_a_client_does_not_read_do_not_pile_up(
    log_of_one: LogLoopback, stale: bool
) -> None:
    book = Library.book.call().payload
    asked = [protocol.encode(rpc.Ask(number, book, stale)) for number in range(1000)]
    async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Library) as server:
        await until(lambda: server.leads)
        async with log_of_one.speaking("A", CLIENT, *asked) as speaker:
            opened = server.world._connections._open
            await until(lambda: any(each._is_slow for each in opened))
            (transport,) = (each.transport for each in opened if each._is_slow)
            assert transport is not None
            assert transport.get_write_buffer_size() < connections.MAX_UNREAD_BYTES + 100_000
            replies = [await speaker.hear() for _ in asked]
    assert sorted(reply.number for reply in replies) == list(range(1000))
    # Stale queries run as they are read, unless that exceeds their time budget.
    assert stale or any(isinstance(reply, rpc.Unclear) for reply in replies)


@pytest.mark.parametrize("asked", [rpc.AskLogStatus(1), rpc.Submit(1, b"")])
@on_real_sockets
async def test_clients_cannot_exhaust_the_connections_of_members(
    log_of_three: LogLoopback, asked: rpc.LogCall
) -> None:
    """They come back at once when a node is started again, and before the members do."""
    async with (
        log_of_three.with_cluster(connections=10).serve("A") as a,
        AsyncExitStack() as clients,
    ):
        for _ in range(12):
            said = CLIENT + protocol.encode(asked)
            await clients.enter_async_context(log_of_three.speaking("A", said))
        async with log_of_three.serve("B"):
            await until(lambda: a.status().leader)


@in_event_loop
async def test_an_idle_client_is_evicted_and_reconnects_on_demand(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with log_of_one.with_cluster(connections=5).serving("A"), AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(log_of_one.client()) for _ in range(9)]
        for number in range(1, 28):
            assert await clients[number % 9].call(Ledger.add.call("tea")) == number
    assert len(caplog.records) <= 2  # one about clients, one about those that had not greeted


@in_event_loop
async def test_a_burst_of_clients_is_admitted_up_to_the_connection_limit(
    log_of_one: LogLoopback,
) -> None:
    asks = CLIENT + protocol.encode(rpc.AskLogStatus(1))
    async with log_of_one.with_cluster(connections=5).serve("A"), AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(log_of_one.speaking("A")) for _ in range(9)]
        for each in clients:
            each.writer.write(asks)
        replies = [await client.hear() for client in clients]
    assert sum(isinstance(reply, rpc.LogStatus) for reply in replies) >= 3  # two are for members


@pytest.mark.parametrize("size", [1, 2, 7, 64, 100_000])
def test_framing_does_not_depend_on_how_the_bytes_arrive(size: int) -> None:
    bodies = [b"", b"a", bytes(1000), b"b" * 70_000, b"end"]
    stream = b"".join(map(protocol.frame, bodies))
    frames, cut = Frames(100_000), []
    for start in range(0, len(stream), size):
        cut += frames.cut(stream[start : start + size])
    assert cut == bodies


def test_an_oversized_frame_is_refused_before_its_body_arrives() -> None:
    with pytest.raises(MalformedError, match="11 bytes, but at most 10"):
        list(Frames(10).cut(protocol.frame(bytes(11))[:5]))
