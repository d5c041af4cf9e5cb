"""Power cuts at each moment of a conversion, on simulated disks."""

import asyncio
from contextlib import aclosing

import pytest

from boundary.kit import stage_of
from boundary.old_classes import Tally
from paxos import FaultError
from paxos.state_machine import command
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from paxos.testing._virtual_threads import SYNC_SECONDS

STEP = SYNC_SECONDS / 2
"""Virtual seconds between two looks at the nodes."""


class ClassicTally(Tally):
    machine_name = "Tally"
    runs_on_every_node = True


class DoublingTally(Tally):
    machine_name = "Tally"

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + 2
        return self.counts[key]


def stages(cluster):
    return {stage_of(cluster.program(node).server) for node in cluster.running}


def progress(cluster):
    """Count the steps of all nodes: each converts, saves, and applies the seal."""
    servers = [cluster.program(node).server for node in cluster.running]
    converted = sum(stage_of(server) != "classic" for server in servers)
    saved = sum(server.status().snapshot_below > 0 for server in servers)
    return converted + saved + sum(stage_of(server) == "converted" for server in servers)


async def until(fact, step=0.01):
    async with asyncio.timeout(15):
        while not fact():  # noqa: ASYNC110 - nothing announces a stage
            await asyncio.sleep(step)


async def redeploy(cluster, machine, nodes="ABC"):
    for node in nodes:
        await cluster.stop(node)
        await cluster.start(node, machine=machine)


async def count_on(cluster, results, stop):
    while not stop.is_set():
        results.append(await cluster.call(Tally.add.call("a"), timeout=60))
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("victims", ["leader", "follower", "all"])
@pytest.mark.parametrize("moment", range(1, 10))
def test_each_call_takes_effect_once_whenever_the_power_fails(moment, victims):
    async def run():
        async with (
            AsyncLocalCluster(ClassicTally, seed=moment) as cluster,
            asyncio.TaskGroup() as tasks,
        ):
            results = [await cluster.call(Tally.add.call("a"))]
            stop = asyncio.Event()
            counting = tasks.create_task(count_on(cluster, results, stop))
            await redeploy(cluster, Tally)
            await until(lambda: progress(cluster) >= moment, STEP)
            leader = await cluster.leader()
            follower = next(node for node in cluster.nodes if node != leader)
            nodes = {"leader": leader, "follower": follower, "all": "ABC"}[victims]
            await cluster.crash(*nodes)
            await cluster.start(*nodes)
            await until(lambda: stages(cluster) == {"converted"})
            stop.set()
            await counting
            assert results == list(range(1, len(results) + 1))
            await cluster.crash(*"ABC")
            await cluster.start(*"ABC", machine=DoublingTally)
            assert await cluster.call(Tally.add.call("a")) == len(results) + 2
            cluster.check_replicas()

    run_in_virtual_time(run())


def test_a_flag_keeps_the_log_classic_through_snapshots_while_its_member_is_down():
    async def run():
        async with AsyncLocalCluster(ClassicTally, seed=1, snapshot_entries=4) as cluster:
            for _ in range(10):
                await cluster.call(Tally.add.call("a"))
            await cluster.stop(*"ABC")
            await cluster.start(*"AB", machine=Tally)
            assert await cluster.call(Tally.add.call("a")) == 11
            await asyncio.sleep(10)
            assert stages(cluster) == {"classic"}

    run_in_virtual_time(run())


def test_there_is_no_way_back():
    async def run():
        async with AsyncLocalCluster(ClassicTally, seed=1) as cluster:
            await cluster.call(Tally.add.call("a"))
            await redeploy(cluster, Tally)
            await until(lambda: stages(cluster) == {"converted"})
            await cluster.stop("A")
            with pytest.raises(FaultError, match="cannot go back"):
                await cluster.start("A", machine=ClassicTally)

    run_in_virtual_time(run())


def test_a_watch_goes_on_across_the_boundary():
    async def run():
        async with AsyncLocalCluster(ClassicTally, seed=1) as cluster:
            await cluster.call(Tally.add.call("a"))
            await redeploy(cluster, Tally, "AB")
            async with aclosing(cluster.program("A").watch(Tally.all.call())) as watch:
                assert await anext(watch) == {"a": 1}
                next_counts = asyncio.create_task(anext(watch))
                await redeploy(cluster, Tally, "C")
                await until(lambda: stages(cluster) == {"converted"})
                await cluster.call(Tally.add.call("a"))
                async with asyncio.timeout(1):
                    assert await next_counts == {"a": 2}

    run_in_virtual_time(run())
