"""A log with mutual TLS rejects connections without a certificate of the cluster."""

from __future__ import annotations

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from typing import cast

import pytest
import uvloop

from paxos._engine.decision_service import Status
from paxos.runtime import TLS, Address, LogClient, UnreachableError, log_status, serve_log, status
from paxos.runtime._client.client_driver import NodeConnection
from paxos.runtime._sockets.dial import connect
from runtime.config.test_tls import Certificate, foreign, ours, tls
from runtime.event_loop import on_real_sockets, until
from runtime.log_loopback import Ledger, LogLoopback
from runtime.loopback import HOST, Loopback

__all__ = ["foreign", "ours", "tls"]  # fixtures

TEA = Ledger.add.call("tea")


def test_a_log_with_tls_is_served_by_uvloop(log_of_one: LogLoopback, tls: TLS) -> None:
    async def call() -> int:
        serving = serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Ledger, tls=tls)
        async with serving, log_of_one.client(tls=tls.connecting) as client:
            return await client.call(TEA)

    assert uvloop.run(call()) == 1


def test_a_single_decision_cluster_with_tls_is_served_by_uvloop(alone: Loopback, tls: TLS) -> None:
    async def call() -> Status:
        async with alone.serve("A", tls=tls):
            return await status(alone.cluster, "A", tls=tls.connecting)

    assert uvloop.run(call()).node_id == "A"


@on_real_sockets
async def test_a_client_without_tls_is_rejected(
    log_of_one: LogLoopback,
    tls: TLS,
) -> None:
    async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Ledger, tls=tls) as server:
        await until(lambda: server.leads)
        with pytest.raises(UnreachableError):
            await log_status(log_of_one.cluster, "A", timeout=0.1)


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_disconnected_client_without_tls_gets_a_hint(has_tls: bool) -> None:
    heard = list[str]()
    client = SimpleNamespace(lost=lambda _, reason: heard.append(reason))
    NodeConnection(cast("LogClient", client), has_tls=has_tls).connection_lost(None)
    assert ("your cluster file has no [tls]" in heard[0]) != has_tls


@on_real_sockets
async def test_a_client_with_another_certificate_changes_nothing(
    log_of_one: LogLoopback,
    tls: TLS,
    ours: Certificate,
    foreign: Certificate,
) -> None:
    async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Ledger, tls=tls) as server:
        await until(lambda: server.leads)
        async with log_of_one.client(tls=foreign.connecting(ours)) as client:
            with pytest.raises(Exception, match=r"nothing was done|no answer in time"):
                await client.call(TEA, timeout=0.1)
        assert server.replica.machine.counts == {}


def test_a_connect_that_is_canceled_as_its_handshake_ends_leaves_nothing_open(tls):
    lost = []

    async def cancel_connect(address):
        class Canceler(asyncio.Protocol):
            def connection_made(self, transport):
                connecting.cancel()

            def connection_lost(self, exc):
                lost.append(exc)

        connecting = asyncio.create_task(connect(Canceler, address, tls.connecting))
        await asyncio.wait([connecting])

    def accept_and_stay_silent():
        accepted, _ = listener.accept()
        accepted.settimeout(60)
        with suppress(OSError):  # the client may be gone already
            stack.enter_context(tls.listening.wrap_socket(accepted, server_side=True))

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        listener.settimeout(60)
        accepting = pool.submit(accept_and_stay_silent)
        asyncio.run(cancel_connect(Address(*listener.getsockname())))
        accepting.result()
    assert lost
