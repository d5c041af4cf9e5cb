"""A table of keys and values on `paxos node` processes, for the benchmarks of `paxos.sqlite`."""

import asyncio
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from paxos import PaxosError, Quorums, Timing
from paxos.runtime import Cluster, LogStatus, log_status, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

PAXOS = (sys.executable, "-m", "paxos")
PATIENCE = 3600.0
"""Seconds that one step may take."""


class Table(SQLiteStateMachine):
    """The table of dqlite's benchmark."""

    migrations = ("create table model(key text, value text, unique(key))",)

    @command
    def put(self, key: str, value: str) -> None:
        """Store a value."""
        self.db.execute("insert or replace into model values (?, ?)", (key, value))

    @query
    def newest(self) -> int:
        """Return the highest rowid."""
        return int(self.db.execute("select max(rowid) from model").fetchone()[0])


class Nodes:
    """The members A, B and C. `limit` is their memory in bytes, or 0."""

    def __init__(self, directory: Path, limit: int, window: float | None) -> None:
        addresses = dict(zip("ABC", free_addresses(3), strict=True))
        cluster = Cluster("table", addresses, Quorums.majority("ABC"), is_log=True)
        if window is not None:
            cluster = replace(cluster, timing=Timing(window=window))
        self.directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._limit = limit
        self.configure(cluster)

    def configure(self, cluster: Cluster) -> None:
        """Write the cluster file."""
        self.cluster = cluster
        (self.directory / "cluster.toml").unlink(missing_ok=True)
        write_cluster_file(self.directory / "cluster.toml", cluster)

    def _limit_memory(self) -> None:
        if self._limit:
            resource.setrlimit(resource.RLIMIT_DATA, (self._limit, self._limit))

    def start(self, names: str) -> None:
        """Start these nodes."""
        for name in names:
            with (self.directory / f"{name}.log").open("ab") as log:
                self.processes[name] = subprocess.Popen(
                    [*PAXOS, "node", "--with", f"{__file__}:Table", "--node", name, name],
                    cwd=self.directory,
                    stdout=log,
                    stderr=log,
                    preexec_fn=self._limit_memory,  # noqa: PLW1509 - it takes no lock
                )

    def kill(self, names: str) -> None:
        """Kill these nodes."""
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    async def paxos(self, *arguments: str) -> None:
        """Run a command under the memory limit, and require success."""
        process = await asyncio.create_subprocess_exec(
            *PAXOS,
            *arguments,
            cwd=self.directory,
            stdout=subprocess.DEVNULL,
            preexec_fn=self._limit_memory,
        )
        assert await process.wait() == 0, f"paxos {arguments[0]} has failed"

    async def until_healthy(self) -> list[LogStatus]:
        """Wait until all running nodes have a leader, and have applied the same slots."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            for name, process in self.processes.items():
                assert process.poll() is None, f"{name} has exited"
            with suppress(PaxosError):
                statuses = [await log_status(self.cluster, name) for name in self.processes]
                chosen = max(status.chosen_below for status in statuses)
                if all(status.leader and status.applied_below == chosen for status in statuses):
                    return statuses
            await asyncio.sleep(0.05)
        raise TimeoutError("the nodes did not become healthy")


@contextmanager
def sqlite_nodes(limit: int = 0, window: float | None = None) -> Generator[Nodes]:
    """Start a new cluster. After a failure, show the end of each node's log."""
    with tempfile.TemporaryDirectory() as directory:
        nodes = Nodes(Path(directory), limit, window)
        try:
            nodes.start("ABC")
            yield nodes
        except BaseException:
            for log in nodes.directory.glob("*.log"):
                sys.stderr.write(f"{log.name}: {log.read_text()[-1500:]}\n")
            raise
        finally:
            nodes.kill("".join(nodes.processes))
