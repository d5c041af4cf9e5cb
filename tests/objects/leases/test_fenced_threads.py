"""The threads that a block starts, and the work that it submits to a pool, are fenced."""

import threading
from concurrent.futures import Future, InterpreterPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, ContextVar
from multiprocessing.pool import ThreadPool

import pytest

from objects.leases.test_default_fencing import take_away
from paxos.objects import LockLostError
from paxos.testing import LocalCluster


def start_writer(cluster, may_write, **options):
    """Start a thread, and return the future of its write."""
    outcome = Future()

    def write():
        may_write.wait()
        try:
            outcome.set_result(cluster.counter("hits").add())
        except LockLostError as error:
            outcome.set_exception(error)

    threading.Thread(target=write, **options).start()
    return outcome


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_thread_stays_fenced_only_after_a_loss(is_lost):
    may_write = threading.Event()
    with LocalCluster(nodes="A") as cluster:
        with suppress(LockLostError), cluster.lock("x"):
            write = start_writer(cluster, may_write)
            if is_lost:
                take_away(cluster)
        may_write.set()
        assert isinstance(write.exception(), LockLostError) == is_lost
        assert cluster.counter("hits").get() == (not is_lost)


def test_a_thread_with_a_context_of_its_own_is_free():
    may_write = threading.Event()
    with LocalCluster(nodes="A") as cluster:
        with suppress(LockLostError), cluster.lock("x"):
            write = start_writer(cluster, may_write, context=Context())
            take_away(cluster)
        may_write.set()
        assert write.result() == 1


@pytest.mark.parametrize("is_running", [False, True])
def test_a_pool_fences_only_the_work_that_the_block_submits(is_running):
    with LocalCluster(nodes="A") as cluster, ThreadPoolExecutor(1) as pool:
        hits = cluster.counter("hits")
        if is_running:
            pool.submit(int).result()
        with suppress(LockLostError), cluster.lock("x"):
            take_away(cluster)
            write = pool.submit(hits.add, amount=10)
        assert isinstance(write.exception(), LockLostError)
        assert pool.submit(hits.add).result() == 1


def test_a_pool_keeps_its_own_context_variables():
    owner = ContextVar("owner")
    pool = ThreadPoolExecutor(1, initializer=owner.set, initargs=["pool"])
    with LocalCluster(nodes="A") as cluster, pool, cluster.lock("x"):
        assert pool.submit(owner.get).result() == "pool"


def test_a_block_can_submit_work_to_another_interpreter():
    with LocalCluster(nodes="A") as cluster, InterpreterPoolExecutor(1) as pool, cluster.lock("x"):
        assert pool.submit(abs, -1).result() == 1


def in_a_thread(target, *args):
    thread = threading.Thread(target=target, args=args)
    thread.start()
    thread.join()


JOBS = {
    "apply": lambda pool, job: pool.apply(job, [1]),
    "apply_async": lambda pool, job: pool.apply_async(func=job, args=[1]).get(),
    "map": lambda pool, job: pool.map(job, [1]),
    "map_async": lambda pool, job: pool.map_async(job, [1]).get(),
    "starmap": lambda pool, job: pool.starmap(job, [[1]]),
    "starmap_async": lambda pool, job: pool.starmap_async(job, [[1]]).get(),
    "imap": lambda pool, job: list(pool.imap(job, [1], chunksize=2)),
    "imap_unordered": lambda pool, job: list(pool.imap_unordered(job, [1])),
    "lazy input": lambda pool, job: list(pool.imap(repr, map(job, [1]))),
    "in a thread": lambda pool, job: in_a_thread(pool.map, job, [1]),
    "callback": lambda pool, job: pool.apply_async(abs, [1], callback=job).wait(),
    "error_callback": lambda pool, job: pool.map_async(len, [1], error_callback=job).wait(),
}


@pytest.mark.parametrize("run", JOBS)
@pytest.mark.parametrize("is_running", [False, True])
def test_a_pool_of_multiprocessing_fences_only_the_jobs_of_the_block(run, is_running):
    def job(_):
        with suppress(LockLostError):
            cluster.counter("hits").add()

    with LocalCluster(nodes="A") as cluster:
        pool = ThreadPool(1) if is_running else None
        with suppress(LockLostError), cluster.lock("x"):
            pool = pool or ThreadPool(1)
            take_away(cluster)
            JOBS[run](pool, job)
        with pool:
            assert cluster.counter("hits").get() == 0
            JOBS[run](pool, job)
            assert cluster.counter("hits").get() == 1


def test_the_callback_of_a_future_has_the_fences_of_the_code_that_added_it():
    def add(_):
        with suppress(LockLostError):
            cluster.counter("hits").add()

    future = Future()
    with LocalCluster(nodes="A") as cluster:
        future.add_done_callback(add)
        with suppress(LockLostError), cluster.lock("x"):
            future.add_done_callback(add)
            take_away(cluster)
        future.set_result(None)
        assert cluster.counter("hits").get() == 1
