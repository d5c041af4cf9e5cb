"""The calls of a run, and the record of those that a client saw succeed."""

import asyncio
from contextlib import suppress
from itertools import count

from operations.deploys.app import till_of
from operations.deploys.traces import has_recorded_price, has_recorded_result
from operations.hosts import TIMEOUT
from paxos import PaxosError
from paxos.state_machine import CommandError

LOG_BYTES = 12_000
"""Under heavy traffic, a node takes a snapshot after this many bytes, and keeps as many."""

LOAN_SECONDS = 3.0
"""And it keeps its whole log for this long after it has sent a snapshot."""

FLOOD_ROUNDS = 4
FLOOD_CALLS = 12
FLOOD_BYTES = 4000


class Clients:
    def __init__(self, site, connection, slots):
        self.acknowledged = {}
        """The price of each sale, as the client read it back at once. None if it did not."""

        self._slots = slots
        self._payloads = {}
        self._traced_sales = set()
        self._traced_prices = set()
        """The sales whose success, and whose price, is on the disk of a process that has ended."""

        self._unsaved_prices = set()
        """The sales whose price a process had not yet recorded when it was killed."""

        self.excused_prices = set()
        """Those whose first price was never read, and was lost on all nodes."""

        self._sold_in_doubt = set()
        """The sales of a process whose replay had already changed an earlier one."""

        self._compared = set()
        """The sales from before the nodes' latest comparison of their states."""

        self._kept_at_end = {}
        self._overrun = set()
        """The sales that only a stopped node had, while its peers left it behind."""

        self._unnoticed = set()
        """Those of them that were never compared, and that only a file has made differ."""

        self._processes = []
        """The environment of each process, and the sales that were over before it started."""

        site.before_end = self._record_traces
        site.before_start = self._record_start
        self._site = site
        self._connection = connection
        self._till = till_of(site.plan, "old")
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

    async def grow(self, parts):
        await self._connection.call(self._till.grow.call(parts), timeout=TIMEOUT)

    async def flood(self):
        """Write so much that each node that is down will need a snapshot."""
        site = self._site
        site.note("  flood")
        with suppress(PaxosError):  # a node may exit, and take the quorum with it
            await self._write_until_trimmed()
        stopped = [node for node in site.nodes if not node.server]
        overrun = set().union(*map(self._kept_by, stopped)) & self.lost()
        self._overrun |= overrun
        if site.plan.cause == "file":
            self._unnoticed |= overrun - self._compared

    def record_comparison(self):
        self._compared = set(self.acknowledged)

    async def _write_until_trimmed(self):
        site = self._site
        missed = max(node.server.node.log.slots.end for node in site.running)
        for _ in range(FLOOD_ROUNDS):
            for _ in range(FLOOD_CALLS):
                await self._connection.call(self._till.ignore.call(bytes(FLOOD_BYTES)), timeout=5)
            if all(node.server.status().first_kept > missed for node in site.running):
                return
            await asyncio.sleep(LOAN_SECONDS)

    def missing_on(self, node):
        """Return the acknowledged sales that a running node lacks, or has with another price."""
        sales = node.sales
        return {
            number
            for number, cents in self.acknowledged.items()
            if number not in sales or cents not in {None, sales[number]}
        }

    def lost(self):
        """Return the acknowledged sales that are missing on all running nodes."""
        return set(self.acknowledged).intersection(*map(self.missing_on, self._site.running))

    def sales_in(self, slots):
        """Return the acknowledged sales in a range of slots."""
        return {it for it in self.acknowledged if self._slots[self._payloads[it]] in slots}

    def _record_start(self, node):
        self._processes.append((node.environment, set(self.acknowledged)))

    def has_first_price(self, node, number):
        """Whether a node has a price that the sale had when it was new."""
        return node.sales.get(number) in {
            environment.prices[number]
            for environment, earlier_sales in self._processes
            if number in environment.prices and number not in earlier_sales
        }

    # Excuses. Each follows from a fault that the run has injected.

    def _kept_by(self, node):
        if node.server is None:
            kept, prices, earlier = self._kept_at_end.get(node, (set(), {}, set()))
            sold = {number for number, cents in prices.items() if cents is not None}
            while_stopping = sold - earlier  # a leader answers until it has handed over
            return (kept | while_stopping) & self.acknowledged.keys()
        return self.acknowledged.keys() - self.missing_on(node)

    def _record_traces(self, node, way):
        if node.server is None:
            return
        site = self._site
        earlier = set(self.acknowledged)
        self._kept_at_end[node] = self._kept_by(node), node.environment.prices, earlier
        self._record_doubt(node)
        unsaved = self._unsaved_by(node) if way == "kill" else set()
        self._unsaved_prices |= unsaved
        for number in self._kept_by(node):
            was_read = self.acknowledged[number] is not None
            if number not in unsaved and (was_read or self.has_first_price(node, number)):
                self._traced_prices.add(number)
            if way == "stop" or has_recorded_result(node.environment, number, site.now()):
                self._traced_sales.add(number)

    def _unsaved_by(self, node):
        site = self._site
        return {
            number
            for number in node.environment.times
            if not has_recorded_price(site.plan, node.environment, number, site.now())
        }

    def _record_doubt(self, node):
        environment = node.environment
        (earlier_sales,) = [sales for it, sales in self._processes if it is environment]
        if environment.has_changed() and earlier_sales & self.missing_on(node):
            self._sold_in_doubt |= self._kept_by(node) - earlier_sales

    def excuse_untraced(self):
        """Give up the sales that no node can know to have changed: see `traces.py`."""
        site = self._site
        must_report = site.plan.changes_code
        if not site.running or (must_report and not site.unchecked_ranges):
            return
        lost = self.lost()
        repriced = {it for it in lost if all(it in node.sales for node in site.running)}
        untraced = (lost - self._traced_sales) | (repriced - self._traced_prices)
        reported = set().union(*map(self.sales_in, site.unchecked_ranges))
        untraced |= repriced & self._sold_in_doubt & reported
        self.give_up(untraced | (lost & self._unnoticed))

    def excuse_unread_prices(self):
        """Excuse the unread prices that were lost in a kill. Call this if status has succeeded."""
        untraced = self._unsaved_prices - self._traced_prices
        for number in untraced & self.acknowledged.keys():
            is_kept = any(self.has_first_price(node, number) for node in self._site.running)
            if self.acknowledged[number] is None and not is_kept:
                self.excused_prices.add(number)

    def excuse_lost_database(self, node):
        """Give up the sales that only this node had."""
        others = [self._kept_by(other) for other in self._site.nodes if other is not node]
        self.give_up(self._kept_by(node).difference(*others))

    def excuse_overrun(self):
        """Give up the sales that a peer's snapshot has replaced. Call this if that was reported."""
        if self._site.running:
            self.give_up(self.lost() & self._overrun)

    def excuse_replayed(self):
        """Give up the sales that unchanged code has changed. Call this if that was reported."""
        if self._site.running and not self._site.plan.changes_code:
            self.give_up(self.lost())

    def give_up(self, numbers):
        for number in sorted(numbers):
            self._site.note(f"  give up sale {number}")
            del self.acknowledged[number]
