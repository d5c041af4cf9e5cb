"""Every lease operation, with the request or the reply of each of its calls lost in an outage."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos.objects import (
    LockLostError,
    ObjectCluster,
    OverloadedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.objects._machine.machine import Objects
from paxos.testing import AsyncLocalCluster
from paxos.testing._virtual_network import LATENCY

pytestmark = pytest.mark.long

TIMEOUT = 1.0
SHORT_SESSION = 4.0

EXPIRY = 7.5
"""An outage after which the log has expired a short session."""

RECOVERY = 2.0
"""How long a client may take to reconnect and to catch up."""

OUTAGES = {
    "shorter than the timeout": (0.5, SHORT_SESSION),
    "longer than the timeout": (2.0, SHORT_SESSION),
    "longer than the session": (EXPIRY, SHORT_SESSION),
    "that breaks the connection of a long session": (4.0, 600.0),
}


@dataclass
class Run:
    """One client, which is cut off at one of its calls."""

    local: AsyncLocalCluster
    client: ObjectCluster
    name: str
    session: float
    healed: asyncio.Task[None] | None = None

    def cut_at(self, step: int, lost: str, seconds: float) -> None:
        execute, steps = self.client.client._execute, count()

        def counting(*arguments: Any) -> Any:
            if next(steps) == step:
                if lost == "request":
                    self.local.cut(self.name)
                self.healed = asyncio.create_task(self._cut_once_sent(seconds))
            return execute(*arguments)

        self.arm = lambda: setattr(self.client.client, "_execute", counting)
        self.disarm = lambda: setattr(self.client.client, "_execute", execute)

    async def _cut_once_sent(self, seconds: float) -> None:
        await asyncio.sleep(LATENCY / 4)
        await self.cut(seconds)

    async def cut(self, seconds: float) -> None:
        self.local.cut(self.name)
        await asyncio.sleep(seconds)
        self.local.heal()
        await asyncio.sleep(RECOVERY)

    async def recover(self) -> None:
        self.disarm()
        if self.healed is not None:
            await self.healed


async def hold(run: Run, block: Any) -> None:
    run.arm()
    with suppress(LockLostError, TimeoutError):
        async with block:
            await asyncio.sleep(1.5)  # long enough for a renewal
    await run.recover()


async def lock(run: Run) -> None:
    await hold(run, run.client.lock(run.name))
    assert await run.local.contenders(run.name) == [], run.name


async def semaphore(run: Run) -> None:
    await hold(run, run.client.semaphore(run.name, limit=2, timeout=1))
    assert await run.local.contenders(run.name) == [], run.name


async def waiter_that_gives_up(run: Run) -> None:
    async with run.local.lock(run.name):
        await hold(run, run.client.lock(run.name, timeout=0.3))
        assert len(await run.local.contenders(run.name)) == 1, run.name


async def job(run: Run, *, fails: bool = False, **options: Any) -> None:
    await run.local.queue[int](run.name).put(7)
    is_done = is_acknowledged = False
    run.arm()
    with suppress(LockLostError, ValueError):
        async with run.client.queue[int](run.name, **options).take():
            if fails:
                raise ValueError
            is_done = True
        is_acknowledged = True
    await run.recover()
    stats = await run.local.queue[int](run.name).stats()
    assert stats.in_progress == 0, run.name
    assert stats.ready in ({0} if is_acknowledged else {0, 1} if is_done else {1}), run.name
    assert fails or is_acknowledged or run.session == SHORT_SESSION, run.name


async def job_with_attempts(run: Run) -> None:
    await job(run, retry_delay=0)


async def failing_job(run: Run) -> None:
    await job(run, fails=True, retry_delay=0)


async def write(
    run: Run, change: Callable[[Any], Awaitable[object]], old: str | None, new: str | None
) -> None:
    """Check the value against the caller's outcome, before and after the lease is replaced."""
    keys = run.client.dict[str, str](run.name)
    run.arm()
    try:
        await change(keys)
    except UnreachableError, OverloadedError:
        allowed = {old}
    except UnknownOutcomeError:
        allowed = {old, new}
    else:
        allowed = {new}
    await run.recover()
    has_exact_owners = Objects.version >= 4
    if not has_exact_owners and old != "own" and len(allowed) > 1:
        allowed.add(None)  # version 3 cannot tell whether a first write was applied
    seen = await keys.get("key")
    assert seen in allowed, run.name
    if run.session == SHORT_SESSION:
        await run.cut(EXPIRY)
        is_final = seen == new and has_exact_owners
        assert await keys.get("key") in ({new} if is_final else allowed), run.name


