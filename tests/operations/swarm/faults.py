"""Crashes, partitions and membership changes. None of them may cause an alarm or a refusal."""

import asyncio
from contextlib import closing

from operations.swarm.backups import take_backup
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS
from paxos._engine.storage.storage_upkeep import COPY_LIFETIME
from paxos.cli._client.commands import change_members

ORDERS_TO_TRIM = 9
"""After this many orders and a snapshot, a short log has lost the entries before them."""


def some_members(operator):
    size = operator.rng.choice([1, 1, 2, len(operator.members)])
    return operator.shuffled(operator.members)[:size]


@action(weight=2)
async def restart(operator):
    nodes = some_members(operator)
    async with operator.clients.ordering():
        await operator.pause(0.003, 0.03, 0.5)
        await operator.end(*nodes)
        await operator.pause(0, 0.3, 1.5)
        operator.start(*nodes)


async def disturb(operator):
    """Restart some members or change the leader, without placing orders."""
    if "peers" in operator.situation and operator.chance(0.4):
        await operator.make_leader(await operator.follower())
    else:
        nodes = some_members(operator)
        await operator.end(*nodes)
        operator.start(*nodes)
    await operator.check_replicas()


@action("power_cuts", weight=3)
async def crash_before_sync(operator):
    """Crash nodes in the middle of their disk work, and perhaps again during their recovery."""

    async def crash(node):
        for _ in range(operator.rng.randint(1, 2)):
            await crash_soon(operator, node, syncs=14)

    async with operator.clients.ordering(5):
        await asyncio.gather(*map(crash, some_members(operator)))


async def crash_soon(operator, node, syncs, timeout=1):
    await operator.site.crash_before_sync(node, operator.rng.randint(1, syncs), timeout)
    operator.note(f"  {node} has crashed")
    operator.start(node)


@action("peers", weight=2)
async def lag(operator):
    """Let a node miss so much that it may need a snapshot, and perhaps crash while it gets one."""
    node = operator.rng.choice(operator.members)
    await operator.end(node)
    await operator.clients.work(ORDERS_TO_TRIM)
    operator.start(node)
    if "power_cuts" in operator.switches:
        await crash_soon(operator, operator.rng.choice([node, node, *operator.members]), syncs=35)


@action("peers")
async def partition(operator):
    nodes = operator.rng.sample(operator.members, operator.rng.randint(1, 2))
    cut = frozenset(node.name for node in nodes)
    operator.note(f"  cut {sorted(cut)}")
    async with operator.clients.ordering():
        operator.site.network.cuts.add(cut)
        await operator.pause(0.5, 2, 4)
        operator.site.network.heal([cut])


@action("peers", weight=0.5)
async def transfer(operator):
    async with operator.clients.ordering():
        await operator.make_leader(await operator.follower())


@action(weight=0.5)
async def idle(_operator):
    await asyncio.sleep(COMPARISON_SECONDS)


@action("sqlite", weight=5)
async def run_report(operator):
    """A reader keeps its view, and holds back the checkpoints of snapshots, until its node ends."""
    node = operator.rng.choice(operator.members)
    await operator.insist(node.server.read_barrier)
    with closing(node.shop.open_reader()) as reader:
        reader.execute("begin")
        rows = reader.execute("select * from events").fetchall()
        assert len(rows) == len(node.state.events), "wrong answer: a reader is stale"
        for _ in range(2):  # the first checkpoint can still copy what the reader sees
            await operator.clients.work(2)
            await _take_regular_snapshot(operator, node)
        later = reader.execute("select * from events").fetchall()
        assert later == rows, "wrong answer: the view of a reader has changed"
        await operator.end(node, way="power_cuts" if "power_cuts" in operator.switches else None)
    operator.start(node)


async def _take_regular_snapshot(operator, node):
    """The snapshot for a backup contains the database. The next one relies on its files."""
    await take_backup(operator, node)
    await asyncio.sleep(COPY_LIFETIME + 1)


async def start_new_node(operator):
    node = operator.new_node(joins=True)
    operator.members.append(node)
    operator.start(node)
    await operator.until(lambda: node.server, f"{node} runs")
    return node


async def add_member(operator, node):
    await change_members(operator.settings(), 10, [operator.site.argument_for(node)], [])


async def join(operator):
    node = await start_new_node(operator)
    await operator.insist(lambda: add_member(operator, node))
    return node


@action("peers")
async def replace_member(operator):
    leaving = operator.rng.choice(operator.members)
    async with operator.disturbed(operator.members), operator.clients.ordering(2):
        await join(operator)
    await operator.check_replicas()
    await operator.insist(lambda: change_members(operator.settings(), 10, [], [leaving.name]))
    await operator.end(leaving)
    operator.members.remove(leaving)
