"""Three `paxos node` processes under a memory limit, as with `ulimit -d`. This needs Linux."""

import asyncio
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from paxos import PaxosError
from paxos.runtime import LogClient, create_backup, log_status, read_cluster_file
from paxos.runtime._client.inquiries import ask_metrics

MIB = 1 << 20
NAMES = "ABC"
PAXOS = (sys.executable, "-m", "paxos")
PATIENCE = 600.0
"""Seconds that one step may take."""


class LimitedNodes:
    """The nodes, their files and their logs, in one directory."""

    def __init__(self, directory: Path, limit: int) -> None:
        self.directory = directory
        self.file = directory / "cluster.toml"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._limit = limit
        with ExitStack() as stack:
            probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in NAMES]
            addresses = [f"127.0.0.1:{probe.getsockname()[1]}" for probe in probes]
        self.url = f"paxos://{','.join(addresses)}/full"
        text = 'cluster = "full"\nmode = "log"\n[timing]\nwindow = 2.0\n'
        for name, address in zip(NAMES, addresses, strict=True):
            text += f'[nodes.{name}]\naddress = "{address}"\n'
        self.file.write_text(text)

    def start(self, names: str) -> None:
        """Start these nodes."""
        limit = partial(resource.setrlimit, resource.RLIMIT_DATA, (self._limit, self._limit))
        for name in names:
            with (self.directory / f"{name}.log").open("ab") as log:
                self.processes[name] = subprocess.Popen(
                    [*PAXOS, "node", "--node", name, name],
                    cwd=self.directory,
                    stdout=log,
                    stderr=log,
                    preexec_fn=limit,  # noqa: PLW1509 - it takes no lock
                )

    def kill(self, names: str) -> None:
        """Kill these nodes, which must still be running."""
        self.check_alive()
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def check_alive(self) -> None:
        """Fail if a node has exited."""
        for name, process in self.processes.items():
            assert process.poll() is None, f"{name} has exited with status {process.returncode}"

    def paxos(self, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        """Run a command."""
        return subprocess.run(
            [*PAXOS, *arguments], cwd=self.directory, capture_output=True, check=False
        )

    def wait_until(self, is_done: Callable[[], bool]) -> None:
        """Poll a condition, as long as all nodes stay up."""
        deadline = time.monotonic() + PATIENCE
        while not is_done():
            self.check_alive()
            assert time.monotonic() < deadline, "timed out"
            time.sleep(3)

    def estimate(self) -> int:
        """Return a node's estimate of its objects, in bytes."""

        async def ask() -> int:
            async with LogClient(read_cluster_file(self.file)) as client:
                metrics = await ask_metrics(client, timeout=PATIENCE)
            return metrics.memory.objects_bytes

        return asyncio.run(ask())

    def take_snapshots(self) -> None:
        """Back up each node, so that it restarts from a snapshot of its whole state."""
        cluster = read_cluster_file(self.file)
        for name in NAMES:
            backup = create_backup(
                cluster, self.directory / "backup", node_id=name, timeout=PATIENCE
            )
            asyncio.run(backup)

    def is_healthy(self) -> bool:
        """Whether all members have a leader, and have about caught up."""
        cluster = read_cluster_file(self.file)
        try:
            statuses = [asyncio.run(log_status(cluster, name)) for name in NAMES]
        except PaxosError:
            return False
        chosen = max(status.chosen_below for status in statuses)
        return all(status.leader and status.applied_below > chosen - 10 for status in statuses)

    def memory(self, name: str, field: str = "VmRSS") -> int:
        """Return a figure of the kernel about a node, in bytes."""
        words = Path(f"/proc/{self.processes[name].pid}/status").read_text().split()
        return int(words[words.index(f"{field}:") + 1]) << 10


@contextmanager
def limited_nodes(limit: int) -> Generator[LimitedNodes]:
    """Run a new cluster. After a failure, show the end of each node's log."""
    with tempfile.TemporaryDirectory() as directory:
        nodes = LimitedNodes(Path(directory), limit)
        try:
            nodes.start(NAMES)
            nodes.wait_until(nodes.is_healthy)
            yield nodes
            nodes.check_alive()
        except BaseException:
            for log in nodes.directory.glob("*.log"):
                sys.stderr.write(f"{log.name}: {log.read_text()[-1500:]}\n")
            raise
        finally:
            for process in nodes.processes.values():
                process.kill()
                process.wait()
