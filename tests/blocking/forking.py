"""Programs that fork with an open cluster. `test_forks.py` runs each in a process of its own.

    python forking.py connect|join SCENARIO [gevent-first|gevent-in-child]

A program that passes prints nothing. Children exit normally, so that their finalizers run.
"""

import sys

if "gevent" in sys.argv[-1]:
    from gevent import monkey
if "gevent-first" in sys.argv:
    monkey.patch_all()

import gc
import multiprocessing
import os
import random
import signal
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from paxos import blocking


def fork():
    """Fork. A child that hangs is killed."""
    child = os.fork()
    if not child:
        signal.alarm(60)
        if "gevent-in-child" in sys.argv:  # as gunicorn's gevent worker does
            warnings.simplefilter("ignore", monkey.MonkeyPatchWarning)  # ssl is already imported
            monkey.patch_all()
    return child


def wait_for(*children):
    for child in children:
        assert os.waitpid(child, 0)[1] == 0


def in_child(function):
    """Start a child that calls the function, and then exits through all enclosing blocks."""
    if child := fork():
        return child
    function()
    gc.collect()
    sys.exit()


@contextmanager
def raises(kind):
    with suppress(kind):
        yield
        raise AssertionError(f"no {kind.__name__}")


def objects_from_before_the_fork_work(cluster):
    hits, jobs = cluster.counter("hits"), cluster.queue[int]("jobs")
    lock, lead, take = cluster.lock("a"), cluster.election("b").lead(), jobs.take()
    rwlock = cluster.rwlock("c")
    hits.add()
    started, unstarted = hits.watch(), hits.watch()
    assert next(started) == 1

    def use():
        with lock as held, lead:
            held.check()
            assert hits.add(holding=held) == next(started) == next(unstarted) == 2
        jobs.put(7)
        with take as job:
            assert job == 7
        with rwlock.write():
            cluster.transact(lambda tx: tx.queue[int]("jobs").put(8))
        assert (jobs.pop(), hits.get(stale=True)) == (8, 2)
        cluster.check()

    wait_for(in_child(use))
    assert (next(started), hits.add(), jobs.size()) == (2, 3, 0)


def a_child_continues_in_the_middle_of_a_batch(cluster):
    stock = cluster.dict[int, int]("stock")
    for key in range(3):
        stock.set(key, 0)
    changes, keys = stock.watch(), iter(stock)
    seen = {next(changes).key}, {next(keys)}

    def finish():
        assert {*seen[0], next(changes).key, next(changes).key} == {*seen[1], *keys} == {0, 1, 2}
        stock.set(3, 0)
        assert next(changes).key == 3

    wait_for(in_child(finish), in_child(changes.close))
    finish()


def a_mirror_stays_current_in_children(cluster):
    flags = cluster.dict[str, int]("flags")
    flags.set("parent", 1)
    mirror = flags.mirror()

    def wait_until_it_has(key):
        while not (mirror.is_connected and key in mirror):
            time.sleep(0.01)

    def in_grandchild():
        flags.set("grandchild", 3)
        wait_until_it_has("grandchild")

    def follow():
        assert mirror["parent"] == 1  # this reconnects
        flags.set("child", 2)
        wait_until_it_has("child")
        wait_for(in_child(in_grandchild))

    def close_first():
        cluster.close()
        assert (mirror["parent"], mirror.is_connected) == (1, False)

    wait_for(in_child(follow), in_child(close_first), in_child(lambda: None))
    wait_until_it_has("grandchild")
    assert mirror == {"parent": 1, "child": 2, "grandchild": 3}


