"""The storage for the `limits` package, in virtual time."""

from __future__ import annotations

import ast
import asyncio
import random
import sys
import time
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from limits import parse, strategies
from limits.aio import strategies as async_strategies
from limits.errors import StorageError
from limits.storage import storage_from_string

from objects.clusters.test_cluster import joined
from objects.local import on_local_nodes, programs
from paxos import MisuseError
from paxos.blocking import LockLostError
from paxos.contrib import limits
from paxos.contrib.limits import AsyncPaxosStorage, PaxosStorage
from paxos.objects._machine.integrations import add_hit, hits_after
from paxos.testing import AsyncLocalCluster, LocalCluster
from runtime.event_loop import in_real_time
from runtime.log_loopback import LogLoopback

each_strategy = pytest.mark.parametrize("strategy", strategies.STRATEGIES)
THREE = parse("3/minute")


def skip_unless_clearable(strategy: str) -> None:
    has_own_clear = "clear" in vars(strategies.SlidingWindowCounterRateLimiter)
    if strategy == "sliding-window-counter" and not has_own_clear:
        pytest.skip("this version of limits cannot clear a sliding window in any storage")


def follow_clock(monkeypatch: pytest.MonkeyPatch, cluster: Any) -> SimpleNamespace:
    """Make the storage use the cluster's virtual time, from the start of a minute."""
    clock = SimpleNamespace(offset=6000 - cluster.now)
    clock.time = lambda: cluster.now + clock.offset
    monkeypatch.setattr(limits, "time", clock)
    return clock


