"""Many requests at once, in virtual time and with the default election timeout."""

import asyncio

import pytest

from etcd_cluster import b64
from paxos.testing import _virtual_network as virtual_network
from paxos_etcd import replies
from paxos_etcd.commands import Put, Txn
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Store
from paxos_etcd.mvcc import KeySpace
from paxos_etcd.schema import messages
from virtual_cluster import run_with_cluster

EVERYTHING = {"key": b64("k"), "range_end": b64("l")}
MAX_STEP = 0.1
"""A third of the default election timeout, in seconds."""


async def fill(node, count, value=b"v"):
    for start in range(0, count, 500):
        puts = tuple(Put(b"k%06d" % number, value) for number in range(start, start + 500))
        await node.write(Txn(success=puts))
    await node.linearize()


def meter_records(monkeypatch):
    """Make each record that is read, encoded or freed take as long as on a slow machine."""
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(KeySpace, "get", loop.metered(KeySpace.get, 2e-6))
    monkeypatch.setattr(KeySpace, "_forget", loop.metered(KeySpace._forget, 10e-6))
    monkeypatch.setattr(replies, "key_value", loop.metered(replies.key_value, 20e-6))
    return loop


def elections(cluster):
    return [it.node.server.stats.leaders for it in cluster.nodes.values()]


def test_200_clients_that_list_2000_keys_at_once_keep_the_leader(monkeypatch):
    async def test(cluster):
        leader = cluster.leader
        await fill(leader.node, 2000)
        before = elections(cluster)
        loop = meter_records(monkeypatch)
        request = messages.RangeRequest(key=b"k", range_end=b"l")
        calls = [leader.grpc("/etcdserverpb.KV/Range", request) for _ in range(100)]
        posts = [leader.post("kv/range", **EVERYTHING) for _ in range(100)]
        await asyncio.gather(*(call.task for call in calls + posts))
        assert {len(call.messages(messages.RangeResponse)[0].kvs) for call in calls} == {2000}
        assert {post.body.count(b'"key"') for post in posts} == {2000}
        assert loop.longest_step < MAX_STEP
        assert elections(cluster) == before

    run_with_cluster(test)


def test_a_range_over_100_000_keys_and_its_compaction_keep_the_leader(monkeypatch):
    async def test(cluster):
        leader = cluster.leader
        await fill(leader.node, 100_000)
        await fill(leader.node, 20_000)
        before = elections(cluster)
        size = leader.node.store.size
        loop = meter_records(monkeypatch)
        found = await leader("kv/range", **EVERYTHING)
        assert len(found["kvs"]) == 100_000
        await leader("kv/compaction", revision=found["header"]["revision"], physical=True)
        assert leader.node.store.size < 0.84 * size
        assert loop.longest_step < MAX_STEP
        assert elections(cluster) == before

    run_with_cluster(test, Limits(keep_revisions=0))


async def keep_renewing(node, leases, ttl):
    """Grant leases, and renew them on one stream for three TTLs. Return the TTLs in the replies."""
    stream = node.grpc("/etcdserverpb.Lease/LeaseKeepAlive")
    for _ in range(9):
        for lease in leases:
            stream.send(messages.LeaseID(ID=lease))
        await asyncio.sleep(ttl / 3)
    stream.parts.put_nowait(b"")
    await stream.task
    return [(reply.ID, reply.TTL) for reply in stream.messages(messages.LeaseResponse)]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_1000_leases_on_one_stream_survive_with_the_nodes_50_ms_apart(role, monkeypatch):
    """One renewal at a time would take 100 or 200 ms each, so almost all leases would expire."""
    ttl = 3
    leases = range(1, 1001)

    async def test(cluster):
        monkeypatch.setattr(virtual_network, "LATENCY", 0.05)
        node = getattr(cluster, role)
        await asyncio.gather(*(node("lease/grant", ID=lease, TTL=ttl) for lease in leases))
        assert await keep_renewing(node, leases, ttl) == 9 * [(lease, ttl) for lease in leases]

    run_with_cluster(test)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_leases_survive_while_puts_through_the_same_node_overload_the_cluster(role, monkeypatch):
    ttl = 2
    leases = range(1, 101)

    async def flood(node):
        while True:
            await node("kv/put", key=b64("flood"))

    async def test(cluster):
        node = getattr(cluster, role)
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(Store, "_put", loop.metered(Store._put, 0.002))
        await asyncio.gather(*(node("lease/grant", ID=lease, TTL=ttl) for lease in leases))
        floods = [asyncio.create_task(flood(node)) for _ in range(2000)]
        renewed = await keep_renewing(node, leases, ttl)
        for task in floods:
            task.cancel()
        assert renewed == 9 * [(lease, ttl) for lease in leases]

    run_with_cluster(test)
