"""The first start by commands: `paxos node` in three processes, and nothing before it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from paxos import Quorums, durable
from paxos._engine.cluster.bootstrap import BootstrapPlan, BootstrapRecord
from paxos.cli import main
from paxos.objects import connect, join
from paxos.runtime import Cluster, read_cluster_file, write_cluster_file
from paxos.runtime._bootstrap.first_start import inspect_bootstrap, prepare
from runtime.event_loop import in_real_time
from runtime.loopback import free_addresses


@pytest.fixture
def directory(tmp_path: Path) -> Generator[Path]:
    """A directory with nothing but a cluster file."""
    with free_addresses(3) as addresses:
        nodes = dict(zip("ABC", addresses, strict=True))
        cluster = Cluster("shop", nodes, Quorums.majority("ABC"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        yield tmp_path


def paxos(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command to its end."""
    command = [sys.executable, "-m", "paxos", *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


@contextmanager
def running(directory: Path, name: str) -> Generator[subprocess.Popen[str]]:
    """Run a node, whose directory may be missing. Its log can be read."""
    node = subprocess.Popen(
        [sys.executable, "-m", "paxos", "node", "--node", name], cwd=directory, text=True,
        env={**os.environ, "PYTHONUNBUFFERED": "1"},
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE,
    )  # fmt: skip
    with node:
        try:
            yield node
        finally:
            node.kill()


def read_until(node: subprocess.Popen[str], pattern: str) -> str:
    """Return the first line of its log that has this pattern."""
    assert node.stderr is not None
    for line in node.stderr:
        if re.search(pattern, line):
            return line
    raise AssertionError(f"it ended without {pattern}")


@pytest.mark.long
def test_the_first_of_three_nodes_reports_which_peers_it_is_waiting_for(directory: Path) -> None:
    with running(directory, "A") as node:
        assert "WARNING" in read_until(node, "A is waiting for B and C: bootstrap needs all")


def test_inspect_reports_a_node_that_has_not_bootstrapped(directory: Path, capsys) -> None:
    prepare(read_cluster_file(directory / "cluster.toml"), "A", directory / "a")
    assert main(["inspect", str(directory / "a")]) == 0
    said = capsys.readouterr().out
    assert "has not started yet: node A has not joined a bootstrap" in said
    assert "will start from a backup" not in said


def test_inspect_fails_if_a_restored_directory_has_lost_its_backup(directory: Path, capsys) -> None:
    prepare(read_cluster_file(directory / "cluster.toml"), "A", directory / "a", state="ab" * 16)
    assert main(["inspect", str(directory / "a")]) == 1
    assert "founding/backup" in capsys.readouterr().err


def test_init_does_not_overwrite_a_node_that_joined_a_bootstrap_plan(directory: Path) -> None:
    file = directory / "cluster.toml"
    cluster = read_cluster_file(file)
    prepare(cluster, "A", directory / "a")
    with durable.open(directory / "a" / "founding") as store:
        card = BootstrapRecord("A", "disk", plan=BootstrapPlan(0, cluster.initial_configuration))
        store.save(msgspec.msgpack.encode(card))
    assert main(["init", "--node", "A", str(directory / "a"), "--cluster", str(file)]) == 0
    assert inspect_bootstrap(directory / "a").plan == card.plan
    assert not (directory / "a" / "state").exists()


def test_init_marks_the_directory_of_an_earlier_start(directory: Path) -> None:
    file = directory / "cluster.toml"
    prepare(read_cluster_file(file), "A", directory / "a")
    assert main(["init", "--node", "A", str(directory / "a"), "--cluster", str(file)]) == 0
    assert inspect_bootstrap(directory / "a").is_initialized


@pytest.mark.long
def test_a_rejected_initial_member_can_join_once_its_file_marks_it_as_joining(
    directory: Path,
) -> None:
    file = directory / "cluster.toml"
    three = read_cluster_file(file)
    two = replace(
        three,
        addresses={name: three.addresses[name] for name in "AB"},
        quorums=Quorums.majority("AB"),
    )
    joining = replace(two, joining=frozenset("B"), quorums=Quorums.majority("A"))
    alone = replace(joining, joining=frozenset(), addresses={"A": three.addresses["A"]})
    write_cluster_file(file, alone)
    with running(directory, "A") as first:
        read_until(first, "bootstrapping a new cluster")
        write_cluster_file(file, two)
        refused = paxos(directory, "node", "--node", "B")
        assert "Set joins = true under [nodes.B]" in refused.stderr
        write_cluster_file(file, joining)
        with running(directory, "B"):
            added = paxos(directory, "members", "--add", "B", "--timeout", "60")
            assert added.returncode == 0, added.stderr


@pytest.mark.long
@in_real_time
async def test_paxos_node_serves_a_data_directory_created_by_join(directory: Path) -> None:
    file = directory / "cluster.toml"
    three = read_cluster_file(file)
    addresses = {"A": three.addresses["A"]}
    write_cluster_file(file, replace(three, addresses=addresses, quorums=Quorums.majority("A")))
    async with join(file, "A") as program:
        await program.dict[str, int]("stock").set("bolt", 3)
    with running(directory, "A"):
        async with connect(file, timeout=60) as client:
            assert await client.dict[str, int]("stock").get("bolt") == 3


def test_an_empty_data_directory_requires_a_node_id(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["node", str(directory / "a"), "--cluster", str(directory / "cluster.toml")]) == 1
    assert "For its first start, name the node" in capsys.readouterr().err


def test_a_node_id_passed_as_the_directory_gets_a_hint(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["node", "A", "--cluster", str(directory / "cluster.toml")]) == 1
    assert capsys.readouterr().err.endswith("as in: paxos node --node A\n")


@pytest.mark.long
def test_losing_two_of_three_data_directories_does_not_bootstrap_a_new_cluster(
    directory: Path,
) -> None:
    with ExitStack() as stack:
        for node in [stack.enter_context(running(directory, name)) for name in "ABC"]:
            read_until(node, "bootstrapping a new cluster with the initial members A, B, C")
        assert paxos(directory, "put", "tea", "hot", "--timeout", "60").returncode == 0
    for name in "AB":
        shutil.rmtree(directory / f"shop-{name}")
    with running(directory, "C") as kept:
        read_until(kept, "C cannot reach")
        for name in "AB":
            again = paxos(directory, "init", "--node", name, f"shop-{name}")
            assert again.returncode == 1
            assert (
                f"{name} was already bootstrapped with another data directory (reported by C)"
                in again.stderr
            )
            started = paxos(directory, "node", "--node", name)
            assert started.returncode == 1
            assert f"{name} was already bootstrapped with another" in started.stderr
