"""The parts that both demos share: node processes, a timeline, and the end."""

from __future__ import annotations

import asyncio
import random
import signal
import socket
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic, TypeVar, cast

from rich.text import Text

from paxos.cli.output import Output
from paxos.cli.status import status_of
from paxos.errors import FaultError
from paxos.runtime import (
    Address,
    Cluster,
    RefusedError,
    UnreachableError,
    create_store,
    write_cluster_file,
)
from paxos.runtime._net.log_protocol import LogStatus
from paxos.runtime.protocol import Status

TIMEOUT = 200.0
"""Seconds until a demo has failed. It takes a few, and many on a busy machine."""

START_TIMEOUT = 60.0
"""Seconds until a process must answer. It takes one, and many on a busy machine."""

POLL = 0.05
"""Seconds between two questions to a node."""

LOOK = 0.001
"""Seconds between two looks at the answers. A leader decides soon, and must be killed before."""


class NodeProcess:
    """One node in its own process, with its own folder."""

    def __init__(self, cluster: Cluster, cluster_file: Path, node_id: str, folder: Path) -> None:
        """Name the node; `start` starts it."""
        self.cluster = cluster
        self.node_id = node_id
        self.folder = folder
        self.starts = 0
        self._cluster_file = cluster_file
        self._process: asyncio.subprocess.Process | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process was started and has not ended."""
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Start the process and wait until the node answers. Raises `FaultError`."""
        self.starts += 1
        log_file = self.folder.with_suffix(".log")
        with log_file.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                *("-m", "paxos", "node", str(self.folder), "--cluster", str(self._cluster_file)),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        try:
            async with asyncio.timeout(START_TIMEOUT):
                while not await self._answers():
                    if not self.is_running:
                        raise FaultError(f"{self.node_id} ended while starting: see {log_file}")
                    await asyncio.sleep(POLL)
        except TimeoutError:
            raise FaultError(f"{self.node_id} does not answer: see {log_file}") from None

    async def _answers(self) -> bool:
        with suppress(UnreachableError):
            await status_of(self.cluster, self.node_id)
            return True
        return False

    async def end(self, how: signal.Signals) -> int:
        """End the process by this signal, if it still runs; return its exit code."""
        if self._process is None:
            return 0
        if self.is_running:
            self._process.send_signal(how)
        return await self._process.wait()


def free_addresses(count: int) -> list[Address]:
    """Different loopback addresses whose ports were free a moment ago."""
    with ExitStack() as held:
        sockets = [held.enter_context(socket.socket()) for _ in range(count)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [Address("127.0.0.1", each.getsockname()[1]) for each in sockets]


async def until(holds: Callable[[], bool]) -> None:
    """Wait for something that other processes cause. The demo's patience bounds the time."""
    while not holds():  # noqa: ASYNC110 - other processes cannot set an event here
        await asyncio.sleep(LOOK)


@dataclass(frozen=True, slots=True)
class Entry:
    """An event on the timeline."""

    seconds: float
    """Since the demo began."""

    who: str
    """A node ID, or "demo"."""

    what: str

    @property
    def line(self) -> Text:
        """The event for people. On a terminal, colours mark leaders, deaths and decisions."""
        style = "yellow" if self.what.startswith("leads") else ""
        for word, colour in ("chosen", "green"), ("killed", "red"):
            style = colour if word in self.what else style
        return Text(f"{self.seconds:7.3f} s  {self.who:<5} {self.what}", style)


@dataclass(frozen=True, slots=True)
class DemoCheck:
    """A claim about the end of a demo, and whether it holds."""

    name: str
    holds: bool
    detail: str


S = TypeVar("S", Status, LogStatus)
"""The status of a node."""


class Demo(ABC, Generic[S]):
    """The nodes of a demo, and what is known about them."""

    def __init__(self, out: Output, folder: Path, cluster: Cluster, seed: int) -> None:
        """Write `cluster.toml`, and create the folders of all nodes that do not join later."""
        self.folder = folder
        self.cluster = cluster
        self.draw = random.Random(seed)  # noqa: S311 - repeatable, not secret
        self.entries: list[Entry] = []
        """The timeline, in the order in which this process noticed the events."""

        self.statuses: dict[str, S] = {}
        self.exit_codes: dict[str, int] = {}
        self._out = out
        self._began = time.monotonic()
        file = folder / "cluster.toml"
        write_cluster_file(file, cluster)
        self.nodes = {
            name: NodeProcess(cluster, file, name, folder / name) for name in cluster.addresses
        }
        for name in cluster.addresses:
            if name not in cluster.joining:
                create_store(cluster, name, folder / name)

    @abstractmethod
    async def script(self, tasks: asyncio.TaskGroup) -> None:
        """Start the nodes, and let everything happen."""

    @abstractmethod
    def checks(self) -> list[DemoCheck]:
        """Check the end."""

    @abstractmethod
    def figures(self, out: Output) -> dict[str, Any]:
        """Print what was measured, and return it for `--json`."""

    @property
    def seconds(self) -> float:
        """Seconds since the beginning."""
        return time.monotonic() - self._began

    def tell(self, what: str, who: str = "demo") -> None:
        """Print an event that happened just now."""
        self.entries.append(Entry(self.seconds, who, what))
        self._out.print(self.entries[-1].line)

    async def play(self) -> None:
        """Play the demo from the first start to the last stop. Raises `FaultError`."""
        try:
            async with asyncio.timeout(TIMEOUT), asyncio.TaskGroup() as tasks:
                watching = [tasks.create_task(each) for each in self.watchers()]
                await self.script(tasks)
                for task in watching:
                    task.cancel()
                for name in sorted(self.nodes.keys() - self.exit_codes.keys()):
                    self.exit_codes[name] = await self.nodes[name].end(signal.SIGTERM)
                self.tell("has stopped all nodes (SIGTERM)")
        except TimeoutError:
            raise FaultError(f"the demo did not end within {TIMEOUT:g} seconds") from None
        except ExceptionGroup as group:
            first: Any = group
            while hasattr(first, "exceptions"):  # tasks of tasks
                first = first.exceptions[0]
            raise first from None
        finally:
            for node in self.nodes.values():
                await node.end(signal.SIGKILL)

    async def start(self, *names: str) -> None:
        """Start these nodes at once, and wait until they answer."""
        async with asyncio.TaskGroup() as starting:
            for name in names:
                starting.create_task(self.nodes[name].start())

    async def leader(self) -> str:
        """Wait until a node leads, and return the one that said so last."""
        await until(lambda: any(status.leads for status in self.statuses.values()))
        return [name for name, status in self.statuses.items() if status.leads][-1]

    def watchers(self) -> list[Coroutine[Any, Any, None]]:
        """The tasks that run until the nodes are stopped: each asks one node for its status."""
        return [self._look(name) for name in self.nodes]

    async def _look(self, name: str) -> None:
        while True:
            if self.nodes[name].is_running:
                with suppress(FaultError, RefusedError):
                    self.note_status(name, cast("S", await status_of(self.cluster, name)))
            await asyncio.sleep(POLL)

    def note_status(self, name: str, status: S) -> None:
        """Keep the latest status of a node."""
        self.statuses[name] = status

    def clean_stop(self) -> DemoCheck:
        """Check that all nodes have stopped with exit code 0."""
        bad = {node_id: code for node_id, code in self.exit_codes.items() if code != 0}
        holds = not bad and len(self.exit_codes) == len(self.nodes)
        return DemoCheck("clean stop", holds, f"exit codes other than 0: {bad or 'none'}")