async def set_over_a_permanent_key(run: Run) -> None:
    await run.local.dict[str, str](run.name).set("key", "permanent")
    await write(run, lambda keys: keys.set("key", "new", ephemeral=True), "permanent", "new")


async def create(run: Run) -> None:
    await write(
        run, lambda keys: keys.compare_and_set("key", None, "new", ephemeral=True), None, "new"
    )


async def change_own_key(
    run: Run, change: Callable[[Any], Awaitable[object]], new: str | None
) -> None:
    await run.client.dict[str, str](run.name).set("key", "own", ephemeral=True)
    await write(run, change, "own", new)


async def update(run: Run) -> None:
    await change_own_key(run, lambda keys: keys.set("key", "new", ephemeral=True), "new")


async def swap(run: Run) -> None:
    await change_own_key(
        run, lambda keys: keys.compare_and_set("key", "own", "new", ephemeral=True), "new"
    )


async def make_permanent(run: Run) -> None:
    await change_own_key(run, lambda keys: keys.set("key", "new"), "new")


async def pop(run: Run) -> None:
    await change_own_key(run, lambda keys: keys.pop("key"), None)


async def restore(run: Run) -> None:
    keys = run.client.dict[str, str](run.name)
    await keys.set("key", "own", ephemeral=True)
    run.client.locks._lease_client.good_until = 0.0  # its lease is lost
    run.arm()
    await asyncio.sleep(0.3)
    await run.recover()
    await asyncio.sleep(EXPIRY)
    assert await keys.get("key") == "own", run.name


CLAIMS = [lock, semaphore, waiter_that_gives_up, job, job_with_attempts, failing_job]
KEYS = [set_over_a_permanent_key, create, update, swap, make_permanent, pop, restore]


@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("operation", CLAIMS + KEYS)
def test_an_operation_has_the_effect_that_it_reports(operation: Any, outage: str) -> None:
    seconds, session = OUTAGES[outage]

    async def sweep(local: AsyncLocalCluster) -> None:
        for step in count():
            for lost in ("request", "reply"):
                name = f"{lost} {step}"
                async with local.connect(name, session_ttl=session) as client:
                    await client.counter("warm-up").add()
                    client.timeout = TIMEOUT
                    run = Run(local, client, name, session)
                    run.cut_at(step, lost, seconds)
                    await operation(run)
                if run.healed is None:
                    assert step > 0
                    print(f"{2 * step} faults")  # noqa: T201 - the size of the sweep
                    return

    on_local_nodes(sweep, nodes="A", seed=1)()


@on_local_nodes
async def test_a_lost_lock_is_released_even_if_log_time_stood_still(
    local: AsyncLocalCluster,
) -> None:
    async with local.connect("worker", session_ttl=20) as worker:
        with pytest.raises(LockLostError):  # noqa: PT012 - the block is the subject
            async with worker.lock("invoices"):
                await local.stop("A", "B", "C")
                await asyncio.Event().wait()
        await local.start("A", "B", "C")
        await asyncio.sleep(3)
        assert await local.contenders("invoices"), "a thread must get time to stop"
        await asyncio.sleep(3)
        assert await local.contenders("invoices") == []
