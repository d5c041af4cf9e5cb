"""Clients that reach some nodes, and not the leader: one port is forwarded, or one is published."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Any

import pytest

from paxos.runtime import Address, LogClient, LogServer
from paxos.runtime._client import client_driver
from paxos.runtime._embedded.in_process import Pipe
from paxos.runtime._sockets.dial import connect
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback

TEA = Ledger.add.call("tea")


@pytest.fixture
def outside(log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch) -> Callable[[], LogClient]:
    """Make clients that reach A alone."""
    a = log_of_three.cluster.addresses["A"]

    async def connect_to_a(make: Any, address: Address, *options: Any, **named: Any) -> Any:
        if address != a:
            raise ConnectionRefusedError
        return await connect(make, address, *options, **named)

    monkeypatch.setattr(client_driver, "connect", connect_to_a)
    return lambda: LogClient(replace(log_of_three.cluster, addresses={"A": a}))


def is_remote_client(connection) -> bool:
    """Each node also has a client of its own, which uses a pipe."""
    return not connection.peer and not isinstance(connection.transport, Pipe)


async def transfer_leadership(
    client: LogClient, servers: dict[str, LogServer], successor: str
) -> None:
    while not servers[successor].leads:
        await client.transfer_leadership(successor)
        with suppress(TimeoutError):
            async with asyncio.timeout(1):  # it may come otherwise: ask once more
                await until(lambda: servers[successor].leads)


@in_event_loop
async def test_a_reachable_node_relays_a_client_to_any_leader(
    log_of_three: LogLoopback, outside: Callable[[], LogClient]
) -> None:
    async with log_of_three.serving("ABC") as servers:
        async with outside() as client:
            for number, leader in enumerate("BCAB", 1):
                await transfer_leadership(client, servers, leader)
                assert await client.call(TEA) == number
        open_ones = [server.world._connections._open for server in servers.values()]
        await until(lambda: not any(map(is_remote_client, chain(*open_ones))))
