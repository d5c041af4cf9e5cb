"""What the clients were told, and whether a replica agrees with it.

This never relies on the checksums or verdicts of the nodes, because those are under test.
"""

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from msgspec import msgpack

PRICES = {1: 900, 2: 1200}
"""The price of an order, by the version that was active."""


class Event(NamedTuple):
    kind: str
    number: int
    cents: int
    version: int
    at: int


class Sales(NamedTuple):
    """The attributes that a natural class adds."""

    confirmations: list
    tags: list
    sold: set
    recent: list
    restores: list
    redeemed: Counter | None
    """None if the node's code knows no coupons."""


class State(NamedTuple):
    """The contents of a replica."""

    events: list
    jobs: list | None
    timers: list | None
    """Both are None if the class has none. Each timer is the payload of its call."""

    alarms: set
    """The keys of the pending timers in `Shop.alarms`."""

    tables: list
    sales: Sales | None


def state_of(machine):
    """Read a replica, without committing or sampling it."""
    shop = getattr(machine, "own", machine)
    events = [Event(*event) for event in shop.journal()]
    jobs = _jobs_in(machine.objects) if hasattr(shop, "mail") else None
    tables = tables_in(shop.db) if hasattr(shop, "run_batch") else []
    sales = _sales_of(shop) if hasattr(shop, "buy") else None
    if not hasattr(shop, "timers"):
        return State(events, jobs, None, set(), tables, sales)
    calls = machine.objects.calls.items()
    timers = sorted(call for (_, attribute, _), call in calls if attribute != "alarms")
    alarms = {msgpack.decode(key) for (_, attribute, key), _ in calls if attribute == "alarms"}
    return State(events, jobs, timers, alarms, tables, sales)


def _sales_in_rows(shop):
    confirmations = shop.confirmations()
    rows = shop.db.execute("select number, followed, coupon from receipts order by id").fetchall()
    tags = [{"paid", "followed"} if is_followed else {"paid"} for _, is_followed, _ in rows]
    sold = {number for number, _, _ in rows}
    recent = [it.key for it in confirmations[-3:]]
    restores = shop.db.execute("select * from restores").fetchall()
    redeemed = Counter(coupon for _, _, coupon in rows if coupon) if shop.has_coupons() else None
    return Sales(confirmations, tags, sold, recent, restores, redeemed)


def _sales_of(shop):
    if hasattr(shop, "migrations"):
        return _sales_in_rows(shop)
    tags = [receipt.tags for receipt in shop.receipts.values()]
    redeemed = getattr(shop, "redeemed", None)
    return Sales(shop.confirmations(), tags, shop.sold, list(shop.recent), shop.restores, redeemed)


def tables_in(database):
    """Return the definitions and the contents of the tables of `sql.py`."""
    select = "select name, sql from sqlite_master where name glob 'x_*' order by name"
    definitions = database.execute(select).fetchall()
    if not definitions:
        return []
    selects = [
        "select * from x_parts order by id",
        "select rowid, * from x_uses order by rowid",
        "select tag, typeof(value), hex(value) from x_tags order by tag",
        "select seq from sqlite_sequence where name = 'x_parts'",
    ]
    return [definitions, *(database.execute(select).fetchall() for select in selects)]


def _jobs_in(objects):
    queue = objects.objects.get("mail")
    if queue is None:
        return []
    _, page = objects.ready_page("mail", queue.kind, None)
    return [msgpack.decode(waiting.item) for waiting in reversed(page)]


