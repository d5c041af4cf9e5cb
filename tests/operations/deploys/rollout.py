"""The steps of a plan, with calls in all gaps.

A heedless operator takes them all. A careful one runs `paxos status --compare` after each restart,
and stops as soon as it fails, or a node refuses to start.
"""

import asyncio

from operations.deploys.app import EDITS, ORDINARY_ITEM
from operations.deploys.checks import check_status, compare
from operations.swarm.operator import COMPARISON_SECONDS, RECORD_SECONDS

CALL_SECONDS = 5.0
"""Enough for an election, and less than a node waits for a confirmation."""

BUSY_CALLS = 5
BUSY_INTERVAL = 0.0004
"""A call takes a few of these, so the next step finds one at each stage."""


async def restart(site, clients, nodes, release, way="stop"):
    """Restart nodes under the plan's traffic."""
    await site.end_all(nodes, way)
    has_quorum = sum(node.is_ready for node in site.nodes) > len(site.nodes) // 2
    if site.plan.traffic == "heavy" and has_quorum:
        await clients.flood()
    for node in nodes:
        site.launch(node, release)


class Rollout:
    def __init__(self, site, clients):
        self._site = site
        self._clients = clients
        self._plan = site.plan
        self._is_careful = site.plan.operator == "careful"
        self._has_stopped = False
        self._is_revealed = False
        self._before_edit = set()
        """The sales from before the latest restart, if that has brought edited commands."""

        self._pending = asyncio.TaskGroup()

    async def run(self):
        async with self._pending:
            await self._take_steps()

    async def _take_steps(self):
        site = self._site
        plan = self._plan
        if plan.odd != "same":
            await self._gap("early")
            await self._make_odd(*site.named(plan.odd[-1]))
        await self._gap("ready")
        if self._is_careful:  # the procedure begins with all other nodes running
            await self._start_lagging_node(unless_in=plan.deploy_steps[0])
        site.is_next_day = True
        await self._deploy("deploy", plan.deploy_steps, "old" if plan.cause == "date" else "edited")
        await self._start_lagging_node(unless_in="".join(plan.deploy_steps))
        if plan.cause == "lost":
            await self._lose_database(site.nodes[0])
        await self._deploy("after", plan.later_steps, "next" if plan.afterward == "next" else "old")

    async def _make_odd(self, node):
        if self._plan.odd.startswith("snapshot"):
            await self._site.take_snapshot(node)
        else:
            await self._site.end(node, self._plan.end)

    async def _start_lagging_node(self, unless_in):
        name = self._plan.odd[-1]
        if not self._plan.odd.startswith("lag") or name in unless_in:
            return
        (node,) = self._site.named(name)
        if not node.is_running and not node.refusal:
            await restart(self._site, self._clients, [node], "old")
            await self._site.until_decided([node])

    async def _lose_database(self, node):
        site = self._site
        await site.end(node, self._plan.end)
        site.lose_database(node)
        self._clients.excuse_lost_database(node)
        await restart(site, self._clients, [node], node.release)
        await site.until_decided([node])
        await self._start_again_if_planned([node])
        await self._compare_if_careful()

    async def _start_again_if_planned(self, nodes):
        if self._plan.starts == "twice":
            await self._site.restart(nodes, nodes[0].release)
            await self._site.until_decided(nodes)

    async def _deploy(self, phase, steps, release):
        for number, names in enumerate(steps, start=1):
            if self._has_stopped:
                return
            nodes = self._site.named(names)
            is_edited = any(node.releases_run[-1] != release for node in nodes)
            is_visible = is_edited and self._plan.changes_code
            self._before_edit = set(self._clients.acknowledged) if is_visible else set()
            await restart(self._site, self._clients, nodes, release, self._plan.end)
            await asyncio.gather(
                self._call(f"{phase}{number}wait"), self._site.until_decided(nodes)
            )
            await self._start_again_if_planned(nodes)
            await self._compare_if_careful()
            await self._gap(f"{phase}{number}done")

    async def _compare_if_careful(self):
        if not self._is_careful or self._has_stopped:
            return
        has_refused = any(node.refusal for node in self._site.nodes)
        if has_refused or await compare(self._site, self._clients):
            self._site.note("  the deploy stops")
            self._has_stopped = True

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
        has_paused = is_calm and self._is_revealed
        if has_paused and self._plan.size == "small":
            self._clients.record_comparison()
        if not self._is_careful:
            await check_status(self._site, self._clients, self._compared() if is_calm else ())

    def _compared(self):
        """Return the sales that the nodes must have compared by themselves, after a pause."""
        return self._clients.acknowledged if self._plan.size == "small" else self._before_edit
