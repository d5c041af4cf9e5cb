"""The real 0.11.0 refuses a directory that this release has written, and only such a one."""

import os
import signal
import socket
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

import pytest

from paxos import durable
from paxos.runtime._sockets.listen import free_addresses
from releases import ROOT, source_of
from support.hosts import poll

pytestmark = pytest.mark.long

REFUSAL = "this store has format 2, but this release reads 1. Nothing was changed."

APP = """
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import TypedStateMachine, command

class Typed(TypedStateMachine):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

class Table(SQLiteStateMachine):
    migrations = ["create table amounts(amount integer)"]

    @command
    def add(self, amount: int) -> int:
        self.db.execute("insert into amounts values (?)", [amount])
        return self.db.execute("select sum(amount) from amounts").fetchone()[0]
"""


@dataclass
class Release:
    """The command `paxos` of one release, in the directory of a test."""

    source: Path
    directory: Path

    def start(self, arguments):
        environment = os.environ | {"PYTHONPATH": str(self.source), "COLUMNS": "1000"}
        return subprocess.Popen(
            [sys.executable, "-m", "paxos", *arguments.split()],
            cwd=self.directory,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, arguments, *, fails=False):
        with self.start(arguments) as process:
            try:
                output, _ = process.communicate(timeout=60)
            finally:
                process.kill()
        assert (process.returncode != 0) == fails, output
        return output

    def serve(self, options, request):
        """Run the node A in `data` for one request, and return the answer."""
        with self.start(f"node data --node A {options}") as node:
            try:
                poll(self.is_listening)
                return self.run(f"{request} --timeout 30").strip()
            finally:
                node.send_signal(signal.SIGTERM)
                node.communicate()

    def is_listening(self):
        cluster = tomllib.loads((self.directory / "cluster.toml").read_text())
        host, port = cluster["nodes"]["A"]["address"].split(":")
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    def add(self, machine):
        option = f"--with app.py:{machine}"
        return self.serve(option, f"call add 1 {option}")


@pytest.fixture
def old(tmp_path):
    return Release(source_of("0.11.0"), tmp_path)


@pytest.fixture
def new(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    write_cluster(tmp_path)
    return Release(ROOT / "src", tmp_path)


def write_cluster(directory, head='cluster = "shop"\nmode = "log"', nodes="A", tail=""):
    text = f"{head}\n"
    for node_id, address in zip(nodes, free_addresses(len(nodes)), strict=True):
        text += f'[nodes.{node_id}]\naddress = "{address}"\n'
    (directory / "cluster.toml").write_text(text + tail)


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def assert_refuses(old, *commands):
    before = files_in(old.directory / "data")
    for command in commands:
        assert REFUSAL in old.run(command, fails=True), command
        assert files_in(old.directory / "data") == before, command


@pytest.mark.parametrize("machine", ["Typed", "Table"])
def test_an_upgraded_log_is_refused_by_the_node_and_its_tools(old, new, machine):
    assert old.add(machine) == "1"
    assert new.add(machine) == "2"
    option = f"--with app.py:{machine}"
    assert_refuses(
        old,
        f"node data {option}",
        f"node data --node A {option}",
        f"backup file --data-dir data {option}",
        f"backup file --data-dir data --salvage {option}",
        f"try-deploy data {option}",
        "repair data --from B",
        "inspect data",
    )
    assert new.add(machine) == "3"


@pytest.mark.parametrize("machine", ["Typed", "Table"])
def test_tools_and_refused_starts_leave_a_log_to_its_release(old, new, machine, tmp_path):
    assert old.add(machine) == "1"
    before = files_in(tmp_path / "data")
    option = f"--with app.py:{machine}"
    new.run("inspect data")
    new.run(f"backup file --data-dir data {option}")
    new.run(f"try-deploy data {option}")
    (tmp_path / "other.py").write_text(APP.replace("Typed(", "Other("))
    assert "holds the state of" in new.run("node data --with other.py:Other", fails=True)
    assert files_in(tmp_path / "data")[tmp_path / "data/state"] == before[tmp_path / "data/state"]
    assert old.add(machine) == "2"


def test_a_refused_replay_leaves_a_log_to_its_release(old, new, tmp_path):
    assert old.add("Typed") == "1"
    (tmp_path / "app.py").write_text(APP.replace("def add", "def renamed"))
    assert "is intact" in new.run("node data --with app.py:Typed", fails=True)
    (tmp_path / "app.py").write_text(APP)
    assert old.add("Typed") == "2"


def test_an_upgraded_decision_is_refused(old, new, tmp_path):
    write_cluster(tmp_path, 'cluster = "shop"')
    old.run("init data --node A")
    assert "tea" in old.serve("", "decide tea")
    assert "tea" in new.serve("", "decide coffee")
    assert_refuses(old, "node data", "inspect data")


def test_the_directory_of_a_joining_node_is_refused(old, new, tmp_path):
    write_cluster(tmp_path, nodes="AB", tail="joins = true\n")
    new.run("init data --node B")
    assert_refuses(old, "node data --node B")


def test_a_restored_directory_is_refused_before_its_first_start(old, new, tmp_path):
    new.serve("", "backup file")
    (tmp_path / "data").rename(tmp_path / "lost")
    write_cluster(tmp_path, 'cluster = "shop-2"\nmode = "log"')
    new.run("restore file data --node A")
    assert_refuses(old, "node data --node A")


def test_a_bootstrapping_directory_is_refused(old, new, tmp_path):
    write_cluster(tmp_path, nodes="AB")
    with new.start("node data --node A") as node:
        try:
            poll(lambda: (tmp_path / "data/founding/state").exists() and new.is_listening())
        finally:
            node.kill()
    assert durable.inspect(tmp_path / "data/founding").owner.node_id == "A"
    assert_refuses(old, "node data --node A")
