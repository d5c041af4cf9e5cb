"""Nodes enforce the role of a token, and there is no way around it."""

from __future__ import annotations

import asyncio
import logging
import ssl
from dataclasses import replace
from itertools import permutations
from typing import get_args

import pytest
import uvloop

from paxos._wire import rpc
from paxos._wire.grants import Grant, Role
from paxos._wire.handshakes import (
    LogClientHandshake,
    LogGuestHandshake,
    LogHandshake,
    LogPeerHandshake,
    LogRelayHandshake,
)
from paxos._wire.protocol import Refused
from paxos.cli._client.commands import change_members
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError
from paxos.log import Member
from paxos.objects import connect
from paxos.runtime import (
    TLS,
    AccessDeniedError,
    LogClient,
    LogServer,
    UnreachableError,
    serve_log,
)
from paxos.runtime._sockets import protocol
from paxos.state_machine._calls.sessions import ActivateVersion, ClientRequest, encode_request
from paxos.state_machine._fenced_calls import fence_call
from paxos.state_machine._operator import calls
from paxos.state_machine._types.versions import version_of
from runtime.access_kit import Issued, Secured, accepts_tokens, has_revoked, make_leader
from runtime.event_loop import connection, on_real_sockets, until
from runtime.log_loopback import Ledger, LogLoopback, Speaker

pytestmark = pytest.mark.long

PATIENT = 120.0
TEA = Ledger.add.call("tea")
COUNT = Ledger.count.call("tea")
WRITE = encode_request(ClientRequest(None, 0, 0, TEA.payload))
CORRECT = calls.encode_call(calls.DELETE, calls.Edit(["stock", "tea"]))
CORRECTIONS = [
    encode_request(ClientRequest(None, 0, 0, command))
    for command in (CORRECT, fence_call([], CORRECT))
]
LOOK = calls.encode_call(calls.READ, calls.ReadPage([]))
OUTDATED = (("Z", "", "127.0.0.1:1"),)
"""Members that the cluster never had, so that a permitted change is declined."""

DIRECT = LogClientHandshake("shop")
RELAYED = LogGuestHandshake("shop")

READERS = {"reader", "writer", "admin"}
WRITERS = {"writer", "admin"}
ADMINS = {"admin"}

REQUESTS: list[tuple[rpc.LogCall, set[str], type]] = [
    # The request, who may send it, and the leader's reply if they do.
    (rpc.Ask(1, COUNT.payload, stale=False), READERS, rpc.Answered),
    (rpc.Ask(1, COUNT.payload, stale=True), READERS, rpc.Answered),
    (rpc.AskLogStatus(1), READERS, rpc.LogStatus),
    (rpc.Poll(1, COUNT.payload, known=b""), READERS, rpc.Answered),
    (rpc.AskAppliedBelow(1), READERS, rpc.AppliedBelow),
    (rpc.Identify(1), READERS, rpc.Identified),
    (rpc.AskForMetrics(1), READERS, rpc.MetricsReport),
    (rpc.Recall(1, 0), READERS, rpc.Recalled),
    (rpc.Echo(1, b""), READERS, rpc.Echoed),
    (rpc.AskForFindings(1), READERS, rpc.FindingsReport),
    (rpc.AskForTrust(1, 0), READERS, rpc.TrustReport),
    (rpc.Introduce(1, "web", 1), READERS, rpc.Done),
    (rpc.Submit(1, WRITE), WRITERS, rpc.Answered),
    (rpc.Submit(1, WRITE, PATIENT, is_urgent=True), WRITERS, rpc.Answered),
    (rpc.Submit(1, encode_request(ActivateVersion(2, 0))), WRITERS, rpc.Declined),
    (rpc.AskToActivate(1, version_of(3, 1)), READERS, rpc.Declined),
    (rpc.AskToActivate(1, 1), WRITERS, rpc.Answered),
    (rpc.Ask(1, LOOK, stale=True), ADMINS, rpc.Answered),
    *((rpc.Submit(1, request), ADMINS, rpc.Answered) for request in CORRECTIONS),
    (rpc.AskToAcknowledge(1), ADMINS, rpc.Answered),
    (rpc.AskToCompare(1), WRITERS, rpc.Done),
    (rpc.AskToActivate(1, 2), ADMINS, rpc.Declined),
    (rpc.AskToActivate(1, version_of(3, 2)), ADMINS, rpc.Declined),
    (rpc.AskForMembers(1, OUTDATED, OUTDATED), ADMINS, rpc.Declined),
    (rpc.AskForMembers(1, OUTDATED, OUTDATED, force=True), ADMINS, rpc.Declined),
    (rpc.AskForTransfer(1, "Z"), ADMINS, rpc.Declined),
    (rpc.AskForHistory(1, 0, 0), ADMINS, rpc.HistoryPart),
    (rpc.AskForSnapshot(1, 7, 0, 0), ADMINS, rpc.SnapshotPart),
]

