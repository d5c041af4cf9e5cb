"""Mutual TLS rejects connections without a certificate of the cluster."""

from __future__ import annotations

import asyncio
import gc
import logging
import ssl
from contextlib import aclosing, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import cast

import pytest
from cryptography import x509

from paxos._engine.decision_service import Watch
from paxos._wire.handshakes import ClientHandshake
from paxos.cli._access.certs import make_certificate
from paxos.runtime import TLS, UnreachableError
from paxos.runtime._decision import client
from paxos.runtime._sockets import listen as listening
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.protocol import ConnectionClosedError
from runtime.event_loop import (
    TOO_LONG,
    connection,
    no_files_left_open,
    on_real_sockets,
    turns,
    until,
)
from runtime.loopback import HOST, Loopback


@dataclass(frozen=True)
class Certificate:
    """A certificate that vouches for itself, and its key."""

    certificate: Path
    key: Path

    @classmethod
    def make(cls, directory: Path, name: str) -> Certificate:
        made = cls(directory / f"{name}.crt", directory / f"{name}.key")
        host = x509.IPAddress(ip_address(HOST))
        make_certificate(name, host, made.certificate, made.key, signed_by=None)
        return made

    def listening(self, trusted: Certificate) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=trusted.certificate)
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_cert_chain(self.certificate, self.key)
        return context

    def connecting(self, trusted: Certificate) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.SERVER_AUTH, cafile=trusted.certificate)
        context.load_cert_chain(self.certificate, self.key)
        return context


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Certificate:
    """The certificate that all nodes of the cluster use, and trust."""
    return Certificate.make(tmp_path_factory.mktemp("ours"), "shop")


@pytest.fixture(scope="module")
def foreign(tmp_path_factory: pytest.TempPathFactory) -> Certificate:
    """A certificate that none of them trusts."""
    return Certificate.make(tmp_path_factory.mktemp("foreign"), "bakery")


@pytest.fixture
def tls(ours: Certificate) -> TLS:
    """What all nodes use."""
    return TLS(ours.listening(ours), ours.connecting(ours))


@on_real_sockets
async def test_a_client_with_our_certificate_is_served(pair: Loopback, tls: TLS) -> None:
    async with pair.serve("AB", tls=tls):
        outcome = await client.decide(pair.cluster, "B", b"a value", tls=tls.connecting)
        assert outcome.value == b"a value"
        status = await client.status(pair.cluster, "B", tls=tls.connecting)
        assert status.chosen == outcome
        async with aclosing(client.watch(pair.cluster, "B", tls=tls.connecting)) as watching:
            assert await anext(watching) == status


@on_real_sockets
async def test_a_client_that_trusts_another_certificate_is_not_connected(
    alone: Loopback, tls: TLS, ours: Certificate, foreign: Certificate
) -> None:
    async with alone.serve("A", tls=tls):
        with pytest.raises(UnreachableError, match="certificate verify failed"):
            await client.status(alone.cluster, "A", tls=ours.connecting(foreign))


@on_real_sockets
async def test_a_client_with_another_certificate_is_rejected(
    alone: Loopback, tls: TLS, ours: Certificate, foreign: Certificate
) -> None:
    async with alone.serve("A", tls=tls) as (a,):
        before = a.node
        # With TLS 1.3 the client believes itself connected before its certificate is looked at.
        with pytest.raises((UnreachableError, ConnectionClosedError)):
            await client.decide(alone.cluster, "A", b"not this", tls=foreign.connecting(ours))
        assert a.node.node.proposer.value == before.node.proposer.value
        await client.status(alone.cluster, "A", tls=tls.connecting)


@on_real_sockets
async def test_a_client_without_tls_is_rejected(alone: Loopback, tls: TLS) -> None:
    async with alone.serve("A", tls=tls):
        with pytest.raises(ConnectionClosedError):
            await client.status(alone.cluster, "A")
        await client.status(alone.cluster, "A", tls=tls.connecting)


@on_real_sockets
async def test_a_peer_without_our_certificate_has_no_vote(
    pair: Loopback,
    tls: TLS,
    ours: Certificate,
    foreign: Certificate,
    caplog: pytest.LogCaptureFixture,
) -> None:
    unknown_peer = TLS(foreign.listening(ours), foreign.connecting(ours))
    async with pair.serve("A", tls=tls) as (a,):
        deciding = asyncio.create_task(a.decide(b"a value"))
        caplog.set_level(logging.DEBUG, "paxos.runtime")
        async with pair.serve("B", tls=unknown_peer):
            # Each has tried to reach the other, and was told of the certificate.
            await until(lambda: "the link to A " in caplog.text)
            await until(lambda: "cannot reach B " in caplog.text)
            assert "B" not in dict(a.node.node.incarnations)
        async with pair.serve("B", tls=tls) as (b,):
            assert (await b.chosen()).value == b"a value"
        await deciding


