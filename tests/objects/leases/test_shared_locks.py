"""Semaphores, read-write locks, `on_lost`, `session_ttl` and `list_locks`, in both APIs."""

from __future__ import annotations

import asyncio
import math
import os
import queue
import socket
import threading
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from functools import partial, wraps
from itertools import permutations, product
from typing import Any

import pytest

from objects.local import on_local_nodes, programs
from paxos import blocking
from paxos.objects import CommandError, LockLostError, MisuseError, connect, join
from paxos.objects._machine.machine import Objects
from paxos.testing import AsyncLocalCluster, LocalCluster
from runtime.log_loopback import LogLoopback
from variants import first_quick

BLOCKS = {
    "lock": lambda cluster, **options: cluster.lock("x", **options),
    "lead": lambda cluster, **options: cluster.election("x").lead(**options),
    "semaphore": lambda cluster, **options: cluster.semaphore("x", limit=2, **options),
    "read": lambda cluster, **options: cluster.rwlock("x").read(**options),
    "write": lambda cluster, **options: cluster.rwlock("x").write(**options),
}
NEED_ARGUMENTS = lambda _held: None, lambda *, error: error, threading.Event.set, [].append


async def enter(block: Any) -> None:
    async with block:
        pass


async def force_out(local: AsyncLocalCluster, block: Any) -> None:
    """Release a block's lock by force, and check that it is cancelled by the next renewal."""

    async def hold() -> None:
        async with block:
            await local.force_release((await local.contenders("x"))[0])
            await asyncio.sleep(3.5)

    with pytest.raises(LockLostError):
        await hold()


@on_local_nodes
async def test_a_semaphore_admits_its_limit_in_order_of_arrival(local: AsyncLocalCluster) -> None:
    gpu, inside, seen = local.semaphore("gpu", limit=3), set(), []

    async def work(number: int) -> None:
        async with gpu:
            inside.add(number)
            seen.append((number, len(inside)))
            await asyncio.sleep(0.3 + number / 10)
            inside.remove(number)

    await enter(gpu)  # activates the newest version
    await asyncio.gather(*map(work, range(6)))
    assert seen == [(0, 1), (1, 2), (2, 3), (3, 3), (4, 3), (5, 3)]


@on_local_nodes
async def test_readers_cannot_starve_a_writer(local: AsyncLocalCluster) -> None:
    config = local.rwlock("config")
    async with config.read(), config.read(timeout=0):
        writer = asyncio.create_task(enter(config.write()))
        await asyncio.sleep(0.1)
        with pytest.raises(TimeoutError):
            await enter(config.read(timeout=timedelta(seconds=0.5)))
        assert not writer.done()
    await writer


def test_contenders_with_conflicting_settings_get_an_error_and_do_not_queue() -> None:
    kinds = {name: BLOCKS[name] for name in ("lock", "semaphore", "write")}
    kinds["another limit"] = lambda cluster: cluster.semaphore("x", limit=1)
    with LocalCluster(nodes="A") as local:
        for first, second in permutations(kinds.values(), 2):
            with first(local):
                with pytest.raises(CommandError, match=r"'x' is in use as a .*, not as a"):
                    second(local).__enter__()
                assert len(local.contenders("x")) == 1


def test_a_write_fenced_by_any_kind_of_lock_fails_after_the_block() -> None:
    with LocalCluster(nodes="A") as local:
        hits = local.counter("hits")
        for make in BLOCKS.values():
            with make(local) as held:
                hits.add(holding=held)
            with pytest.raises(CommandError, match="no longer held"):
                hits.add(holding=held)
        assert hits.get() == len(BLOCKS)


@pytest.mark.parametrize("cause", first_quick(["released by force", "cut off"]))
@pytest.mark.parametrize("kind", first_quick([*BLOCKS]))
def test_the_on_lost_callback_runs_once_in_a_thread_that_may_call_the_cluster(
    kind: str, cause: str
) -> None:
    calls = queue.SimpleQueue()
    with LocalCluster(nodes="A") as local, local.connect("holder", session_ttl=2) as holder:

        def on_lost() -> None:
            calls.put((threading.current_thread(), local.counter("losses").add()))

        with BLOCKS[kind](holder, on_lost=on_lost):
            pass
        with suppress(LockLostError), BLOCKS[kind](holder, on_lost=on_lost):
            if cause == "cut off":
                local.cut("holder")
            else:
                local.force_release(local.list_locks()[0].holders[0])
            local.sleep(2.1)
            thread, _ = calls.get(timeout=60)
        assert thread is not threading.current_thread()
        assert local.counter("losses").get() == 1


@on_local_nodes
async def test_the_on_lost_callback_may_be_a_coroutine_function(local: AsyncLocalCluster) -> None:
    losses = local.counter("losses")
    async with local.connect("holder", session_ttl=2) as holder:
        await force_out(local, holder.lock("x", on_lost=holder.counter("losses").add))
    assert await losses.get() == 1


@on_local_nodes
async def test_the_on_lost_callback_must_be_callable_without_arguments(
    local: AsyncLocalCluster,
) -> None:
    decorated = wraps(NEED_ARGUMENTS[0])(lambda: None)
    for on_lost in (print, dict, os.getpid, decorated, lambda _held=None: None, partial(abs, 1)):
        await enter(local.lock("x", on_lost=on_lost))
    for make, on_lost in product(BLOCKS.values(), NEED_ARGUMENTS):
        with pytest.raises(MisuseError, match="without arguments: missing a required"):
            await enter(make(local, on_lost=on_lost))


