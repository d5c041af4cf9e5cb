"""The in-process client, the read barrier and change notifications."""

import asyncio

import pytest

from paxos.errors import PaxosError
from paxos.runtime import StoppedError, UnreachableError
from paxos.runtime._client import client_driver
from paxos.runtime._embedded.in_process import Pipe
from paxos.runtime._net import connection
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
async def test_commands_and_their_results_cross_no_pipe(log_of_one, monkeypatch):
    async with log_of_one.serving("A") as servers, servers["A"].client() as client:
        await client.call(Ledger.add.call("x"))
        written = []
        with monkeypatch.context() as patch:
            patch.setattr(Pipe, "write", lambda _, data: written.append(data))
            counts = await asyncio.gather(*(client.call(Ledger.add.call("x")) for _ in range(9)))
    assert (counts, written) == (list(range(2, 11)), [])


@pytest.mark.parametrize("max_pipelined", [1, 3, 1024])
@pytest.mark.parametrize("query_every", [1, 2, 7])
@pytest.mark.parametrize("burst", [1, 4])
@in_event_loop
async def test_commands_never_overtake_those_in_the_pipe(
    log_of_one, monkeypatch, max_pipelined, query_every, burst
):
    """Commands take the pipe if they are sent with a query, or while the node does not read."""
    monkeypatch.setattr(connection, "MAX_PIPELINED", max_pipelined)
    async with log_of_one.serving("A") as servers, servers["A"].client() as client:
        await client.call(Ledger.add.call("first"))
        commands = []
        async with asyncio.TaskGroup() as tasks:
            for number in range(40):
                calls = [client.call(Ledger.add.call("x")) for _ in range(burst)]
                commands += map(tasks.create_task, calls)
                if number % query_every == 0:
                    tasks.create_task(client.ask(Ledger.count.call("x")))
                await asyncio.sleep(0)
    assert [command.result() for command in commands] == list(range(1, 40 * burst + 1))


@in_event_loop
async def test_a_command_follows_those_that_the_pipe_has_yet_to_deliver(log_of_one):
    async with log_of_one.serving("A") as servers, servers["A"].client() as client:
        await client.call(Ledger.add.call("first"))
        pipe = client._connection.node_end.transport
        pipe.pause_reading()
        # The first query is sent alone. The second one takes the command into the pipe.
        queries = asyncio.gather(*(client.ask(Ledger.count.call("x")) for _ in range(2)))
        earlier = asyncio.create_task(client.call(Ledger.add.call("x")))
        await until(lambda: len(client._caller._in_flight) == 3)
        later = asyncio.create_task(client.call(Ledger.add.call("x")))
        await until(lambda: later.done() or len(client._caller._in_flight) == 4)
        pipe.resume_reading()
        await queries
        assert [await earlier, await later] == [1, 2]


@pytest.mark.parametrize(
    "ask",
    [
        lambda client: client.call(Ledger.add.call("")),
        lambda client: client.command(b"nonsense"),
        lambda client: client.query(b"nonsense"),
        lambda client: client.transfer_leadership("Z"),
        lambda client: client.activate_version(99),
    ],
    ids=["rejected", "unknown command", "unknown query", "no member", "no version"],
)
@in_event_loop
async def test_a_call_fails_as_it_does_over_a_socket(log_of_one, ask):
    errors = []
    async with log_of_one.serving("A") as servers:
        for client in servers["A"].client(), log_of_one.client():
            async with client:
                with pytest.raises(PaxosError) as caught:
                    await ask(client)
            errors.append((caught.type, str(caught.value)))
    assert errors[0] == errors[1]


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