ROUTES = {"leader": ("A", DIRECT), "follower": ("B", DIRECT), "relay": ("B", RELAYED)}


@pytest.fixture
def secured(log_of_three: LogLoopback) -> Secured:
    return Secured(log_of_three)


async def until_tokens_work(servers: dict[str, LogServer]) -> None:
    await until(lambda: all(map(accepts_tokens, servers.values())))


def are_connected(servers: dict[str, LogServer]) -> bool:
    pairs = permutations(servers, 2)
    return all(servers[one]._service.is_connected(other) for one, other in pairs)


async def reply_to(
    secured: Secured, servers: dict[str, LogServer], token: Issued, route: str, call: rpc.LogCall
) -> rpc.LogReply:
    """Send a request while A is the leader. Repeat it if a busy host has interfered."""
    node_id, handshake = ROUTES[route]
    while True:
        await until(lambda: are_connected(servers))  # an activation needs all members
        await make_leader(servers, "A")
        elections = [server.stats.leaders for server in servers.values()]
        try:
            async with secured.speaking(token, node_id, handshake, call) as speaker:
                reply = await speaker.hear()
                while not reply.number:  # an announcement of the members
                    reply = await speaker.hear()
        except OSError, asyncio.IncompleteReadError:  # this connection or the relay's timed out
            continue
        is_transient = isinstance(reply, rpc.Unclear | rpc.Overloaded)
        if isinstance(reply, rpc.NotLeader):
            is_transient = (node_id, reply.node_id) != ("B", "A")
        is_stable = all(server.leader == "A" for server in servers.values())
        is_stable &= are_connected(servers)
        is_stable &= elections == [server.stats.leaders for server in servers.values()]
        if is_stable and not is_transient:
            return reply


def test_every_request_type_has_a_row() -> None:
    assert {type(call) for call, _, _ in REQUESTS} == set(get_args(rpc.LogCall))


@pytest.mark.parametrize("route", ROUTES)
@on_real_sockets
async def test_every_role_has_the_expected_rights_for_every_request(
    secured: Secured, route: str
) -> None:
    tokens = {role.value: secured.token(role.value) for role in Role}
    async with secured.closed.serving("ABC") as servers:
        await until_tokens_work(servers)
        for call, allowed, served in REQUESTS:
            needed = next(role.value for role in Role if role.value in allowed)
            for role, token in tokens.items():
                reply = await reply_to(secured, servers, token, route, call)
                if role not in allowed:
                    assert isinstance(reply, rpc.Denied), (call, role, reply)
                    assert f"needs the {needed} role" in reply.reason
                    assert f"{token.id} has the {role} role" in reply.reason
                elif route == "follower":
                    assert type(reply) in {served, rpc.NotLeader}, (call, role, reply)
                else:
                    assert type(reply) is served, (call, role, reply)


@on_real_sockets
async def test_a_denied_write_has_no_effect_and_the_client_keeps_working(secured: Secured) -> None:
    async with secured.closed.serving("ABC"), secured.client(secured.token("reader")) as client:
        with pytest.raises(AccessDeniedError, match="writing needs the writer role"):
            await client.call(TEA, timeout=PATIENT)
        assert await client.ask(COUNT, timeout=PATIENT) == 0