def test_an_exception_in_on_lost_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def lose(local: AsyncLocalCluster) -> None:
        async with local.connect("holder", session_ttl=2) as holder:
            await force_out(local, holder.lock("x", on_lost=lambda: 1 / 0))

    on_local_nodes(lose, nodes="A")()
    assert "the on_lost callback of a lock raised an exception" in caplog.messages
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("ttl", first_quick([2, 10, 30]))
def test_a_disconnected_holder_stops_before_the_log_expires_its_session(ttl: float) -> None:
    async def cut_off(local: AsyncLocalCluster) -> None:
        lost = []
        async with local.connect("holder", session_ttl=timedelta(seconds=ttl)) as holder:

            async def hold() -> None:
                async with holder.lock("x", on_lost=lambda: lost.append(local.now)):
                    local.cut("holder")
                    await asyncio.sleep(99)

            await enter(local.lock("warm up"))
            began, task = local.now, asyncio.create_task(hold())
            await asyncio.sleep(0.5)
            async with local.lock("x"):
                assert lost[0] - began == pytest.approx(ttl, abs=0.1)
                assert 0 <= local.now - began - max(1.2 * ttl, ttl + 2) < 2
            assert isinstance(task.exception(), LockLostError)

    on_local_nodes(cut_off, nodes="A")()


def test_a_holder_with_a_long_session_ttl_notices_a_forced_release_in_seconds() -> None:
    async def release(local: AsyncLocalCluster) -> None:
        async with local.connect("holder", session_ttl=3600) as holder:
            await force_out(local, holder.lock("x"))

    on_local_nodes(release, nodes="A")()


def test_bad_arguments_are_refused_and_change_nothing() -> None:
    async def callback() -> None: ...

    with LocalCluster(nodes="A") as local:
        for limit in (0, -1, True, 1.0, math.nan, "2", None, 1 << 63, 10**5000):
            with pytest.raises(MisuseError, match="`limit`"):
                local.semaphore("x", limit=limit)
        for kind, make in BLOCKS.items():
            for on_lost in (1, "stop", callback, *NEED_ARGUMENTS):
                with pytest.raises(MisuseError, match="`on_lost`"):
                    make(local, on_lost=on_lost).__enter__()
            for timeout in ["1"] if kind in {"lock", "lead"} else ["1", -1, True, math.nan]:
                with pytest.raises(MisuseError, match="`timeout`"):
                    make(local, timeout=timeout).__enter__()
        for name in (1, None, b"x", "\ud800"):
            with pytest.raises(MisuseError, match="UTF-8"):
                local.rwlock(name)
            with pytest.raises(MisuseError, match="UTF-8"):
                local.semaphore(name, limit=1).__enter__()
        assert local.list_locks() == []


@pytest.mark.parametrize("ttl", [1.9, 3601, -5, math.nan, True, "10", None, timedelta(days=1)])
def test_a_bad_session_ttl_is_refused_before_anything_starts(ttl: Any, one: LogLoopback) -> None:
    for opening in (
        connect(one.cluster, session_ttl=ttl),
        join(one.cluster, "A", data_dir=one.data_dir("new"), session_ttl=ttl),
    ):
        with pytest.raises(MisuseError, match="`session_ttl`"):
            asyncio.run(enter(opening))
    with pytest.raises(MisuseError, match="`session_ttl`"):
        blocking.connect(one.cluster, session_ttl=ttl)
    assert not one.data_dir("new").exists()


@on_local_nodes
async def test_the_first_lock_of_a_new_cluster_shows_its_process(local: AsyncLocalCluster) -> None:
    async with programs(local, "holder") as (holder,), holder.lock("x", note="hi") as held:
        (lock,) = await local.list_locks()
    (claim,) = lock.holders
    assert (lock.name, lock.kind, lock.waiters) == ("x", "lock", [])
    assert (claim.host, claim.pid) == (socket.gethostname(), os.getpid())
    assert (claim.note, claim.token, claim.exclusive) == ("hi", held.fencing_token, True)


@on_local_nodes
async def test_list_locks_reads_all_pages_and_omits_queues(local: AsyncLocalCluster) -> None:
    async with AsyncExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setattr(Objects, "page_items", 1)
        for block in (local.semaphore("c", limit=2), local.rwlock("a").read(), local.lock("b")):
            await stack.enter_async_context(block)
        for block in (local.rwlock("a").write(), local.queue[int]("jobs").take()):
            task = asyncio.create_task(enter(block))
            stack.push_async_callback(asyncio.wait, [task])
            stack.callback(task.cancel)
        await asyncio.sleep(0.2)
        found = await local.list_locks()
    assert [(it.name, it.kind, len(it.holders), len(it.waiters)) for it in found] == [
        ("a", "rwlock", 1, 1),
        ("b", "lock", 1, 0),
        ("c", "semaphore(limit=2)", 1, 0),
    ]
    assert [it.exclusive for it in found[0].holders + found[0].waiters] == [False, True]
