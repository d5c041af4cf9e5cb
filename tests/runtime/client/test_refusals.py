"""A refusal reaches its caller as a refusal, whatever the election timeout. In virtual time."""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from paxos import Timing
from paxos.cli._client.commands import change_members
from paxos.cli._client.transfer import transfer_and_wait
from paxos.log.entries import Member
from paxos.runtime import LogClient, RefusedError, find_cluster
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from paxos.testing._virtual_network import Host, on

TIMEOUT = 10.0


def url_of(settings):
    return find_cluster(f"paxos://{','.join(map(str, settings.addresses.values()))}/local")


@pytest.mark.long
@pytest.mark.parametrize("uses_url", [False, True])
@pytest.mark.parametrize("window", [0.3, 1.0, 5.0, 80.0])
def test_each_refusal_arrives_within_the_default_timeout(window, uses_url):
    local = AsyncLocalCluster()
    timing = Timing(interval=window / 10, window=window, seed=local.seed)
    settings = local._own_settings = replace(local._own_settings, timing=timing)
    cluster = url_of(settings) if uses_url else settings

    async def run():
        async with local:
            await asyncio.sleep(2 * window)
            down, other = sorted(set("ABC") - {await local.leader()})
            await local.stop(down)
            with pytest.raises(RefusedError, match="would lose its quorum"):
                await change_members(cluster, TIMEOUT, [], [other])
            with pytest.raises(RefusedError, match="would lose its quorum"):
                await change_members(cluster, TIMEOUT, [], [], phase1=3, phase2=1)
            absent = replace(settings.addresses["C"], port=4)
            with pytest.raises(RefusedError, match="D is not connected"):
                await change_members(cluster, TIMEOUT, [f"D={absent}"], [])
            with pytest.raises(RefusedError, match="member"):
                await transfer_and_wait(cluster, "D", TIMEOUT)
            async with LogClient(cluster) as client:
                with pytest.raises(RefusedError, match="knows version"):
                    await client.activate_version(2)
            assert len(await change_members(cluster, TIMEOUT, [], [other], force=True)) == 2

    run_in_virtual_time(run())


def test_a_change_does_not_wait_for_a_rare_heartbeat():
    local = AsyncLocalCluster()
    timing = Timing(interval=30, window=90, seed=local.seed)
    settings = local._own_settings = replace(local._own_settings, timing=timing)

    async def run():
        async with local:
            await asyncio.sleep(2 * timing.window)
            follower = min(set("ABC") - {await local.leader()})
            assert len(await change_members(url_of(settings), 2.0, [], [follower])) == 2

    run_in_virtual_time(run())


def test_a_refusal_is_certain_although_the_first_node_hangs():
    async def run():
        async with AsyncLocalCluster() as local:
            hung, other = sorted(set("ABC") - {await local.leader()})
            with on(Host("operator")):
                async with LogClient(
                    local._own_settings, node_id=hung, rng=Random(local.seed)
                ) as client:
                    status = await client.status()
                    local.cut(hung)
                    remaining = [Member(*fields) for fields in status.members if fields[0] != other]
                    with pytest.raises(RefusedError, match="would lose its quorum"):
                        await client.change_members(remaining)

    run_in_virtual_time(run())