def children_have_their_own_sessions(cluster):
    hits = cluster.counter("hits")
    hits.add()

    def add_in_threads():  # they race to reconnect
        threads = [threading.Thread(target=hits.add) for _ in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    wait_for(*[in_child(add_in_threads) for _ in range(3)])
    assert hits.add() == 17


def a_child_inherits_no_lock_job_or_key(cluster):
    jobs, alive = cluster.queue[int]("jobs"), cluster.dict[str, int]("alive")
    jobs.put(7)
    alive.set("parent", 1, ephemeral=True)
    for uses_cluster in (False, True):
        with suppress(InterruptedError), cluster.lock("a") as held, (take := jobs.take()) as job:
            if child := fork():
                wait_for(child)
                held.check()
                assert (len(cluster.contenders("a")), alive.copy()) == (1, {"parent": 1})
                assert job == 7
                raise InterruptedError  # return the job to the queue
            if uses_cluster:
                alive.set("child", 1, ephemeral=True)
                with raises(TimeoutError), cluster.lock("a", timeout=0):
                    pass
            for inherited in (held, take):
                with raises(blocking.LockLostError):
                    inherited.check()
        if not child:
            cluster.close()
            with raises(blocking.ClosedError):
                alive.copy()
            sys.exit()
    assert jobs.pop() == 7


def a_child_cannot_settle_the_handles_of_its_parent(cluster):
    jobs = cluster.queue[int]("jobs")
    for item in range(3):
        jobs.put(item)
    job = jobs.receive()
    held = cluster.acquire("a")

    def try_to_settle():
        assert (job.is_lost, held.is_lost) == (True, True)
        for call in (job.ack, held.check):
            with raises(blocking.LockLostError):
                call()
        for call in (job.release, job.fail, held.release):
            call()

    def work():
        try_to_settle()
        cluster.receive([jobs]).ack()  # this reconnects
        try_to_settle()
        jobs.receive()  # the exit returns these two
        cluster.acquire("b")

    wait_for(in_child(work))
    assert [lock.name for lock in cluster.list_locks()] == ["a"]
    assert (job.is_lost, held.is_lost) == (False, False)
    job.ack()
    held.release()
    assert [listed.item for listed in jobs.jobs()] == [2]


def a_child_cannot_finish_a_transaction_of_its_parent(cluster):
    children = []

    def add(tx):
        tx.counter("hits").add()
        children.append(fork())

    try:
        cluster.transact(add)
    except blocking.MisuseError as error:
        assert children == [0]
        names_the_cause = "forked inside the function of a transaction" in str(error)
        sys.exit(0 if names_the_cause else str(error))
    assert children != [0]
    wait_for(*children)
    assert cluster.counter("hits").get() == 1


def a_child_can_read_in_a_transaction_of_its_parent(cluster):
    stock = cluster.dict[str, int]("stock")
    stock.set("bolt", 1)
    stock.set("nut", 2)
    children = []

    def count(tx):
        before_fork = tx.dict[str, int]("stock").get("bolt")
        children.append(fork())
        return before_fork + tx.dict[str, int]("stock").get("nut")

    assert cluster.transact(count) == 3
    if children == [0]:
        sys.exit()
    wait_for(*children)


def a_child_gets_its_own_error_from_a_transaction_of_its_parent(cluster):
    children = []

    def fail(tx):
        tx.dict[str, int]("stock").get("bolt")
        tx.counter("hits").add()
        children.append(fork())
        raise KeyError("bolt")

    with raises(KeyError):
        cluster.transact(fail)
    if children == [0]:
        sys.exit()
    wait_for(*children)


def a_grandchild_reconnects_too(cluster):
    hits, lock = cluster.counter("hits"), cluster.lock("a")

    def add():
        with lock as held:
            hits.add(holding=held)

    wait_for(in_child(lambda: (add(), wait_for(in_child(add)), add())))
    wait_for(in_child(lambda: wait_for(in_child(add))))
    assert hits.get() == 4


def multiprocessing_works(cluster):
    hits = cluster.counter("hits")
    workers = [multiprocessing.get_context("fork").Process(target=hits.add) for _ in range(3)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert hits.get() == 3


def a_fork_may_interrupt_calls_of_other_threads(cluster):
    parent, stop = os.getpid(), threading.Event()

    def add():
        cluster.dict[str, list[int]]("lists").set("a", [1])
        with cluster.lock(f"lock of {os.getpid()}"):
            cluster.counter("hits").add()

    def keep_adding():
        count = 0
        try:
            while not stop.is_set() and os.getpid() == parent:
                add()
                count += 1
        except blocking.ClosedError:  # greenlets survive a fork
            assert os.getpid() != parent
        return count

    with ThreadPoolExecutor(3) as threads:
        counts = [threads.submit(keep_adding) for _ in range(3)]
        for _ in range(10):
            time.sleep(random.random() / 50)
            if not (child := fork()):
                cluster.dict[str, list[int]]("lists").set("a", [1])
                cluster.counter("children").add()
                gc.collect()
                os._exit(0)
            wait_for(child)
        stop.set()
    assert cluster.counter("children").get() == 10
    assert cluster.counter("hits").get() >= sum(count.result() for count in counts) > 0


def a_child_has_no_descriptors_of_the_parent(cluster):
    def check():
        assert open_files() == FILES_AT_START, open_files() - FILES_AT_START

    wait_for(in_child(check))  # while a client is still connecting
    cluster.counter("hits").add()
    assert open_files() > FILES_AT_START
    wait_for(in_child(check))


def open_files():
    targets = set()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # it has been closed since the listing
            targets.add(str(link.readlink()))
    return targets - {os.devnull}


def a_child_needs_neither_the_files_nor_the_directory(cluster):
    def use():
        for path in [*Path().glob("*.toml"), Path("client.key")]:
            path.unlink()
        os.chdir("/")
        assert cluster.counter("hits").add() == 1

    wait_for(in_child(use))


if __name__ == "__main__":
    FILES_AT_START = open_files()
    how, scenario = sys.argv[1:3]
    if how == "join":
        opened = blocking.join("cluster.toml", "A")
    else:
        opened = blocking.connect(rng=random.Random(1))
    with opened:
        globals()[scenario](opened)