@on_real_sockets
async def test_listening_with_tls_logs_no_warning(
    alone: Loopback, tls: TLS, caplog: pytest.LogCaptureFixture
) -> None:
    bind = type(alone.address("A"))("0.0.0.0", alone.address("A").port)  # noqa: S104 - to see no warning
    async with alone.with_cluster(binds={"A": bind}).serve("A", tls=tls):
        assert "unauthenticated" not in caplog.text


@on_real_sockets
async def test_a_stop_leaves_nothing_of_tls_behind(pair: Loopback, tls: TLS) -> None:
    with no_files_left_open():
        async with pair.serve("AB", tls=tls) as (a, b):
            await a.decide(b"a value")
            await b.chosen()
        await turns(3)


@on_real_sockets
async def test_a_connection_that_never_starts_tls_is_closed_soon_after_a_stop(
    alone: Loopback, tls: TLS, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listening, "HANDSHAKE_TIMEOUT", 0.1)
    async with alone.serve("A", tls=tls):
        reader, writer = await asyncio.open_connection(*alone.where("A"))
        status = None
        while status is None:  # an answer shows that the other connection was accepted
            with suppress(UnreachableError, ConnectionClosedError):  # this one may time out too
                status = await client.status(alone.cluster, "A", tls=tls.connecting)
    try:
        async with asyncio.timeout(TOO_LONG):
            assert await reader.read() == b""
    finally:
        writer.transport.abort()


@on_real_sockets
async def test_failed_handshakes_leave_room_before_the_garbage_collector_runs(
    alone: Loopback, tls: TLS, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listening, "MAX_OVERFLOW", 0)
    gc.disable()
    try:
        async with alone.with_cluster(connections=3).serve("A", tls=tls):
            for _ in range(5):
                async with connection(*alone.where("A")) as (reader, writer):
                    writer.write(b"no TLS at all")
                    assert await reader.read() == b""
            await client.status(alone.cluster, "A", tls=tls.connecting)
    finally:
        gc.enable()


@on_real_sockets
async def test_a_connection_that_never_starts_tls_times_out(
    alone: Loopback, tls: TLS, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listening, "HANDSHAKE_TIMEOUT", 0.01)
    async with (
        alone.serve("A", tls=tls),
        connection(*alone.where("A")) as (reader, _),
        asyncio.timeout(TOO_LONG),
    ):
        assert await reader.read() == b""


@on_real_sockets
async def test_a_connection_that_never_starts_tls_counts_toward_the_limit(
    alone: Loopback, tls: TLS, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listening, "MAX_OVERFLOW", 0)
    async with alone.with_cluster(connections=3).serve("A", tls=tls) as (a,):
        unknown_peers = [await asyncio.open_connection(*alone.where("A")) for _ in range(5)]
        try:
            accept_loop = a.world._connections._accept_loop
            await until(lambda: accept_loop._is_paused)
            assert len(accept_loop._opening) == 3
            for _, writer in unknown_peers[:3]:
                writer.close()
            await client.status(alone.cluster, "A", tls=tls.connecting)
        finally:
            for _, writer in unknown_peers:
                writer.transport.abort()


@on_real_sockets
async def test_a_client_that_does_not_end_tls_does_not_hold_up_a_stop(
    alone: Loopback, tls: TLS
) -> None:
    async with asyncio.timeout(TOO_LONG), alone.serve("A", tls=tls):
        reader, writer = await asyncio.open_connection(*alone.where("A"), ssl=tls.connecting)
        writer.write(protocol.encode(ClientHandshake("shop")) + protocol.encode(Watch()))
        await protocol.read_frame(reader, 5000)
        stop_reading(writer)  # so that it never sees that the node wants to end it
    writer.transport.abort()


@on_real_sockets
async def test_the_timeout_applies_when_a_node_does_not_finish_the_tls_shutdown(
    alone: Loopback, tls: TLS
) -> None:
    deaf: list[asyncio.StreamWriter] = []

    def connected(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stop_reading(writer)  # such as a process that is stopped
        deaf.append(writer)

    async with await asyncio.start_server(connected, *alone.where("A"), ssl=tls.listening):
        asking = asyncio.create_task(status_within(0.1, alone, tls))
        done, _ = await asyncio.wait([asking], timeout=TOO_LONG)
        for writer in deaf:
            writer.transport.abort()
        with suppress(TimeoutError):
            await asking
        assert done


async def status_within(seconds: float, shop: Loopback, tls: TLS) -> None:
    async with asyncio.timeout(seconds):
        await client.status(shop.cluster, "A", tls=tls.connecting)


def stop_reading(writer: asyncio.StreamWriter) -> None:
    cast("asyncio.Transport", writer.transport).pause_reading()


@on_real_sockets
async def test_half_a_handshake_over_tls_is_harmless(alone: Loopback, tls: TLS) -> None:
    async with alone.serve("A", tls=tls):
        where = alone.where("A")
        async with connection(*where, ssl=tls.connecting) as (_, writer):
            writer.write(protocol.encode(ClientHandshake("shop"))[:9])
        await client.status(alone.cluster, "A", tls=tls.connecting)
