"""Locks and imports that are interrupted, in virtual time."""

import asyncio
import json

import pytest

from etcd_cluster import b64
from paxos_etcd import errors
from paxos_etcd.schema import messages
from virtual_cluster import run_with_cluster

NAME = b64("lock")
IMPORT = {"ID": 1, "revision": 5}
RECORD = {"key": b64("key"), "create_revision": 2, "mod_revision": 2, "version": 1, "lease": 7}


async def hold_lock(node):
    """Grant the leases 1 to 3, and take the lock with the first."""
    for lease in 1, 2, 3:
        await node("lease/grant", ID=lease, TTL=900)
    return (await node("lock/lock", name=NAME, lease=1))["key"]


async def start_waiting(node, lease):
    waiter = node.post("lock/lock", name=NAME, lease=lease)
    await asyncio.sleep(1)
    assert not waiter.task.done()
    return waiter


@pytest.mark.parametrize("outage", [0, 1, 10])
def test_a_waiter_that_leaves_a_node_without_a_quorum_does_not_block_the_lock(outage):
    async def test(cluster):
        leader = cluster.leader
        follower = cluster.follower
        key = await hold_lock(leader)
        leaving = await start_waiting(follower, 2)
        staying = await start_waiting(leader, 3)
        cluster.cut(follower)
        leaving.task.cancel()
        await asyncio.sleep(outage)
        cluster.heal()
        await leader("lock/unlock", key=key)
        await asyncio.wait_for(staying.task, 60)
        assert json.loads(staying.body)["key"] == b64("lock/3")

    run_with_cluster(test)


@pytest.mark.parametrize("leaver", ["earlier", "later"])
def test_a_departing_waiter_does_not_release_a_lock_held_under_the_same_lease(leaver):
    async def test(cluster):
        leader = cluster.leader
        follower = cluster.follower
        key = await hold_lock(leader)
        order = (follower, leader) if leaver == "earlier" else (leader, follower)
        waiters = {node: await start_waiting(node, 2) for node in order}
        cluster.cut(follower)
        waiters[follower].task.cancel()
        await leader("lock/unlock", key=key)
        await waiters[leader].task
        assert json.loads(waiters[leader].body)["key"] == b64("lock/2")
        cluster.heal()
        await asyncio.sleep(10)
        assert "kvs" in await leader("kv/range", key=b64("lock/2"))

    run_with_cluster(test)


async def import_half(node):
    await node("paxos/import", **IMPORT, is_first=True)
    await node("paxos/import", **IMPORT, leases=[{"ID": 7, "TTL": 2}], kvs=[RECORD])


def test_an_abandoned_import_writes_nothing_more_to_the_log():
    async def test(cluster):
        await import_half(cluster.leader)
        await asyncio.sleep(1)
        before = cluster.leader.node.server.status().chosen_below
        await asyncio.sleep(5)
        assert cluster.leader.node.server.status().chosen_below == before

    run_with_cluster(test)


def test_a_watch_stream_from_before_an_import_shows_none_of_its_data():
    async def test(cluster):
        stream = cluster.leader.grpc("/etcdserverpb.Watch/Watch")
        await import_half(cluster.leader)
        stream.send(messages.WatchRequest(create_request={"key": b"key", "start_revision": 2}))
        await asyncio.sleep(1)
        assert stream.body == b""
        assert stream.trailers[b"grpc-status"] == b"%d" % errors.Code.UNAVAILABLE

    run_with_cluster(test)


@pytest.mark.parametrize(
    ("path", "request_"),
    [("kv/range", {"key": b64("key")}), ("lease/leases", {}), ("lease/timetolive", {"ID": 7})],
)
def test_a_follower_refuses_a_read_if_it_learns_of_an_import_meanwhile(path, request_):
    async def test(cluster):
        leader = cluster.leader
        follower = cluster.follower
        await leader("paxos/import", **IMPORT, is_last=True)  # fails, but activates the version
        cluster.cut(follower)
        await import_half(leader)
        reading = follower.post(path, **request_)
        cluster.heal()
        await reading.task
        assert json.loads(reading.body).get("message") == errors.IMPORTING

    run_with_cluster(test)
