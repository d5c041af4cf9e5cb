"""HTTP or TLS on the wrong port gets a helpful reply and a log message."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import suppress

import pytest

from paxos._wire.protocol import Refused
from paxos.runtime import TLS, serve_log
from paxos.runtime._config.cluster_file import HTTP
from paxos.runtime._sockets import decision_protocol, protocol
from runtime.config.test_tls import ours, tls
from runtime.event_loop import connection, on_real_sockets
from runtime.log_loopback import Ledger, LogLoopback
from runtime.loopback import Loopback, free_addresses

__all__ = ["ours", "tls"]  # fixtures

BROWSER = b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n"
TLS_CLIENT = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(32)


async def answer_to(said: bytes, made: Loopback | LogLoopback) -> bytes:
    """All that A says to this before it hangs up."""
    address = made.cluster.addresses["A"]
    async with connection(address.host, address.port) as (reader, writer):
        writer.write(said)
        return await reader.read()


@on_real_sockets
async def test_a_browser_on_the_paxos_port_is_pointed_to_the_http_port(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    with free_addresses(1) as (where,):
        offset = where.port - log_of_one.cluster.addresses["A"].port
        made = log_of_one.with_cluster(http=HTTP("127.0.0.1", offset))
        async with made.serve("A"):
            answer = await answer_to(BROWSER, made)
    assert answer.startswith(b"HTTP/1.1 400 Bad Request\r\n")
    assert answer.endswith(f"/livez, /readyz and /metrics are at http://{where}\n".encode())
    assert (
        "A refuses a connection: received an HTTP request, but this port is for nodes"
        in caplog.text
    )


@on_real_sockets
async def test_without_http_a_browser_is_shown_how_to_enable_it(log_of_one: LogLoopback) -> None:
    async with log_of_one.serve("A"):
        assert b"add [http] to cluster.toml" in await answer_to(BROWSER, log_of_one)


@on_real_sockets
async def test_a_bootstrapping_node_answers_a_browser_too(log_of_three: LogLoopback) -> None:
    shutil.rmtree(log_of_three.data_dir("A"))

    async def wait_for_others() -> None:
        async with serve_log(log_of_three.cluster, log_of_three.data_dir("A"), Ledger, node_id="A"):
            pytest.fail("it began without the others")

    waiting = asyncio.create_task(wait_for_others())
    answer = b""
    while not answer:
        with suppress(ConnectionRefusedError):  # it does not listen yet
            answer = await answer_to(BROWSER, log_of_three)
    assert b"add [http] to cluster.toml" in answer
    waiting.cancel()
    with suppress(asyncio.CancelledError):
        await waiting


@on_real_sockets
async def test_a_browser_at_a_single_decision_node_is_pointed_to_paxos_status(
    alone: Loopback,
) -> None:
    async with alone.serve("A"):
        assert b"use `paxos status`" in await answer_to(BROWSER, alone)


@on_real_sockets
async def test_a_browser_without_tls_is_named_in_the_log(
    log_of_one: LogLoopback, tls: TLS, caplog: pytest.LogCaptureFixture
) -> None:
    async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Ledger, tls=tls):
        await answer_to(BROWSER, log_of_one)
    assert "A refuses a connection: received an HTTP request" in caplog.text


@on_real_sockets
async def test_a_tls_client_at_a_node_without_tls_is_named_in_the_log(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with log_of_one.serve("A"):
        reply = decision_protocol.decode_reply((await answer_to(TLS_CLIENT, log_of_one))[5:])
    assert isinstance(reply, Refused)
    assert reply.reason == (
        "received a TLS handshake, but this node does not use TLS: use a secret or [tls] "
        "everywhere or nowhere"
    )
    assert reply.reason in caplog.text


@pytest.mark.parametrize(
    ("answer", "name"), [(b"HTTP/1.1 400 Bad Request", "HTTP"), (b"\x15\x03\x01\0\x02\x02", "TLS")]
)
def test_a_client_reports_the_protocol_of_a_foreign_server(answer: bytes, name: str) -> None:
    with pytest.raises(protocol.OtherProtocolError, match=f"the other side uses {name}, not"):
        protocol.length_of(answer, 100)
