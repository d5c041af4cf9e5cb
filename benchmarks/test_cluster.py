"""End-to-end benchmarks of a three-node cluster: commits, reads, memory, recovery and failover.

Values are 100 bytes. Each client has one connection and one request in flight. A write is
acknowledged when two of three nodes have synced it.
"""

import asyncio
import sys
import time
from collections.abc import Generator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

import pytest

sys.path.append(str(Path(__file__).parent))

import commits
from commit_load import DICT, DICT_TYPE, VALUE
from report import against

from paxos.errors import FaultError
from paxos.objects import connect, with_objects
from paxos.runtime import Cluster, log_status, read_cluster_file
from paxos.runtime._recovery.recover import Recovered, recover
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.key_values import KeyValues

KEYS = 100_000
KILLS = 20

pytestmark = pytest.mark.long


@pytest.mark.benchmark(group="faults")
@pytest.mark.parametrize("kind", ["node", "join"])
def test_recovery(benchmark: Any, tmp_path: Path, kind: str) -> None:
    """Measure a node's memory after filling a dict, and the time to recover the dict from disk."""
    count = 50 if benchmark.disabled else KEYS
    directory = tmp_path / "log"
    with commits.nodes(directory, kind) as target:
        with commits.load(target, 64) as run:
            run("write", count)
        memory = max(target.memory())
        assert asyncio.run(read_back(directory / "cluster.toml", b"%016d" % count)) == VALUE
    cluster = read_cluster_file(directory / "cluster.toml")
    seconds: list[float] = []

    def reopen() -> Recovered:
        began = time.perf_counter()
        found = recover(directory / "A", cluster, with_objects(KeyValues), DEFAULT_LIMITS)
        seconds.append(time.perf_counter() - began)
        found.archive.close()
        return found

    found = benchmark.pedantic(reopen, rounds=3)
    assert found.replica.machine.objects.size(DICT, DICT_TYPE) >= 0.9 * count
    benchmark.extra_info["rows"] = [
        {
            "Measurement": f"{kind}: memory per node with {count:,} keys (MiB)",
            "Result": against(memory, 100, "≤"),
        },
        {
            "Measurement": f"{kind}: recovery of {count:,} keys (s)",
            "Result": against(median(seconds), 1, "≤"),
        },
    ]


async def read_back(cluster_file: Path, key: bytes) -> bytes | None:
    """Read a key with the real client, which shows that the load generator imitates it well."""
    async with connect(cluster_file, timeout=60) as cluster:
        return await cluster.dict[bytes, bytes](DICT).get(key)


@pytest.mark.benchmark(group="faults")
def test_failover(benchmark: Any, tmp_path: Path) -> None:
    kills = 1 if benchmark.disabled else KILLS
    with commits.nodes(tmp_path / "log", "node") as target:
        cluster = read_cluster_file(tmp_path / "log" / "cluster.toml")
        gaps = benchmark.pedantic(
            lambda: asyncio.run(kill_leaders(target.processes, cluster, tmp_path / "log", kills))
        )
    benchmark.extra_info["rows"] = [
        {
            "Measurement": f"failover, median of {kills} (s)",
            "Result": against(median(gaps), 0.4, "≤"),
        },
        {"Measurement": f"failover, worst of {kills} (s)", "Result": against(max(gaps), 0.8, "≤")},
    ]


async def kill_leaders(
    processes: commits.Processes, cluster: Cluster, directory: Path, kills: int
) -> list[float]:
    """Kill the leader repeatedly. For each kill, return the longest stall of three clients."""
    writers = [Writer(cluster, b"%016d" % number) for number in range(3)]
    gaps: list[float] = []
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(writer.write()) for writer in writers]
        for _ in range(kills):
            await asyncio.sleep(1)
            leader = await commits.find_leader(cluster)
            for writer in writers:
                writer.gap = 0.0
            process = processes[commits.NAMES.index(leader)]
            process.kill()
            await asyncio.sleep(1)
            for writer in writers:
                writer.answered.clear()
            for writer in writers:
                await writer.answered.wait()
            gaps.append(max(writer.gap for writer in writers))
            process.wait()
            processes[commits.NAMES.index(leader)] = commits.start_node(directory, leader, "node")
            await until_it_follows(cluster, leader)
        for task in tasks:
            task.cancel()
    return gaps


class Writer:
    """A client that writes in a loop."""

    def __init__(self, cluster: Cluster, key: bytes) -> None:
        self.cluster, self.key = cluster, key
        self.answered = asyncio.Event()
        self.gap = 0.0
        """The longest time between two replies."""

    async def write(self) -> None:
        async with connect(self.cluster, timeout=30) as cluster:
            values = cluster.dict[bytes, bytes](DICT)
            last = time.monotonic()
            while True:
                await values.set(self.key, VALUE)
                now = time.monotonic()
                self.gap, last = max(self.gap, now - last), now
                self.answered.set()
                await asyncio.sleep(0.005)


async def until_it_follows(cluster: Cluster, name: str) -> None:
    while True:
        try:
            if (await log_status(cluster, name)).leader:
                return
        except FaultError:
            await asyncio.sleep(0.05)


@pytest.fixture(scope="module")
def targets(tmp_path_factory: pytest.TempPathFactory) -> Generator[list[commits.Target]]:
    """Run all systems on one disk. They start after the tests above."""
    root = tmp_path_factory.mktemp("commits")
    with ExitStack() as stack:
        yield [stack.enter_context(start(root / kind)) for kind, start in commits.KINDS.items()]


def measure(benchmark: Any, targets: list[commits.Target], clients: int, job: str) -> None:
    quick = {"count": 20, "rounds": 1} if benchmark.disabled else {}
    rows = benchmark.pedantic(commits.measure, args=(targets, clients, job), kwargs=quick)
    benchmark.extra_info["rows"] = rows


@pytest.mark.benchmark(group="commits")
@pytest.mark.parametrize("clients", commits.COUNTS)
def test_commits(benchmark: Any, targets: list[commits.Target], clients: int) -> None:
    measure(benchmark, targets, clients, "write")


@pytest.mark.benchmark(group="reads")
@pytest.mark.parametrize("clients", commits.COUNTS)
def test_reads(benchmark: Any, targets: list[commits.Target], clients: int) -> None:
    """Measure linearizable reads, which the baseline does not support."""
    readable = [target for target in targets if target.kind != "bare"]
    measure(benchmark, readable, clients, "read")
