"""An operator who knows only what the product prints, and the manual to which that links.

Following a message may lose an acknowledged call only if that message has warned of it.
"""

import asyncio
import sys

from operations.deploys import messages
from operations.deploys.checks import compare, read_status
from operations.deploys.rollout import restart
from operations.deploys.site import DeployError
from operations.swarm.operator import COMPARISON_SECONDS

ROUNDS = 10
"""How many messages the operator follows."""

VARIED_CHOICES = 2
"""After this many choices in a run, the operator takes the first option."""


class Choices:
    """The choices of one run. Runs are repeatable, so the next one can take another option."""

    def __init__(self, planned=()):
        self._planned = planned
        self._made = []
        """For each choice, the index that was taken, and the number of options."""

    def choose(self, options):
        if len(options) == 1:
            return options[0]
        depth = len(self._made)
        index = self._planned[depth] if depth < len(self._planned) else 0
        self._made.append((index, len(options)))
        return options[index]

    def following(self):
        """Return the choices of the next run, or None if all were tried."""
        made = self._made[:VARIED_CHOICES]
        while made:
            index, options = made.pop()
            if index + 1 < options:
                return Choices([*(earlier for earlier, _ in made), index + 1])
        return None


class Reader:
    def __init__(self, site, clients, choices):
        self._site = site
        self._clients = clients
        self._choices = choices
        self._tried = {node: {node.release} for node in site.nodes}

    async def recover(self):
        site = self._site
        site.note("the operator follows the messages")
        for _ in range(ROUNDS):
            await site.until_decided(site.nodes)
            if refusing := [node for node in site.nodes if node.refusal]:
                message = refusing[0].refusal
                await self._follow_refusals(refusing)
                continue
            await asyncio.sleep(COMPARISON_SECONDS)
            message = await compare(site, self._clients)
            if not message:
                return
            if not any(node.refusal for node in site.nodes):
                await self._follow_status(message)
        raise DeployError("the remedies do not end the alarm", message)

    async def _go_back(self, nodes):
        """Start these nodes with the code that they ran before. Return whether any has some."""
        has_restarted = False
        for node in nodes:
            if release := node.untried_release(self._tried[node]):
                self._tried[node].add(release)
                await restart(self._site, self._clients, [node], release)
                await self._site.until_decided([node])
                has_restarted = True
        return has_restarted

    def _choose(self, nodes):
        node = self._choices.choose(nodes)
        if len(nodes) > 1:
            self._site.note(f"  choose {node}")
        return node

    async def _follow_refusals(self, nodes):
        site = self._site
        if await self._go_back([it for it in nodes if messages.offers_earlier_code(it.refusal)]):
            return
        node = nodes[0]
        sources = [other for other in site.nodes if other.is_ready]
        if sources and messages.offers_repair(node.refusal):
            self._clients.excuse_replayed()
            await site.repair(node, await self._source_for(node.refusal, sources))
        elif messages.links_to_other_remedies(node.refusal):
            await site.end(node)
            site.launch(node, node.release, accept_changed_replay=True)
        else:
            raise DeployError("no message offers a remedy", node.refusal)

    async def _source_for(self, refusal, ready):
        """Choose any of these nodes, unless the refusal leads to a status that names some."""
        if not messages.refers_to_status(refusal):
            return self._choose(ready)
        report = await read_status(self._site, self._clients)
        divergences = messages.divergences_in(report.error)
        if not divergences:
            return self._choose(ready)
        divergence = divergences[0]
        offered = []
        for name in divergence.sources or divergence.names:
            side = [node for node in self._site.named(divergence.side_of(name)) if node in ready]
            offered += side[:1]
        source = self._choose(offered or ready)
        if offered and divergence.has_warning:
            # The repair gives the source a quorum, which the other side may follow.
            clients = self._clients
            at_stake = clients.sales_in(range(divergence.slots.start, sys.maxsize)) - clients.lost()
            clients.give_up(clients.missing_on(source) & at_stake)
        return source

    async def _follow_status(self, error):
        site = self._site
        divergences = messages.divergences_in(error)
        if divergences:
            await self._follow_divergence(divergences[0])
            return
        if await self._go_back(site.named(messages.nodes_to_take_back(error))):
            return
        if not messages.offers_acknowledgment(error):
            raise DeployError("no message offers a remedy", error)
        self._clients.excuse_replayed()
        await site.acknowledge()

    async def _follow_divergence(self, divergence):
        site = self._site
        clients = self._clients
        clients.excuse_replayed()
        source = self._choose(site.named(divergence.sources or divergence.names))
        kept_before = clients.acknowledged.keys() - clients.lost()
        for node in site.named(divergence.opposite(source.name)):
            await site.repair(node, source)
        lost = clients.lost() & kept_before
        if lost and not divergence.has_warning:
            details = f"a repair from {source} loses the sales {lost}: {divergence.text}"
            raise DeployError("the advice loses a call without a warning", details)
        clients.give_up(lost)
