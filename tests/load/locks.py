"""Locks exclude each other, fence writes, report their loss, and are given back."""

import asyncio
from contextlib import AsyncExitStack, contextmanager, suppress

from load.run import PROMPT, Activity, WorkError, may_time_out, now
from paxos.objects import CommandError, LockLostError, OverloadedError
from paxos.objects._leases import locks


def is_held(held):
    try:
        held.check()
    except LockLostError:
        return False
    return True


class Contention(Activity):
    """All clients compete for one lock, semaphore or read-write lock."""

    tasks_per_client = 2

    def __init__(self, load):
        super().__init__(load)
        self.kind = self.rng.choice(["lock", "lock", "semaphore", "rwlock"])
        self.shares = {}
        self.latest_token = 0

    def draw_block(self, client, **options):
        """Return a block, and which share of the lock it takes."""
        if self.kind == "semaphore":
            return client.semaphore("shared", limit=2, **options), 0.5
        if self.kind == "rwlock":
            lock = client.rwlock("shared")
            return self.rng.choice([(lock.read(**options), 0.01), (lock.write(**options), 1)])
        blocks = [client.lock("shared", **options), client.election("shared").lead(**options)]
        return self.rng.choice(blocks), 1

    async def step(self, client):
        timeout = self.load.timeout()
        losses = []
        block, share = self.draw_block(client, timeout=timeout, on_lost=lambda: losses.append(1))
        try:
            with may_time_out():
                async with AsyncExitStack() as stack:
                    with self.load.deadline(client, timeout):
                        held = await stack.enter_async_context(block)
                    with self.holding(held, share):
                        await self.work(client, held, share)
                await asyncio.sleep(0)
                assert not losses, "a block ended normally after a loss"
        except LockLostError:
            await asyncio.sleep(0)
            assert losses == [1], "on_lost must be called once"
            raise

    @contextmanager
    def holding(self, held, share):
        assert sum(self.shares.values()) + share <= 1, "too many holders"
        assert share < 1 or held.fencing_token > self.latest_token
        self.latest_token = max(self.latest_token, held.fencing_token)
        self.shares[held] = share
        try:
            yield
        finally:
            del self.shares[held]

    async def work(self, client, held, share):
        await self.load.work()
        assert is_held(held), "a block went on without its lock"
        if share == 1:
            await client.queue[int]("fenced").put(held.fencing_token, holding=held)
        if self.rng.random() < 0.2:
            raise WorkError

    async def check(self, client):
        tokens = await client.queue[int]("fenced").copy()
        assert tokens == sorted(set(tokens)), "fenced writes are out of order"
        for idle in self.load.clients.values():
            await self.check_capacity(idle)

    async def check_capacity(self, client):
        async with AsyncExitStack() as stack:
            for _ in range(locks.MAX_LOCKS):
                await stack.enter_async_context(client.lock(self.load.new_name(), timeout=5))
            with suppress(OverloadedError):
                await client.acquire("one too many", timeout=0)
                raise AssertionError("a client has exceeded its limit of locks")


class OwnLock(Activity):
    """A lock that nobody else wants is always free, so each result is known."""

    def __init__(self, load):
        super().__init__(load)
        self.left = []

    async def step(self, client):
        await self.check_released(client)
        name = self.load.new_name()
        started = now()
        try:
            use = self.rng.choice([self.use_block, self.use_handle])
            held = await use(client, name, is_forced=self.rng.random() < 0.3)
        finally:
            self.left.append((name, started, now()))
        assert not is_held(held)
        if await client.contenders(name):
            assert not self.load.is_calm_since(started), "a release has returned too early"
        else:
            await self.check_fenced_off(client, held)

    async def clean_up(self, client):
        await client.dict[str, int]("fenced keys").delete()

    async def check_released(self, client):
        while self.left and self.left[0][2] < now() - PROMPT:
            name, started, _ = self.left.pop(0)
            is_free = not await client.contenders(name)
            assert is_free or not self.load.is_calm_since(started), "a lock was not given back"

    async def use_block(self, client, name, is_forced):
        started = now()
        held = None
        try:
            async with client.lock(name, timeout=self.load.timeout()) as held:
                await self.hold(client, held, is_forced)
        except LockLostError:
            if not (is_forced and held):
                raise
        else:
            self.check_kept(client, started, is_forced)
        return held

    async def use_handle(self, client, name, is_forced):
        started = now()
        held = await client.acquire(name, timeout=self.load.timeout())
        try:
            await self.hold(client, held, is_forced)
        finally:
            was_lost = held.is_lost
            assert was_lost != is_held(held)
            try:
                await held.release()
            except LockLostError:
                assert held.is_lost
                if not is_forced:
                    raise
            else:
                assert not was_lost, "`release` has hidden a loss"
        if not held.is_lost:
            self.check_kept(client, started, is_forced)
        await held.release()  # does nothing
        return held

    def check_kept(self, client, started, is_forced):
        must_know = self.load.is_calm_since(started) and self.load.is_open(client)
        assert not (is_forced and must_know), "a forced release went unnoticed"

    async def hold(self, client, held, is_forced):
        await self.load.work()
        claims = await client.contenders(held.lock)
        assert claims or not is_held(held), "only the client believes in its lock"
        if is_forced and claims:
            await client.force_release(claims[0])
            await self.load.work()

    async def check_fenced_off(self, client, held):
        keys = client.dict[str, int]("fenced keys")
        await keys.set(held.lock, 0, ephemeral=self.rng.random() < 0.5)
        writes = [
            lambda: keys.set(held.lock, 1, holding=held),
            lambda: keys.increment(held.lock, holding=held),
            lambda: keys.pop(held.lock, holding=held),
            lambda: client.queue[int]("empty").pop(holding=held),
            lambda: client.transact(lambda tx: tx.counter("never").add(), holding=held),
        ]
        with suppress(CommandError):
            await self.rng.choice(writes)()
            raise AssertionError("a write succeeded without its lock")
