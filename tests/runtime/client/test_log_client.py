"""`LogClient` against scripted nodes: what it reports to its caller, and when."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace

import pytest
from msgspec import structs

from paxos import Quorums, Timing
from paxos._wire import rpc as calls
from paxos._wire.reports import NodeInfo
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Member
from paxos.runtime import (
    Address,
    Cluster,
    LogClient,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.state_machine._calls.sessions import (
    ClientRequest,
    CloseSession,
    OpenSession,
    Outcome,
    SessionID,
    Verdict,
    decode_request,
)
from runtime.event_loop import in_event_loop, on_real_sockets, skip_time, turns, until
from runtime.log_loopback import Ledger, LogLoopback
from runtime.log_samples import REPLIES
from runtime.loopback import free_addresses

LARGEST = 5000
STATUS = REPLIES["log state"]
SESSION = SessionID(0, 0)

Says = Callable[[calls.LogCall], "calls.LogReply | None"]


@asynccontextmanager
async def node_that(says: Says, *members: Address) -> AsyncGenerator[Address]:
    """A node that gives each call this answer, or none, and reports these members."""
    connections: set[asyncio.Task[None]] = set()
    listed = tuple((f"new {at}", "", str(each)) for at, each in enumerate(members))

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer.transport), suppress(FaultError):
            await protocol.read_frame(reader, LARGEST)
            while True:
                call = wire.decode_call(await protocol.read_frame(reader, LARGEST))
                if isinstance(call, calls.AskLogStatus):
                    writer.write(
                        protocol.encode(structs.replace(STATUS, number=call.number, members=listed))
                    )
                elif call == calls.Identify(0):
                    writer.write(protocol.encode(calls.Identified(0, NodeInfo())))
                elif (reply := says(call)) is not None:
                    writer.write(protocol.encode(reply))

    def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.add(asyncio.create_task(serve(reader, writer)))

    with free_addresses(1) as (address,):
        listener = await asyncio.start_server(connected, address.host, address.port)
        try:
            yield address
        finally:
            listener.close()
            for connection in connections:
                connection.cancel()
            await asyncio.gather(*connections, return_exceptions=True)


def cluster_at(*addresses: Address) -> Cluster:
    names = "ABC"[: len(addresses)]
    return Cluster(
        "shop", dict(zip(names, addresses, strict=True)), Quorums.majority(names), is_log=True
    )


def done(call: calls.LogCall, answer: bytes = b"") -> calls.LogReply:
    """What a leader says that has applied this at once."""
    assert isinstance(call, calls.Submit)
    match decode_request(call.request):
        case OpenSession(number):
            return calls.Answered(call.number, Outcome(SESSION, number, Verdict.OPENED))
        case ClientRequest(session, sequence):
            outcome = Outcome(session, sequence, Verdict.ANSWERED, answer)
            return calls.Answered(call.number, outcome)
        case CloseSession(session):
            return calls.Answered(call.number, Outcome(session, 0, Verdict.CLOSED))
        case other:
            pytest.fail(f"a client asks for {other}")


def is_command(call: calls.LogCall) -> bool:
    return isinstance(call, calls.Submit) and isinstance(
        decode_request(call.request), ClientRequest
    )


@on_real_sockets
async def test_a_reply_at_the_deadline_is_not_reported_as_a_refusal() -> None:
    """A busy loop finds both at once, and then the wait is cancelled although it is over."""

    def says(call: calls.LogCall) -> calls.LogReply:
        if is_command(call):
            skip_time(10)
        return done(call)

    async with node_that(says) as address, LogClient(cluster_at(address)) as client:
        with suppress(UnknownOutcomeError):
            assert await client.command(b"tea", timeout=10) == b""


@in_event_loop
async def test_a_client_whose_session_expired_opens_another() -> None:
    """Ten thousand other clients came meanwhile. Nothing was applied, so nothing is lost."""
    commands = 0

    def says(call: calls.LogCall) -> calls.LogReply:
        nonlocal commands
        if is_command(call):
            commands += 1
            if commands == 2:
                return calls.Answered(call.number, Outcome(SESSION, 1, Verdict.SESSION_EXPIRED))
        return done(call)

    async with node_that(says) as address, LogClient(cluster_at(address)) as client:
        for _ in range(2):
            assert await client.command(b"tea") == b""
    assert commands == 3


@in_event_loop
async def test_giving_up_while_a_session_opens_leaks_no_session() -> None:
    """It may be opened all the same. The same number again finds it; another opens one more."""
    numbers: list[int] = []

    def says(call: calls.LogCall) -> calls.LogReply | None:
        if is_command(call):
            return done(call)
        assert isinstance(call, calls.Submit)
        request = decode_request(call.request)
        if isinstance(request, OpenSession):
            numbers.append(request.number)
            if len(numbers) < 3:
                skip_time(10)
                return None
        return done(call)

    async with node_that(says) as address, LogClient(cluster_at(address)) as client:
        for _ in range(2):
            with pytest.raises(UnreachableError):
                await client.command(b"tea", timeout=10)
        assert await client.command(b"tea", timeout=10) == b""
    assert len(numbers) >= 3
    assert len(set(numbers)) == 1


@in_event_loop
async def test_a_declined_retry_has_an_unknown_outcome() -> None:
    """The first leader may have got the change chosen, and the next one finds other members."""
    asked = 0

    def says(call: calls.LogCall) -> calls.LogReply:
        nonlocal asked
        asked += 1
        if asked == 1:
            return calls.Unclear(call.number)
        return calls.Declined(call.number, "the members were changed concurrently")

    async with node_that(says) as address, LogClient(cluster_at(address)) as client:
        with pytest.raises(UnknownOutcomeError, match="the members were changed concurrently"):
            await client.change_members([Member("A", "of A", str(address))])
        with pytest.raises(RefusedError, match="the members were changed concurrently"):
            await client.change_members([Member("A", "of A", str(address))])


@in_event_loop
async def test_an_unreachable_cluster_is_not_reported_as_overloaded(
    log_of_three: LogLoopback,
) -> None:
    """Only the first of them asks for a session."""
    async with log_of_three.client() as client:
        calls = [client.command(b"tea", timeout=0.05) for _ in range(5)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
    assert {type(error) for error in errors} == {UnreachableError}


@in_event_loop
async def test_a_query_passed_as_a_command_is_refused_before_sending(
    log_of_three: LogLoopback,
) -> None:
    client = log_of_three.client()
    with pytest.raises(MisuseError, match=r"count is a query: use client\.ask"):
        await client.call(Ledger.count.call("tea"))
    with pytest.raises(MisuseError, match=r"expected a Call, got .*; use add\.call\(...\)"):
        await client.call(Ledger.add)  # type: ignore[arg-type]  # that is the point
    with pytest.raises(MisuseError, match=r"add is a command: use client\.call"):
        await client.ask(Ledger.add.call("tea"))


@in_event_loop
async def test_an_undecodable_call_raises_misuse_error_and_is_not_sent(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.client() as client:
        for wrong in (client.change_members([]), client.transfer_leadership("A" * 65)):
            with pytest.raises(MisuseError, match="cannot encode the request"):
                await wrong


@in_event_loop
async def test_closing_a_client_ends_its_pending_calls() -> None:
    commands = 0

    def says(call: calls.LogCall) -> calls.LogReply | None:
        nonlocal commands
        commands += is_command(call)
        return None if is_command(call) else done(call)

    async with node_that(says) as address:
        async with LogClient(cluster_at(address)) as client:
            waiting = asyncio.create_task(client.command(b"tea", timeout=1000))
            await until(lambda: commands)
        with pytest.raises(UnknownOutcomeError):
            await waiting
        with pytest.raises(MisuseError, match="the client is not open"):
            await client.command(b"tea", timeout=1000)


@in_event_loop
async def test_a_redirect_loop_between_two_nodes_backs_off() -> None:
    asked = pauses = 0
    places: list[Address] = []

    class Draws(random.Random):
        def random(self) -> float:
            nonlocal pauses
            pauses += 1
            return 0.0

        def getrandbits(self, k: int, /) -> int:
            return super().getrandbits(k)

    def naming(index: int) -> Says:
        def says(call: calls.LogCall) -> calls.LogReply:
            nonlocal asked
            asked += 1
            return calls.NotLeader(call.number, "AB"[index], str(places[index]))

        return says

    async with node_that(naming(1)) as one, node_that(naming(0)) as other:
        places += [one, other]
        async with LogClient(cluster_at(one, other), node_id="A", rng=Draws()) as client:
            waiting = asyncio.create_task(client.command(b"tea"))
            await until(lambda: asked == 6)
            waiting.cancel()
            assert pauses == 4  # the first time it goes where it is sent at once


@in_event_loop
async def test_a_redirect_to_an_invalid_address_is_skipped() -> None:
    def misled(call: calls.LogCall) -> calls.LogReply:
        return calls.NotLeader(call.number, "B", "nowhere")

    async with (
        node_that(misled) as one,
        node_that(done) as other,
        LogClient(cluster_at(one, other), node_id="A") as client,
    ):
        assert await client.command(b"tea", timeout=25) == b""


class FirstLateThenSoon(random.Random):
    """A pause before a request is repeated is long, one before a connection is opened is short."""

    def random(self) -> float:
        late, self.late = getattr(self, "late", 1.0), 0.0
        return late

    def getrandbits(self, k: int, /) -> int:
        return super().getrandbits(k)


@in_event_loop
async def test_a_request_is_never_sent_twice_on_one_connection() -> None:
    """The refusal of one copy would hide that the other one may be chosen."""
    copies = queries = 0

    def says(call: calls.LogCall) -> calls.LogReply | None:
        nonlocal copies, queries
        if is_command(call):
            copies += 1
            return calls.Overloaded(call.number) if copies == 1 else None
        if isinstance(call, calls.Ask):
            queries += 1
            if queries == 1:
                raise protocol.ConnectionClosedError("hangs up")
            skip_time(1)  # so the pause before the repetition is over
            return calls.Answered(call.number, Outcome(None, 0, Verdict.ANSWERED))
        return done(call)

    async with (
        node_that(says) as address,
        LogClient(cluster_at(address), rng=FirstLateThenSoon()) as client,
    ):
        waiting = asyncio.create_task(client.command(b"tea"))
        await until(lambda: copies == 1)
        await client.query(b"")
        await turns(5)
        await client.query(b"")
        waiting.cancel()
        assert copies == 2  # one on each connection


@in_event_loop
async def test_a_client_continues_after_all_known_members_are_replaced() -> None:
    async with node_that(done) as new, AsyncExitStack() as old:
        address = await old.enter_async_context(node_that(done, new))
        async with LogClient(cluster_at(address)) as client:
            await client.command(b"tea")
            await old.aclose()
            assert await client.command(b"tea", timeout=25) == b""


@in_event_loop
async def test_a_client_abandons_a_connected_but_unresponsive_node() -> None:
    """A host that hangs or loses power never closes its connections."""
    soon = Timing(interval=0.002, window=0.02, backoff=0.002)
    async with node_that(lambda call: None) as mute, node_that(done) as other:
        cluster = replace(cluster_at(mute, other), timing=soon)
        async with LogClient(cluster, node_id="A") as client:
            assert await client.command(b"tea", timeout=25) == b""
