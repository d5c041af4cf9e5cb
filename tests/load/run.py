"""Clients that use shared objects at random, are canceled and restart, while a test adds faults.

Safety is checked throughout. While the cluster is calm, the checks are exact: no call may fail or
be late, and every attempt must be accounted for.
"""

import asyncio
import math
import random
from collections import Counter
from contextlib import asynccontextmanager, contextmanager, suppress

from paxos.objects import ClusterFullError, FaultError, MisuseError

SESSION_TTL = 2.0
RECOVERY = 6.0
"""Seconds after an outage until its leases have expired, and all clients have reconnected."""

PROMPT = 0.3
"""Seconds within which a calm cluster completes a call."""

SILENCE = 1.01
"""Seconds within which a waiter gives up on a cluster that does not answer."""

STUCK = 120.0
CLIENTS = ("one", "two", "three")


def now():
    return asyncio.get_running_loop().time()


class WorkError(Exception):
    """The work of a block fails on purpose."""


class Activity:
    """One way to use the objects, with a model of what must happen."""

    tasks_per_client = 1

    def __init__(self, load):
        self.load = load
        self.rng = load.rng

    async def step(self, client):
        """Make some calls. This may be canceled anywhere, and its client may be closed."""
        raise NotImplementedError

    async def check(self, client):
        """Check the final state: once while the last clients are idle, and once they are closed."""

    async def clean_up(self, client):
        """Remove what an idle client still maintains."""


class Load:
    """One run. `connect(name, session_ttl=...)` opens a client."""

    def __init__(self, connect, seed, kinds):
        self.rng = random.Random(f"load {seed}")
        self.clients = {}
        self.closed_at = {}
        self.steps = Counter()
        self.activities = [kind(self) for kind in kinds]
        self._connect = connect
        self._cancel_rate = self.rng.choice([0, 0.2, 0.5])
        self._lifetime = self.rng.choice([3, 10, 1000])
        self._call_timeout = self.rng.choice([PROMPT, PROMPT, 10])
        self._calm_from = 0.0
        self._names = 0
        self._stepping = asyncio.Event()
        self._stopping = asyncio.Event()
        self._idle = asyncio.Barrier(len(CLIENTS) + 1)

    # For the test.

    async def until_busy(self, within=0.008):
        """Wait briefly for a moment at which calls are in flight."""
        self._stepping.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stepping.wait(), 0.3)
        await asyncio.sleep(self.rng.uniform(0, within))

    def begin_outage(self):
        self._calm_from = math.inf

    def end_outage(self):
        self._calm_from = now() + RECOVERY

    # For the activities.

    def is_calm_since(self, time):
        return time >= self._calm_from

    def is_open(self, client):
        return client in self.clients.values()

    def new_name(self):
        self._names += 1
        return f"name {self._names}"

    def timeout(self):
        return self.rng.choice([0, 0.003, 0.1, 1, 4])

    async def work(self):
        """Pause, sometimes for longer than a lease lasts in the log."""
        await asyncio.sleep(self.rng.choices([0, 0.01, 0.3, 5], [5, 5, 5, 1])[0])

    @contextmanager
    def deadline(self, client, timeout):
        """Check that a call neither gives up early nor overruns its timeout."""
        started = now()
        is_cancelled = False
        try:
            yield
        except TimeoutError:
            assert now() >= started + timeout - 1e-6, "a call gave up early"
            raise
        except asyncio.CancelledError:
            is_cancelled = True
            raise
        finally:
            latest_end = self._latest_end(client, started, timeout)
            assert is_cancelled or now() <= latest_end, "a call overran its timeout"

    def _latest_end(self, client, started, timeout):
        if self.is_calm_since(started):
            return started + timeout + PROMPT
        if timeout > 0:
            return started + timeout + SILENCE
        # One try continues for as long as the cluster answers its steps.
        times = client.client._times
        answered_at = max(started, times.prepared_at, times.served_at)
        return min(answered_at + SILENCE, started + 10 * SILENCE)

    # Running.

    @asynccontextmanager
    async def running(self):
        """Run the clients during the block, which must end all outages. Then check the result."""
        async with self._connect("checker") as checker:
            await checker.queue[int]("unused").delete_if_empty()  # waits for a leader
            async with asyncio.TaskGroup() as tasks:
                for name in CLIENTS:
                    tasks.create_task(self._run_process(name))
                yield self
                self._stopping.set()
                async with asyncio.timeout(STUCK):
                    await self._idle.wait()
                    await self._check(checker)
                    await self._check_goes_quiet(self.clients[CLIENTS[0]])
                    await self._idle.wait()
            await self._check(checker)

    async def _check(self, checker):
        await asyncio.sleep(max(2 * PROMPT, self._calm_from - now()))
        for activity in self.activities:
            await activity.check(checker)
        assert await checker.list_locks() == [], "a lock has leaked"

    async def _check_goes_quiet(self, client):
        for activity in self.activities:
            await activity.clean_up(client)
        if not client.locks.lease.is_idle:  # a lost lock is released only after its lease
            await asyncio.sleep(RECOVERY)
        assert client.locks.lease.is_idle, "a client that holds nothing still renews its lease"

    async def _run_process(self, name):
        """Open one client after the other. All but the last are closed in the middle of calls."""
        is_last = False
        while not is_last:
            async with asyncio.TaskGroup() as tasks, self._open_client(name) as client:
                workers = [
                    tasks.create_task(self._repeat(activity, client))
                    for activity in self.activities
                    for _ in range(activity.tasks_per_client)
                ]
                await asyncio.wait(workers, timeout=self.rng.uniform(0, self._lifetime))
                is_last = self._stopping.is_set()
                if is_last:
                    await asyncio.wait(workers)
                    await self._idle.wait()
                    await self._idle.wait()  # until the first check is over

    @asynccontextmanager
    async def _open_client(self, name):
        async with self._connect(name, session_ttl=SESSION_TTL) as client:
            client.timeout = self._call_timeout
            self.clients[name] = client
            try:
                yield client
            finally:
                del self.clients[name]
        self.closed_at[client] = now()

    async def _repeat(self, activity, client):
        while self.is_open(client) and not self._stopping.is_set():
            async with asyncio.TaskGroup() as tasks:
                step = tasks.create_task(self._step(activity, client))
                if self.rng.random() < self._cancel_rate:
                    delay = self.rng.uniform(0, self.rng.choice([0.003, 0.02, 0.5]))
                    asyncio.get_running_loop().call_later(delay, step.cancel)
            await asyncio.sleep(self.rng.choice([0.001, 0.1, 1]) * self.rng.random())

    async def _step(self, activity, client):
        started = now()
        self._stepping.set()
        try:
            await activity.step(client)
        except FaultError, ClusterFullError:
            if self.is_open(client) and self.is_calm_since(started):
                raise
        except MisuseError:
            if self.is_open(client):
                raise
        else:
            self.steps[type(activity).__name__] += 1


@contextmanager
def may_time_out():
    """Ignore a busy lock, an empty queue and failed work, but not an outage."""
    try:
        yield
    except FaultError:
        raise
    except TimeoutError, WorkError:
        pass
