"""Threads that share the objects of a cluster, without asyncio."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from paxos import MisuseError, blocking
from paxos.blocking import ClosedError, Dict
from paxos.objects import Changed, LockLostError
from paxos.testing import LocalCluster
from runtime.log_loopback import log_loopback


@contextmanager
def on_a_thread(function: Callable[[], Any]) -> Generator[list[Any]]:
    """Run a function on another thread during the block, and record its result or error."""
    told: list[Any] = []

    def run() -> None:
        try:
            told.append(function())
        except Exception as error:  # noqa: BLE001 - the test looks at it
            told.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    yield told
    thread.join()


def test_each_kind_of_object_works(paxos_cluster: LocalCluster) -> None:
    cluster = paxos_cluster
    stock, seen = cluster.dict[str, int]("stock"), cluster.set[str]("seen")
    stock.set("bolt", 3)
    assert stock.compare_and_set("bolt", 3, 2)
    assert (stock.get("bolt"), stock.get("nut", 0), stock.size()) == (2, 0, 1)
    assert (stock.copy(), [*stock], stock.name) == ({"bolt": 2}, ["bolt"], "stock")
    assert seen.add("a")
    assert [*seen] == ["a"]
    assert cluster.counter("hits").add() == 1
    jobs = cluster.queue[tuple[int, str]]("jobs")
    jobs.put((1, "wash"))
    assert jobs.pop() == (1, "wash")
    assert repr(stock) == "<dict[str, int] 'stock'>"


def test_a_missing_type_argument_raises_a_helpful_error(paxos_cluster: LocalCluster) -> None:
    with pytest.raises(MisuseError, match=r"cluster\.set\[str\]\('seen'\)"):
        paxos_cluster.set("seen")  # type: ignore[arg-type]  # that is the mistake


def test_the_explicit_constructor_accepts_any_type(paxos_cluster: LocalCluster) -> None:
    notes = Dict[str, int | None](paxos_cluster, "notes")
    notes.set("bolt", None)
    assert notes.copy() == {"bolt": None}


def test_a_watcher_is_an_iterator(paxos_cluster: LocalCluster) -> None:
    stock = paxos_cluster.dict[str, int]("stock")
    stock.set("bolt", 3)
    heard = stock.watch()
    assert next(heard) == Changed("bolt", 3)
    stock.set("bolt", 4)
    assert next(heard) == Changed("bolt", 4)
    heard.close()
    assert next(heard, None) is None


def test_threads_share_one_cluster(paxos_cluster: LocalCluster) -> None:
    hits = paxos_cluster.counter("hits")
    with ThreadPoolExecutor(4) as threads:
        answers = threads.map(lambda _: hits.add(), range(40))
    assert sorted(answers) == [*range(1, 41)]


def test_only_one_thread_holds_a_lock_at_a_time(paxos_cluster: LocalCluster) -> None:
    inside = threading.Lock()
    tokens = []

    lock = paxos_cluster.lock("invoices")

    def work(_: int) -> None:
        with lock as held:
            assert inside.acquire(blocking=False)
            tokens.append(held.fencing_token)
            paxos_cluster.counter("hits").add(holding=held)
            inside.release()

    with ThreadPoolExecutor(4) as threads:
        [*threads.map(work, range(4))]
    assert tokens == sorted(tokens)
    assert paxos_cluster.contenders("invoices") == []


@pytest.mark.long
def test_an_error_in_a_block_propagates_and_releases_the_lock(paxos_cluster: LocalCluster) -> None:
    for error in (KeyError, StopIteration, KeyboardInterrupt):
        with pytest.raises(error) as caught, paxos_cluster.lock("invoices"):
            raise error
        assert len(caught.traceback) == 1
        assert paxos_cluster.contenders("invoices") == []


@pytest.mark.long
def test_a_thread_learns_that_it_has_lost_its_lock(paxos_cluster: LocalCluster) -> None:
    def hold() -> None:
        with paxos_cluster.lock("invoices") as held:
            held.check()
            paxos_cluster.cut("test")
            paxos_cluster.sleep(11)
            with pytest.raises(LockLostError):
                held.check()

    with pytest.raises(LockLostError):
        hold()


# Closing and interrupts.


def test_closing_the_cluster_fails_a_waiting_thread() -> None:
    cluster = LocalCluster()
    watching = cluster.dict[str, int]("stock").watch()
    with on_a_thread(lambda: next(watching)) as told:
        cluster.counter("hits").add()
        cluster.close()
    assert isinstance(told[0], ClosedError)
    assert "may have taken effect" in str(told[0])
    cluster.close()
    with pytest.raises(ClosedError, match="the cluster is closed: open it again"):
        cluster.counter("hits").add()


@pytest.mark.long
def test_ctrl_c_ends_a_call(paxos_cluster: LocalCluster) -> None:
    changes = paxos_cluster.dict[str, int]("stock").watch()
    main = threading.main_thread().ident

    def interrupt() -> None:
        time.sleep(0.05)
        signal.pthread_kill(main, signal.SIGINT)

    with on_a_thread(interrupt), pytest.raises(KeyboardInterrupt):
        next(changes)
    assert paxos_cluster.counter("hits").add() == 1


def test_a_forked_child_cannot_use_a_test_cluster(paxos_cluster: LocalCluster) -> None:
    hits = paxos_cluster.counter("hits")
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            hits.add()
        except ClosedError as error:
            os.write(writing, str(error).encode())
        paxos_cluster.close()  # does nothing here
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as told:
        assert "belongs to the process from which this one was forked" in told.read()
    assert os.waitpid(child, 0)[1] == 0
    assert hits.add() == 1


# With real sockets, disks and time.


def test_a_node_and_a_client_run_in_one_program_without_asyncio(tmp_path: Path) -> None:
    with (
        log_loopback(tmp_path, "A") as log,
        blocking.join(log.cluster, "A", data_dir=log.data_dir("A")) as node,
        blocking.connect(log.cluster) as client,
    ):
        client.dict[str, int]("stock").set("bolt", 3)
        assert node.dict[str, int]("stock").get("bolt", stale=True) == 3
        node.check()


def test_a_failed_open_leaves_no_thread(tmp_path: Path) -> None:
    before = {*threading.enumerate()}
    with pytest.raises(MisuseError, match="cannot read"):
        blocking.connect(tmp_path / "none.toml")
    assert {*threading.enumerate()} <= before
