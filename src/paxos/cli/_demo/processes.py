"""Code that both demos share: node processes, the timeline, and the final checks."""

import asyncio
import random
import signal
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from rich.text import Text

from paxos._engine.decision_service import Status
from paxos._wire.rpc import LogStatus
from paxos.cli._shell.output import Output
from paxos.cli._status.replies import status_of
from paxos.errors import FaultError
from paxos.runtime import (
    Cluster,
    RefusedError,
    UnreachableError,
    create_store,
    write_cluster_file,
)

TIMEOUT = 200.0
"""Seconds before a demo fails. It normally takes a few, but far longer on a busy host."""

START_TIMEOUT = 60.0
"""Seconds to wait for a new process to reply. It normally takes about one."""

POLL_INTERVAL = 0.05
"""Seconds between two status requests to a node."""

CHECK_INTERVAL = 0.001
"""Seconds between checks of a condition. It is short, so that a leader can be killed mid-ballot."""


class NodeProcess:
    """One node in its own process, with its own data directory."""

    def __init__(self, cluster: Cluster, cluster_file: Path, node_id: str, data_dir: Path) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.data_dir = data_dir
        self.starts = 0
        self._cluster_file = cluster_file
        self._process: asyncio.subprocess.Process | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process has started and not yet exited."""
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Start the process and wait until the node answers. Raises `FaultError`."""
        self.starts += 1
        log_file = self.data_dir.with_suffix(".log")
        with log_file.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                *("-m", "paxos", "node", str(self.data_dir), "--cluster", str(self._cluster_file)),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        try:
            async with asyncio.timeout(START_TIMEOUT):
                while not await self._answers():
                    if not self.is_running:
                        raise FaultError(f"{self.node_id} exited during startup: see {log_file}")
                    await asyncio.sleep(POLL_INTERVAL)
        except TimeoutError:
            raise FaultError(f"{self.node_id} does not answer: see {log_file}") from None

    async def _answers(self) -> bool:
        with suppress(UnreachableError):
            await status_of(self.cluster, self.node_id)
            return True
        return False

    async def end(self, signum: signal.Signals) -> int:
        """Signal the process if it is still running, wait for it, and return its exit code."""
        if self._process is None:
            return 0
        if self.is_running:
            self._process.send_signal(signum)
        return await self._process.wait()


async def until(holds: Callable[[], bool]) -> None:
    """Poll until a condition holds. The caller is responsible for the timeout."""
    while not holds():  # noqa: ASYNC110 - other processes cannot set an event here
        await asyncio.sleep(CHECK_INTERVAL)


@dataclass(frozen=True, slots=True)
class Entry:
    """An event on the timeline."""

    seconds: float
    """Time since the start of the demo."""

    who: str
    """A node ID, or "demo"."""

    what: str

    @property
    def line(self) -> Text:
        """The formatted event. On a terminal, colors mark leaders, kills and decisions."""
        if "killed" in self.what:
            style = "red"
        elif "chosen" in self.what:
            style = "green"
        elif self.what.startswith("leads"):
            style = "yellow"
        else:
            style = ""
        return Text(f"{self.seconds:7.3f} s  {self.who:<5} {self.what}", style)


@dataclass(frozen=True, slots=True)
class DemoCheck:
    """The result of one check of a demo's final state."""

    name: str
    holds: bool
    detail: str


class Demo[S: (Status, LogStatus)](ABC):
    """The base class of the demos. It runs the nodes, and tracks their status."""

    def __init__(self, out: Output, directory: Path, cluster: Cluster, seed: int) -> None:
        """Write `cluster.toml`, and create the data directories of the initial members."""
        self.directory = directory
        self.cluster = cluster
        self.rng = random.Random(seed)  # noqa: S311 - repeatable, not secret
        self.entries: list[Entry] = []
        """The timeline, in the order in which this process noticed the events."""

        self.statuses: dict[str, S] = {}
        self.exit_codes: dict[str, int] = {}
        self._out = out
        self._started = time.monotonic()
        file = directory / "cluster.toml"
        write_cluster_file(file, cluster)
        self.nodes = {
            name: NodeProcess(cluster, file, name, directory / name) for name in cluster.addresses
        }
        for name in cluster.addresses:
            if name not in cluster.joining:
                create_store(cluster, name, directory / name)

    @abstractmethod
    async def script(self, tasks: asyncio.TaskGroup) -> None:
        """Start the nodes, and run the demo's events."""

    @abstractmethod
    def checks(self) -> list[DemoCheck]:
        """Check the final state."""

    @abstractmethod
    def measurements(self, out: Output) -> dict[str, Any]:
        """Print what was measured, and return it for `--json`."""

    @property
    def seconds(self) -> float:
        """The elapsed time in seconds."""
        return time.monotonic() - self._started

    def announce(self, what: str, who: str = "demo") -> None:
        """Add an event to the timeline, and print it."""
        self.entries.append(Entry(self.seconds, who, what))
        self._out.print(self.entries[-1].line)

    async def play(self) -> None:
        """Play the demo from the first start to the last stop. Raises `FaultError`."""
        try:
            async with asyncio.timeout(TIMEOUT), asyncio.TaskGroup() as tasks:
                watchers = [tasks.create_task(watcher) for watcher in self.watchers()]
                await self.script(tasks)
                for task in watchers:
                    task.cancel()
                for name in sorted(self.nodes.keys() - self.exit_codes.keys()):
                    self.exit_codes[name] = await self.nodes[name].end(signal.SIGTERM)
                self.announce("has stopped all nodes (SIGTERM)")
        except TimeoutError:
            raise FaultError(f"the demo did not finish within {TIMEOUT:g} seconds") from None
        except ExceptionGroup as group:
            # Report a single error instead of the group.
            first: Any = group
            while hasattr(first, "exceptions"):  # nested task groups
                first = first.exceptions[0]
            raise first from None
        finally:
            for node in self.nodes.values():
                await node.end(signal.SIGKILL)

    async def start(self, *names: str) -> None:
        """Start these nodes concurrently, and wait until they reply."""
        async with asyncio.TaskGroup() as starting:
            for name in names:
                starting.create_task(self.nodes[name].start())

    async def leader(self) -> str:
        """Wait for a leader, and return the node that most recently reported leading."""
        await until(lambda: any(status.leads for status in self.statuses.values()))
        leaders = [name for name, status in self.statuses.items() if status.leads]
        return leaders[-1]

    def watchers(self) -> list[Coroutine[Any, Any, None]]:
        """Return the background tasks that poll each node's status until the nodes are stopped."""
        return [self._poll_status(name) for name in self.nodes]

    async def _poll_status(self, name: str) -> None:
        while True:
            if self.nodes[name].is_running:
                with suppress(FaultError, RefusedError):
                    status = await status_of(self.cluster, name)
                    self.note_status(name, cast("S", status))
            await asyncio.sleep(POLL_INTERVAL)

    def note_status(self, name: str, status: S) -> None:
        """Keep the latest status of a node."""
        self.statuses[name] = status

    def clean_stop(self) -> DemoCheck:
        """Check that all nodes have stopped with exit code 0."""
        bad = {node_id: code for node_id, code in self.exit_codes.items() if code != 0}
        holds = not bad and len(self.exit_codes) == len(self.nodes)
        return DemoCheck("clean stop", holds, f"exit codes other than 0: {bad or 'none'}")
