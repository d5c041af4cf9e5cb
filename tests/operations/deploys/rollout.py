"""The steps of a plan, with calls in all gaps. Nobody looks at the alarms yet."""

import asyncio
from functools import partial

from operations.deploys.app import EDITS, ORDINARY_ITEM
from operations.deploys.site import START_SECONDS, DeployError
from operations.hosts import TIMEOUT
from operations.swarm.operator import COMPARISON_SECONDS, RECORD_SECONDS
from paxos.runtime import LogClient, create_backup

CALL_SECONDS = 5.0
"""Enough for an election, and less than a node waits for a confirmation."""

BUSY_CALLS = 5
BUSY_INTERVAL = 0.0004
"""A call takes a few of these, so the next step finds one at each stage."""


async def take_snapshot(site, node):
    backup = partial(create_backup, site.cluster, site.new_path(), node_id=node.name)
    await site.insist(f"paxos backup --node {node}", partial(backup, timeout=TIMEOUT))


async def check_status(site, clients, *, may_disagree=False):
    """While a node serves without an acknowledged call, `paxos status` must fail.

    With `may_disagree`, run it only if all nodes lack a call, because it makes them compare.
    """
    if not all(map(site.has_caught_up, site.nodes)):
        return
    clients.excuse_untraced()
    missing = {node.name: clients.missing_on(node) for node in site.nodes}
    if set.intersection(*missing.values()):
        kind = f"a call is undone, and status succeeds ({site.last_repair})"
    elif any(missing.values()) and not may_disagree:
        kind = "nodes disagree, and status succeeds"
    else:
        return
    if await site.status_error():
        return
    # An automatic repair may have ended meanwhile.
    if any(clients.missing_on(node) for node in site.nodes if node.server):
        raise DeployError(kind, f"missing sales: {missing}")


class Rollout:
    def __init__(self, site, clients):
        self._site = site
        self._clients = clients
        self._plan = site.plan
        self._is_revealed = False
        self._pending = asyncio.TaskGroup()

    async def run(self):
        async with self._pending:
            await self._take_steps()

    async def _take_steps(self):
        site = self._site
        plan = self._plan
        await self._start_cluster()
        if plan.odd != "same":
            await self._gap("early")
            await self._make_odd(*site.named(plan.odd[-1]))
        await self._gap("ready")
        await self._deploy("deploy", plan.deploy_steps, "edited")
        if plan.odd.startswith("lag") and plan.odd[-1] not in "".join(plan.deploy_steps):
            lagging = site.named(plan.odd[-1])
            await site.restart(lagging, "old")
            await site.until_decided(lagging)
        await self._deploy("after", plan.later_steps, "next" if plan.afterward == "next" else "old")

    async def _start_cluster(self):
        site = self._site
        await site.restart(site.nodes, "old")
        await site.until_decided(site.nodes)
        first = site.nodes[0]
        if not first.server.leads:
            async with LogClient(site.cluster) as client:
                await site.insist("paxos transfer A", partial(client.transfer_leadership, "A"))
        assert await site.happens(lambda: first.server.leads, START_SECONDS), "A does not lead"

    async def _make_odd(self, node):
        if self._plan.odd.startswith("snapshot"):
            await take_snapshot(self._site, node)
        else:
            await self._site.end(node, self._plan.end)

    async def _deploy(self, phase, steps, release):
        for number, names in enumerate(steps, start=1):
            nodes = self._site.named(names)
            await self._site.restart(nodes, release, self._plan.end)
            await asyncio.gather(
                self._call(f"{phase}{number}wait"), self._site.until_decided(nodes)
            )
            await self._gap(f"{phase}{number}done")

    async def _call(self, gap):
        self._site.note(gap)
        await self._clients.sell(ORDINARY_ITEM, CALL_SECONDS)
        if gap not in {self._plan.first, self._plan.second}:
            return
        self._is_revealed = True
        item = EDITS[self._plan.edit].item
        if self._plan.pace != "busy":
            await self._clients.sell(item, CALL_SECONDS)
            return
        for _ in range(BUSY_CALLS):
            self._pending.create_task(self._clients.sell_unseen(item, CALL_SECONDS))
            await asyncio.sleep(BUSY_INTERVAL)

    async def _gap(self, gap):
        await self._call(gap)
        is_calm = self._plan.pace == "calm"
        if is_calm:
            await asyncio.sleep(COMPARISON_SECONDS if self._is_revealed else RECORD_SECONDS)
        await check_status(self._site, self._clients, may_disagree=not is_calm)
