"""Serving a log: commands, queries, redirects and replies."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from inspect import unwrap

import pytest
import uvloop

from paxos import FaultError, MisuseError
from paxos._engine import log_service
from paxos._engine.calls.requests import read_numbers
from paxos._engine.events import Called, Stop
from paxos._wire import rpc
from paxos._wire.handshakes import LogClientHandshake
from paxos.log.entries import Commands
from paxos.log.events import EntryChosen
from paxos.machine import MAX_QUEUED
from paxos.runtime import (
    LogServer,
    OverloadedError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    log_status,
    serve_log,
)
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.protocol import HANDSHAKE_BYTES
from paxos.state_machine import CommandError
from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    ClientRequest,
    OpenSession,
    Outcome,
    SessionID,
    SessionLimits,
    Verdict,
    encode_request,
)
from runtime.event_loop import in_event_loop, in_real_time, other_tasks, until
from runtime.log_loopback import (
    Asker,
    Ledger,
    LogLoopback,
    leader_of,
    put_on_slow_disks,
    until_all_follow,
)
from support.ledger import ClassicLedger

HANDSHAKE = protocol.encode(LogClientHandshake("shop"))


def follower_of(servers: dict[str, LogServer]) -> str:
    """One that does not lead."""
    return next(node_id for node_id, server in servers.items() if not server.leads)


@in_event_loop
async def test_a_command_is_answered_and_applied_on_all_nodes(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 1
        assert await client.call(Ledger.add.call("tea")) == 2
        await until(lambda: len({each.replica.digest for each in servers.values()}) == 1)
        assert all(each.replica.machine.counts == {"tea": 2} for each in servers.values())


@in_event_loop
async def test_an_idle_leader_sends_half_as_many_heartbeats(log_of_three: LogLoopback) -> None:
    timing = log_of_three.cluster.timing
    async with log_of_three.serving("ABC") as servers:
        await asyncio.sleep(timing.window)  # let the leader become idle
        follower = servers[follower_of(servers)]
        previous = follower.node.heartbeats.followed.until
        await until(lambda: follower.node.heartbeats.followed.until != previous)
        interval = follower.node.heartbeats.followed.until - previous
        assert interval == pytest.approx(2 * timing.interval, rel=0.1)


@pytest.mark.long
def test_a_log_is_served_by_uvloop(log_of_three: LogLoopback) -> None:
    async def call() -> int:
        async with log_of_three.serving("ABC"), log_of_three.client() as client:
            return await client.call(Ledger.add.call("tea"))

    assert uvloop.run(call()) == 1


@in_event_loop
async def test_a_single_node_can_serve_a_log(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 1
        assert await client.ask(Ledger.count.call("tea")) == 1


@in_event_loop
async def test_a_client_that_leaves_closes_its_session(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A") as servers:
        async with log_of_one.client() as client:
            await client.call(Ledger.add.call("tea"))
            assert servers["A"].replica.sessions == 1
        await until(lambda: servers["A"].replica.sessions == 0)


@in_event_loop
async def test_a_rejection_by_the_machine_reaches_the_caller(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        with pytest.raises(CommandError, match="a name is needed"):
            await client.call(Ledger.add.call(""))
        assert await client.call(Ledger.add.call("tea")) == 1


@in_event_loop
async def test_a_follower_answers_queries_with_all_that_was_acknowledged(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        follower = follower_of(servers)
        async with log_of_three.client(follower, pinned=True) as reader:
            for count in range(1, 6):
                await client.call(Ledger.add.call("tea"))
                assert await reader.ask(Ledger.count.call("tea")) == count


@in_event_loop
async def test_a_stale_query_is_answered_without_a_leader(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC") as servers:
        async with log_of_three.client() as client:
            await client.call(Ledger.add.call("tea"))
        await until(lambda: servers["A"].replica.machine.counts == {"tea": 1})
    async with log_of_three.serve("A"), log_of_three.client("A", pinned=True) as client:
        assert await client.ask(Ledger.count.call("tea"), stale=True) == 1


@in_event_loop
async def test_a_linearizable_query_is_not_answered_without_a_leader(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serve("A"), log_of_three.client("A", pinned=True) as client:
        with pytest.raises(UnreachableError, match="nothing was done: there is no leader"):
            await client.ask(Ledger.count.call("tea"), timeout=1)


@in_event_loop
async def test_a_client_finds_the_leader_from_any_node(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC") as servers:
        for node_id in servers:
            async with log_of_three.client(node_id) as client:
                await client.call(Ledger.add.call("tea"))
                assert (await client.status()).leads


@in_event_loop
async def test_a_follower_names_the_leader_and_its_address(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serving("ABC") as servers:
        await until(
            lambda: {each.status().leader for each in servers.values()} == {leader_of(servers)}
        )
        leader, follower = leader_of(servers), follower_of(servers)
        assert leader is not None
        call = protocol.encode(rpc.Submit(7, encode_request(OpenSession(1))))
        async with log_of_three.speaking(follower, HANDSHAKE, call) as speaker:
            address = str(log_of_three.cluster.addresses[leader])
            assert await speaker.hear() == rpc.NotLeader(7, leader, address)


@in_event_loop
async def test_commands_of_one_loop_iteration_share_an_entry(log_of_one: LogLoopback) -> None:
    chosen: list[EntryChosen[bytes]] = []
    async with log_of_one.serving("A") as servers:
        await until(lambda: servers["A"].cluster_id)  # the first entry is applied
        servers["A"].watch(lambda e: chosen.append(e) if isinstance(e, EntryChosen) else None)
        asked = [
            protocol.encode(rpc.Submit(number, encode_request(OpenSession(number))))
            for number in range(50)
        ]
        async with log_of_one.speaking("A", HANDSHAKE, *asked) as speaker:
            replies = [await speaker.hear() for _ in asked]
    assert [reply.number for reply in replies] == list(range(50))
    (entry,) = [e.proposal.value for e in chosen if isinstance(e.proposal.value, Commands)]
    assert len(entry.commands) == 1 + 50  # the first has the time


@in_event_loop
async def test_an_exception_in_a_watcher_is_logged_and_stops_no_node(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        servers["A"].watch(lambda event: {}[event])
        assert await client.call(Ledger.add.call("tea")) == 1
    assert "A: a watch callback failed: KeyError" in caplog.text
    assert "test_log_serving.py, line" in caplog.text


@in_real_time
async def test_other_threads_cannot_wait_until_a_node_is_removed(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A") as servers:
        with pytest.raises(MisuseError, match="runs in another event loop"):
            await asyncio.to_thread(asyncio.run, servers["A"].removed())


@in_event_loop
async def test_the_same_request_twice_is_applied_once(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A") as servers:
        opening = protocol.encode(rpc.Submit(0, encode_request(OpenSession(1))))
        async with log_of_one.speaking("A", HANDSHAKE, opening) as speaker:
            session = (await speaker.hear()).outcome.session
            request = encode_request(ClientRequest(session, 0, 0, Ledger.add.call("tea").payload))
            for number in (1, 2):
                speaker.writer.write(protocol.encode(rpc.Submit(number, request)))
            outcomes = [(await speaker.hear()).outcome for _ in range(2)]
        assert [outcome.verdict for outcome in outcomes] == [Verdict.ANSWERED] * 2
        assert servers["A"].replica.machine.counts == {"tea": 1}


@in_event_loop
async def test_many_tasks_share_one_client(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        asked = [client.call(Ledger.add.call("tea")) for _ in range(300)]
        assert sorted(await asyncio.gather(*asked)) == list(range(1, 301))
        leader = leader_of(servers)
        assert leader is not None
        assert servers[leader].replica.machine.counts == {"tea": 300}


@in_event_loop
async def test_without_a_quorum_the_outcome_is_unknown(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        await client.call(Ledger.add.call("tea"))
        with disks["A"].hanging(), disks["B"].hanging(), pytest.raises(UnknownOutcomeError):
            await client.call(Ledger.add.call("tea"), timeout=0.2)


@in_event_loop
async def test_excess_calls_are_refused_as_overloaded(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    monkeypatch.setitem(unwrap(log_service.LogService.__init__).__kwdefaults__, "max_pending", 2)
    async with log_of_one.serving("A"), log_of_one.client() as client:
        add = Ledger.add.call("tea")
        await client.call(add)
        with disks["A"].hanging():
            waiting = [asyncio.create_task(client.call(add)) for _ in range(2)]
            with pytest.raises(OverloadedError):
                await asyncio.create_task(client.call(add, timeout=0.2))
        assert sorted(await asyncio.gather(*waiting)) == [2, 3]


@in_event_loop
async def test_excess_requests_are_refused_as_overloaded(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    monkeypatch.setitem(unwrap(log_service.LogService.__init__).__kwdefaults__, "max_pending", 2)
    async with log_of_one.serving("A", ClassicLedger), log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
        with disks["A"].hanging():
            waiting = [asyncio.create_task(client.call(Ledger.add.call("tea"))) for _ in range(2)]
            async with log_of_one.client() as another:
                with pytest.raises(OverloadedError) as pushed_back:
                    await another.query(Ledger.count.call("tea").payload, timeout=0.2)
        assert isinstance(pushed_back.value, FaultError), "who tries again after faults misses it"
        assert sorted(await asyncio.gather(*waiting)) == [2, 3]


@in_event_loop
async def test_a_command_that_is_too_large_is_refused(log_of_one: LogLoopback) -> None:
    request = bytes(log_of_one.cluster.value_bytes + 100)
    async with (
        log_of_one.serving("A"),
        log_of_one.speaking("A", HANDSHAKE, protocol.encode(rpc.Submit(1, request))) as speaker,
    ):
        assert isinstance(await speaker.hear(), rpc.Declined)


@in_event_loop
async def test_leadership_can_be_transferred(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        await until_all_follow(servers, leader_of(servers))
        successor = follower_of(servers)
        await client.transfer_leadership(successor)
        await until(lambda: servers[successor].leads)
        assert await client.call(Ledger.add.call("tea")) == 1


@in_event_loop
async def test_leadership_can_be_transferred_only_to_members(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        with pytest.raises(RefusedError, match="Z is not a member"):
            await client.transfer_leadership("Z")


@in_event_loop
async def test_a_node_that_is_down_is_reported_as_unreachable(log_of_three: LogLoopback) -> None:
    with pytest.raises(UnreachableError, match="does not answer"):
        await log_status(log_of_three.cluster, "A", timeout=0.2)


@in_event_loop
async def test_no_client_may_activate_a_version(log_of_one: LogLoopback) -> None:
    """It would stop every node whose code does not know that version, for good."""
    request = encode_request(ActivateVersion(99, 1))
    async with log_of_one.serving("A"):
        call = protocol.encode(rpc.Submit(7, request))
        async with log_of_one.speaking("A", HANDSHAKE, call) as speaker:
            assert isinstance(await speaker.hear(), rpc.Declined)
        async with log_of_one.client() as client:
            assert await client.call(Ledger.add.call("tea")) == 1


@in_event_loop
async def test_an_invalid_request_never_reaches_the_log(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A") as servers:
        before = servers["A"].node.log.slots.end
        call = protocol.encode(rpc.Submit(7, b"\xffno request"))
        async with log_of_one.speaking("A", HANDSHAKE, call) as speaker:
            assert isinstance(await speaker.hear(), rpc.Declined)
        assert servers["A"].node.log.slots.end == before


def test_read_ids_differ_across_restarts() -> None:
    """Else a late answer to a read of the run before would make a new read stale."""
    one, other = read_numbers(0.25), read_numbers(0.5)
    assert not {next(one) for _ in range(100)} & {next(other) for _ in range(100)}


def test_read_ids_fit_into_a_message() -> None:
    assert next(read_numbers(1 - 2**-53)) + (1 << 9) <= (1 << 63) - 1


@in_event_loop
async def test_requests_beyond_the_session_window_wait_their_turn(
    log_of_one: LogLoopback,
) -> None:
    few = SessionLimits(window=2)
    serving = serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Ledger, sessions=few)
    async with serving, log_of_one.client() as client:
        asked = [client.call(Ledger.add.call("tea")) for _ in range(10)]
        assert sorted(await asyncio.gather(*asked)) == list(range(1, 11))


@in_event_loop
async def test_a_pending_command_whose_session_expires_has_an_unknown_outcome(
    log_of_one: LogLoopback,
) -> None:
    """The command was applied; then the node died, and others took the session's place."""
    session = SessionID(0, 0)
    outcomes = [
        Outcome(session, 0, Verdict.OPENED),
        None,
        Outcome(session, 0, Verdict.SESSION_EXPIRED),
    ]

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(protocol.ConnectionClosedError):
            await protocol.read_frame(reader, HANDSHAKE_BYTES)
            while True:
                call = wire.decode_call(await protocol.read_frame(reader, 1000))
                if not isinstance(call, rpc.Submit):
                    continue
                outcome = outcomes.pop(0)
                if outcome is None:
                    return
                writer.write(protocol.encode(rpc.Answered(call.number, outcome)))

    address = log_of_one.cluster.addresses["A"]
    playing = await asyncio.start_server(play, address.host, address.port)
    async with playing, log_of_one.client() as client:
        with pytest.raises(UnknownOutcomeError, match="its session expired"):
            await client.call(Ledger.add.call("tea"))
    await until(lambda: other_tasks() == set())


