"""The demo, end to end: real processes, real kills, real disks."""

from __future__ import annotations

import json
import os
import pty
import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from variants import first_quick


def run_demo(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "paxos", "demo", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module", params=["3", "5"])
def told(request: pytest.FixtureRequest) -> dict[str, Any]:
    """The demo's output, and the CPU time in seconds that it and its nodes used."""
    before = processor_seconds()
    ran = run_demo("--nodes", request.param, "--seed", "7", "--json")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert ran.stderr == ""
    answer: dict[str, Any] = json.loads(ran.stdout)
    return answer | {"processor_seconds": processor_seconds() - before}


def processor_seconds() -> float:
    """Return the CPU time of all child processes that have exited."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


@pytest.mark.long
def test_all_processes_agree_although_two_were_killed(told: dict[str, Any]) -> None:
    assert told["ok"] is True
    assert told["checks"] == {
        "agreement": True,
        "validity": True,
        "recovery": True,
        "on disk": True,
        "clean stop": True,
    }
    assert told["value"] in ("tea", "coffee")


@pytest.mark.long
def test_a_node_and_the_leader_are_killed_and_come_back(told: dict[str, Any]) -> None:
    said = [entry["what"] for entry in told["timeline"] if entry["who"] == "demo"]
    kills = [what for what in said if what.startswith("has killed")]
    assert len(kills) == 2
    assert any("the leader" in what for what in kills)
    assert sum("; its disk" in what for what in said) == 2


@pytest.mark.long
def test_the_demo_takes_less_than_fifteen_seconds_of_cpu_time(told: dict[str, Any]) -> None:
    """Wall-clock time would depend on the load of the host."""
    assert told["processor_seconds"] < 15


@pytest.mark.long
def test_the_demo_prints_plain_lines_and_the_seed_without_a_terminal() -> None:
    ran = run_demo("--nodes", "3", "--seed", "4", "--value", "red", "--value", "blue")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "\x1b" not in ran.stdout
    assert "agreement    holds" in ran.stdout
    assert "Run it again: paxos demo --nodes 3 --seed 4 --value red --value blue" in ran.stdout


@pytest.mark.long
def test_the_demo_prints_in_color_on_a_terminal() -> None:
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "paxos", "demo", "--nodes", "3", "--seed", "5"]
    environment = os.environ | {"TERM": "xterm-256color", "COLUMNS": "120", "LINES": "50"}
    with subprocess.Popen(command, stdout=theirs, stderr=theirs, env=environment) as demo:
        os.close(theirs)
        shown = b""
        while chunk := read_terminal(ours):
            shown += chunk
        assert demo.wait() == 0, shown.decode()
    os.close(ours)
    assert b"\x1b[31m" in shown  # a node was killed
    assert b"all nodes know the decision" in shown


def read_terminal(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65536)
    except OSError:  # how Linux signals EOF on a pty
        return b""


@pytest.mark.long
def test_the_demo_can_keep_its_data_directories(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    ran = run_demo("--nodes", "3", "--seed", "6", "--json", "--keep", str(kept))
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert sorted(path.name for path in kept.iterdir() if path.is_dir()) == ["A", "B", "C"]
    inspect = [sys.executable, "-m", "paxos", "inspect", "--json", str(kept / "A")]
    found = subprocess.run(inspect, capture_output=True, text=True, check=True)
    assert json.loads(found.stdout)["answer"] == "sound"


@pytest.mark.long
def test_keep_refuses_an_existing_directory(tmp_path: Path) -> None:
    ran = run_demo("--keep", str(tmp_path))
    assert ran.returncode == 1
    assert "Choose another directory" in ran.stderr


@pytest.mark.long
@pytest.mark.parametrize("nodes", first_quick(["2", "10"]))
def test_an_invalid_node_count_is_refused_with_the_valid_range(nodes: str) -> None:
    ran = run_demo("--nodes", nodes, "--json")
    assert ran.returncode == 1
    assert "3 to 9" in json.loads(ran.stdout)["error"]
