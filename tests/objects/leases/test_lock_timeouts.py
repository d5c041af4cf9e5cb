"""How long a client waits for a lock or its release, and how long it keeps one."""

from __future__ import annotations

import asyncio

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.local import until
from paxos.objects import LockLostError, OverloadedError, UnavailableError
from paxos.objects._leases import locks


@without_nodes
async def test_a_block_outlasts_its_session_ttl_while_renewals_succeed(
    local: DirectCluster,
) -> None:
    async with local.connect("holder", session_ttl=2) as holder, holder.lock("x") as held:
        await asyncio.sleep(3)
        held.check()


@without_nodes
async def test_a_forced_release_cancels_the_block_at_the_next_renewal(
    local: DirectCluster,
) -> None:
    async with local.connect("holder", session_ttl=3) as holder:

        async def hold() -> None:
            async with holder.lock("x"):
                await local.force_release((await local.contenders("x"))[0])
                await asyncio.sleep(5)

        with pytest.raises(LockLostError):
            await hold()
        assert 1 <= local.now < 1.2


@without_nodes
async def test_a_handle_is_lost_as_soon_as_its_session_ends(local: DirectCluster) -> None:
    async with local.connect("holder", session_ttl=2.05) as holder:  # between two checks
        held = await holder.acquire("x")
        holder.client.time_out("renew")
        started = local.now
        await until(lambda: held.is_lost)
        with pytest.raises(LockLostError, match="the lock 'x' was lost"):
            await held.release()
        assert local.now - started < 2.1
        assert held.is_lost


@without_nodes
async def test_a_slow_release_continues_in_the_background_after_one_second(
    local: DirectCluster,
) -> None:
    local.client.delay("release", 1.2)
    held = await local.acquire("handle")
    async with local.lock("block"):
        started = local.now
        await held.release()
        assert local.now - started == pytest.approx(1)
    assert local.now - started == pytest.approx(2)
    await asyncio.sleep(0.3)
    assert await local.list_locks() == []


@without_nodes
async def test_an_unanswered_claim_fails_one_second_after_its_timeout(
    local: DirectCluster,
) -> None:
    local.client.time_out("claim")
    local.client.time_out("release")
    started = local.now
    message = r"^the lock 'x' was not granted in time, .* its nodes is running and reachable$"
    with pytest.raises(UnavailableError, match=message):
        await local.acquire("x", timeout=0.2)
    assert local.now - started == pytest.approx(1.2)


@without_nodes
async def test_a_block_that_raises_unavailable_error_still_awaits_its_release(
    local: DirectCluster,
) -> None:
    local.client.delay("release", 0.2)
    with pytest.raises(UnavailableError):
        async with local.lock("x"):
            raise UnavailableError("another cluster is down")
    assert await local.contenders("x") == []


@without_nodes
async def test_a_granted_item_may_arrive_until_one_second_after_the_timeout(
    local: DirectCluster,
) -> None:
    jobs = local.queue[int]("jobs", max_attempts=3, dead_letters="failed")
    await jobs.put(7)
    local.client.time_out("attempt")
    local.timeout = 0.2
    started = local.now
    with pytest.raises(UnavailableError, match="an item of the queue 'jobs' was not granted"):
        await jobs.take(timeout=0.5).__aenter__()
    assert 1.5 <= local.now - started < 1.6
    assert [(job.state, job.attempts) for job in await jobs.jobs()] == [("ready", 0)]


@without_nodes
async def test_the_wait_at_the_limit_of_locks_counts_toward_the_timeout(
    local: DirectCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "MAX_LOCKS", 1)
    async with local.lock("busy"), local.connect("limited") as limited:
        held = await limited.acquire("x")
        started = local.now
        with pytest.raises(OverloadedError, match="1 locks, which is the limit: retry later"):
            await limited.acquire("busy", timeout=0.2)
        assert local.now - started == pytest.approx(0.2)

        started = local.now
        waiting = asyncio.create_task(limited.acquire("busy", timeout=0.5))
        await asyncio.sleep(0.3)
        await held.release()
        await asyncio.wait([waiting], timeout=0.3)
        assert type(waiting.exception()) is TimeoutError
        assert local.now - started >= 0.5
