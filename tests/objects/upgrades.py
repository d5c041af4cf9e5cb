"""What a cluster must serve once it has restarted on old data, with its member C down.

That data has a dict `stock` with 3 bolts and 4 nuts, and a queue `jobs` with the item 7.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.msgpack import encode

from objects.clusters.test_cluster import joined
from paxos.log.entries import Member
from paxos.objects import ObjectCluster
from paxos.objects._machine.keys import TRANSIENT
from paxos.objects._machine.machine import Objects
from runtime.event_loop import until
from runtime.log_loopback import LogLoopback, change_members
from runtime.loopback import free_addresses

Use = Callable[[ObjectCluster], Awaitable[None]]


async def read_many(cluster: ObjectCluster) -> None:
    assert await cluster.dict[str, int]("stock").get_many(["nut", "screw"]) == {"nut": 4}


async def list_failed_timers(cluster: ObjectCluster) -> None:
    assert await cluster.read(Objects.list_failed.call(None)) == []


async def discard_failed_timers(cluster: ObjectCluster) -> None:
    assert await cluster.change(Objects.discard_failed.call(None)) == 0


async def transact(cluster: ObjectCluster) -> None:
    async def sell(transaction: Any) -> int:
        return await transaction.dict[str, int]("stock").increment("bolt", -1)

    assert await cluster.transact(sell) == 2


async def receive_a_batch(cluster: ObjectCluster) -> None:
    (job,) = await cluster.queue[int]("jobs").receive_many(5, timeout=0)
    assert job.item == 7
    await job.ack()


async def rewrite_an_ephemeral_key(cluster: ObjectCluster) -> None:
    workers = cluster.dict[str, int]("workers")
    await workers.set("web", 1, ephemeral=True)
    assert await workers.increment("web") == 2
    lifetimes = Objects.lifetimes.call(workers.name, workers.kind, [encode("web")])
    assert await cluster.read(lifetimes) == [TRANSIENT]


NEW_CALLS: list[Use] = [
    read_many,
    list_failed_timers,
    discard_failed_timers,
    transact,
    receive_a_batch,
    rewrite_an_ephemeral_key,
]
"""Each needs version 4 of the objects or a later one."""


def version_in(cluster: ObjectCluster) -> int:
    return cluster.server.replica.machine.objects.active_version


async def upgrade_without_c(log: LogLoopback) -> None:
    """Use all new calls without C. Then C returns, D joins, and all must have the same state."""
    async with joined(log, "AB", timeout=60) as (a, b):
        for use, node in zip(NEW_CALLS, [a, b] * 3, strict=True):
            await use(node)
        with free_addresses(1) as (address,):
            addresses = {**log.cluster.addresses, "D": address}
            grown = log.with_cluster(addresses=addresses, joining=frozenset("D"))
            async with joined(grown, "CD") as (c, d):
                await until(lambda: all(it.server._service.is_connected("D") for it in (a, b, c)))
                members = [Member(name, "", str(at)) for name, at in addresses.items()]
                await change_members(a.client, members)
                # The newest version waits for the switch of formats, which waits for C.
                await until(lambda: version_in(c) == version_in(d) == Objects.version)
                await until_all_have_one_state([a, b, c, d])
                for node in c, d:
                    stock = await node.dict[str, int]("stock").copy(stale=True)
                    assert stock == {"bolt": 2, "nut": 4}


async def until_all_have_one_state(nodes: list[ObjectCluster]) -> None:
    await until(lambda: len({node.server.replica.applied_below for node in nodes}) == 1)
    snapshots = {b"".join(node.server.replica.machine.snapshot()) for node in nodes}
    assert len(snapshots) == 1
