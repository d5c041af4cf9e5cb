"""Without retry options, a job that keeps failing waits, so that the others pass."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import checksum_of
from paxos.objects._machine.structs import QueueStats
from paxos.testing import AsyncLocalCluster, LocalCluster

JOBS = "jobs", "queue[str]"


def raise_in(block: Any) -> None:
    with suppress(ValueError), block:
        raise ValueError


FAILURES = {
    "take": lambda jobs: raise_in(jobs.take()),
    "take_with_attempt": lambda jobs: raise_in(jobs.take_with_attempt()),
    "receive": lambda jobs: jobs.receive().fail(),
}


@pytest.mark.parametrize("how", FAILURES)
def test_the_delay_starts_at_the_third_failure_and_doubles_up_to_a_minute(how: str) -> None:
    with LocalCluster(nodes="A") as cluster:
        jobs, delays = cluster.queue[str]("jobs"), []
        jobs.put("bad")
        for _ in range(10):
            FAILURES[how](jobs)
            (job,) = jobs.jobs()
            delays.append(round(job.ready_in or 0))
            cluster.advance(61)
        assert delays == [0, 0, 1, 2, 4, 8, 16, 32, 60, 60]


@on_local_nodes
async def test_other_jobs_pass_one_that_times_out(local: AsyncLocalCluster) -> None:
    jobs, seen = local.queue[str]("jobs"), []
    await jobs.put("slow")
    await jobs.put("quick")
    for _ in range(4):
        with suppress(TimeoutError):
            async with asyncio.timeout(0.5), jobs.take() as job:
                seen.append(job)
                await asyncio.sleep(job == "slow")
    assert seen == ["slow", "slow", "slow", "quick"]


def test_a_release_or_a_shutdown_is_no_failure() -> None:
    with LocalCluster(nodes="A") as cluster:
        jobs = cluster.queue[str]("jobs")
        jobs.put("a")
        for number in range(4):
            jobs.receive(timeout=0).release()
            with cluster.connect(str(number)) as worker:
                worker.queue[str]("jobs").receive(timeout=0)
        assert jobs.stats() == QueueStats(1, 0, 0)


def test_an_explicit_delay_of_zero_stays_zero() -> None:
    with LocalCluster(nodes="A") as cluster:
        jobs = cluster.queue[str]("jobs", retry_delay=0)
        jobs.put("bad")
        for _ in range(5):
            raise_in(jobs.take(timeout=0))
        assert jobs.stats() == QueueStats(1, 0, 0)


def after_dead_workers(count: int, version: int = Objects.version) -> Objects:
    objects = Objects()
    objects.active_version = version
    objects.append(*JOBS, b"bad")
    for lease in range(1, count + 1):
        objects.open_lease(lease, 1000)
        objects.take(*JOBS, lease, 1)
        objects.end_lease(lease)
    return objects


def test_a_job_that_kills_its_workers_is_delayed_from_version_9_on() -> None:
    assert after_dead_workers(3).stats(*JOBS) == QueueStats(0, 1, 0)
    assert after_dead_workers(3, version=8).stats(*JOBS) == QueueStats(1, 0, 0)


@pytest.mark.parametrize("how", ["pop", "cancel", "move"])
def test_the_count_of_failures_leaves_with_its_job(how: str) -> None:
    objects = after_dead_workers(2)
    assert list(objects.marks["jobs"].failures.values()) == [2]
    _, (job,) = objects.ready_page(*JOBS, None)
    if how == "pop":
        objects.pop_first(*JOBS)
    elif how == "cancel":
        objects.cancel(*JOBS, False, job.number, checksum_of(job.item))
    else:
        objects.move(*JOBS, "other", 1)
    assert objects.marks["jobs"].failures == {}
