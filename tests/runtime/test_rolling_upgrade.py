"""A cluster of an earlier release is upgraded node by node under load, or goes back halfway."""

from __future__ import annotations

import asyncio
import shutil
import signal
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

from paxos import Quorums
from paxos.cli.demo.processes import NodeProcess, until
from paxos.cli.key_values import KeyValues
from paxos.objects import connect
from paxos.runtime import Cluster, LogClient, write_cluster_file
from runtime.loopback import free_addresses
from runtime.test_log_processes import NAMES, Load, keys_of, until_equal

RELEASES = "f5f30f2", "372cba3"
UPGRADE = "A new, B new, C new"
ROOT = Path(__file__).parents[2]
WRITES = 200
"""Between two steps: so each release takes snapshots, and the other one opens them."""

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def old_source(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source of an earlier release."""
    release: str = request.param
    git = shutil.which("git")
    if git is None:
        pytest.skip("git is not installed")
    archive = subprocess.run(
        [git, "archive", release, "src"], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"this copy of the project lacks commit {release}")
    folder = tmp_path_factory.mktemp("release")
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # new in Python 3.11.4
        packed.extractall(folder)  # noqa: S202 - our own source
    return folder / "src"


def made_by(old_source: Path, cluster: Cluster, folder: Path) -> dict[str, NodeProcess]:
    """The nodes of a cluster whose folders an earlier release has made."""
    file = folder / "cluster.toml"
    write_cluster_file(file, cluster)
    for name in NAMES:
        subprocess.run(
            [sys.executable, "-m", "paxos", "init", "--node", name, name],
            cwd=folder, env={"PYTHONPATH": str(old_source)}, check=True,
        )  # fmt: skip
    return {name: NodeProcess(cluster, file, name, folder / name) for name in NAMES}


async def watch(cluster: Cluster, latest: list[tuple[int, int]]) -> None:
    """Keep the latest numbers of keys and of writes, whichever release answers."""
    async with LogClient(cluster) as client:
        async for counts in client.watch(KeyValues.count.call()):
            latest[:] = [counts]


async def use_objects(cluster: Cluster) -> None:
    async with connect(cluster, timeout=60) as objects:
        assert await objects.counter("hits").add() == 1


@pytest.mark.parametrize(
    ("old_source", "steps"),
    [
        *[(release, UPGRADE) for release in RELEASES],
        (RELEASES[0], "A new, A old"),
        (RELEASES[0], "A new, B new, B old, A old"),
    ],
    indirect=["old_source"],
)
def test_nothing_is_lost_when_releases_are_mixed(
    tmp_path: Path, old_source: Path, monkeypatch: pytest.MonkeyPatch, steps: str
) -> None:
    watched = list[tuple[int, int]]()

    async def run(cluster: Cluster, nodes: dict[str, NodeProcess]) -> None:
        async def start(name: str, release: str) -> None:
            """Start this node with the code of that release."""
            if release == "old":
                monkeypatch.setenv("PYTHONPATH", str(old_source))
            else:
                monkeypatch.delenv("PYTHONPATH", raising=False)
            await nodes[name].start()

        try:
            for name in NAMES:
                await start(name, "old")
            load = Load(cluster)
            watching = asyncio.create_task(watch(cluster, watched))
            async with asyncio.TaskGroup() as tasks:  # if a write fails, so does the test
                tasks.create_task(load.run())
                for step in steps.split(", "):
                    await load.reaches(len(load.acknowledged) + WRITES)
                    name, release = step.split()
                    assert await nodes[name].end(signal.SIGTERM) == 0
                    await start(name, release)
                await load.reaches(len(load.acknowledged) + WRITES)
                load.stopping = True
            await until_equal(cluster)
            for name in NAMES:
                keys, writes = await keys_of(cluster, name)
                assert set(load.acknowledged) <= keys, f"{name} has lost writes"
                assert writes == len(keys), f"{name} has applied a write twice"
            await until(lambda: watched == [(writes, writes)])
            watching.cancel()
            if steps == UPGRADE:
                await use_objects(cluster)
        finally:
            for node in nodes.values():
                await node.end(signal.SIGKILL)

    with free_addresses(len(NAMES)) as addresses:
        cluster = Cluster(
            "shop", dict(zip(NAMES, addresses, strict=True)), Quorums.majority(NAMES),
            is_log=True, snapshot_entries=50,
        )  # fmt: skip
        asyncio.run(run(cluster, made_by(old_source, cluster, tmp_path)))