@on_real_sockets
async def test_a_certificate_keeps_all_rights(secured: Secured) -> None:
    async with secured.closed.serving("ABC"), secured.tls_only.client() as client:
        assert await client.call(TEA, timeout=PATIENT) == 1
        assert (await client.snapshot_part(1, 0, 0, timeout=PATIENT)).machine == "Ledger"


async def refusal_of(speaker: Speaker) -> str:
    reply = await speaker.hear()
    assert isinstance(reply, Refused)
    return reply.reason


@pytest.mark.parametrize("check_names", [True, False])
@on_real_sockets
async def test_a_token_never_acts_as_a_node(secured: Secured, check_names: bool) -> None:
    cluster = secured.closed.cluster
    tls = cluster.load_tls("A")
    assert tls is not None
    tls = replace(tls, check_names=check_names)
    token = secured.token("admin")
    async with serve_log(cluster, secured.open.data_dir("A"), Ledger, tls=tls) as server:
        handshakes: list[LogHandshake] = [
            LogPeerHandshake(
                "shop", name, "of B", "127.0.0.1:1", "A", server._peer_gate.settings, 1
            )
            for name in ("B", token.id)
        ]
        handshakes.append(LogRelayHandshake("shop", Grant("other-00000000", Role.ADMIN)))
        for handshake in handshakes:
            async with secured.speaking(token, "A", handshake) as speaker:
                assert await refusal_of(speaker) == f"the token {token.id} cannot act as a node"


@pytest.mark.parametrize("verify_mode", [ssl.CERT_NONE, ssl.CERT_OPTIONAL])
@on_real_sockets
async def test_tls_without_a_client_certificate_has_no_rights(
    log_of_one: LogLoopback, verify_mode: ssl.VerifyMode
) -> None:
    secured = Secured(log_of_one)
    cluster = secured.closed.cluster
    files = cluster.tls.named("A")
    listening = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    listening.load_cert_chain(files.certificate, files.key)
    listening.verify_mode = verify_mode
    anonymous = ssl.create_default_context(cafile=files.authority)
    address = cluster.addresses["A"]
    async with (
        serve_log(cluster, secured.open.data_dir("A"), Ledger, tls=TLS(listening, anonymous)),
        connection(address.host, address.port, ssl=anonymous) as (reader, writer),
    ):
        writer.write(protocol.encode(DIRECT) + protocol.encode(rpc.AskLogStatus(1)))
        assert "without a client certificate" in await refusal_of(Speaker(reader, writer))


@on_real_sockets
async def test_a_denied_addition_of_a_member_is_not_retried(log_with_d: LogLoopback) -> None:
    secured = Secured(log_with_d)
    log_with_d.create_stores("D")
    settings = secured.settings(secured.token("writer"))
    async with secured.closed.serving("ABCD") as servers:
        await until_tokens_work(servers)
        while True:
            try:
                await change_members(settings, 100 * PATIENT, add=["D"], remove=[])
            except FaultError:  # on a busy host, a node's reply may be late
                continue
            except AccessDeniedError as error:
                reason = str(error)
                break
    assert "needs the admin role" in reason


@on_real_sockets
async def test_a_node_does_not_report_a_member_that_is_down_as_open(secured: Secured) -> None:
    async with secured.closed.serve("A") as server:
        assert server._access.status().waits_for == ()


@on_real_sockets
async def test_tokens_wait_until_all_members_enforce_roles(secured: Secured) -> None:
    token = secured.token("writer")
    async with secured.closed.serving("AB") as servers:
        async with secured.tls_only.serve("C"):
            await until(lambda: servers["A"]._service.is_connected("C"))
            await until(lambda: servers["A"]._access.status().waits_for == ("C",))
            async with secured.speaking(token, "A", DIRECT) as speaker:
                assert "once all members enforce roles: run C with" in await refusal_of(speaker)
        async with secured.closed.serve("C"), secured.client(token) as client:
            assert await client.call(TEA, timeout=PATIENT) == 1