@pytest.mark.long
@each_strategy
def test_a_limit_holds_until_it_expires_or_is_cleared(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    clock = follow_clock(monkeypatch, paxos_cluster)
    storage = PaxosStorage(cluster=paxos_cluster)
    limiter = strategies.STRATEGIES[strategy](storage)
    assert [limiter.hit(THREE, "alice") for _ in range(4)] == [True, True, True, False]
    assert limiter.hit(THREE, "bob", cost=2)
    assert limiter.get_window_stats(THREE, "bob").remaining == 1
    assert [limiter.test(THREE, "bob", cost=cost) for cost in (1, 2)] == [True, False]
    skip_unless_clearable(strategy)
    limiter.clear(THREE, "bob")
    assert limiter.hit(THREE, "bob", cost=3)
    paxos_cluster.advance(121)
    clock.offset += 121
    assert [info.size for info in paxos_cluster.list_objects()] == [0]
    assert limiter.hit(THREE, "alice", cost=3)
    assert storage.reset() == 1
    assert limiter.hit(THREE, "alice")


@pytest.mark.long
@each_strategy
def test_concurrent_hits_of_three_clients_are_counted_exactly(
    monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    skip_unless_clearable(strategy)

    async def test(local: AsyncLocalCluster) -> None:
        follow_clock(monkeypatch, local)
        async with programs(local, "x", "y", "z") as clients:
            storages = [AsyncPaxosStorage(cluster=client) for client in clients]
            limiters = [async_strategies.STRATEGIES[strategy](it) for it in storages]
            hits = await asyncio.gather(*(it.hit(THREE, "alice") for it in limiters * 4))
            assert sum(hits) == 3
            assert (await limiters[0].get_window_stats(THREE, "alice")).remaining == 0
            await limiters[0].clear(THREE, "alice")
            assert await limiters[1].hit(THREE, "alice")
            assert await storages[2].reset() == 1

    on_local_nodes(test)()


@pytest.mark.long
@each_strategy
def test_five_per_second_admits_about_60_requests_in_12_seconds(
    monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    async def test(local: AsyncLocalCluster) -> None:
        follow_clock(monkeypatch, local)
        end = local.now + 12

        async def demand(client: Any) -> int:
            limiter = async_strategies.STRATEGIES[strategy](AsyncPaxosStorage(cluster=client))
            admitted = 0
            while local.now < end:
                admitted += await limiter.hit(parse("5/second"))
                await asyncio.sleep(0.1)
            return admitted

        async with programs(local, "x", "y", "z") as clients:
            assert 55 <= sum(await asyncio.gather(*map(demand, clients))) <= 65

    on_local_nodes(test)()


@pytest.mark.long
def test_a_large_moving_window_uses_little_space_and_never_overadmits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rng, clock = random.Random(0), SimpleNamespace(now=0.0)
    monkeypatch.setattr(limits, "time", SimpleNamespace(time=lambda: clock.now))
    hits, times = [], []
    for _ in range(3000):
        clock.now += rng.expovariate(20)
        hits = hits_after(hits, int((clock.now - 60) * 1e6))
        add_hit(hits, int(clock.now * 1e6), 1)
        times.append(clock.now)
        _, count = limits._moving_window(hits, 60)
        assert sum(at > clock.now - 60 for at in times) <= count
        assert count <= sum(at > clock.now - 60.6 for at in times)
        assert len(hits) <= 200


@pytest.mark.long
@each_strategy
def test_an_outage_is_a_storage_error(paxos_cluster: LocalCluster, strategy: str) -> None:
    storage = PaxosStorage(cluster=paxos_cluster, wrap_exceptions=True)
    assert storage.check()
    paxos_cluster.stop("A", "B")
    assert not storage.check()
    with pytest.raises(StorageError):
        strategies.STRATEGIES[strategy](storage).hit(THREE)


@pytest.mark.long
@in_real_time
async def test_both_schemes_share_their_limits(one: LogLoopback) -> None:
    url = f"paxos://{one.cluster.addresses['A']}/{one.cluster.name}"
    async with joined(one, "A", timeout=60):
        asynchronous = storage_from_string(f"async+{url}", timeout=60)
        assert sorted(await asyncio.gather(*(asynchronous.incr("k", 600) for _ in "ab"))) == [1, 2]
        await asynchronous.close()
        threaded = await asyncio.to_thread(storage_from_string, url, timeout=60)
        assert await asyncio.to_thread(threaded.incr, "k", 600) == 3
        await asyncio.to_thread(threaded.close)
        assert await asynchronous.get("k") == 3
        assert 0 < await asynchronous.get_expiry("k") - time.time() <= 600
        await asynchronous.close()


@pytest.mark.long
@in_real_time
async def test_a_child_can_hit_a_window_that_was_in_use_at_the_fork(one: LogLoopback) -> None:
    url = f"paxos://{one.cluster.addresses['A']}/{one.cluster.name}"
    async with joined(one, "A", timeout=60):
        child = await asyncio.create_subprocess_exec(sys.executable, "-c", FORK_DURING_HIT, url)
        assert await child.wait() == 0


FORK_DURING_HIT = """
import os, sys, threading
from paxos.blocking import LockLostError
from paxos.contrib import limits

storage = limits.PaxosStorage(sys.argv[1], timeout=30)
entered, forked = threading.Event(), threading.Event()
hit_moving = limits.hit_moving

def pause(*args, **options):
    limits.hit_moving = hit_moving
    entered.set()
    forked.wait()
    return hit_moving(*args, **options)

limits.hit_moving = pause
threading.Thread(target=storage.acquire_entry, args=("alice", 5, 600)).start()
entered.wait()
pid = os.fork()
if pid == 0:
    os._exit(0 if storage.acquire_entry("alice", 5, 600) else 1)
forked.set()
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


@pytest.mark.parametrize("scheme", ["paxos", "async+paxos"])
def test_an_invalid_url_is_refused_at_once(scheme: str) -> None:
    with pytest.raises(MisuseError, match="is not a cluster URL"):
        storage_from_string(f"{scheme}://127.0.0.1:7000")


@in_real_time
async def test_an_unknown_option_fails_the_first_asynchronous_call() -> None:
    with pytest.raises(TypeError, match="socket_timeout"):
        await storage_from_string("async+paxos://127.0.0.1:7000/shop", socket_timeout=1).get("k")


def test_integrations_import_only_public_names() -> None:
    for path in Path(limits.__file__).parent.parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom) and node.module.startswith("paxos"):
                if node.module.startswith(f"paxos.contrib.{path.parent.name}"):
                    continue
                if node.module == f"paxos._history.{path.parent.name}":  # its own old data
                    continue
                if node.module == "paxos.objects._integrations":  # the commands made for them
                    continue
                assert node.module.count(".") <= 1
                public = {*import_module(node.module).__all__, "blocking", "objects"}
                assert {alias.name for alias in node.names} <= public


def test_a_negative_cost_earns_no_credit_in_a_moving_window(paxos_cluster: LocalCluster) -> None:
    limiter = strategies.MovingWindowRateLimiter(PaxosStorage(cluster=paxos_cluster))
    limiter.hit(THREE, "alice", cost=-100)
    assert [limiter.hit(THREE, "alice") for _ in range(4)] == [True, True, True, False]


def test_a_stored_negative_cost_earns_no_credit(paxos_cluster: LocalCluster) -> None:
    hits = paxos_cluster.dict[str, list[tuple[int, int]]]("limits:hits")
    hits.set(THREE.key_for("alice"), [(int(time.time() * 1e6), -100)])
    limiter = strategies.MovingWindowRateLimiter(PaxosStorage(cluster=paxos_cluster))
    assert limiter.get_window_stats(THREE, "alice").remaining == 3
    assert [limiter.hit(THREE, "alice") for _ in range(4)] == [True, True, True, False]


@pytest.mark.parametrize("strategy", ["fixed-window", "sliding-window-counter"])
def test_a_negative_cost_is_a_refund_in_a_counter_as_with_redis(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    follow_clock(monkeypatch, paxos_cluster)
    limiter = strategies.STRATEGIES[strategy](PaxosStorage(cluster=paxos_cluster))
    hits = [limiter.hit(THREE, cost=cost) for cost in (3, -1, 1, 1)]
    assert hits == [True, True, True, False]


@pytest.mark.parametrize("strategy", ["moving-window", "sliding-window-counter"])
def test_a_hit_is_one_command_and_a_flood_only_reads(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    follow_clock(monkeypatch, paxos_cluster)
    limiter = strategies.STRATEGIES[strategy](PaxosStorage(cluster=paxos_cluster))
    limiter.hit(THREE, "another user")
    client = paxos_cluster.async_cluster.client
    requests: list[str] = []

    def record(send: Any, *args: Any, **options: Any) -> Any:
        requests.append(send.__name__)
        return send(*args, **options)

    for name in ("submit", "query"):
        monkeypatch.setattr(client, name, partial(record, getattr(client, name)))
    assert sum(limiter.hit(THREE) for _ in range(6)) == 3
    assert requests == ["submit"] * 4 + ["query"] * 2


@each_strategy
def test_a_lost_lock_of_the_caller_does_not_fence_a_hit(
    paxos_cluster: LocalCluster, strategy: str
) -> None:
    limiter = strategies.STRATEGIES[strategy](PaxosStorage(cluster=paxos_cluster))
    outcomes: list[bool] = []
    with suppress(LockLostError), paxos_cluster.lock("mine"):
        paxos_cluster.force_release(paxos_cluster.contenders("mine")[0])
        outcomes.append(limiter.hit(THREE, cost=3))
        limiter.clear(THREE)
        outcomes.append(limiter.hit(THREE, cost=3))
    assert outcomes == [True, True]
