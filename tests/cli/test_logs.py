"""`paxos node --log-format json`: each line that it writes is one JSON object."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from paxos import Quorums
from paxos.cli import main
from paxos.runtime import Cluster, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses


def node(cluster: Path, directory: str) -> list[str]:
    command = [sys.executable, "-m", "paxos", "node", str(cluster.parent / directory)]
    return [*command, "--cluster", str(cluster), "--log-format", "json"]


def test_every_line_that_a_node_writes_is_json(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    cluster = tmp_path / "cluster.toml"
    write_cluster_file(cluster, Cluster("test", {"A": address}, Quorums.majority("A")))
    assert main(["init", "--node", "A", str(tmp_path / "A"), "--cluster", str(cluster)]) == 0
    told = []
    with subprocess.Popen(
        node(cluster, "A"), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as running:
        assert running.stderr is not None
        for line in running.stderr:
            told.append(json.loads(line))
            if "listens at" in told[-1]["message"]:
                running.send_signal(signal.SIGTERM)
        assert running.stdout is not None
        assert running.stdout.read() == ""
    assert running.returncode == 0
    assert all(each["level"] and each["time"].endswith("+00:00") for each in told)
    assert told[-1]["message"] == "A stops"


@pytest.mark.long
def test_a_startup_failure_is_logged_as_json(tmp_path: Path) -> None:
    cluster = tmp_path / "cluster.toml"
    cluster.write_text('cluster = "test"\n[nodes.A]\naddress = "127.0.0.1:7000"\n')
    done = subprocess.run(node(cluster, "lost"), capture_output=True, text=True, check=False)
    (error,) = map(json.loads, done.stderr.splitlines())
    assert (done.returncode, error["level"]) == (1, "error")
    assert error["message"].startswith("paxos: ")


@pytest.mark.long
def test_a_traceback_stays_within_one_json_line() -> None:
    program = "from paxos.cli._shell.logs import begin_log; begin_log('json'); 1 / 0"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    (line,) = done.stderr.splitlines()
    assert json.loads(line)["traceback"].endswith("ZeroDivisionError: division by zero")
