"""Ephemeral keys, watches and transactions."""

import asyncio
from contextlib import aclosing

from load.run import PROMPT, Activity, may_time_out, now
from paxos.objects import UnknownOutcomeError


class EphemeralKeys(Activity):
    """A key outlives outages while its client is open, and the client only if made permanent."""

    def __init__(self, load):
        super().__init__(load)
        self.creators = {}
        self.known = {}
        """The value of each key whose writes all succeeded, and its client if it is ephemeral."""

    async def step(self, client):
        keys = client.dict[str, int]("presence")
        own = [key for key, (_, owner) in self.known.items() if owner is client]
        if not own or self.rng.random() < 0.4:
            key = self.load.new_name()
            self.creators[key] = client
            await keys.set(key, 0, ephemeral=True)
            self.known[key] = 0, client
            return
        key = self.rng.choice(own)
        value, _ = self.known.pop(key)

        async def set_in_transaction(tx):
            await tx.dict[str, int]("presence").set(key, 9)

        async def set_and_remove():
            writes = keys.set(key, 5, ephemeral=True), keys.pop(key)
            for result in await asyncio.gather(*writes, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result

        writes = [
            (lambda: keys.set(key, value + 1, ephemeral=True), value + 1, client),
            (lambda: keys.increment(key), value + 1, client),
            (lambda: keys.compare_and_set(key, -1, 0), value, client),
            (lambda: keys.set(key, 7), 7, None),
            (lambda: client.transact(set_in_transaction), 9, None),
            (lambda: keys.pop(key), None, None),
            (set_and_remove, None, None),
        ]
        write, new_value, owner = self.rng.choice(writes)
        await write()
        self.known[key] = new_value, owner

    async def check(self, client):
        found = await client.dict[str, int]("presence").copy()
        for key, (value, owner) in self.known.items():
            expected = value if owner is None or self.load.is_open(owner) else None
            assert found.get(key) == expected, (key, found.get(key), expected, owner)

    async def clean_up(self, client):
        for key, creator in self.creators.items():
            if creator is client:
                await client.dict[str, int]("presence").pop(key)
                self.known[key] = None, None


class Watches(Activity):
    """Each increment happens once, and readers and watchers see it in time and in order."""

    tasks_per_client = 2

    def __init__(self, load):
        super().__init__(load)
        self.written_at = {0: 0.0}
        self.unknown = 0

    async def step(self, client):
        action = self.rng.choice([self.add, self.add, self.read, self.watch, self.wait])
        with may_time_out():
            await action(client.dict[str, int]("totals"), max(self.written_at))

    async def add(self, totals, latest):
        try:
            total = await totals.increment("total")
        except UnknownOutcomeError, asyncio.CancelledError:
            self.unknown += 1
            raise
        assert total > latest
        assert total not in self.written_at
        self.written_at[total] = now()

    async def read(self, totals, latest):
        assert await totals.get("total", 0) >= latest, "a read is stale"

    async def watch(self, totals, latest):
        async with aclosing(totals.watch(timeout=self.load.timeout())) as changes:
            first = (await anext(changes)).value
            assert first >= latest
            for total in range(first + 1, first + 4):
                assert (await self.promptly(totals, anext(changes), total)).value == total

    async def wait(self, totals, latest):
        timeout = self.load.timeout()
        waiting = totals.wait_for_change({"total": latest or None}, timeout=timeout)
        with self.load.deadline(totals._cluster, timeout):
            assert (await self.promptly(totals, waiting, latest + 1))["total"] > latest

    async def promptly(self, totals, waiting, total):
        started = now()
        try:
            return await waiting
        finally:
            # A closed client reports no changes, and its waiters fail only after `CLOSE_DELAY`.
            ended = self.load.closed_at.get(totals._cluster, now())
            delay = ended - max(started, self.written_at.get(total, now()))
            assert delay < PROMPT or not self.load.is_calm_since(started), "a change was missed"

    async def check(self, client):
        total = await client.dict[str, int]("totals").get("total", 0)
        assert max(self.written_at) <= total < len(self.written_at) + self.unknown


class Transfers(Activity):
    """Transactions keep a sum constant, and those that report a conflict have no effect."""

    def __init__(self, load):
        super().__init__(load)
        self.committed = 0
        self.unknown = 0

    async def step(self, client):
        source, target = self.rng.sample("abc", 2)

        async def transfer(tx):
            accounts = tx.dict[str, int]("accounts")
            balances = {name: await accounts.get(name, 0) for name in "abc"}
            await asyncio.sleep(self.rng.choice([0, 0.1]))
            await accounts.set(source, balances[source] - 1)
            await accounts.set(target, balances[target] + 1)
            await tx.counter("transfers").add()
            return sum(balances.values())

        try:
            with may_time_out():
                assert await client.transact(transfer, timeout=self.load.timeout()) == 0
                self.committed += 1
        except UnknownOutcomeError, asyncio.CancelledError:
            self.unknown += 1
            raise

    async def check(self, client):
        assert sum((await client.dict[str, int]("accounts").copy()).values()) == 0
        assert 0 <= await client.counter("transfers").get() - self.committed <= self.unknown