@dataclass
class Ledger:
    shop: type
    positions: dict = field(default_factory=dict)
    """Where each acknowledged order is in the journal, counted from 1."""

    confirmations: dict = field(default_factory=dict)
    """The result of each acknowledged order of a natural class."""

    markups: set = field(default_factory=lambda: {0})
    """What the code or the host of some leader may have added to a price."""

    denied: set = field(default_factory=set)
    """The orders that were refused, or have failed."""

    surcharges: dict = field(default_factory=dict)
    """The orders whose different price the operator has decided to keep."""

    finished_jobs: set = field(default_factory=set)
    has_all_finished_jobs: bool = True

    distant_timers: set = field(default_factory=set)
    """The timers that are not due before the end of the run."""

    revived_timers: set = field(default_factory=set)
    """The timers that may fire again, as `--salvage` has warned."""

    rows_only: set = field(default_factory=set)
    """The numbers whose timers and jobs may be lost with their records, unlike their rows."""

    clock_resets: int = 0

    batches: list = field(default_factory=list)
    tables: list | None = field(default_factory=list)
    """The SQL that was kept, and its result in plain `sqlite3`. None if some may have been lost."""

    @property
    def length(self):
        """The journal is at least this long."""
        return max(self.positions.values(), default=0)

    @property
    def prices(self):
        return {price + markup for price in PRICES.values() for markup in self.markups}

    def due_timers_in(self, state):
        distant = self._payloads(self.distant_timers)
        due = [timer for timer in state.timers or () if timer not in distant]
        return [*due, *state.alarms]

    def problem_in(self, state):
        """Return how a replica that has caught up contradicts what was acknowledged, or ""."""
        problems = [*self._of_jobs(state), *self._of_orders(state.events), *self._of_timers(state)]
        problems += self._of_times(state.events)
        problems += self._of_alarms(state)
        if state.sales is not None:
            problems += self._of_sales(state.sales, state.events)
        if self.tables not in (None, state.tables):
            problems.append("the tables differ from those of plain sqlite3")
        return "; ".join(problems[:3])

    def _of_orders(self, events):
        orders = {at: event for at, event in enumerate(events, start=1) if event.kind == "order"}
        counts = Counter(order.number for order in orders.values())
        for order in orders.values():
            if order.number in self.denied:
                yield f"order {order.number} exists, but has failed"
            if counts[order.number] > 1:
                yield f"order {order.number} exists twice"
            markup = order.cents - PRICES[order.version] - self.surcharges.get(order.number, 0)
            if markup not in self.markups:
                yield f"order {order.number} has the wrong price"
        for number, position in self.positions.items():
            if number not in counts:
                yield f"order {number} is lost"
            elif position not in orders or orders[position].number != number:
                yield f"order {number} has moved"

    def _of_sales(self, sales, events):
        stored = {it.number: it for it in sales.confirmations}
        for number, told in self.confirmations.items():
            if stored.get(number) != (told._replace(coupon="") if sales.redeemed is None else told):
                yield f"order {number} was confirmed as {told}, but is {stored.get(number)}"
        starts = {position: event[:3] for position, event in enumerate(events, start=1)}
        for it in sales.confirmations:
            if starts.get(it.position) != ("order", it.number, it.cents):
                yield f"receipt {it.number} has no order"
        if sales.sold != stored.keys() or len(stored) != len(sales.confirmations):
            yield "the set of sales does not match the receipts"
        if sales.recent != [it.key for it in sales.confirmations[-3:]]:
            yield "the recent sales do not match the receipts"
        if stored and sales.tags != [{"paid", "followed"}] * (len(stored) - 1) + [{"paid"}]:
            yield "a change of a receipt is lost"
        if sales.redeemed not in (None, Counter(it.coupon for it in stored.values() if it.coupon)):
            yield "the coupons do not match the receipts"

    def _of_timers(self, state):
        if state.timers is None:
            return
        pending = set()
        revived = set()
        for event in state.events:
            if event.kind == "set":
                pending.add(event.number)
            elif event.kind == "canceled":
                pending.discard(event.number)
            elif event.kind == "fired":
                if event.number not in pending | revived | self.rows_only:
                    yield f"timer {event.number} has fired, but was not pending"
                if event.number in self.distant_timers:
                    yield f"timer {event.number} has fired too early"
                if event.number in self.revived_timers:
                    revived.add(event.number)
                pending.discard(event.number)
        unknown = self._payloads(revived | self.rows_only)
        timers = [timer for timer in state.timers if timer not in unknown]
        if timers != self._payloads(pending - self.rows_only):
            yield "the timers do not match the orders"

    def _of_alarms(self, state):
        pending = {}
        for kind, number, key, *_ in state.events:
            if kind in {"armed", "disarmed"} and number in self.denied:
                yield f"setting {number} exists, but has failed"
            if kind == "armed":
                pending[key] = number
            elif kind == "disarmed":
                pending.pop(key, None)
            elif kind == "rang" and pending.pop(key, None) != number and not self.revived_timers:
                yield f"alarm {number} has rung, but was not pending"
        if pending.keys() != state.alarms and not self.revived_timers:
            yield "the alarms do not match their settings"

    def _payloads(self, timers):
        return sorted(self.shop.remind.call(number).payload for number in timers)

    def _of_times(self, events):
        times = [event.at for event in events]
        if self.shop.has_clock() and 0 in times:
            yield "the time was never set"
        if sum(later < earlier for earlier, later in pairwise(times)) > self.clock_resets:
            yield "the time has decreased"

    def _of_jobs(self, state):
        if state.jobs is None:
            return
        signs = {"order": 1, "armed": 1, "audited": 1, "fired": -1}
        queued = [signs[it.kind] * it.number for it in state.events if it.kind in signs]
        queued = [job for job in queued if abs(job) not in self.rows_only]
        jobs = [job for job in state.jobs if abs(job) not in self.rows_only]
        taken = queued[: len(queued) - len(jobs)]
        if again := self.finished_jobs.intersection(jobs):
            yield f"job {min(again)} is queued again"
        elif queued != taken + jobs:
            yield "the jobs do not match the orders"
        elif self.has_all_finished_jobs and not self.finished_jobs.issuperset(taken):
            yield "a job is lost"
