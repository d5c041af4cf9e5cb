"""`blocking.join` leaves SIGTERM to the application."""

import signal
import subprocess
import sys

import pytest

from docs.pages import ROOT
from paxos import blocking
from paxos.runtime._data_dir.running import RUNNING_FILE
from runtime.loopback import free_addresses

CLEAN_STOP = "signal.signal(signal.SIGTERM, lambda *_: sys.exit())"

PROGRAM = """
import signal, sys, time
from paxos import blocking

{before}
cluster = blocking.join("cluster.toml", "A", shared={shared})
cluster.counter("hits").add()
with cluster.lock("invoices"):
    print("ready", flush=True)
    for _ in range(600):  # Python misses a signal that comes just before a sleep
        time.sleep(1)
"""


@pytest.fixture
def cluster_file(tmp_path):
    with free_addresses(1) as (address,):
        path = tmp_path / "cluster.toml"
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        yield path


def terminate(cluster_file, shared, before=""):
    """Run a program, send it SIGTERM when it is ready, and return its exit code."""
    command = [sys.executable, "-c", PROGRAM.format(before=before, shared=shared)]
    with subprocess.Popen(
        command, cwd=cluster_file.parent, text=True, stdout=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            process.terminate()
            return process.wait()
        finally:
            process.kill()


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True])
def test_sigterm_ends_the_process_and_the_node_keeps_its_data(cluster_file, shared):
    assert terminate(cluster_file, shared) == -signal.SIGTERM
    with blocking.join(cluster_file, "A") as cluster:
        assert cluster.counter("hits").get() == 1


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True])
def test_the_line_of_the_manual_gives_a_clean_stop(cluster_file, shared):
    assert CLEAN_STOP in (ROOT / "docs/objects/without-asyncio.md").read_text()
    assert terminate(cluster_file, shared, before=CLEAN_STOP) == 0
    assert not (cluster_file.parent / "shop-A" / RUNNING_FILE).exists()
    with blocking.join(cluster_file, "A") as cluster:
        assert cluster.contenders("invoices") == []


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize(
    "own", [signal.SIG_DFL, signal.SIG_IGN, lambda *_: None], ids=["default", "ignored", "handled"]
)
def test_the_action_of_sigterm_stays(cluster_file, request, own, shared):
    before = signal.signal(signal.SIGTERM, own)
    request.addfinalizer(lambda: signal.signal(signal.SIGTERM, before))
    with blocking.join(cluster_file, "A", shared=shared) as cluster:
        assert signal.getsignal(signal.SIGTERM) is own
        cluster.counter("hits").add()
        assert signal.getsignal(signal.SIGTERM) is own
    assert signal.getsignal(signal.SIGTERM) is own