@in_event_loop
async def test_any_number_of_calls_may_arrive_in_one_loop_iteration(
    log_of_three: LogLoopback,
) -> None:
    """Each of these makes the leader send a message, and a machine keeps a few thousand."""
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        successor = follower_of(servers)
        replies: list[rpc.LogReply] = []
        for number in range(MAX_QUEUED + 1):
            call = rpc.AskForTransfer(number, successor)
            servers[str(leader)].world.feed_soon(Called(Asker(replies), call))
        await until(lambda: len(replies) > MAX_QUEUED)


@in_event_loop
async def test_a_batched_command_reaches_the_service_before_a_later_input(log_of_three):
    async with log_of_three.serving("ABC") as servers:
        world = servers[str(leader_of(servers))].world
        replies = []
        world.feed_soon(Called(Asker(replies), rpc.Submit(1, b"invalid")))
        world.feed(Stop())  # after which the command would be redirected instead
        assert [type(reply) for reply in replies] == [rpc.Declined]


def test_a_timeout_of_nan_abandons_its_command_under_uvloop(log_of_one: LogLoopback) -> None:
    async def call() -> None:
        async with log_of_one.client() as client:
            with pytest.raises(UnreachableError):
                await client.call(Ledger.add.call("tea"), timeout=float("nan"))
            assert not client._answers

    uvloop.run(call())