@on_real_sockets
async def test_removing_a_member_that_enforces_no_roles_lets_tokens_in(secured: Secured) -> None:
    addresses = secured.open.cluster.addresses
    async with secured.closed.serving("AB") as servers, secured.tls_only.serve("C"):
        await until(lambda: all(it._service.is_connected("C") for it in servers.values()))
        async with secured.tls_only.client() as admin:
            status = await admin.status(timeout=PATIENT)
            kept = [Member(name, disk, str(addresses[name])) for name, disk, _ in status.members]
            await admin.change_members(kept[:2], force=True, timeout=PATIENT)
        async with secured.client(secured.token("writer")) as client:
            assert await client.call(TEA, timeout=PATIENT) == 1


@on_real_sockets
async def test_a_member_that_is_down_does_not_lock_out_tokens(secured: Secured) -> None:
    async with secured.closed.serving("AB"), secured.client(secured.token("writer")) as client:
        assert await client.call(TEA, timeout=PATIENT) == 1


@on_real_sockets
async def test_a_node_without_access_control_rejects_a_token(log_of_one: LogLoopback) -> None:
    secured = Secured(log_of_one)
    async with secured.tls_only.serving("A"), secured.client(secured.token("reader")) as client:
        with pytest.raises(UnreachableError):
            await client.ask(COUNT, timeout=0.5)


@on_real_sockets
async def test_a_node_that_trusts_the_tokens_ca_by_mistake_rejects_them(
    log_of_one: LogLoopback,
) -> None:
    secured = Secured(log_of_one)
    token = secured.token("reader")
    with (log_of_one.root / "certificates" / "authority.pem").open("a") as bundle:
        bundle.write(secured.access.authority.read_text())
    async with secured.tls_only.serving("A"), secured.speaking(token, "A", DIRECT) as speaker:
        assert "accepts no tokens" in await refusal_of(speaker)


@on_real_sockets
async def test_a_node_that_enforces_no_roles_cannot_be_added(log_with_d: LogLoopback) -> None:
    secured = Secured(log_with_d)
    log_with_d.create_stores("D")
    async with secured.closed.serving("ABC") as servers, secured.tls_only.serve("D"):
        await until(lambda: all(it._service.is_connected("D") for it in servers.values()))
        members = tuple((name, "", str(it)) for name, it in log_with_d.cluster.addresses.items())
        await until_tokens_work(servers)
        force = rpc.AskForMembers(1, members, force=True)
        reply = await reply_to(secured, servers, secured.token("admin"), "leader", force)
        assert reply == rpc.Declined(1, "D enforces no roles: add [access] to its cluster.toml")


@pytest.mark.parametrize("knows", ["A", "B"])
@on_real_sockets
async def test_either_node_can_revoke_a_relayed_client(secured: Secured, knows: str) -> None:
    token = secured.token("reader")
    async with secured.closed.serving("ABC") as servers:
        await until_tokens_work(servers)
        servers[knows]._access.policy.revoke([token.id])  # only it has the new list so far
        reply = await reply_to(secured, servers, token, "relay", rpc.AskLogStatus(1))
        assert isinstance(reply, rpc.Denied)
        assert "was revoked" in reply.reason


@on_real_sockets
async def test_revocation_ends_a_watch(log_of_one: LogLoopback) -> None:
    secured = Secured(log_of_one)
    token = secured.token("reader")
    async with secured.closed.serving("A"), secured.client(token) as client:
        watch = client.watch(COUNT)
        assert await anext(watch) == 0
        secured.revoke(token)
        with pytest.raises(AccessDeniedError, match=f"{token.id} was revoked"):
            await anext(watch)


@pytest.mark.parametrize("damage", ["", "not an ID\n", None])
@on_real_sockets
async def test_a_damaged_list_restores_no_token(
    log_of_one: LogLoopback, damage: str | None
) -> None:
    secured = Secured(log_of_one)
    token = secured.token("reader")
    secured.revoke(token)
    async with secured.closed.serving("A") as servers, secured.client(token) as client:
        if damage is None:
            secured.access.revoked.unlink()
        else:
            secured.access.revoked.write_text(damage)
        servers["A"]._access.stop()
        servers["A"]._access._reload()
        assert has_revoked(servers["A"], 1)
        with pytest.raises(AccessDeniedError):
            await client.ask(COUNT, timeout=PATIENT)


