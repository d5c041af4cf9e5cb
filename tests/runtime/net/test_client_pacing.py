"""One iteration of the event loop does a bounded amount of work for clients."""

import asyncio
import errno
import os
import socket
import sys
from collections import Counter
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace

import pytest
import uvloop

from paxos._wire import rpc
from paxos._wire.handshakes import LogClientHandshake
from paxos.runtime import WorkBudget
from paxos.runtime._decision import client
from paxos.runtime._net import inbound, turns
from paxos.runtime._sockets import accept, protocol
from runtime.config.test_tls import ours, tls  # noqa: F401 - pytest finds the fixtures here
from runtime.event_loop import TOO_LONG, on_real_sockets, until
from runtime.process.test_work_budget import Iterations

HANDSHAKE = protocol.encode(LogClientHandshake("shop"))


def status_requests(count):
    return b"".join(protocol.encode(rpc.AskLogStatus(number + 1)) for number in range(count))


@pytest.fixture
def slow_clients(monkeypatch):
    """Make each use of the clients' budget take 3 ms, so that an iteration has time for 4."""

    def slow_budget():
        budget = WorkBudget()
        budget._clock = iter([0.003 * step for step in range(100_000)]).__next__
        return budget

    monkeypatch.setattr(turns, "WorkBudget", slow_budget)


def record_calls(server, record):
    connections = server.world._connections
    on_call = connections.hooks.on_call

    def recording(connection, body):
        record(connection)
        on_call(connection, body)

    connections.hooks = replace(connections.hooks, on_call=recording)


@pytest.mark.usefixtures("slow_clients")
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize(("clients", "calls"), [(1, 60), (30, 1), (6, 10)])
def test_requests_are_spread_over_iterations_and_stay_in_order(log_of_one, run, clients, calls):
    async def main():
        async with log_of_one.serve("A") as server, AsyncExitStack() as stack:
            iterations = Iterations()
            record_calls(server, lambda _: handled.update([iterations.count]))
            speakers = [
                await stack.enter_async_context(log_of_one.speaking("A", HANDSHAKE))
                for _ in range(clients)
            ]
            for _ in range(2):  # reading resumes after the backlog
                for speaker in speakers:
                    speaker.writer.write(status_requests(calls))
                for speaker in speakers:
                    numbers = [(await speaker.hear()).number for _ in range(calls)]
                    assert numbers == list(range(1, calls + 1))

    handled = Counter()
    run(asyncio.wait_for(main(), TOO_LONG))
    assert max(handled.values()) <= 8  # an iteration may overlap two time slices


@on_real_sockets
async def test_peers_are_heard_while_clients_get_no_time(log_of_three, monkeypatch):
    monkeypatch.setattr(WorkBudget, "has_time", lambda _: False)
    async with log_of_three.serve("A") as a, log_of_three.serve("B") as b:
        await until(lambda: a.leads or b.leads)


@pytest.mark.usefixtures("slow_clients")
@on_real_sockets
async def test_a_broadcast_is_spread_over_iterations_and_reaches_all_clients(log_of_one):
    async with log_of_one.serve("A") as server, AsyncExitStack() as stack:
        speakers = [
            await stack.enter_async_context(log_of_one.speaking("A", HANDSHAKE)) for _ in range(20)
        ]
        connections = server.world._connections
        await until(lambda: len(connections.admitted) == len(speakers))
        connections.broadcast(rpc.Done(0))
        assert len(connections._uninformed) >= 16
        for speaker in speakers:
            assert await speaker.hear() == rpc.Done(0)


@pytest.fixture
def opened(monkeypatch):
    """A function that starts to count new protocols, by iteration."""

    def count():
        iterations = Iterations()
        counts = Counter()
        create = inbound.Connection.__init__

        def counting(self, connections):
            counts[iterations.count] += 1
            create(self, connections)

        monkeypatch.setattr(inbound.Connection, "__init__", counting)
        return counts

    return count


@on_real_sockets
async def test_a_burst_of_connections_is_accepted_over_several_iterations(alone, opened):
    async with alone.serve("A"):
        counts = opened()
        with ExitStack() as stack:
            for _ in range(100):
                stack.enter_context(socket.create_connection(alone.where("A")))
            await until(lambda: counts.total() == 100)
    assert max(counts.values()) == accept.ACCEPTS_PER_ITERATION


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has POLLRDHUP")
@on_real_sockets
async def test_clients_that_left_a_long_backlog_are_not_served(alone, opened):
    async with alone.serve("A"):
        counts = opened()
        for _ in range(100):
            with socket.create_connection(alone.where("A")) as sock:
                sock.send(b"\0")
        await client.status(alone.cluster, "A")
    assert counts.total() <= accept.ACCEPTS_PER_ITERATION + 1


@on_real_sockets
async def test_tls_handshakes_that_arrive_together_start_over_several_iterations(
    alone,
    opened,
    tls,  # noqa: F811 - a fixture
):
    async with alone.serve("A", tls=tls) as (server,):
        counts = opened()
        with ExitStack() as stack:
            socks = [
                stack.enter_context(socket.create_connection(alone.where("A"))) for _ in range(30)
            ]
            await until(lambda: len(server.world._connections._accept_loop._opening) == 30)
            for sock in socks:
                sock.send(b"\x16")  # the first byte of a TLS handshake
            await until(lambda: counts.total() == 30)
    assert max(counts.values()) == accept.TLS_HANDSHAKES_PER_ITERATION


@on_real_sockets
async def test_a_node_accepts_again_after_it_ran_out_of_descriptors(alone, monkeypatch, caplog):
    def fail_once(_):
        monkeypatch.setattr(socket.socket, "accept", real_accept)
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    real_accept = socket.socket.accept
    async with alone.serve("A"):
        monkeypatch.setattr(socket.socket, "accept", fail_once)
        await client.status(alone.cluster, "A")
    assert os.strerror(errno.EMFILE) in caplog.text
