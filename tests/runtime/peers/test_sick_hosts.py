"""A host that is out of resources, or a link that is silent, does not stop a healthy quorum."""

import asyncio
import errno
import os
import socket
from contextlib import suppress
from itertools import product

import pytest

from paxos.errors import PaxosError
from paxos.log.entries import Limits
from paxos.runtime._process import resources as _resources
from paxos.testing import AsyncLocalCluster
from paxos.testing import _virtual_network as virtual_network
from paxos.testing._virtual_network import Host, NetworkInterface, current_host, on
from runtime.event_loop import in_event_loop, on_real_sockets, skip_time, until
from runtime.log_loopback import Ledger, leader_of
from variants import first_quick


def fail_on(hosts, monkeypatch, owner, name, number=errno.EMFILE):
    real = getattr(owner, name)

    def call(*arguments, **options):
        if current_host().name in hosts:
            raise OSError(number, os.strerror(number))
        return real(*arguments, **options)

    monkeypatch.setattr(owner, name, call)


@pytest.fixture
def sick(monkeypatch):
    """The hosts that cannot open a file."""
    hosts = set()
    fail_on(hosts, monkeypatch, os, "open")
    return hosts


async def roles(cluster):
    """Return the leader, and then its followers."""
    await cluster.counter("writes").add()
    await asyncio.sleep(0.5)
    leader = await cluster.leader()
    return [leader, *sorted(set(cluster.nodes) - {leader})]


def elections(cluster):
    return max(cluster.program(node).server.stats.leaders for node in cluster.running)


async def write_within(cluster, seconds):
    async with asyncio.timeout(seconds), cluster.connect("new") as client:
        await client.counter("writes").add()


@pytest.mark.parametrize(
    "are_sick", first_quick([*product([True, False], [False, True], [False, True])]), ids=str
)
@in_event_loop
async def test_a_leader_changes_only_if_a_member_is_healthier(sick, are_sick):
    async with AsyncLocalCluster() as cluster:
        nodes = await roles(cluster)
        before = elections(cluster)
        sick.update(node for node, is_sick in zip(nodes, are_sick, strict=True) if is_sick)
        await asyncio.sleep(5)
        assert all(are_sick) or await cluster.leader() not in sick
        for _ in range(5):
            await write_within(cluster, 1)
            await asyncio.sleep(1)
        assert elections(cluster) - before == (are_sick[0] and not all(are_sick))


@pytest.mark.long
@in_event_loop
async def test_a_single_failure_causes_no_election(sick):
    async with AsyncLocalCluster() as cluster:
        leader, *_ = await roles(cluster)
        sick.add(leader)
        await asyncio.sleep(0.95 * _resources.CHECK_INTERVAL)
        sick.clear()
        await asyncio.sleep(5)
        assert await cluster.leader() == leader


@pytest.mark.long
@in_event_loop
async def test_elections_become_rare_if_leading_makes_a_host_sick(sick):
    async with AsyncLocalCluster(nodes="AB") as cluster:
        counts = []
        for _ in range(120):
            sick.clear()
            sick.add(await cluster.leader())
            await asyncio.sleep(1)
            counts.append(elections(cluster))
        assert 1 <= counts[-1] - counts[-40] <= 2


@pytest.mark.long
@pytest.mark.parametrize("number", [errno.EMFILE, errno.EPERM])
@on_real_sockets
async def test_a_leader_that_cannot_accept_hands_over(log_of_three, monkeypatch, number):
    async with log_of_three.serving("ABC") as servers:
        port = log_of_three.cluster.addresses[leader_of(servers)].port

        def accept(listener, real=socket.socket.accept):
            if listener.getsockname()[1] == port:
                raise OSError(number, os.strerror(number))
            return real(listener)

        monkeypatch.setattr(socket.socket, "accept", accept)
        async with log_of_three.client() as client:
            assert await client.call(Ledger.add.call("tea"), timeout=8) == 1


@pytest.mark.parametrize("number", first_quick([*_resources.REMEDIES, errno.ECONNREFUSED]))
@in_event_loop
async def test_a_leader_that_cannot_dial_hands_over_if_its_host_is_at_fault(monkeypatch, number):
    async with AsyncLocalCluster() as cluster:
        leader, follower, _ = await roles(cluster)
        fail_on({leader}, monkeypatch, NetworkInterface, "connect", number)
        await cluster.stop(follower)
        await cluster.start(follower)
        await asyncio.sleep(5)
        assert (await cluster.leader() == leader) == (number == errno.ECONNREFUSED)


@pytest.mark.long
@in_event_loop
async def test_a_leader_that_cannot_read_for_the_follower_that_it_needs_resigns(
    monkeypatch, caplog
):
    caplog.set_level("INFO")
    async with AsyncLocalCluster() as cluster:
        leader, lagging, current = await roles(cluster)
        await cluster.stop(lagging)
        for _ in range(Limits().reach + 1):  # too far behind to vote
            await cluster.counter("writes").add()
        readers = cluster.program(leader).server._store._log._readers
        while readers:
            readers.popitem()[1].close()
        fail_on({leader}, monkeypatch, cluster._disks[leader], "open_file")
        await cluster.start(lagging)
        await asyncio.sleep(0.2)
        # The member that has the entries still follows, but its votes no longer arrive.
        fail_on({current}, monkeypatch, NetworkInterface, "connect", errno.ECONNREFUSED)
        cluster.program(current).server.world.peers._links[leader].try_next_address()
        await write_within(cluster, 10)
        assert f"{leader}: stopped leading" in caplog.text
    assert 0 < caplog.text.count("failed a background job") < 20


