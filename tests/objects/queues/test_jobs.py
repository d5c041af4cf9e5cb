"""Job queues through the public API: delays, retries, dead letters and refunds."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any, Literal

import pytest

from objects.client.test_cancellation import MOMENTS, Run, at_every_point
from objects.local import on_local_nodes
from paxos import MisuseError, blocking
from paxos.objects import CommandError, ObjectCluster, Queue, QueueStats, UnavailableError
from paxos.testing import AsyncLocalCluster, LocalCluster

ONCE = {"max_attempts": 1, "dead_letters": "failed"}


def once(cluster: Any) -> Any:
    return cluster.queue[str]("jobs", **ONCE)


def places(cluster: LocalCluster) -> tuple[list[str], list[str]]:
    return cluster.queue[str]("jobs").copy(), cluster.queue[str]("failed").copy()


@on_local_nodes
async def test_a_delay_survives_a_leader_change(local: AsyncLocalCluster) -> None:
    jobs, now = local.queue[str]("jobs"), asyncio.get_running_loop().time
    await jobs.put("later", delay=timedelta(seconds=8))
    start = now()
    assert await jobs.stats() == QueueStats(ready=0, delayed=1, in_progress=0)
    assert (await jobs.size(), await jobs.copy(), await jobs.pop()) == (0, [], None)
    await asyncio.sleep(4)
    await local.crash(await local.leader())
    async with jobs.take(timeout=timedelta(seconds=20)):
        assert 8 <= now() - start < 12
        assert await jobs.stats() == QueueStats(ready=0, delayed=0, in_progress=1)


def test_a_failing_job_backs_off_and_is_dead_lettered() -> None:
    with LocalCluster(nodes="A") as cluster:
        jobs = blocking.Queue[str](cluster, "jobs", max_attempts=3, dead_letters="failed")
        slow = cluster.queue[str]("jobs", retry_delay=2)
        jobs.put("poison")
        jobs.put("good")
        seen = []
        for handle in (slow, jobs, jobs, jobs):
            with suppress(KeyError), handle.take_with_attempt(timeout=5) as (job, attempt):
                seen.append((job, attempt))
                if job == "poison":
                    raise KeyError
        assert seen == [("poison", 1), ("good", 1), ("poison", 2), ("poison", 3)]
        assert places(cluster) == ([], ["poison"])


@on_local_nodes
async def test_a_cancellation_counts_as_an_attempt(local: AsyncLocalCluster) -> None:
    await once(local).put("slow")
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(3), once(local).take():
            await asyncio.sleep(5)
    assert await local.queue[str]("failed").copy() == ["slow"]


@pytest.mark.parametrize("is_own_task", [False, True])
def test_closing_refunds_the_attempt(is_own_task: bool) -> None:
    async def work(cluster: ObjectCluster) -> None:
        async with once(cluster).take():
            if is_own_task:
                await cluster.close()
            await asyncio.sleep(60)

    async def run(local: AsyncLocalCluster) -> None:
        await once(local).put("job")
        async with local.connect("worker") as cluster:
            worker = asyncio.create_task(work(cluster))
            await asyncio.sleep(2)
        worker.cancel()
        await asyncio.gather(worker, return_exceptions=True)
        async with once(local).take_with_attempt(timeout=0) as delivery:
            assert delivery == ("job", 1)

    on_local_nodes(run, nodes="A")()


@pytest.mark.parametrize(
    ("number", "is_refunded"),
    [(signal.SIGTERM, True), (signal.SIGINT, True), (signal.SIGUSR1, False), (None, False)],
)
def test_only_a_shutdown_signal_refunds_the_attempt_of_a_thread(
    number: signal.Signals | None, is_refunded: bool
) -> None:
    before = signal.signal(number or signal.SIGTERM, lambda *_: sys.exit())
    try:
        with LocalCluster(nodes="A") as cluster:
            once(cluster).put("job")
            with pytest.raises(SystemExit), once(cluster).take():
                sys.exit() if number is None else signal.raise_signal(number)
            assert places(cluster) == ((["job"], []) if is_refunded else ([], ["job"]))
    finally:
        signal.signal(number or signal.SIGTERM, before)


@pytest.fixture
def default_handlers() -> Iterator[None]:
    before = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGTERM, before[0])
    signal.signal(signal.SIGINT, before[1])


@pytest.mark.long
@pytest.mark.usefixtures("default_handlers")
@pytest.mark.parametrize("error", [asyncio.CancelledError, KeyError])
@pytest.mark.parametrize(
    ("number", "handler"),
    [
        (signal.SIGINT, "asyncio.run"),
        (signal.SIGINT, "loop"),
        (signal.SIGTERM, "loop"),
        (signal.SIGTERM, "signal"),
    ],
)
def test_a_signal_refunds_the_attempt_of_a_task_under_any_handler(
    number: signal.Signals, handler: str, error: type[BaseException]
) -> None:
    async def main() -> None:
        task, loop = asyncio.current_task(), asyncio.get_running_loop()

        def handle_once(*_: object) -> None:
            signal.signal(number, signal.SIG_IGN)
            loop.call_soon_threadsafe(task.cancel)

        if handler == "loop":
            loop.add_signal_handler(number, task.cancel)
        elif handler == "signal":
            signal.signal(number, handle_once)
        async with AsyncLocalCluster(nodes="A") as local:
            await once(local).put("job")
            with suppress(error):
                async with once(local).take():
                    signal.raise_signal(number)
                    with suppress(asyncio.CancelledError):
                        await asyncio.sleep(60)
                    raise error
            task.uncancel()
            with suppress(KeyError):  # a later failure counts, or this job would repeat forever
                async with once(local).take_with_attempt(timeout=30) as delivery:
                    assert delivery == ("job", 1)
                    raise KeyError
            async with local.queue[str]("failed").take(timeout=30) as job:
                assert job == "job"

    asyncio.run(main())


@pytest.mark.parametrize("is_behind", [False, True])
def test_reading_a_taken_item_needs_a_quorum_only_on_a_node_that_is_behind(is_behind: bool) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        async with local.connect("worker") as cluster:
            read, queue, reads = cluster.read, cluster.queue[str]("jobs"), []

            async def noting(call: Any, *, stale: bool = False) -> Any:
                reads.append("stale" if stale else "quorum")
                return None if stale and is_behind else await read(call, stale=stale)

            await queue.put("job")
            cluster.read = noting
            async with queue.take() as item:
                assert (item, reads) == ("job", ["stale", "quorum"] if is_behind else ["stale"])

    on_local_nodes(run)()


@on_local_nodes
async def test_a_worker_on_any_node_takes_the_right_item(local: AsyncLocalCluster) -> None:
    for node in local.running:
        queue = local.program(node).queue[str]("jobs")
        await queue.put(node)
        async with queue.take() as item:
            assert item == node


@pytest.mark.parametrize("moment", ["before the read", "before the attempt"])
def test_the_timeout_covers_an_outage_after_the_delivery(moment: str) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        await once(local).put("job")
        async with local.connect("worker", session_ttl=60) as cluster:
            read, now = cluster.read, asyncio.get_running_loop().time

            async def read_and_cut(call: Any, **options: Any) -> Any:
                item = await read(call, **options) if moment == "before the attempt" else None
                local.cut("worker")
                return item or await read(call, **options)

            cluster.read, start = read_and_cut, now()
            with pytest.raises(UnavailableError):
                await once(cluster).take(timeout=1).__aenter__()
            assert now() - start < 3.1
            local.heal()
            async with once(local).take_with_attempt(timeout=30) as delivery:
                assert delivery == ("job", 1)

    on_local_nodes(run, nodes="A")()


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
def test_a_cancelled_take_counts_exactly_if_its_block_started(moment: str) -> None:
    async def sweep(local: AsyncLocalCluster) -> None:
        async def take(run: Run) -> None:
            jobs = local.queue[int](run.name, max_attempts=1, dead_letters=f"{run.name} failed")
            async with jobs.take():
                started.add(run)
                await asyncio.sleep(0)
                run.is_done = True

        started = set[Run]()
        async for run in at_every_point(take, lambda it: local.queue[int](it.name).put(7), moment):
            await asyncio.sleep(0.5)
            assert await local.queue[int](run.name).copy() == ([] if run in started else [7])
            failed = await local.queue[int](f"{run.name} failed").copy()
            assert run.is_done or failed == ([7] if run in started else [])

    on_local_nodes(sweep, nodes="A")()


@on_local_nodes
async def test_an_item_that_cannot_be_decoded_is_dead_lettered(local: AsyncLocalCluster) -> None:
    for item in ("unknown", "known"):
        await once(local).put(item)
    async with Queue[Literal["known"]](local, "jobs", **ONCE).take(timeout=0) as job:
        assert job == "known"
    assert await local.queue[str]("failed").copy() == ["unknown"]


def test_take_checks_the_type_of_the_dead_letter_queue() -> None:
    with LocalCluster(nodes="A") as cluster:
        cluster.queue[int]("failed").put(1)
        with pytest.raises(CommandError, match=r"'failed' is a queue\[int\]"), once(cluster).take():
            pass


BAD_DURATIONS = [-1, float("nan"), float("inf"), True, "1", timedelta(seconds=-1), 10**30]


def test_bad_options_are_refused_and_change_nothing() -> None:
    with LocalCluster(nodes="A") as cluster:
        for options in [
            {"max_attempts": 3},
            {"dead_letters": "failed"},
            *({**ONCE, "dead_letters": name} for name in ("jobs", 1, "\ud800")),
            *({**ONCE, "max_attempts": limit} for limit in (0, -1, True, 1.0, "3", 1 << 64)),
            *({"retry_delay": delay} for delay in BAD_DURATIONS),
        ]:
            with pytest.raises(MisuseError, match=r"max_attempts|dead_letters|retry_delay"):
                cluster.queue[str]("jobs", **options)
        for delay in BAD_DURATIONS:
            with pytest.raises(MisuseError, match="`delay`"):
                once(cluster).put("job", delay=delay)
            for take in (once(cluster).take, cluster.queue[str]("jobs").take_with_attempt):
                with pytest.raises(MisuseError, match="`timeout`"), take(timeout=delay):
                    pass
        assert cluster.list_objects() == []
