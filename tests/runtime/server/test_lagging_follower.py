"""Linearizable reads by real clients, on a follower that stays far behind its leader."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from paxos import Envelope
from paxos.log.messages import AcceptIn, Decisions
from paxos.log.reads import TIMEOUTS_TO_READ
from paxos.runtime import LogClient, UnreachableError
from paxos.runtime._client.inquiries import ask_applied_below
from paxos.testing import AsyncLocalCluster, run_in_virtual_time

pytestmark = pytest.mark.long

LAG = 6
"""How many election timeouts late the follower gets each entry."""


def delay_entries(server):
    loop = asyncio.get_running_loop()
    feed = server.world.feed

    def feed_late(*inputs):
        for each in inputs:
            if isinstance(each, Envelope) and isinstance(each.message, AcceptIn | Decisions):
                loop.call_later(LAG * server.cluster.timing.window, feed, each)
            else:
                feed(each)
        if not inputs:
            feed()

    server.world.feed = feed_late


@asynccontextmanager
async def lagging_follower():
    """Yield the servers of the leader and of a lagging follower, while a client keeps writing."""
    async with AsyncLocalCluster(seed=1) as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node != leader)
        server = cluster.program(follower).server
        delay_entries(server)
        stock = cluster.dict[str, int]("stock")
        await stock.set("bolt", 0)

        async def write():
            while True:
                await asyncio.sleep(server.cluster.timing.window)
                await stock.set("bolt", 1)

        writer = asyncio.create_task(write())
        try:
            yield cluster.program(leader).server, server
        finally:
            writer.cancel()


async def read_while_busy(client, window):
    """Read, while other replies on the connection keep the client from leaving a silent node."""
    timeout = 2 * LAG * window
    read = asyncio.create_task(ask_applied_below(client, timeout=timeout))
    while not read.done():
        await client.status()
        await asyncio.sleep(window)
    return read.result()


def test_a_read_barrier_waits_for_a_follower_that_stays_far_behind():
    async def scenario():
        async with lagging_follower() as (leader, follower):
            acknowledged_below = leader.replica.applied_below
            await follower.read_barrier(timeout=5 * LAG * follower.cluster.timing.window)
            assert follower.replica.applied_below >= acknowledged_below

    run_in_virtual_time(scenario())


@pytest.mark.parametrize("pinned", [True, False])
def test_only_an_unpinned_client_leaves_a_follower_that_stays_far_behind(pinned):
    async def scenario():
        async with lagging_follower() as (leader, follower):
            acknowledged_below = leader.replica.applied_below
            settings = follower.cluster
            node_id = follower.identity.node_id
            async with LogClient(settings, node_id=node_id, pinned=pinned) as client:
                assert await read_while_busy(client, settings.timing.window) >= acknowledged_below
                status = await client.status()
            assert status.node_id == (follower if pinned else leader).identity.node_id

    run_in_virtual_time(scenario())


def test_the_query_of_a_pinned_client_that_has_left_stops_counting_as_pending():
    async def scenario():
        async with lagging_follower() as (_, follower):
            window = follower.cluster.timing.window
            async with follower.client(pinned=True) as client:
                with pytest.raises(UnreachableError):
                    await ask_applied_below(client, timeout=window)
            requests = follower._service._requests
            assert requests.count == 1
            await asyncio.sleep((TIMEOUTS_TO_READ - 0.5) * window)
            assert requests.count == 0

    run_in_virtual_time(scenario())
