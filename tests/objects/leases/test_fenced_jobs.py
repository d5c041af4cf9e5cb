"""A lock that outlives the job of a thread pool fences the writes from outside any block."""

import asyncio
import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio.to_thread
import pytest
from fastapi.concurrency import contextmanager_in_threadpool

from objects.leases.test_default_fencing import take_away
from objects.leases.test_fenced_generators import is_refused
from paxos.objects import LockLostError
from paxos.testing import LocalCluster


@pytest.fixture
def cluster():
    with LocalCluster(nodes="A") as cluster:
        yield cluster


def in_executor(function, *arguments):
    return asyncio.get_running_loop().run_in_executor(None, function, *arguments)


@pytest.mark.parametrize("in_thread", [asyncio.to_thread, anyio.to_thread.run_sync, in_executor])
@pytest.mark.parametrize("has_helper", [False, True])
def test_a_handle_from_a_helper_thread_fences_until_its_release(cluster, in_thread, has_helper):
    acquire = (
        (lambda name: cluster.acquire(name, note="a helper")) if has_helper else cluster.acquire
    )
    hits = cluster.counter("hits")

    async def main():
        held = await in_thread(acquire, "x")
        await in_thread(hits.add)
        take_away(cluster)
        with pytest.raises(LockLostError):
            await in_thread(hits.add)
        assert is_refused(cluster)
        with suppress(LockLostError):
            await in_thread(held.release)
        assert await in_thread(hits.add) == 2

    asyncio.run(main())


def test_a_block_that_a_helper_thread_has_entered_fences_until_it_is_left(cluster):
    async def main():
        with suppress(LockLostError):
            async with contextmanager_in_threadpool(cluster.lock("x")):
                take_away(cluster)
                assert is_refused(cluster)
        assert not is_refused(cluster)

    asyncio.run(main())


def test_a_job_that_is_still_running_fences_no_other_code(cluster):
    has_lock, may_end = threading.Event(), threading.Event()

    def job():
        with suppress(LockLostError), cluster.lock("x"):
            has_lock.set()
            may_end.wait()

    with ThreadPoolExecutor() as pool:
        pool.submit(job)
        has_lock.wait()
        take_away(cluster)
        was_refused = is_refused(cluster)
        may_end.set()
    assert not was_refused


@pytest.mark.parametrize("fails", [False, True])
def test_a_handle_that_a_job_has_dropped_fences_no_later_job(cluster, fails):
    def job():
        held = cluster.acquire("x")
        if fails:
            raise ValueError(held.lock)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(job).exception()
        pool.submit(gc.collect).result()
        take_away(cluster)
        assert pool.submit(cluster.counter("hits").add).result() == 1
