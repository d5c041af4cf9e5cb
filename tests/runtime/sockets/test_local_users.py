"""Without a secret or TLS, a node admits only its own Unix user and root."""

import asyncio
import errno
import os
import socket
import sys
from contextlib import contextmanager

import pytest

from paxos import PaxosError
from paxos.log.entries import Member
from paxos.runtime import RefusedError, decide, serve_log
from paxos.runtime._bootstrap.protocol import SilentError, ask
from paxos.runtime._sockets import local_users
from paxos.runtime._sockets.local_users import why_refused, why_unidentifiable
from runtime.event_loop import on_real_sockets, until
from support.ledger import Ledger

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

OWNER, STRANGER = 4242, 4243
as_a_stranger = pytest.mark.usefixtures("another_users_nodes")

REFUSAL = r"only its own Unix user \(4242\) and root, but not user .*secret.*insecure = true"


@contextmanager
def as_user(user):
    own = os.geteuid()
    try:
        os.seteuid(user)
    except OSError:
        pytest.skip("needs root")
    try:
        yield
    finally:
        os.seteuid(own)


def listening(host):
    try:
        return socket.create_server((host, 0), family=family_of(host))
    except OSError:
        pytest.skip("needs IPv6")


def family_of(host):
    return socket.AF_INET6 if ":" in host else socket.AF_INET


@contextmanager
def connected(user, host="127.0.0.1", dialed=None):
    """Yield a socket of this user, and its other end."""
    dialed = dialed or host
    listening(dialed.replace("::ffff:127.0.0.1", "::1")).close()
    with as_user(user):
        client = socket.socket(family_of(dialed))
    with client, listening(host) as listener:
        assert not why_unidentifiable(listener)
        client.connect((dialed, listener.getsockname()[1]))
        with listener.accept()[0] as accepted:
            yield client, accepted


@pytest.mark.parametrize(
    "hosts", [["127.0.0.1"], ["127.0.0.2"], ["::1"], ["127.0.0.1", "::ffff:127.0.0.1"]], ids=str
)
@pytest.mark.parametrize(("user", "is_admitted"), [(OWNER, True), (0, True), (STRANGER, False)])
def test_only_the_owner_and_root_are_admitted(hosts, user, is_admitted):
    with connected(user, *hosts) as (_, accepted), as_user(OWNER):
        assert (not why_refused(accepted)) == is_admitted


def test_a_closed_socket_with_unread_data_does_not_pass_for_root():
    with connected(STRANGER) as (client, accepted):
        client.send(b"write")
        client.close()
        assert accepted.recv(5, socket.MSG_PEEK) == b"write"
        assert "an unknown user" in why_refused(accepted)


@pytest.fixture
def another_users_nodes(monkeypatch):
    """Make this process a stranger to its own nodes, even if it runs as root."""
    monkeypatch.setattr(os, "geteuid", lambda: OWNER)
    monkeypatch.setattr(local_users, "ROOT", OWNER)


async def add(log):
    async with log.serving("A"), log.client() as client:
        return await client.call(Ledger.add.call("tea"), timeout=10)


@as_a_stranger
@on_real_sockets
async def test_a_client_and_the_operator_learn_why(log_of_one, caplog):
    with pytest.raises(RefusedError, match=REFUSAL):
        await add(log_of_one)
    assert "A refuses a connection: without a secret" in caplog.text


@as_a_stranger
@on_real_sockets
async def test_a_peer_is_refused(log_of_three, caplog):
    async with log_of_three.serve("A") as first, log_of_three.serve("B"):
        await until(lambda: "A refuses" in caplog.text and "B refuses" in caplog.text)
        assert not first.leader


@as_a_stranger
@on_real_sockets
async def test_a_single_decision_is_protected_too(alone):
    async with alone.serve("A"):
        with pytest.raises(PaxosError, match=REFUSAL):
            await decide(alone.cluster, "A", b"tea")


@as_a_stranger
@on_real_sockets
async def test_a_bootstrapping_node_is_protected_too(log_of_three, tmp_path, caplog):
    cluster = log_of_three.cluster
    serving = serve_log(cluster, tmp_path / "new", Ledger, node_id="A")
    starting = asyncio.create_task(serving.__aenter__())
    caplog.set_level("INFO")
    await until(lambda: "does not answer" in caplog.text)
    with pytest.raises(SilentError, match=REFUSAL):
        await ask(cluster, Member("A", "", str(cluster.addresses["A"])), tls=None)
    starting.cancel()
    await asyncio.wait([starting])


@as_a_stranger
@on_real_sockets
async def test_an_insecure_node_admits_anyone(log_of_one):
    assert await add(log_of_one.with_cluster(insecure=True)) == 1


@as_a_stranger
@on_real_sockets
async def test_the_secret_admits_anyone(log_of_one, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", "0123" * 8)
    assert await add(log_of_one) == 1


@on_real_sockets
async def test_a_probe_of_the_port_is_not_logged(log_of_one, caplog):
    address = log_of_one.cluster.addresses["A"]
    async with log_of_one.serving("A"), log_of_one.client() as client:
        socket.create_connection((address.host, address.port)).close()
        await client.call(Ledger.add.call("tea"), timeout=10)
    assert "refuses" not in caplog.text


@as_a_stranger
@on_real_sockets
async def test_a_node_that_cannot_ask_the_kernel_says_so_and_serves(
    log_of_one, monkeypatch, caplog
):
    monkeypatch.setattr(socket, "AF_NETLINK", 255)  # fails as a sandbox makes it fail
    assert await add(log_of_one) == 1
    assert "every user of this host can read and write" in caplog.text


def test_a_lack_of_descriptors_does_not_turn_the_check_off(monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    with listening("127.0.0.1") as listener:
        monkeypatch.setattr(socket, "socket", fail)
        with pytest.raises(OSError, match="Too many"):
            why_unidentifiable(listener)
