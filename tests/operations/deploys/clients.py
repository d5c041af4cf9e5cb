"""The calls of a run, and the record of those that a client saw succeed."""

from contextlib import suppress
from itertools import count

from operations.deploys.app import till_of
from operations.deploys.traces import committed_sales_on, covered_on
from paxos import PaxosError
from paxos.state_machine import CommandError


class Clients:
    def __init__(self, site, connection, slots):
        self.acknowledged = {}
        """The price of each sale, as the client read it back at once. None if it did not."""

        self._slots = slots
        self._payloads = {}
        self._traced_sales = set()
        self._traced_prices = set()
        """The sales whose success, and whose price, is on the disk of a process that has ended."""

        site.before_end = self._record_traces
        self._site = site
        self._connection = connection
        self._till = till_of(site.plan.state, site.plan.edit, "old")
        self._numbers = count(1)

    async def sell(self, item, timeout):
        """Make a call, and read its price back. Return whether the call is acknowledged."""
        number = await self.sell_unseen(item, timeout)
        if number is None:
            return False
        with suppress(PaxosError):
            # The node that has just answered also answers a stale read.
            sales = await self._connection.ask(self._till.sales.call(), stale=True, timeout=1)
            self.acknowledged[number] = sales.get(number)
            self._site.note(f"  sale {number} has cost {sales.get(number)}")
        return True

    async def sell_unseen(self, item, timeout):
        """Make a call. If it is acknowledged, return its number."""
        number = next(self._numbers)
        call = self._till.sell.call(number, item)
        self._payloads[number] = call.payload
        try:
            await self._connection.call(call, timeout=timeout)
        except (CommandError, PaxosError) as error:
            self._site.note(f"  sale {number} ({item}) fails: {error!r}")
            return None
        self._site.note(f"  sale {number} ({item}) succeeds")
        self.acknowledged[number] = None
        return number

    def missing_on(self, node):
        """Return the acknowledged sales that a running node lacks, or has with another price."""
        sales = node.sales
        return {
            number
            for number, cents in self.acknowledged.items()
            if number not in sales or cents not in {None, sales[number]}
        }

    def _record_traces(self, node, way):
        if node.server is None:
            return
        recorded_below, sampled_below = covered_on(node)
        committed = committed_sales_on(node)
        for number in self.acknowledged.keys() - self.missing_on(node):
            slot = self._slots[self._payloads[number]]
            if way == "stop" or number in committed or slot < sampled_below:
                self._traced_prices.add(number)
            if number in self._traced_prices or slot < recorded_below:
                self._traced_sales.add(number)

    def excuse_untraced(self):
        """Give up the sales that no node can know to have changed: see `traces.py`."""
        site = self._site
        running = [node for node in site.nodes if node.server]
        if not running or not site.has_reported_unchecked_replay:
            return
        lost = set.intersection(*map(self.missing_on, running))
        repriced = {number for number in lost if all(number in node.sales for node in running)}
        self.give_up((lost - self._traced_sales) | (repriced - self._traced_prices))

    def give_up(self, numbers):
        for number in sorted(numbers):
            self._site.note(f"  give up sale {number}")
            del self.acknowledged[number]
