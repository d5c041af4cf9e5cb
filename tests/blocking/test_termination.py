"""An unhandled SIGTERM stops the node of `blocking.join` cleanly, and is a kill for all else."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from paxos import blocking
from paxos.runtime._data_dir.running import RUNNING_FILE
from runtime.loopback import free_addresses

PROGRAM = """
SHARED = False
{before}
import asyncio, atexit, logging, os, signal, sqlite3, sys, threading, time
from paxos import blocking, objects
from paxos.blocking import _termination

_termination.STOP_TIMEOUT = 600  # a busy host must not cut the stop short

def ready():
    print("ready", flush=True)

def in_thread(function):
    threading.Thread(target=function).start()

def forever(function):
    while True:
        function()

def stay_in_c():
    # Run an endless query, and have another thread report that it has begun.
    database = sqlite3.connect(":memory:", check_same_thread=False)
    def report():
        while not database.in_transaction:
            time.sleep(0.01)
        ready()
    in_thread(report)
    database.executescript(
        "BEGIN; WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    )

async def use_asyncio_client():
    async with objects.connect("cluster.toml"):
        pass

logging.basicConfig(level="INFO")
atexit.register(print, "ran an exit handler")
try:
    with blocking.join("cluster.toml", "A", shared=SHARED) as cluster, cluster.lock("invoices"):
        {body}
finally:
    print("raised", flush=True)
"""

BODIES = {
    "sleeping": "ready(); time.sleep(600)",
    "computing": "ready(); forever(int)",
    "calling": "ready(); forever(cluster.counter('hits').add)",
    "waiting for a job": "ready(); cluster.queue[str]('jobs').receive()",
    "holding a log handler": "logging.root.handlers[0].acquire(); ready(); time.sleep(600)",
    "beside a thread that never ends": "in_thread(lambda: time.sleep(600)); ready(); forever(int)",
    "beside a thread that calls": (
        "in_thread(lambda: forever(cluster.counter('hits').add)); ready(); time.sleep(600)"
    ),
    "after another client has closed": (
        "blocking.connect('cluster.toml').close(); ready(); time.sleep(600)"
    ),
    "in the block of an asyncio client": """
        async def main():
            async with objects.connect("cluster.toml"):
                ready()
                await asyncio.sleep(600)
        asyncio.run(main())
    """,
}

if sys.platform == "linux":
    BODIES["in a C function"] = "stay_in_c()"
    BODIES["in a C function after an asyncio client"] = (
        "asyncio.run(use_asyncio_client()); stay_in_c()"
    )

GEVENT = "from gevent import monkey; monkey.patch_all()"


@pytest.fixture
def cluster_file(tmp_path):
    with free_addresses(1) as (address,):
        path = tmp_path / "cluster.toml"
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        yield path


@pytest.fixture
def default_action():
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGTERM, before)


@contextmanager
def terminated(cluster_file, body, before=""):
    """Run a program, and send it SIGTERM when it is ready."""
    command = [sys.executable, "-c", PROGRAM.format(before=before, body=body)]
    with subprocess.Popen(
        command, cwd=cluster_file.parent, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            process.terminate()
            yield process
        finally:
            process.kill()


def has_stopped_cleanly(cluster_file):
    return not (cluster_file.parent / "shop-A" / RUNNING_FILE).exists()


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "before"),
    [*((name, "") for name in BODIES), ("sleeping", GEVENT), ("calling", "SHARED = True")],
)
def test_sigterm_stops_only_the_node(cluster_file, name, before):
    with terminated(cluster_file, BODIES[name], before) as process:
        output, errors = process.communicate()
    assert (process.returncode, output) == (-signal.SIGTERM, "")
    assert "Traceback" not in errors
    assert has_stopped_cleanly(cluster_file)
    with blocking.join(cluster_file, "A") as cluster:
        assert len(cluster.contenders("invoices")) == 1


@pytest.mark.long
def test_a_node_that_hangs_does_not_keep_the_process_alive(cluster_file):
    body = """
        async def hang():
            ready()
            time.sleep(600)
        _termination.STOP_TIMEOUT = 0.1
        cluster.run_on_loop(hang())
    """
    with terminated(cluster_file, body) as process:
        assert process.wait() == -signal.SIGTERM


@pytest.mark.long
@pytest.mark.parametrize(
    "change",
    [
        "own = signal.signal(15, lambda *_: signal.signal(15, own)); signal.raise_signal(15)",
        "import ctypes; ctypes.CDLL(None).signal(15, None)",
    ],
    ids=["a handler that uninstalls itself", "a library that restores the default action"],
)
def test_the_watchdog_ignores_what_others_do_with_the_signal(cluster_file, change):
    body = f"{change}; assert not _termination.is_terminator_due(); ready(); time.sleep(600)"
    with terminated(cluster_file, body) as process:
        assert process.wait() == -signal.SIGTERM


@pytest.mark.long
def test_sigterm_in_a_forked_child_leaves_the_node_running(cluster_file):
    body = """
        if not (child := os.fork()):
            time.sleep(600)
        os.kill(child, signal.SIGTERM)
        assert os.waitpid(child, 0)[1] == signal.SIGTERM
        cluster.counter("hits").add()
        ready()
        time.sleep(600)
    """
    with terminated(cluster_file, body) as process:
        assert process.wait() == -signal.SIGTERM
    assert has_stopped_cleanly(cluster_file)


@pytest.mark.usefixtures("default_action")
def test_closing_restores_the_default_action(cluster_file):
    cluster = blocking.join(cluster_file, "A")
    while_open = signal.getsignal(signal.SIGTERM)
    cluster.close()
    assert while_open is not signal.SIG_DFL
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


@pytest.mark.usefixtures("default_action")
@pytest.mark.parametrize("own", [signal.SIG_IGN, lambda *_: None], ids=["ignored", "handled"])
def test_the_handler_of_the_application_stays(cluster_file, own):
    signal.signal(signal.SIGTERM, own)
    with blocking.join(cluster_file, "A"):
        assert signal.getsignal(signal.SIGTERM) is own
    assert signal.getsignal(signal.SIGTERM) is own


@pytest.mark.usefixtures("default_action")
def test_another_thread_installs_no_handler(cluster_file):
    with ThreadPoolExecutor(1) as pool, pool.submit(blocking.join, cluster_file, "A").result():
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