@on_real_sockets
async def test_a_node_with_access_control_refuses_plaintext(log_of_one: LogLoopback) -> None:
    secured = Secured(log_of_one)
    async with secured.closed.serving("A") as servers, secured.open.client() as client:
        with pytest.raises(UnreachableError):
            await client.call(TEA, timeout=0.5)
        assert servers["A"].replica.sessions == 0


@on_real_sockets
async def test_a_token_never_falls_back_to_plaintext(log_of_one: LogLoopback) -> None:
    secured = Secured(log_of_one)
    settings = replace(
        secured.both.cluster, token_context=secured.settings(secured.token("admin")).token_context
    )
    async with secured.open.serving("A"), LogClient(settings) as client:
        with pytest.raises(UnreachableError):
            await client.call(TEA, timeout=0.5)


@pytest.mark.parametrize(
    ("has_tls", "advice"), [(False, "unset $PAXOS_TOKEN"), (True, "may be for another cluster")]
)
@on_real_sockets
async def test_the_error_for_a_token_of_another_cluster_names_the_token(
    log_of_one: LogLoopback, has_tls: bool, advice: str
) -> None:
    secured = Secured(log_of_one)
    elsewhere = log_of_one.root / "elsewhere"
    elsewhere.mkdir()
    foreign = Secured(replace(log_of_one, root=elsewhere)).token("admin")
    log = secured.closed if has_tls else secured.open
    async with log.serving("A"), secured.client(foreign) as client:
        with pytest.raises(UnreachableError) as raised:
            await client.status(timeout=0.2)
    assert advice in str(raised.value)


@on_real_sockets
async def test_a_mirror_names_a_token_of_another_cluster_before_any_call_times_out(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    secured = Secured(log_of_one)
    elsewhere = log_of_one.root / "elsewhere"
    elsewhere.mkdir()
    foreign = Secured(replace(log_of_one, root=elsewhere)).token("admin")
    async with secured.closed.serving("A"), connect(secured.settings(foreign)) as objects:
        mirror = await objects.dict[str, bool]("flags").mirror(wait=2)
        with pytest.raises(UnreachableError, match="may be for another cluster"):
            len(mirror)
    assert "mirror is not loaded yet, retrying: this client's token" in caplog.text


@on_real_sockets
async def test_no_log_contains_a_token(
    log_of_one: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    secured = Secured(log_of_one)
    token = secured.token("reader")
    async with secured.closed.serving("A"), secured.client(token) as client:
        with pytest.raises(AccessDeniedError) as raised:
            await client.call(TEA, timeout=PATIENT)
        shown = f"{caplog.text} {raised.value!r} {vars(client)}"
    assert token.id in caplog.text
    assert not any(token.secret[at : at + 16] in shown for at in range(len(token.secret) - 16))


def test_uvloop_serves_tokens_and_plaintext_on_one_port(log_of_one: LogLoopback) -> None:
    secured = Secured(log_of_one)
    token = secured.token("reader")

    async def call() -> None:
        async with secured.both.serve("A") as server, secured.open.client() as plain:
            assert await plain.call(TEA, timeout=PATIENT) == 1
            async with secured.client(token) as reader:
                with pytest.raises(AccessDeniedError):
                    await reader.call(TEA, timeout=PATIENT)
            assert server._access.status().plaintext_connections >= 1

    uvloop.run(call())


@on_real_sockets
async def test_a_member_with_an_invalid_address_does_not_lock_out_tokens(secured):
    async with secured.closed.serve("B") as peer:
        handshake = peer._peer_gate.handshake_to("A", "127.0.0.1:port")
    async with secured.closed.serve("A") as server:
        with pytest.raises(MalformedError, match="port"):
            server._log_peers.admit(handshake)
        assert server._access.status().waits_for == ()
