"""The in-process client, the read barrier and change notifications."""

import asyncio

import pytest

from paxos.runtime import StoppedError, UnreachableError
from paxos.runtime._net import client_driver, connection
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger


def follower_of(servers):
    return next(server for server in servers.values() if not server.leads)


@in_event_loop
async def test_the_client_of_a_leader_opens_no_socket(log_of_one, monkeypatch):
    monkeypatch.setattr(client_driver, "connect", None)
    monkeypatch.setattr(connection, "MAX_PIPELINED", 10)  # so that the node pauses reading
    async with log_of_one.serving("A") as servers, servers["A"].client() as client:
        counts = await asyncio.gather(*(client.call(Ledger.add.call("x")) for _ in range(100)))
    assert sorted(counts) == list(range(1, 101))


@in_event_loop
async def test_a_follower_has_every_acknowledged_write_after_a_read_barrier(log_of_three):
    async with log_of_three.serving("ABC") as servers, follower_of(servers).client() as client:
        for _ in range(5):
            count = await client.call(Ledger.add.call("x"))
            await follower_of(servers).read_barrier()
            assert follower_of(servers).replica.machine.counts == {"x": count}


@in_event_loop
async def test_a_read_barrier_fails_without_a_quorum(log_of_three):
    async with log_of_three.serve("A") as server:
        with pytest.raises(UnreachableError):
            await server.read_barrier(timeout=0.05)


@in_event_loop
async def test_a_read_barrier_fails_on_a_stopped_node(log_of_three):
    async with log_of_three.serve("A") as server:
        pass
    with pytest.raises(StoppedError):
        await server.read_barrier()


@in_event_loop
async def test_a_callback_sees_the_applied_state_although_another_one_fails(log_of_three):
    errors, seen = [], []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        server = follower_of(servers)
        server.on_applied(lambda _: 1 / 0)
        server.on_applied(lambda _: seen.append(dict(server.replica.machine.counts)))
        server.on_applied(lambda _: seen.append("unregistered"))()
        await client.call(Ledger.add.call("x"))
        await until(lambda: {"x": 1} in seen)
    assert "unregistered" not in seen
    assert {type(context["exception"]) for context in errors} == {ZeroDivisionError}
