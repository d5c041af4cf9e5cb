"""A thread that watches can be stopped, and ends silently with its program."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos import blocking
from paxos.state_machine import TypedStateMachine, query
from paxos.testing import LocalCluster
from runtime.loopback import free_addresses
from support.hosts import poll


class Constant(TypedStateMachine):
    @query
    def get(self) -> int:
        return 1


WATCHES = {
    "dict": lambda cluster: cluster.dict[str, bool]("flags").watch(),
    "set": lambda cluster: cluster.set[str]("seen").watch(),
    "counter": lambda cluster: cluster.counter("hits").watch(),
    "election": lambda cluster: cluster.election("scheduler").watch(),
    "query": lambda cluster: cluster.watch(Constant.get.call()),
}


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    path = tmp_path_factory.mktemp("cluster") / "cluster.toml"
    with free_addresses(1) as (address,):
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        with blocking.join(path, "A", machine=Constant) as cluster:
            cluster.dict[str, bool]("flags").set("beta", True)
            cluster.set[str]("seen").add("a")
            cluster.counter("hits").add()
            yield path


@pytest.mark.parametrize("kind", WATCHES)
def test_closing_a_watch_ends_the_loop_of_a_waiting_thread(file, kind):
    with ThreadPoolExecutor() as threads, blocking.connect(file, timeout=60) as cluster:
        watch = WATCHES[kind](cluster)
        next(watch)
        rest = threads.submit(list, watch)
        poll(lambda: watch._source._waiter)
        watch.close()
        assert rest.result() == []
        assert cluster.counter("hits").get() == 1


@pytest.mark.parametrize("items_before", [0, 1, 3])
def test_a_closed_watch_yields_nothing_more(items_before):
    with LocalCluster() as cluster:
        seen = cluster.set[int]("seen")
        for item in range(3):
            seen.add(item)
        watch = seen.watch()
        for _ in range(items_before):
            next(watch)
        watch.close()
        watch.close()
        assert list(watch) == []


def test_a_watcher_thread_can_catch_the_end_of_its_cluster(file):
    with ThreadPoolExecutor() as threads:
        with blocking.connect(file) as cluster:
            rest = threads.submit(list, WATCHES["dict"](cluster))
        assert isinstance(rest.exception(), blocking.ClosedError)


PROGRAM = """
import atexit, logging, sys, threading
from paxos import blocking

threads = []
atexit.register(lambda: [thread.join() for thread in threads])  # after the cluster has closed
cluster = blocking.connect(timeout=60)
started = threading.Semaphore(0)

def watch():
    for _ in cluster.dict[str, bool]("flags").watch():
        started.release()

def watch_and_retry():
    while True:
        try:
            watch()
        except Exception:
            logging.exception("retrying")

def take():
    started.release()
    with cluster.queue[str]("jobs").take():
        pass

def lead():
    with cluster.election("leader").lead() as held:
        started.release()
        while True:
            held.check()
            threading.Event().wait(0.001)

for name in sys.argv[2:]:
    threads.append(threading.Thread(target=globals()[name], daemon=sys.argv[1] != "closes"))
    threads[-1].start()
    started.acquire()
if sys.argv[1] != "stays open":
    cluster.close()
"""


def run_program(file, *arguments):
    command = [sys.executable, "-c", PROGRAM, *arguments]
    return subprocess.run(command, cwd=file.parent, capture_output=True, text=True, check=True)


@pytest.mark.long
def test_a_normal_exit_prints_no_traceback(file):
    ran = run_program(file, "stays open", "watch", "watch_and_retry", "take", "lead")
    assert not ran.stderr


@pytest.mark.long
def test_closing_a_cluster_ends_a_watching_thread_with_an_error(file):
    assert "ClosedError" in run_program(file, "closes", "watch").stderr.splitlines()[-1]
