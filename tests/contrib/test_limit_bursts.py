"""Bursts of hits and outages, for each strategy and both storages. `$BURST` sets the size."""

import asyncio
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import pytest
from limits import parse, strategies
from limits.aio import strategies as async_strategies

from contrib.test_limits import THREE, each_strategy, follow_clock
from objects.client.test_slow_networks import links, run
from objects.local import programs
from paxos import FaultError, MisuseError
from paxos.contrib.limits import AsyncPaxosStorage, PaxosStorage
from paxos.objects import UnreachableError

__all__ = ["links"]

BURST = int(os.environ.get("BURST", "200"))


@pytest.fixture
def url():
    """The URL of a reserved port, on which no node runs."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"paxos://127.0.0.1:{reserved.getsockname()[1]}/shop"


def limiter_of(strategy, client, **options):
    return async_strategies.STRATEGIES[strategy](AsyncPaxosStorage(cluster=client, **options))


async def after(seconds, call):
    await asyncio.sleep(seconds)
    return await call


@each_strategy
@pytest.mark.parametrize("limit", [5, pytest.param(BURST, marks=pytest.mark.long)])
@pytest.mark.parametrize("workers", [1, pytest.param(8, marks=pytest.mark.long)])
def test_a_burst_is_admitted_exactly_up_to_the_limit(links, monkeypatch, strategy, limit, workers):
    async def scenario(cluster, _):
        follow_clock(monkeypatch, cluster)
        async with programs(cluster, *map(str, range(workers))) as clients:
            limiters = [limiter_of(strategy, client) for client in clients]
            links.round_trip = 0.02
            item = parse(f"{limit}/hour")
            hits = [after(n / BURST / 10, limiters[n % workers].hit(item)) for n in range(BURST)]
            assert sum(await asyncio.gather(*hits)) == limit

    run(scenario)


@pytest.mark.long
def test_a_hit_that_has_room_is_admitted_however_many_workers_compete(links):
    async def scenario(cluster, _):
        async with programs(cluster, *map(str, range(20))) as clients:
            await asyncio.gather(*(client.counter("connected").add() for client in clients))
            limiters = [limiter_of("moving-window", client, timeout=0.5) for client in clients]
            links.round_trip = 0.05
            hits = await asyncio.gather(*(it.hit(parse("100/hour")) for it in limiters))
            assert set(hits) == {True}

    run(scenario)


@each_strategy
def test_a_batch_has_the_results_of_the_same_hits_in_sequence(monkeypatch, strategy):
    costs = [2.0, 9, 1.5, "1", float("nan"), 0, 1 << 70, 1, 1]

    async def outcome(limiter, user, cost):
        try:
            return await limiter.hit(THREE, user, cost=cost)
        except MisuseError:
            return None

    async def scenario(cluster, client):
        follow_clock(monkeypatch, cluster)
        limiter = limiter_of(strategy, client)
        in_sequence = [await outcome(limiter, "alice", cost) for cost in costs]
        assert in_sequence[:5] == [True, False, None, None, None]
        assert await asyncio.gather(*(outcome(limiter, "bob", it) for it in costs)) == in_sequence

    run(scenario, nodes="A")


@pytest.mark.long
@each_strategy
def test_a_canceled_hit_does_not_affect_the_others(links, strategy):
    async def scenario(_, client):
        limiter = limiter_of(strategy, client)
        links.round_trip = 0.02
        first, second = (asyncio.create_task(limiter.hit(THREE)) for _ in range(2))
        await asyncio.sleep(0.01)
        first.cancel()
        assert await second

    run(scenario)


@pytest.mark.long
@each_strategy
def test_in_an_outage_each_call_fails_at_its_own_deadline(strategy):
    async def scenario(cluster, client):
        async def seconds_to_fail(method):
            started = cluster.now
            with pytest.raises(FaultError):
                await method(THREE)
            return cluster.now - started

        limiter = limiter_of(strategy, client, timeout=timedelta(seconds=3))
        await limiter.hit(THREE)
        await cluster.crash("A", "B")
        methods = [limiter.test, limiter.get_window_stats, limiter.clear, *[limiter.hit] * BURST]
        calls = [after(12 * n / BURST, seconds_to_fail(it)) for n, it in enumerate(methods)]
        waits = await asyncio.gather(*calls)
        assert 3 <= min(waits) <= max(waits) < 3.1
        await cluster.start("A", "B")
        await client.counter("recovered").add()
        assert await limiter.hit(THREE)

    run(scenario)


@pytest.mark.long
@each_strategy
def test_threads_get_the_same_limit_and_deadline(paxos_cluster, strategy):
    limiter = strategies.STRATEGIES[strategy](PaxosStorage(cluster=paxos_cluster, timeout=60))
    with ThreadPoolExecutor(50) as pool:
        assert sum(pool.map(limiter.hit, [parse("5/year")] * BURST)) == 5
    limiter = strategies.STRATEGIES[strategy](PaxosStorage(cluster=paxos_cluster, timeout=1))
    paxos_cluster.crash("A", "B")
    started = paxos_cluster.now
    with pytest.raises(FaultError):
        limiter.hit(THREE)
    assert 1 <= paxos_cluster.now - started < 1.1


@each_strategy
def test_a_burst_that_stalls_its_worker_beyond_the_timeout_is_refused(monkeypatch, strategy):
    async def slow_request(limiter):
        asyncio.get_running_loop()._virtual_selector.now += 0.2  # uses the CPU
        return await limiter.hit(THREE)

    async def scenario(cluster, client):
        follow_clock(monkeypatch, cluster)
        limiter = limiter_of(strategy, client, timeout=2)
        assert sum(await asyncio.gather(*(slow_request(limiter) for _ in range(20)))) == 3

    run(scenario, nodes="A")


@each_strategy
def test_hits_that_reach_no_node_time_out_and_are_known_to_have_no_effect(strategy):
    async def scenario(cluster, client):
        client.timeout = 1
        limiter = limiter_of(strategy, client)
        await cluster.crash("A")
        hits = [after(n / 4, limiter.hit(THREE)) for n in range(1, 9)]
        for error in await asyncio.gather(*hits, return_exceptions=True):
            assert isinstance(error, UnreachableError)
            assert isinstance(error, TimeoutError)

    run(scenario, nodes="A")


@pytest.mark.parametrize(("of_cluster", "of_storage"), [(10, None), (1, 10)])
def test_a_hit_outlasts_an_outage_that_is_shorter_than_its_timeout(of_cluster, of_storage):
    async def scenario(cluster, client):
        client.timeout = of_cluster
        options = {"timeout": of_storage} if of_storage else {}
        await cluster.crash("A")
        hit = asyncio.create_task(limiter_of("moving-window", client, **options).hit(THREE))
        await after(4, cluster.start("A"))
        assert await hit

    run(scenario, nodes="A")


@pytest.mark.parametrize(("options", "seconds"), [({}, 2), ({"timeout": None}, 10)])
def test_a_timeout_of_none_is_the_default_of_a_client(url, options, seconds):
    with closing(PaxosStorage(url, **options)) as storage:
        assert storage._limits._timeout == seconds
    client, limits = AsyncPaxosStorage(url, **options)._connect()
    with client:
        assert limits._timeout == seconds


def test_hits_work_with_eager_tasks():
    async def scenario(_, client):
        limiter = limiter_of("moving-window", client)
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        assert sum(await asyncio.gather(*(limiter.hit(THREE) for _ in range(5)))) == 3

    run(scenario, nodes="A")
