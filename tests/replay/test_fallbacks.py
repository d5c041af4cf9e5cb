"""Each row of `FALLBACKS` works with a node of the last release that lacks its call."""

from contextlib import aclosing
from itertools import takewhile
from unittest.mock import patch

import pytest

from paxos.objects import connect
from paxos.objects._fallbacks import FALLBACKS
from paxos.objects._waiting import waits as waits_module
from paxos.objects.machine import Objects
from releases import RELEASES
from runtime.event_loop import in_real_time

pytestmark = pytest.mark.long


async def lead(cluster):
    election = cluster.election("leader")
    async with election.lead("me"):
        assert await election.leader() == "me"


async def copy(cluster):
    prices = cluster.dict[str, int]("prices")
    await prices.set("tea", 3)
    assert await prices.copy() == {"tea": 3}


async def list_locks(cluster):
    async with cluster.lock("invoices"):
        (lock,) = await cluster.list_locks()
    assert [holder.held_for for holder in lock.holders] == [None]


async def restore_key(cluster):
    workers = cluster.dict[str, int]("workers")
    await workers.set("me", 1, ephemeral=True)
    await cluster.change(Objects.end_lease.call(cluster.locks._lease_client.lease))
    async with aclosing(workers.watch(timeout=60)) as changes:
        assert (await anext(changes)).value == 1


async def skip_item(cluster):
    queue = cluster.queue[int]("jobs")
    await cluster.change(Objects.append.call(queue.name, queue.kind, b"\xa4text"))
    await queue.put(1)
    async with queue.take() as item:
        assert item == 1
    assert (await queue.stats()).ready == 1


async def pop(cluster):
    queue = cluster.queue[int]("jobs")
    await queue.put(1)
    assert await queue.pop() == 1


async def receive(cluster):
    queue = cluster.queue[int]("jobs")
    await queue.put(1)
    (job,) = await queue.receive_many(10)
    assert job.item == 1


async def rewrite_key(cluster):
    workers = cluster.dict[str, int]("workers")
    await workers.set("me", 1, ephemeral=True)
    await workers.set("me", 2, keep_ttl=True)
    assert await workers.get("me") == 2


async def watch_among_many(cluster):
    election = cluster.election("leader")
    with patch.object(waits_module, "MAX_OWN_POLLS", 0):
        async with aclosing(election.watch(timeout=60)) as leaders:
            async with election.lead("me"):
                assert await anext(leaders) == "me"
            assert await anext(leaders) is None


PROGRAMS = {
    "identify": lead,
    "view": copy,
    "first_in_line": lead,
    "held_for": list_locks,
    "put_again": restore_key,
    "ready_queues": skip_item,
    "delivery": receive,
    "first_item": pop,
    "take_many": receive,
    "while_leased": rewrite_key,
    "changed_locks": watch_among_many,
}


@pytest.fixture
def older_cluster(in_release, cluster_file, name):
    since = FALLBACKS[name].since
    previous = list(takewhile(lambda release: release != since, RELEASES))[-1]
    if since in RELEASES:
        assert in_release(since, "has_call", name)
    assert not in_release(previous, "has_call", name)
    in_release(previous, "start_node", cluster_file)
    yield cluster_file
    in_release(previous, "stop_node")


@pytest.mark.parametrize("name", FALLBACKS)
@in_real_time
async def test_a_program_works_without_the_call(older_cluster, name):
    async with connect(older_cluster, timeout=60) as cluster:
        await PROGRAMS[name](cluster)
    # `identify` ends with a refused activation, and `delivery` is never tried.
    assert name in {*cluster.optional._refused_until, "identify", "delivery"}
