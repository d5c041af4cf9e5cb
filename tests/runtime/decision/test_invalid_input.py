"""Invalid input to a single-decision node is refused, and affects no other connection."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import socket
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

import msgspec
import pytest
import uvloop

from paxos import (
    NOTHING_ACCEPTED,
    Accept,
    Chosen,
    Envelope,
    EnvelopeRefused,
    Identity,
    Message,
    PaxosError,
    Prepare,
    Proposal,
    ProposalID,
)
from paxos._engine.decision_service import AskStatus, Decide
from paxos._wire.handshakes import ClientHandshake, LogClientHandshake, PeerHandshake
from paxos._wire.protocol import PROTOCOL, RefusalKind, Refused
from paxos.codec import encode_envelope
from paxos.messages import MAX_NUMBER
from paxos.runtime import NodeServer, RefusedError
from paxos.runtime._data_dir.create import inspect_store
from paxos.runtime._decision import client
from paxos.runtime._sockets import decision_protocol, listen, protocol
from paxos.runtime._sockets.protocol import ConnectionClosedError
from runtime.event_loop import TOO_LONG, connection, in_event_loop, on_real_sockets, until
from runtime.loopback import Loopback
from variants import first_quick

HELLO = protocol.encode(ClientHandshake("shop"))
B1 = ProposalID(1, "B")


def framed(message: object) -> bytes:
    return protocol.frame(msgspec.msgpack.encode(message))


def from_peer(sender: str, message: Message[bytes], incarnation: str = "first") -> bytes:
    """A frame as node `sender` would send it to A."""
    identity = Identity("shop", sender, incarnation)
    return protocol.frame(encode_envelope(Envelope(identity, "A", message)))


async def all_replies(reader: asyncio.StreamReader) -> list[decision_protocol.Reply]:
    """Everything that the node says until it hangs up."""
    replies = []
    while True:
        try:
            replies.append(decision_protocol.decode_reply(await protocol.read_frame(reader, 5000)))
        except ConnectionClosedError:
            return replies


async def answer_to(shop: Loopback, *said: bytes) -> list[decision_protocol.Reply]:
    """What node A says to this before it hangs up."""
    async with connection(*shop.where("A")) as (reader, writer):
        writer.writelines(said)
        return await all_replies(reader)


@asynccontextmanager
async def undisturbed(shop: Loopback) -> AsyncGenerator[NodeServer]:
    """Node A, which must still decide at the end as if nothing had happened."""
    async with shop.serve("A") as (a,):
        yield a
        assert a.node.durable.accepted is NOTHING_ACCEPTED
        assert (await client.decide(shop.cluster, "A", b"a value")).value == b"a value"


GARBAGE = {
    "a TLS client": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(32),
    "zeros": bytes(100),
    "ones": b"\xff" * 100,
    "an empty frame": protocol.frame(b""),
    "a frame of another protocol version": b"\0\0\0\x01\x03\xc0",
    "a frame longer than a handshake": protocol.FRAME.pack(protocol.HANDSHAKE_BYTES + 1, PROTOCOL),
    "a handshake of an unknown kind": framed(["stranger", "shop"]),
    "a handshake with no name": framed(["client", ""]),
    "a handshake with a name that is too long": framed(["client", "x" * 65]),
    "a handshake with too many fields": framed(["client", "shop", 1]),
    "a handshake with too few fields": framed(["peer", "shop", "B"]),
    "a handshake that is no Unicode": protocol.frame(b"\x92\xa6client\xa1\xff"),
    "a handshake of a kind that is no Unicode": protocol.frame(b"\x92\xa6clien\xff\xa4shop"),
    "a handshake that is nested without end": protocol.frame(b"\x92" * 2000),
    "a call of an unknown kind": HELLO + framed(["drop tables"]),
    "a call that is no Unicode": HELLO + protocol.frame(b"\x92\xa6decid\xff\xc4\x00"),
    "a call with text for a value": HELLO + framed(["decide", "text"]),
    "a call with too many fields": HELLO + framed(["status", 1]),
    "a call longer than the cluster allows": HELLO + protocol.FRAME.pack(10_000, PROTOCOL),
    "a second handshake": HELLO + HELLO,
    "a peer's frame that is no envelope": protocol.encode(PeerHandshake("shop", "B", "first"))
    + framed(["hello"]),
    "a peer's envelope that is no Unicode": protocol.encode(PeerHandshake("shop", "B", "first"))
    + from_peer("B", Prepare(B1)).replace(b"\xa4shop", b"\xa4sho\xff"),
}


@pytest.mark.parametrize("what", GARBAGE)
@on_real_sockets
async def test_garbage_is_refused_without_affecting_other_connections(
    alone_with_b: Loopback, what: str
) -> None:
    async with undisturbed(alone_with_b):
        (reply,) = await answer_to(alone_with_b, GARBAGE[what])
        assert isinstance(reply, Refused)
        assert reply.reason


@pytest.mark.parametrize("end", range(0, len(HELLO) + 5, 3))
@on_real_sockets
async def test_a_disconnect_in_the_middle_of_a_frame_is_harmless(
    alone_with_b: Loopback, end: int
) -> None:
    whole = HELLO + protocol.encode(Decide(b"not this"))
    async with (
        undisturbed(alone_with_b),
        connection(*alone_with_b.where("A")) as (reader, writer),
    ):
        writer.write(whole[:end])
        writer.write_eof()
        assert await reader.read() == b""


@pytest.mark.parametrize("seed", first_quick(range(3)))
@on_real_sockets
async def test_random_bytes_do_not_disturb_a_node(alone_with_b: Loopback, seed: int) -> None:
    draw = random.Random(seed)
    good = [
        HELLO + protocol.encode(AskStatus()),
        protocol.encode(PeerHandshake("shop", "B", "first")) + from_peer("B", Prepare(B1)),
    ]
    async with alone_with_b.serve("A"):
        for _ in range(100):
            said = bytearray(draw.choice(good))
            for _ in range(draw.randint(1, 3)):
                said[draw.randrange(len(said))] = draw.randrange(256)
            async with connection(*alone_with_b.where("A")) as (reader, writer):
                writer.write(said[: draw.randint(1, len(said))])
                writer.write_eof()
                await reader.read()
        await client.status(alone_with_b.cluster, "A")


@in_event_loop
async def test_a_silent_connection_is_closed(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with undisturbed(alone):
        with monkeypatch.context() as impatient:  # the client that follows may take longer
            impatient.setattr(listen, "HANDSHAKE_TIMEOUT", 0.01)
            assert await answer_to(alone) == []


@in_event_loop
async def test_a_client_of_another_cluster_is_refused(alone: Loopback) -> None:
    other = replace(alone.cluster, name="bakery")
    async with undisturbed(alone):
        with pytest.raises(RefusedError, match="this is cluster shop, not bakery"):
            await client.decide(other, "A", b"not this")


@in_event_loop
async def test_a_log_client_of_a_single_decision_node_gets_a_hint(alone: Loopback) -> None:
    async with undisturbed(alone):
        handshake = protocol.encode(LogClientHandshake("shop"))
        (reply,) = await answer_to(alone, handshake)
        assert isinstance(reply, Refused)
        assert "this node makes one decision" in reply.reason


@in_event_loop
async def test_a_peer_of_another_cluster_is_refused(alone_with_b: Loopback) -> None:
    async with undisturbed(alone_with_b):
        (reply,) = await answer_to(
            alone_with_b, protocol.encode(PeerHandshake("bakery", "B", "first"))
        )
        assert reply == Refused("this is cluster shop, not bakery", RefusalKind.OTHER_NAME, "shop")


@in_event_loop
async def test_the_peer_that_is_refused_logs_why(
    pair: Loopback, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    bakery = pair.with_cluster(name="bakery")
    bakery = replace(bakery, root=pair.root / "bakery")
    bakery.root.mkdir()
    bakery.create_stores("B")
    async with pair.serve("A"), bakery.serve("B"):
        await until(lambda: "rejected this node: this is cluster shop, not bakery" in caplog.text)


@pytest.mark.parametrize("node_id", ["A", "Z"], ids=["itself", "nobody"])
@in_event_loop
async def test_a_peer_that_is_not_another_member_is_refused(
    alone_with_b: Loopback, node_id: str
) -> None:
    async with undisturbed(alone_with_b):
        (reply,) = await answer_to(
            alone_with_b, protocol.encode(PeerHandshake("shop", node_id, "first"))
        )
        assert reply == Refused(f"{node_id} is not another node of this cluster")


@pytest.mark.parametrize(
    ("sender", "incarnation"), [("A", "first"), ("C", "first"), ("B", "second")]
)
@in_event_loop
async def test_a_peer_that_impersonates_another_is_disconnected(
    three: Loopback, sender: str, incarnation: str
) -> None:
    lie = from_peer(sender, Chosen(Proposal(B1, b"a lie")), incarnation)
    async with three.serve("A") as (a,):
        before = a.node.chosen
        (reply,) = await answer_to(three, protocol.encode(PeerHandshake("shop", "B", "first")), lie)
        assert reply == Refused(f"B sent a message as {sender} of shop")
        assert a.node.chosen is before


@in_event_loop
async def test_a_peer_that_sends_an_oversized_value_is_disconnected(alone_with_b: Loopback) -> None:
    large = Accept(Proposal(B1, bytes(alone_with_b.cluster.value_bytes + 1)))
    async with undisturbed(alone_with_b):
        (reply,) = await answer_to(
            alone_with_b,
            protocol.encode(PeerHandshake("shop", "B", "first")),
            from_peer("B", large),
        )
        assert isinstance(reply, Refused)
        assert "3001 bytes, but at most 3000" in reply.reason


@in_event_loop
async def test_a_peer_with_another_format_is_logged_and_ignored(three: Loopback) -> None:
    sent = replace(Envelope(Identity("shop", "B", "first"), "A", Prepare(B1)), version=2)
    async with (
        three.serve("A") as (a,),
        connection(*three.where("A")) as (_, writer),
    ):
        with a.watch() as events:
            writer.write(protocol.encode(PeerHandshake("shop", "B", "first")))
            writer.write(protocol.frame(encode_envelope(sent)))
            while not isinstance(event := await events.get(), EnvelopeRefused):
                pass
        assert event.reason == "format version 2 instead of 1"
        assert a.node.durable.promised != B1


@in_event_loop
async def test_repeated_refusals_are_not_logged_each_time(
    three: Loopback, caplog: pytest.LogCaptureFixture
) -> None:
    """A member without its old disk speaks twenty times a second until somebody replaces it."""
    caplog.set_level("INFO", "paxos.runtime")
    sent = replace(Envelope(Identity("shop", "B", "first"), "A", Prepare(B1)), version=2)
    async with three.serve("A") as (a,), connection(*three.where("A")) as (_, writer):
        with a.watch() as events:
            writer.write(protocol.encode(PeerHandshake("shop", "B", "first")))
            writer.write(protocol.frame(encode_envelope(sent)) * 5)
            for _ in range(5):
                while not isinstance(await events.get(), EnvelopeRefused):
                    pass
    assert caplog.text.count("has dropped an envelope from B") < 5


@in_event_loop
async def test_a_peer_that_lost_its_disk_is_ignored(three: Loopback) -> None:
    async with three.serve("A") as (a,):
        with a.watch() as events:
            for incarnation in ("first", "second"):
                async with connection(*three.where("A")) as (_, writer):
                    writer.write(protocol.encode(PeerHandshake("shop", "B", incarnation)))
                    writer.write(from_peer("B", Prepare(B1), incarnation))
                    await until(lambda: a.node.node.incarnations == (("B", "first"),))
                    if incarnation == "second":
                        while not isinstance(event := await events.get(), EnvelopeRefused):
                            pass
                        assert "lost its disk" in event.reason


@on_real_sockets
async def test_the_value_of_a_disconnected_client_is_still_proposed(pair: Loopback) -> None:
    async with pair.serve("A") as (a,):
        async with connection(*pair.where("A")) as (reader, writer):
            writer.write(HELLO + protocol.encode(Decide(b"a value")))
            writer.write_eof()
            assert await reader.read() == b""
        async with pair.serve("B"):
            assert (await a.chosen()).value == b"a value"


@in_event_loop
async def test_a_client_that_is_cancelled_leaves_a_proposal_and_no_connection(
    pair: Loopback,
) -> None:
    async with pair.serve("A") as (a,):
        deciding = asyncio.create_task(client.decide(pair.cluster, "A", b"a value"))
        await until(lambda: a.node.node.proposer.value == b"a value")
        deciding.cancel()
        with pytest.raises(asyncio.CancelledError):
            await deciding
        async with pair.serve("B"):
            assert (await a.chosen()).value == b"a value"


@on_real_sockets
async def test_connections_beyond_the_limit_are_refused_with_a_reason(alone: Loopback) -> None:
    async with alone.with_cluster(connections=3).serve("A"):
        async with AsyncExitStack() as watchers:

            async def watch_more() -> None:
                for _ in range(4):
                    watching = client.watch(alone.cluster, "A")
                    await watchers.enter_async_context(aclosing(watching))
                    await anext(watching)

            with pytest.raises(RefusedError, match="too many connections"):
                await watch_more()
        await until_answered(alone)


@on_real_sockets
async def test_connections_leave_file_handles_for_the_disk(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sysconf", lambda _: 1)
    async with alone.serve("A"):
        with pytest.raises(RefusedError, match="too many connections"):
            await client.status(alone.cluster, "A")


async def until_answered(shop: Loopback) -> None:
    """Ask for the status until there is an answer."""
    async with asyncio.timeout(TOO_LONG):
        while True:
            with suppress(RefusedError, ConnectionClosedError):
                await client.status(shop.cluster, "A")
                return


@on_real_sockets
async def test_idle_clients_do_not_keep_peers_out(pair: Loopback) -> None:
    # Or a few clients that wait, and never hang up, would cut a node off from its cluster.
    async with pair.with_cluster(connections=5).serve("A") as (a,):
        waiting = [
            asyncio.create_task(client.decide(pair.cluster, "A", b"a value")) for _ in range(8)
        ]
        await until(lambda: a.node.node.proposer.value == b"a value")
        async with pair.serve("B") as (b,), asyncio.timeout(TOO_LONG):
            assert (await b.chosen()).value == b"a value"
        await asyncio.gather(*waiting, return_exceptions=True)


@in_event_loop
async def test_connections_from_one_peer_do_not_accumulate(alone_with_b: Loopback) -> None:
    # A peer whose machine lost its power never hangs up. It comes back, and connects again.
    alone_with_b = alone_with_b.with_cluster(connections=6)
    async with undisturbed(alone_with_b), AsyncExitStack() as half_open:
        for _ in range(10):
            _, writer = await half_open.enter_async_context(connection(*alone_with_b.where("A")))
            writer.write(protocol.encode(PeerHandshake("shop", "B", "first")))
            await until_answered(alone_with_b)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_dead_connection_is_eventually_closed(
    alone: Loopback, run: Callable[[Coroutine[Any, Any, None]], None]
) -> None:
    """It never hangs up. No test can pull a plug: this one sees that the system keeps watch."""

    async def accept() -> None:
        accepted: asyncio.Future[asyncio.BaseTransport] = asyncio.Future()

        class Accepted(asyncio.Protocol):
            def connection_made(self, transport: asyncio.BaseTransport) -> None:
                accepted.set_result(transport)

        listener = await listen.listen(alone.cluster, "A", Accepted)
        async with connection(*alone.where("A")):
            transport = await accepted
            sock = transport.get_extra_info("socket")
            assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            if hasattr(socket, "TCP_USER_TIMEOUT"):
                timeout = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
                assert timeout == listen.LOST_TIMEOUT * 1000
            transport.close()
        listener.close()

    run(accept())


def test_the_maximum_ballot_number_does_not_corrupt_a_store(alone_with_b: Loopback) -> None:
    greatest = ProposalID(MAX_NUMBER, "B")

    @in_event_loop
    async def go_beyond() -> None:
        async with (
            asyncio.timeout(TOO_LONG),
            alone_with_b.serve("A") as (a,),
            connection(*alone_with_b.where("A")) as (_, writer),
        ):
            writer.write(protocol.encode(PeerHandshake("shop", "B", "first")))
            writer.write(from_peer("B", Prepare(greatest)))
            await until(lambda: a.node.durable.promised == greatest)
            await a.decide(b"a value")

    with suppress(PaxosError, TimeoutError):
        go_beyond()
    assert inspect_store(alone_with_b.data_dir("A")).is_sound


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])  # noqa: S104 - to see the warning
@on_real_sockets
async def test_listening_publicly_without_tls_logs_a_warning(
    alone: Loopback, caplog: pytest.LogCaptureFixture, host: str
) -> None:
    bind = replace(alone.address("A"), host=host)
    async with alone.with_cluster(binds={"A": bind}, insecure=True).serve("A"):
        assert f"A listens at {bind}, and its links are unauthenticated" in caplog.text


@in_event_loop
async def test_listening_on_loopback_logs_no_warning(
    alone: Loopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with alone.serve("A"):
        assert "unauthenticated" not in caplog.text
