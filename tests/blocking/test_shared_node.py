"""`blocking.join(shared=True)` in a process that forks, or drops its cluster."""

import gc
import subprocess
import sys

import pytest

from paxos import blocking
from runtime.loopback import free_addresses

LATE_IMPORTS = """
import sys, time
from paxos import blocking

with blocking.join("cluster.toml", "A", shared={shared}) as cluster:
    before = set(sys.modules)
    while cluster.not_ready_reason():
        time.sleep(0.05)
    print(sorted(set(sys.modules) - before))
"""

FORKS = """
import os, sys, time
from paxos import blocking

cluster = blocking.join("cluster.toml", "A", shared=True, timeout=60)
to_child, from_parent = os.pipe()
to_parent, from_child = os.pipe()
if child := os.fork():
    os.read(to_parent, 1)
    cluster.close()
    os.write(from_parent, b"!")
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
while cluster.not_ready_reason():
    time.sleep(0.05)
os.write(from_child, b"!")
os.read(to_child, 1)
print("does not answer" in cluster.not_ready_reason())
with blocking.join("cluster.toml", "A", shared=True):
    print(cluster.counter("hits").add())
"""


@pytest.fixture
def cluster_file(tmp_path):
    with free_addresses(2) as (address, http):
        path = tmp_path / "cluster.toml"
        path.write_text(
            f'cluster = "shop"\nmode = "log"\nnodes.A.address = "localhost:{address.port}"\n'
            f"http.port_offset = {http.port - address.port}\n"
        )
        yield path


def output_of(program, cluster_file):
    command = [sys.executable, "-c", program]
    return subprocess.check_output(command, cwd=cluster_file.parent, text=True)


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True])
def test_the_node_imports_nothing_that_a_forked_worker_could_wait_for(cluster_file, shared):
    assert output_of(LATE_IMPORTS.format(shared=shared), cluster_file) == "[]\n"


@pytest.mark.long
def test_a_forked_child_checks_the_node_but_takes_over_only_if_it_joins(cluster_file):
    assert output_of(FORKS, cluster_file) == "True\n1\n"


def test_the_node_outlives_the_last_reference_to_its_cluster(cluster_file, monkeypatch):
    monkeypatch.setattr(blocking._portal, "IDLE_CHECK_INTERVAL", 0)
    portal = blocking.join(cluster_file, "A", shared=True)._portal
    try:
        gc.collect()
        with blocking.connect(cluster_file, timeout=60) as client:
            assert client.counter("hits").add() == 1
        assert not portal.is_closing
    finally:
        portal.close(None)
