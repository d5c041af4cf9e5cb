"""Links to peers: queues are bounded, and no peer can block a link."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import uvloop

from paxos import Timing
from paxos._engine.decision_service import ChosenOutcome
from paxos._engine.replication.link import ACKNOWLEDGMENT, INITIAL_WINDOW, PROBE, SendQueue
from paxos._wire.handshakes import PeerHandshake
from paxos._wire.protocol import PROTOCOL, Refused
from paxos.log.messages import Decisions
from paxos.runtime import Address
from paxos.runtime._net import outbound
from paxos.runtime._net.outbound import Link
from paxos.runtime._sockets import protocol
from runtime.event_loop import TOO_LONG, on_real_sockets, turns, until

HANDSHAKE = protocol.encode(PeerHandshake("shop", "A", "first"))
HOST = "127.0.0.1"

Peer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


OPENING = len(HANDSHAKE) + len(protocol.frame(PROBE))
"""The bytes with which a link starts a connection."""


@asynccontextmanager
async def listening(peer: Peer) -> AsyncGenerator[Address]:
    """A peer that does this with each connection, until the other side hangs up."""
    connections: set[asyncio.Task[None]] = set()

    async def attend(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            await peer(reader, writer)
        writer.transport.abort()

    def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(attend(reader, writer))
        connections.add(task)
        task.add_done_callback(connections.discard)

    server = await asyncio.start_server(connected, HOST, 0)
    try:
        yield Address(HOST, server.sockets[0].getsockname()[1])
    finally:
        await turns(3)  # connections accepted just now get their transport
        server.close()
        if connections:
            await asyncio.wait(connections)


@asynccontextmanager
async def running(link: Link) -> AsyncGenerator[asyncio.Task[None]]:
    """The link, until the block ends."""
    task = asyncio.create_task(link.run())
    try:
        yield task
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


def link_to(address: Address) -> Link:
    new_queue = partial(SendQueue, Timing())
    return Link("B", address, lambda: HANDSHAKE, lambda: 1.0, new_queue)


def send_entries(link: Link, slot: int, size: int) -> None:
    now = asyncio.get_running_loop().time()
    link.queue.put(Decisions(slot, (), 0), lambda: bytes(size), now)
    link.flush()


@on_real_sockets
async def test_a_link_sends_its_handshake_and_a_probe_first() -> None:
    heard: asyncio.Queue[bytes] = asyncio.Queue()

    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heard.put_nowait(await reader.readexactly(OPENING))
        link.send_control(b"a frame")
        heard.put_nowait(await protocol.read_frame(reader, 100))
        writer.close()

    async with listening(peer) as address:
        link = link_to(address)
        async with running(link):
            assert await heard.get() == HANDSHAKE + protocol.frame(PROBE)
            assert await heard.get() == b"a frame"


@on_real_sockets
async def test_a_link_connects_again_when_the_connection_ends() -> None:
    greeted: asyncio.Queue[None] = asyncio.Queue()

    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(len(HANDSHAKE))
        greeted.put_nowait(None)
        writer.close()

    async with listening(peer) as address, running(link_to(address)):
        for _ in range(3):
            await greeted.get()


@pytest.mark.long
def test_frames_for_a_peer_that_just_disconnected_are_dropped_silently() -> None:
    """Then uvloop raises, unlike asyncio, and that would end the node."""

    async def send_while_it_goes() -> None:
        gone = 0

        async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nonlocal gone
            await reader.readexactly(len(HANDSHAKE))
            writer.transport.abort()
            gone += 1

        async with listening(peer) as address:
            link = link_to(address)
            async with running(link):
                while gone < 5:
                    link.send_control(b"a frame")
                    await asyncio.sleep(0)

    uvloop.run(send_while_it_goes())


@on_real_sockets
async def test_nothing_is_queued_for_a_disconnected_peer() -> None:
    heard: asyncio.Queue[bytes] = asyncio.Queue()

    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(OPENING)
        link.send_control(b"new")
        heard.put_nowait(await protocol.read_frame(reader, 100))
        writer.close()

    async with listening(peer) as address:
        link = link_to(address)
        for _ in range(2000):
            link.send_control(b"old")
        async with running(link):
            assert await heard.get() == b"new"


@on_real_sockets
async def test_a_refusal_is_logged_with_its_reason(caplog: pytest.LogCaptureFixture) -> None:
    async def peer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(protocol.encode(Refused("you are no node of ours")))
        writer.close()

    caplog.set_level(logging.WARNING)
    async with listening(peer) as address, running(link_to(address)):
        await until(lambda: "rejected this node: you are no node of ours" in caplog.text)


@pytest.mark.parametrize(
    "said",
    [
        protocol.encode(ChosenOutcome(1, "B", b"")),
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        protocol.frame(b"\x92\xa7refuse\xff\xa2no"),
        protocol.frame(b"\xc1"),
        b"\xff" * 5,
        2 * protocol.frame(ACKNOWLEDGMENT),
        protocol.FRAME.pack(0, PROTOCOL + 1),
    ],
    ids=[
        "out of turn",
        "not ours",
        "no Unicode",
        "no MessagePack",
        "endless",
        "no probe",
        "a later protocol",
    ],
)
@on_real_sockets
async def test_a_link_reconnects_after_any_reply(said: bytes) -> None:
    greeted: asyncio.Queue[None] = asyncio.Queue()

    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(len(HANDSHAKE))
        greeted.put_nowait(None)
        writer.write(said)
        await reader.read()  # until the link has hung up
        writer.close()

    async with listening(peer) as address, running(link_to(address)), asyncio.timeout(TOO_LONG):
        for _ in range(2):
            await greeted.get()


@on_real_sockets
async def test_an_unreachable_peer_is_logged_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outbound, "LOST_TIMEOUT", 0.0)
    with socket.socket() as nobody:
        nobody.bind((HOST, 0))  # and does not listen
        where = Address(HOST, nobody.getsockname()[1])
        link = link_to(where)
        async with running(link):
            await until(lambda: "refused" in str(link))
            looking = asyncio.create_task(outbound.report_lost("A", {"B": link}))
            await turns(50)
            looking.cancel()
    (line,) = caplog.messages
    assert line.startswith(f"A cannot reach B at {where}: Connection refused. If ")


@on_real_sockets
async def test_a_link_backs_off_when_a_peer_keeps_disconnecting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Else a peer that refuses us gets a hundred connections a second, and as many lines of log.
    rests: list[float] = []

    async def rest(_: Link, seconds: float) -> None:
        rests.append(seconds)
        await asyncio.sleep(0)

    async def peer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(protocol.encode(Refused("no")))
        writer.close()

    monkeypatch.setattr(Link, "_back_off", rest)
    async with listening(peer) as address, running(link_to(address)):
        await until(lambda: len(rests) >= 8)
    assert rests[:7] == sorted(rests[:7])
    assert rests[6] == outbound.LAST_RETRY


@on_real_sockets
async def test_a_link_backs_off_when_a_peer_is_unreachable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rests: list[float] = []

    async def rest(_: Link, seconds: float) -> None:
        rests.append(seconds)
        await asyncio.sleep(0)

    monkeypatch.setattr(Link, "_back_off", rest)
    with socket.socket() as nobody:
        nobody.bind((HOST, 0))  # and does not listen
        async with running(link_to(Address(HOST, nobody.getsockname()[1]))):
            await until(lambda: len(rests) >= 8)
    assert rests[:3] == [0.02, 0.04, 0.08]
    assert rests[6:8] == [1.0, 1.0]


@on_real_sockets
async def test_waking_a_link_ends_its_backoff() -> None:
    greeted = asyncio.Event()

    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(len(HANDSHAKE))
        greeted.set()
        writer.close()

    async with listening(peer) as address:
        link = link_to(address)
        resting = asyncio.create_task(link._back_off(1000.0))
        await asyncio.sleep(0)
        link.wake()
        await resting
        async with running(link):
            await greeted.wait()


@on_real_sockets
async def test_a_peer_that_does_not_read_does_not_hold_up_a_stop() -> None:
    # So is a peer whose process is stopped, or whose machine is cut off: nothing that we send is
    # ever acknowledged.
    with socket.socket() as deaf:
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.bind((HOST, 0))
        deaf.listen()
        link = link_to(Address(HOST, deaf.getsockname()[1]))
        task = asyncio.create_task(link.run())
        await until(lambda: link.is_connected)
        for slot in range(8):
            send_entries(link, slot, 1 << 20)
        await until(lambda: link._transport is None or link._transport.get_write_buffer_size() > 0)
        task.cancel()
        _, pending = await asyncio.wait([task], timeout=TOO_LONG)
        deaf.close()
        if pending:
            # Let it go, so that the test ends: the next line fails.
            connected = [each for each in asyncio.all_tasks() if each is not asyncio.current_task()]
            for each in connected:
                each.cancel()
            await asyncio.wait(connected)
        assert not pending


@on_real_sockets
async def test_a_heartbeat_overtakes_the_backlog_of_a_slow_peer() -> None:
    heard: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(OPENING)
        for slot in range(8):
            send_entries(link, slot, 1 << 20)
        link.send_control(b"heartbeat")
        heard.set_result(await reader.readuntil(b"heartbeat"))
        writer.close()

    async with listening(peer) as address:
        link = link_to(address)
        async with running(link):
            assert len(await heard) < 2 * INITIAL_WINDOW


@on_real_sockets
async def test_a_link_reports_each_acknowledged_probe() -> None:
    async def peer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(OPENING)
        writer.write(protocol.frame(ACKNOWLEDGMENT))
        await reader.read()

    events = asyncio.Queue()
    async with listening(peer) as address:
        link = link_to(address)
        link.report = events.put_nowait
        async with running(link):
            assert (await events.get()).node_id == "B"


@on_real_sockets
async def test_a_link_that_is_cancelled_while_it_connects_leaves_nothing() -> None:
    for turn in range(6):
        with socket.create_server((HOST, 0)) as server:
            task = asyncio.create_task(link_to(Address(HOST, server.getsockname()[1])).run())
            for _ in range(turn):
                await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
