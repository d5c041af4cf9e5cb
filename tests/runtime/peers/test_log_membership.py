"""Membership and address changes, over TCP and with real disks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from shutil import rmtree

import pytest

from paxos._engine.cluster.membership import MemberChanges
from paxos._engine.events import Outputs
from paxos._wire import rpc
from paxos._wire.handshakes import (
    LogClientHandshake,
    LogHandshake,
    LogPeerHandshake,
    SharedSettings,
)
from paxos._wire.peers import LevelReport
from paxos._wire.protocol import Refused
from paxos.heartbeat import Heartbeats, Timing
from paxos.log.entries import Configuration, Member
from paxos.log.events import ChangeMembers
from paxos.runtime import Address, LogServer, RefusedError, create_store, serve_log
from paxos.runtime._net import outbound
from paxos.runtime._net.outbound import Link
from paxos.runtime._server import log_server
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.protocol import HANDSHAKE_BYTES
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, SessionLimits
from paxos.state_machine._levels import NEWEST_LEVEL
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import (
    Ledger,
    LogLoopback,
    change_members,
    leader_of,
    log_loopback,
)
from runtime.loopback import free_addresses

TEA = Ledger.add.call("tea")


def members_of(server: LogServer) -> tuple[Member, ...]:
    return tuple(Member(*each) for each in server.status().members)


def moved(members: tuple[Member, ...], node_id: str, address: Address) -> tuple[Member, ...]:
    """These members, one of them somewhere else."""
    return tuple(
        replace(each, address=str(address)) if each.node_id == node_id else each for each in members
    )


def joining(made: LogLoopback, node_id: str) -> Member:
    """This node, which is about to join."""
    return Member(node_id, f"of {node_id}", str(made.cluster.addresses[node_id]))


def at_another_address(made: LogLoopback, node_id: str, address: Address) -> LogLoopback:
    """The cluster file of a node that has moved, in which the others are where they were."""
    return made.with_cluster(addresses=made.cluster.addresses | {node_id: address})


@asynccontextmanager
async def handshakes_at(address: Address) -> AsyncGenerator[asyncio.Queue[LogHandshake]]:
    """Who greets at this address, in the place of a node."""
    handshakes: asyncio.Queue[LogHandshake] = asyncio.Queue()

    async def hear(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            handshakes.put_nowait(
                wire.decode_handshake(await protocol.read_frame(reader, HANDSHAKE_BYTES))
            )
            await reader.read()
        finally:
            writer.close()

    async with await asyncio.start_server(hear, address.host, address.port):
        yield handshakes


@in_event_loop
async def test_a_member_that_restarts_at_a_new_address_is_found(log_of_three: LogLoopback) -> None:
    """It says itself where it is, so nobody has to be asked before."""
    with free_addresses(1) as (elsewhere,):
        c_moved = at_another_address(log_of_three, "C", elsewhere)
        async with log_of_three.serve("A"), c_moved.serve("C"), log_of_three.client("A") as client:
            assert await client.call(TEA) == 1  # B does not run, so C voted


@in_event_loop
async def test_a_change_of_address_is_chosen_like_any_other(log_of_three: LogLoopback) -> None:
    with free_addresses(1) as (elsewhere,):
        async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
            await client.change_members(moved(members_of(servers["A"]), "C", elsewhere))
            await until(
                lambda: all(str(elsewhere) in str(members_of(each)) for each in servers.values())
            )


@in_event_loop
async def test_an_address_that_earlier_versions_allowed_stops_no_node(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    impossible = Address("192.0.2.256", 7000)
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        wanted = moved(members_of(servers["A"]), "A", impossible)
        with pytest.raises(RefusedError, match=r"'192\.0\.2\.256:7000' is not"):
            await client.change_members(wanted)
        with monkeypatch.context() as earlier:
            earlier.setattr(log_server.LogServer, "_why_invalid", lambda *_: "")
            await client.change_members(wanted)
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        assert str(impossible) in str(members_of(servers["A"]))
        assert await client.call(TEA) == 1


@in_event_loop
async def test_idle_clients_are_notified_of_new_members(log_of_three: LogLoopback) -> None:
    handshake = protocol.encode(LogClientHandshake(log_of_three.cluster.name))
    with free_addresses(1) as (elsewhere,):
        async with (
            log_of_three.serving("ABC") as servers,
            log_of_three.client() as client,
            log_of_three.speaking("A", handshake) as speaker,
        ):
            await client.change_members(moved(members_of(servers["A"]), "C", elsewhere))
            while str(elsewhere) not in str((await speaker.hear()).members):
                pass  # news of an earlier change


@in_event_loop
async def test_a_node_uses_the_member_addresses_in_its_log(log_of_three: LogLoopback) -> None:
    """Its cluster file is an old one, and nobody else runs who could tell it."""
    with free_addresses(1) as (elsewhere,):
        async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
            await client.change_members(moved(members_of(servers["A"]), "C", elsewhere))
            await until(lambda: str(elsewhere) in str(members_of(servers["B"])))
        async with handshakes_at(elsewhere) as handshakes, log_of_three.serve("B"):
            handshake = await handshakes.get()
            assert isinstance(handshake, LogPeerHandshake)
            assert (handshake.node_id, handshake.recipient) == ("B", "C")


@in_event_loop
async def test_a_node_falls_back_to_the_cluster_file_if_its_log_is_behind(
    log_of_three: LogLoopback,
) -> None:
    """All have moved at once: nobody could have chosen that before."""
    with free_addresses(1) as (elsewhere,):
        b_knows = at_another_address(log_of_three, "C", elsewhere)
        async with handshakes_at(elsewhere) as handshakes, b_knows.serve("B"):
            handshake = await handshakes.get()
            assert isinstance(handshake, LogPeerHandshake)
            assert handshake.recipient == "C"


@in_event_loop
async def test_a_client_with_an_old_file_is_redirected_to_the_leader(
    log_of_three: LogLoopback,
) -> None:
    with free_addresses(1) as (elsewhere,):
        c_moved = at_another_address(log_of_three, "C", elsewhere)
        async with (
            log_of_three.serve("A") as a,
            log_of_three.serve("B") as b,
            c_moved.serve("C") as c,
        ):
            servers = {"A": a, "B": b, "C": c}
            await until(lambda: leader_of(servers) is not None)
            async with log_of_three.client("A") as client:
                await client.call(TEA)
                await client.transfer_leadership("C")
                await until(lambda: leader_of(servers) == "C")
                assert await client.call(TEA) == 2


@in_event_loop
async def test_a_newcomer_is_found_by_a_member_whose_file_does_not_name_it(
    log_with_d: LogLoopback,
) -> None:
    addresses = dict(log_with_d.cluster.addresses)
    del addresses["D"]
    old = log_with_d.with_cluster(addresses=addresses, joining=frozenset())
    log_with_d.create_stores("D")
    async with log_with_d.serve("D") as newcomer:
        async with old.serving("ABC") as servers, old.client() as client:
            await client.call(TEA)
            await until(lambda: newcomer.replica.applied_below >= 1)
            address = str(log_with_d.cluster.addresses["D"])
            joined = Member("D", newcomer.identity.incarnation, address)
            present = members_of(servers["A"])
            stay = [member for member in present if member.node_id != "B"]
            await change_members(client, [joined, *stay])
            await until(lambda: servers["C"].node.log.voters == ("A", "C", "D"))
        async with old.serve("C"), old.client("C") as client:
            assert await client.call(TEA, timeout=20) == 2  # of A, C and D, A does not run


@in_event_loop
async def test_a_newcomer_that_has_not_caught_up_is_refused(log_with_d: LogLoopback) -> None:
    address = log_with_d.cluster.addresses["D"]
    common = SharedSettings.of("Ledger", 64, DEFAULT_LIMITS)
    async with log_with_d.serving("ABC") as servers, log_with_d.client() as client:
        for _ in range(2):
            await client.call(TEA)
        leader = leader_of(servers)
        assert leader is not None
        known = ((leader, f"of {leader}"),)
        handshake = LogPeerHandshake(
            "shop", "D", "of D", str(address), leader, common, 1, members=known
        )
        announcement = wire.encode_part(LevelReport(NEWEST_LEVEL))
        async with (
            handshakes_at(address) as handshakes,
            log_with_d.speaking(leader, protocol.encode(handshake) + announcement),
        ):
            await handshakes.get()  # the leader has met it, and has not heard how far it is
            with pytest.raises(RefusedError, match="D has not caught up yet"):
                await client.change_members([*members_of(servers["A"]), joining(log_with_d, "D")])


@pytest.mark.long
@in_event_loop
async def test_a_new_member_that_has_stopped_is_refused(log_with_d: LogLoopback) -> None:
    """Once four are to decide, three must run. If it does not, none of the others may stop."""
    log_with_d.create_stores("D")
    async with log_with_d.serving("ABC") as servers, log_with_d.client() as client:
        await client.call(TEA)
        leader = servers[leader_of(servers) or ""]
        async with log_with_d.serve("D"):
            await until(lambda: leader.node.log.proposer.learners)
        await client.call(TEA)  # meanwhile the leader sees that the connection has ended
        wanted = [*members_of(leader), joining(log_with_d, "D")]
        with pytest.raises(RefusedError, match="start the new members first: D is not connected"):
            await client.change_members(wanted)
        async with log_with_d.serve("D"):
            while len(members_of(leader)) < len(wanted):
                with suppress(RefusedError):  # until it is connected
                    await client.change_members(wanted)


@pytest.mark.long
@in_event_loop
async def test_an_initial_member_without_its_disk_is_refused_by_nodes_that_never_met_it(
    log_of_three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    """A has missed what B and C acknowledged. With the empty B it would be a quorum."""
    async with log_of_three.serving("ABC") as servers:
        await until(lambda: all(each.incarnation for each in members_of(servers["A"])))
    async with log_of_three.serving("BC"), log_of_three.client() as client:
        await client.call(TEA)
    rmtree(log_of_three.data_dir("B"))
    create_store(
        log_of_three.cluster, "B", log_of_three.data_dir("B"), new_incarnation=lambda: "another"
    )
    async with log_of_three.serve("A"), log_of_three.serve("B"):
        await until(lambda: "B has lost its disk" in caplog.text)
        async with log_of_three.serve("C"), log_of_three.client("A") as client:
            assert await client.ask(Ledger.count.call("tea")) == 1


@in_event_loop
async def test_a_second_node_with_the_same_id_does_not_disconnect_the_first(
    log_of_three: LogLoopback,
) -> None:
    common = SharedSettings.of("Ledger", 64, DEFAULT_LIMITS)
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        assert leader is not None
        other = "A" if leader != "A" else "B"
        await until(lambda: servers[leader]._service.is_connected(other))
        handshake = LogPeerHandshake(
            "shop",
            other,
            "another",
            "127.0.0.1:1",
            leader,
            common,
            1,
            members=((leader, f"of {leader}"),),
        )
        async with log_of_three.speaking(leader, protocol.encode(handshake)) as second:
            assert "runs twice" in (await second.hear()).reason
        assert servers[leader]._service.is_connected(other)


PRESENT = Configuration.of([Member(name, f"of {name}", f"{name}:1") for name in "ABC"])
HEARTBEATS = Heartbeats.begin("A", PRESENT.quorums, Timing(), 0.0)


def asked(*asked: rpc.AskForMembers) -> tuple[MemberChanges, Outputs]:
    """Changes that wait, each asked for by the client of its number."""
    out = Outputs()
    changes = MemberChanges(out)
    changes.waiting.extend((call.number, call) for call in asked)
    return changes, out


def test_a_retried_change_is_applied_once() -> None:
    """Also if the newcomer has lost its connection meanwhile."""
    wanted = tuple((name, f"of {name}", f"{name}:1") for name in "ABCD")
    changes, out = asked(
        rpc.AskForMembers(1, wanted, force=True), rpc.AskForMembers(2, wanted, force=True)
    )
    changes.begin_next(PRESENT, "D", HEARTBEATS, 0.0)
    (proposed,) = out.orders
    assert isinstance(proposed, ChangeMembers)
    changes.answer(proposed.configuration, rpc.Done)
    changes.begin_next(proposed.configuration, "", HEARTBEATS, 0.0)
    assert out.replies == [(1, rpc.Done(1)), (2, rpc.Done(2))]
    assert out.orders == [proposed]


def test_a_change_without_quorums_keeps_the_previous_ones() -> None:
    now = tuple((name, f"of {name}", f"{name}:1") for name in "ABC")
    moved = (("A", "of A", "A:2"), *now[1:])
    changes, out = asked(
        rpc.AskForMembers(1, now, now, 1, 3, force=True),
        rpc.AskForMembers(2, moved, now, force=True),
    )
    changes.begin_next(PRESENT, "", HEARTBEATS, 0.0)
    (first,) = out.orders
    assert isinstance(first, ChangeMembers)
    changes.answer(first.configuration, rpc.Done)
    changes.begin_next(first.configuration, "", HEARTBEATS, 0.0)
    (_, second) = out.orders
    assert isinstance(second, ChangeMembers)
    assert (second.configuration.phase1, second.configuration.phase2) == (1, 3)


@pytest.mark.long
@in_event_loop
async def test_several_members_are_exchanged_at_once(tmp_path: Path) -> None:
    with log_loopback(tmp_path, "ABC", joining="DE") as made:
        made.create_stores("DE")
        async with made.serving("ABC") as servers, made.client() as client:
            await client.call(TEA)
            async with made.serve("D") as d, made.serve("E") as e:
                await until(lambda: min(each.replica.applied_below for each in (d, e)) >= 1)
                kept = next(m for m in members_of(servers["A"]) if m.node_id == leader_of(servers))
                new = [
                    Member(
                        each.identity.node_id,
                        each.identity.incarnation,
                        str(made.cluster.addresses[each.identity.node_id]),
                    )
                    for each in (d, e)
                ]
                await change_members(client, [kept, *new], expected=members_of(servers["A"]))
                gone = [each for name, each in servers.items() if name != kept.node_id]
                await asyncio.gather(*(each.removed() for each in gone))
                assert await client.call(TEA) == 2


@in_event_loop
async def test_a_change_based_on_an_outdated_member_list_is_refused(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        present = members_of(servers["A"])
        await client.change_members(present[:2], expected=present)
        with pytest.raises(RefusedError, match="the members were changed concurrently"):
            await client.change_members(present[1:], expected=present)


@in_event_loop
async def test_the_longest_member_list_is_readable_under_any_command_size_limit(
    log_of_three: LogLoopback,
) -> None:
    address = ".".join(["n" * 61] * 4) + ":65535"
    longest = [Member(f"{number:064}", "i" * 64, address) for number in range(64)]
    made = log_of_three.with_cluster(value_bytes=16)
    async with made.serving("ABC"), made.client() as client:
        with pytest.raises(RefusedError, match="the members were changed concurrently"):
            await client.change_members(longest, expected=longest)


@pytest.mark.long
@in_event_loop
async def test_one_of_two_concurrent_membership_changes_is_refused(
    log_of_three: LogLoopback,
) -> None:
    """Neither change is chosen yet when the other comes. Both would undo what one of them did."""
    async with (
        log_of_three.serving("ABC") as servers,
        log_of_three.client() as one,
        log_of_three.client() as other,
    ):
        await asyncio.gather(one.call(TEA), other.call(TEA))
        present = members_of(servers["A"])
        outcomes = await asyncio.gather(
            one.change_members(present[:2], expected=present),
            other.change_members(present[1:], expected=present),
            return_exceptions=True,
        )
        assert sorted(map(type, outcomes), key=str) == [type(None), RefusedError], outcomes


@in_event_loop
async def test_a_change_to_the_current_members_succeeds_immediately(
    log_of_three: LogLoopback,
) -> None:
    """Whoever heard no answer may ask once more."""
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        present = members_of(servers["A"])
        for _ in range(2):
            await client.change_members(present[:2], expected=present)


@in_event_loop
async def test_a_node_that_was_removed_while_it_was_away_is_notified(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serving("AB") as servers, log_of_three.client() as client:
        await client.change_members(members_of(servers["A"])[:2])
        for _ in range(3):
            await client.call(TEA)
        async with log_of_three.serve("C") as removed:
            await removed.removed()
            assert [each.node_id for each in members_of(removed)] == ["A", "B"]


@in_event_loop
async def test_links_to_a_removed_node_are_closed(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    given_up: list[str] = []

    class WatchedLink(Link):
        async def run(self) -> None:
            address = str(self.address)
            try:
                await super().run()
            finally:
                given_up.append(address)

    monkeypatch.setattr(outbound, "Link", WatchedLink)
    async with log_of_three.serving("AB") as servers, log_of_three.client() as client:
        await client.change_members(members_of(servers["A"])[:2])
        while len(given_up) < 2:
            await client.call(TEA)
        assert given_up == [str(log_of_three.cluster.addresses["C"])] * 2


@pytest.mark.parametrize(
    ("limits", "why"),
    [
        (SharedSettings.of("Ledger", 32, DEFAULT_LIMITS), "window 32 and 64"),
        (SharedSettings.of("Ledger", 64, SessionLimits(sessions=7)), "sessions 7 and 10000"),
        (SharedSettings.of("Orders", 64, DEFAULT_LIMITS), "machine Orders and Ledger"),
    ],
)
@in_event_loop
async def test_a_peer_with_other_limits_is_refused_with_the_difference(
    log_of_three: LogLoopback, limits: SharedSettings, why: str
) -> None:
    handshake = LogPeerHandshake("shop", "B", "of B", "127.0.0.1:1", "A", limits, 1)
    async with (
        log_of_three.serve("A"),
        log_of_three.speaking("A", protocol.encode(handshake)) as speaker,
    ):
        refused = await speaker.hear()
        assert isinstance(refused, Refused)
        assert refused.reason.startswith(f"the settings of B and A differ: {why}")


@in_event_loop
async def test_nodes_with_unequal_limits_never_decide_together(
    log_of_three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    other = serve_log(
        log_of_three.cluster, log_of_three.data_dir("B"), Ledger, sessions=SessionLimits(sessions=7)
    )
    async with log_of_three.serve("A") as a, other as b:
        await until(lambda: "A and B differ" in caplog.text)
        await until(lambda: "B and A differ" in caplog.text)
        assert [a.leads, b.leads] == [False, False]


@in_event_loop
async def test_a_node_whose_file_contradicts_the_log_is_warned(
    log_of_three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    with free_addresses(1) as (elsewhere,):
        async with at_another_address(log_of_three, "C", elsewhere).serve("C"):
            await until(lambda: "the address of C is" in caplog.text, timeout=60)
