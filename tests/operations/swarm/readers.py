"""Every kind of read sees all acknowledged orders, even on a node that was cut off."""

import asyncio
from contextlib import aclosing, suppress

from operations.hosts import TIMEOUT
from operations.swarm.faults import disturb
from operations.swarm.features import action
from paxos.runtime import UnreachableError
from paxos.testing._virtual_network import on


@action("peers", weight=2)
async def read_on_isolated_node(operator):
    clients = operator.clients
    node = await operator.rng.choice([operator.leader, operator.follower])()

    async def after_barrier(timeout):
        await node.server.read_barrier(timeout=timeout)
        return node.state.events

    async def in_process(timeout):
        async with node.server.client(pinned=True) as client:
            return await client.ask(clients.shop.journal.call(), timeout=timeout)

    async def check(read, timeout):
        with on(node.process.host):
            events = await read(timeout)
        assert len(events) >= clients.ledger.length, f"wrong answer: {read.__name__} is stale"

    await check(after_barrier, TIMEOUT)
    cut = frozenset({node.name})
    operator.site.network.cuts.add(cut)
    await clients.order("basic")
    for read in (after_barrier, in_process):
        with suppress(UnreachableError):
            await check(read, 0.3)
    operator.site.network.heal([cut])
    await asyncio.gather(check(after_barrier, TIMEOUT), check(in_process, TIMEOUT))


@action(weight=2)
async def watch_journal(operator):
    """A watch sees concurrent orders promptly, even after a fault, and never goes back."""
    clients = operator.clients
    lengths = [0]

    async def watch(client):
        async with aclosing(client.watch(clients.shop.journal.call())) as journals:
            async for events in journals:
                assert len(events) > lengths[-1], "wrong answer: a watch repeats or goes back"
                lengths.append(len(events))

    async def check_orders(seconds):
        await asyncio.gather(*(clients.order("basic") for _ in range(3)))
        is_seen = await operator.happens(lambda: lengths[-1] >= clients.ledger.length, seconds)
        assert is_seen, "stuck: a watch misses an order"

    await clients.order("basic")
    async with operator.admin() as client, asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(watch(client))
        await operator.until(lambda: lengths[-1], "the watch begins")
        await check_orders(TIMEOUT if "message_network" in operator.switches else 2)
        await disturb(operator)
        await check_orders(TIMEOUT)
        watching.cancel()
