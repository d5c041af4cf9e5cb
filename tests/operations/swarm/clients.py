"""The application's clients. They make few calls, at the moments that matter, to save time."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from random import Random
from typing import NamedTuple

from operations.hosts import TIMEOUT
from operations.promises import NOT_APPLIED
from operations.swarm.app import Confirmation, shop_of
from operations.swarm.ledger import Ledger
from operations.swarm.libraries import CURRENT
from operations.swarm.site import NEEDS_OBJECTS
from paxos import PaxosError
from paxos.runtime import UnknownOutcomeError
from paxos.state_machine import CommandError

PLANS = {"basic": 4, "quoted": 2, "rejected": 1, "unknown": 1}
"""The weight of each kind of order.

A quoted one returns its price, a rejected one raises `CommandError`, and an unknown one hits a bug.
"""

NATURAL_PLANS = PLANS | {"invalid": 1}
"""An invalid order raises `ValueError`, after it has changed the state."""

ERRORS = {"rejected": "kept at", "unknown": "KeyError", "invalid": "is invalid"}
ERROR_CLASSES = {"unknown": KeyError, "invalid": ValueError}

STAGES = frozenset({"once", "natural"})
"""The edits that the clients also deploy."""

ENDINGS = ("returns", "returns", "returns", "rejects", "crashes")

DISTANT = 86_400
DELAYS = (None, None, None, 0, 0.7, DISTANT)
PADDING = bytes(1200)


class Order(NamedTuple):
    plan: str
    delay: float | None


async def error_of(call):
    try:
        await call
    except (CommandError, PaxosError) as error:
        return error
    return None


class Clients:
    def __init__(self, site, rng, release):
        self.library = CURRENT
        self.ledger = Ledger(shop_of(release | {"once"} if "was_flagged" in release else release))
        self.orders = {}
        self.connection = None
        self._site = site
        self._rng = rng
        self._release = release
        self.numbers = count(1)
        self._exits = AsyncExitStack()

    @property
    def shop(self):
        return self.library.shop_of(self._release)

    def deploy(self, release):
        self._release = self._release - STAGES | release & STAGES

    @property
    def runs_once(self):
        return "once" in self._release and self.library is CURRENT

    @property
    def _keeps_changes(self):
        """Whether a `CommandError` leaves the changes of its command."""
        if self.runs_once:
            return "keeps_changes" in self._release
        return "atomic" not in self._release

    async def connect(self, settings):
        await self.close()
        self.connection = await self._exits.enter_async_context(self.another(settings))

    def another(self, settings):
        """Return a new client, which the caller opens and closes."""
        if self._release & NEEDS_OBJECTS:
            new_client = self.library.module("objects").connect
        else:
            new_client = self.library.module("runtime").LogClient
        return new_client(self.library.settings_like(settings), rng=Random(self._rng.random()))

    async def close(self):
        await self._exits.aclose()

    async def work(self, calls):
        """Make some calls, which must all get an answer."""
        for _ in range(calls):
            choices = [self.order] * 6 + [self.read]
            if "jobs" in self._release:
                choices += [self.finish_job] * 2
            if "timers" in self._release:
                choices.append(self.cancel_timer)
            await self._rng.choice(choices)()

    @asynccontextmanager
    async def ordering(self, orders=3):
        """Place some orders during the block, in which the cluster may be unavailable."""

        async def place():
            for _ in range(orders):
                await asyncio.sleep(self._rng.uniform(0, self._rng.choice([0.002, 0.02, 0.5])))
                await self.try_order(timeout=self._rng.choice([0.5, 5]))

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(place())
            yield

    async def order(self, plan=None, delays=DELAYS):
        error = await self.try_order(plan, delays, timeout=TIMEOUT)
        assert error is None, f"unavailable: {error!r}"

    async def try_order(self, plan=None, delays=DELAYS, *, timeout):
        """Place an order. If it gets no answer, return the error."""
        number = next(self.numbers)
        is_natural = "natural" in self._release
        plans = NATURAL_PLANS if is_natural else PLANS
        plan = plan or self._rng.choices(list(plans), list(plans.values()))[0]
        delay = self._rng.choice(delays) if "timers" in self._release else None
        self.orders[number] = Order(plan, delay)
        if delay == DISTANT:
            self.ledger.distant_timers.add(number)
        self._site.note(f"    order {number}: {plan}, delay {delay}")
        command = self.shop.buy if is_natural else self.shop.place
        call = command.call(number, plan, delay, PADDING)
        try:
            result = await self.connection.call(call, timeout=timeout)
        except self.library.module("state_machine").CommandError as error:
            self._record_error(number, plan, error)
        except UnknownOutcomeError as error:
            return error
        except NOT_APPLIED as error:
            self.ledger.denied.add(number)
            return error
        else:
            assert plan not in ERRORS or not is_natural, f"wrong answer: a {plan} order succeeds"
            self._record_result(number, result)
        return None

    def _record_result(self, number, result):
        if isinstance(result, Confirmation):
            assert result.number == number, f"wrong answer: order {number} gets {result}"
            self.ledger.confirmations[number] = result
            self.ledger.positions[number] = result.position
        else:
            position, cents = result
            assert cents == 0 or cents in self.ledger.prices, f"wrong answer: it costs {cents}"
            self.ledger.positions[number] = position

    def _record_error(self, number, plan, error):
        text = str(error)
        is_expected = plan in ERRORS and ERRORS[plan] in text
        if plan in ERROR_CLASSES:
            has_class = isinstance(error, ERROR_CLASSES[plan]) and plan in text
            is_expected = has_class or (is_expected and not self.runs_once)
        assert is_expected, f"wrong answer: a {plan} order fails with: {text}"
        if plan == "rejected" and "idioms" in self._release:
            assert error.numbers == [number], "wrong answer: an error has lost its attribute"
        if plan == "rejected" and self._keeps_changes:
            self.ledger.positions[number] = int(text.rsplit(maxsplit=1)[-1])
        else:
            self.ledger.denied.add(number)

    async def call(self, call):
        return await self.connection.call(call, timeout=TIMEOUT)

    async def call_with_ending(self, call, ending):
        """Make a call that ends in one of the `ENDINGS`. Return whether its changes are kept."""
        error = await error_of(self.call(call))
        expected = {"returns": "None", "rejects": "rejects", "crashes": "KeyError"}[ending]
        text = repr(error) if self.runs_once else str(error)  # there, it has the class itself
        assert expected in text, f"wrong answer: a call that {ending} gives {error!r}"
        return ending == "returns" or (ending == "rejects" and self._keeps_changes)

    async def ask(self, query):
        return await self.connection.ask(query, timeout=TIMEOUT)

    async def read(self):
        length = self.ledger.length
        events = await self.ask(self.shop.journal.call())
        assert len(events) >= length, "wrong answer: a read lacks an acknowledged order"

    async def finish_job(self):
        job = await self.connection.queue[int]("mail").pop()
        self._site.note(f"    finish job {job}")
        assert job not in self.ledger.finished_jobs, f"wrong answer: job {job} is handed out again"
        if job is not None:
            self.ledger.finished_jobs.add(job)
        return job

    async def cancel_timer(self):
        numbers = [number for number, order in self.orders.items() if order.delay]
        if numbers:
            await self.call(self.shop.cancel.call(self._rng.choice(numbers)))
