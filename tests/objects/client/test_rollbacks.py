"""Clients of a cluster whose nodes all restart from old copies of their data directories."""

import asyncio
from random import Random

import pytest

from paxos.objects import ClusterMismatchError
from paxos.proof.sim.disk_state import Drawn
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.testing import AsyncLocalCluster, run_in_virtual_time


class Volumes:
    """The disks of a cluster, and a copy of each from while it was running."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._copies = {
            node: disk.state.power_cut(Drawn(Random(0))) for node, disk in cluster._disks.items()
        }

    async def restart(self, *, from_copies):
        await self._cluster.crash(*self._copies)
        if from_copies:
            for node, copy in self._copies.items():
                self._cluster._disks[node] = SimulatedDisk(copy)
        await self._cluster.start(*self._copies)


def run(scenario, nodes):
    async def main():
        cluster = AsyncLocalCluster(nodes=nodes)
        async with cluster, cluster.connect("client") as client:
            await add(cluster, 1)
            await asyncio.sleep(1)
            volumes = Volumes(cluster)
            await scenario(cluster, client.counter("invoices"), volumes)

    run_in_virtual_time(main())


async def add(cluster, times):
    async with cluster.connect("other") as other:
        for _ in range(times):
            await other.counter("invoices").add()


@pytest.mark.parametrize("nodes", ["A", "ABC"])
@pytest.mark.parametrize("call", ["add", "get"])
@pytest.mark.parametrize("later_writes", [0, 30])
def test_a_client_refuses_a_cluster_that_has_lost_what_it_saw(nodes, call, later_writes):
    async def scenario(cluster, invoices, volumes):
        await invoices.get()
        await add(cluster, 1)
        await getattr(invoices, call)()
        cluster.cut("client")
        await volumes.restart(from_copies=True)
        await add(cluster, later_writes)
        cluster.heal()
        for later_call in invoices.get, invoices.add:
            with pytest.raises(ClusterMismatchError, match="has lost writes that this client"):
                await later_call()
        async with cluster.connect("new") as new:
            assert await new.counter("invoices").get() == 1 + later_writes

    run(scenario, nodes)


@pytest.mark.parametrize("nodes", ["A", pytest.param("ABC", marks=pytest.mark.long)])
def test_a_client_goes_on_after_all_nodes_have_crashed(nodes):
    async def scenario(_, invoices, volumes):
        for invoice in range(2, 6):
            assert await invoices.add() == invoice
            await volumes.restart(from_copies=False)

    run(scenario, nodes)


def test_a_stale_read_needs_no_quorum_on_a_node_that_lacks_what_the_client_saw():
    async def scenario(cluster, invoices, _):
        lagging = min({*"ABC"} - {await cluster.leader()})
        cluster.cut(lagging)
        assert await invoices.add() == 2
        await cluster.crash(*sorted({*"ABC"} - {lagging}))
        cluster.heal()
        assert await invoices.get(stale=True) == 1

    run(scenario, "ABC")