def block_new_connections(monkeypatch, how, is_blocked):
    """Disturb each new connection for whose source and destination `is_blocked` is true."""

    async def reach(network, source, port, real=virtual_network.VirtualNetwork.reach):
        listener = await real(network, source, port)
        if not is_blocked(source.name, listener.host.name):
            return listener
        if how == "refused":
            raise ConnectionRefusedError
        if how == "no handshake":
            return virtual_network.Listener(network, port, asyncio.Protocol)
        await asyncio.sleep({"slow": 2, "dropped": 1000}[how])
        return listener

    monkeypatch.setattr(virtual_network.VirtualNetwork, "reach", reach)


@pytest.mark.parametrize("how", first_quick(["refused", "slow", "dropped", "no handshake"]))
@pytest.mark.parametrize("role", first_quick(["leader", "follower"]))
@in_event_loop
async def test_a_new_client_writes_although_one_node_gets_no_connections(monkeypatch, how, role):
    async with AsyncLocalCluster() as cluster:
        leader, follower, _ = await roles(cluster)
        before = elections(cluster)
        blocked = leader if role == "leader" else follower
        block_new_connections(monkeypatch, how, lambda _, node: node == blocked)
        await write_within(cluster, 10)
        assert elections(cluster) - before == (role == "leader" and how != "slow")


@pytest.mark.long
@in_event_loop
async def test_a_leader_that_is_blocked_in_both_directions_is_replaced(monkeypatch):
    async with AsyncLocalCluster() as cluster:
        leader, *_ = await roles(cluster)
        block_new_connections(monkeypatch, "dropped", lambda *ends: leader in ends)
        await write_within(cluster, 10)
        assert await cluster.leader() != leader


@pytest.mark.long
@pytest.mark.parametrize("cause", ["no node can dial", "a client is pinned"])
@in_event_loop
async def test_other_redirects_cause_no_election(monkeypatch, cause):
    async with AsyncLocalCluster() as cluster:
        leader, follower, _ = await roles(cluster)
        before = elections(cluster)
        server = cluster.program(follower).server
        if cause != "a client is pinned":
            block_new_connections(monkeypatch, "refused", lambda source, _: source in cluster.nodes)
        for _ in range(5):
            server._redirected(leader)
            if cause == "no node can dial":
                await write_within(cluster, 1)
            await asyncio.sleep(2)
        assert elections(cluster) == before


@pytest.mark.long
@pytest.mark.parametrize("blocked", ["the leader", "all"])
@in_event_loop
async def test_a_node_takes_over_for_its_own_client_only_if_it_is_healthier(monkeypatch, blocked):
    async with AsyncLocalCluster() as cluster:
        leader, *followers = await roles(cluster)
        before = elections(cluster)
        nodes = cluster.nodes if blocked == "all" else [leader]
        block_new_connections(monkeypatch, "refused", lambda _, node: node in nodes)
        ends_at = cluster.now + 12

        async def keep_writing(node):
            while cluster.now < ends_at:
                with suppress(PaxosError):
                    await cluster.program(node).counter("writes").add()
                await asyncio.sleep(1)

        await asyncio.gather(*map(keep_writing, followers))
        assert elections(cluster) - before == (blocked == "the leader")


def peer_pipes(cluster):
    pipes = cluster._network.pipes
    return {it for it in pipes if isinstance(it.get_protocol(), asyncio.StreamReaderProtocol)}


def forget(pipe):
    """Lose all that is sent to this end, including the end of the connection."""
    pipe.receive = lambda _: None
    pipe.other._close_other_side = lambda: None


def links_of(cluster, node):
    return cluster.program(node).server.world.peers.connected


@pytest.mark.long
@pytest.mark.parametrize("lost", ["messages", "acknowledgments", "both"])
@in_event_loop
async def test_forgotten_connections_are_replaced(lost):
    async with AsyncLocalCluster() as cluster:
        await roles(cluster)
        forgotten = peer_pipes(cluster)
        for pipe in forgotten:
            if lost != "messages":
                forget(pipe)
            if lost != "acknowledgments":
                forget(pipe.other)
        await write_within(cluster, 9)
        await until(lambda: len(peer_pipes(cluster) - forgotten) == 6, timeout=7)


@pytest.mark.long
@pytest.mark.parametrize("has_ever_answered", [False, True])
@in_event_loop
async def test_a_link_is_down_while_a_proxy_accepts_for_a_missing_peer(has_ever_answered):
    async with AsyncLocalCluster() as cluster:
        await roles(cluster)
        await cluster.stop("C")
        with on(Host("proxy")):
            proxy = virtual_network.Listener(cluster._network, 3, asyncio.Protocol)
        async with proxy:
            await proxy.start_serving()
            if not has_ever_answered:
                await cluster.stop("A")
                await cluster.start("A")
            await asyncio.sleep(7)
            for _ in range(15):
                assert links_of(cluster, "A") == {"B": True, "C": False}
                await asyncio.sleep(1)
        await cluster.start("C")
        await until(lambda: links_of(cluster, "A")["C"], timeout=7)


@pytest.mark.long
@pytest.mark.parametrize("cause", ["long round trips", "a pause"])
@in_event_loop
async def test_a_working_link_is_left_alone(cause, monkeypatch):
    async with AsyncLocalCluster() as cluster:
        await roles(cluster)
        pipes = peer_pipes(cluster)
        if cause == "long round trips":
            monkeypatch.setattr(virtual_network, "LATENCY", 1.5)
        if cause == "a pause":
            queue = cluster.program("A").server.world.peers._links["B"].queue
            await until(lambda: queue._probes)
            skip_time(60)
        await asyncio.sleep(15)
        assert peer_pipes(cluster) == pipes
