"""Clusters of real processes with default settings, optionally behind slow links."""

import asyncio
import re
import subprocess
import sys
import tempfile
from collections.abc import AsyncGenerator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from commits import etcd_command
from links import Proxy, Shape

from paxos import Quorums
from paxos.errors import FaultError
from paxos.runtime import Address, Cluster, RefusedError, log_status, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses

PAXOS_NODE = ("-m", "paxos", "node")

MAX_WAIT = 90.0
"""Seconds to wait for a leader, or for a node to start or stop."""


class NoLeaderError(Exception):
    """The cluster has not elected a leader in time."""


class Testbed:
    """The processes of one cluster. Subclasses know how to start and query a node."""

    system: str

    def __init__(self, names: str = "ABC", shape: Shape | None = None) -> None:
        self.names = names
        self.shape = shape
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.directory = Path()
        self._terms: set[str] = set()
        self._spare_addresses = iter(free_addresses(3 * len(names)))
        self.private = self._new_addresses()
        """The addresses that the nodes listen on."""

        self.public = self.private if shape is None else self._new_addresses()
        """The addresses at which the nodes reach each other."""

    def _new_addresses(self) -> dict[str, Address]:
        return {name: next(self._spare_addresses) for name in self.names}

    def _prepare(self) -> None:
        """Write the files that the nodes need."""

    def _command(self, name: str) -> list[str]:
        raise NotImplementedError

    async def _term_as_leader(self, name: str) -> str | None:
        """Return what identifies this node's leadership, or None if it does not lead or answer."""
        raise NotImplementedError

    async def target(self) -> str:
        """Return what clients connect to. Their links are fast."""
        raise NotImplementedError

    @asynccontextmanager
    async def running(
        self, logs: Path | None = None, *, watches_leaders: bool = True
    ) -> AsyncGenerator[None]:
        """Start the nodes, and wait for a leader. Afterward, append their output to `logs`.

        `terms` needs `watches_leaders`, which costs every process some CPU time.
        """
        with tempfile.TemporaryDirectory() as directory, self._slow_links():
            self.directory = Path(directory)
            self._prepare()
            tasks: list[asyncio.Task[None]] = []
            try:
                for name in self.names:
                    self.start(name)
                await self.leader()
                if watches_leaders:
                    tasks.append(asyncio.create_task(self._watch_leaders()))
                yield
            finally:
                for name in self.processes:
                    self.kill(name)
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
                if logs is not None:
                    self._save_logs(logs)

    def _slow_links(self) -> AbstractContextManager[None]:
        if self.shape is None:
            return nullcontext()
        return Proxy(self.shape, self.processes).running(self.public, self.private)

    def _save_logs(self, logs: Path) -> None:
        with logs.open("a") as file:
            for name in self.processes:
                output = (self.directory / f"{name}.log").read_text()
                file.write(f"--- {self.system}, node {name}\n{output}")

    def start(self, name: str) -> None:
        with (self.directory / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(self._command(name), stdout=log, stderr=log)

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    async def stop(self, name: str) -> None:
        """Shut a node down gracefully."""
        self.processes[name].terminate()
        await asyncio.to_thread(self.processes[name].wait, MAX_WAIT)

    async def current_leader(self) -> str | None:
        """Ask each node once whether it leads."""
        terms = await asyncio.gather(*map(self._term_as_leader, self.names))
        leader = None
        for name, term in zip(self.names, terms, strict=True):
            if term is not None:
                self._terms.add(term)
                leader = name
        return leader

    async def leader(self) -> str:
        """Wait for a leader, and return its name."""
        with suppress(TimeoutError):
            async with asyncio.timeout(MAX_WAIT):
                while (leader := await self.current_leader()) is None:  # noqa: ASYNC110 - other processes
                    await asyncio.sleep(0.1)
                return leader
        raise NoLeaderError(f"no leader was elected in {MAX_WAIT:g} s")

    async def _watch_leaders(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            await self.current_leader()

    async def terms(self) -> int:
        """Count the leaderships seen so far. Having no leader now counts as one more.

        Leaderships of less than half a second can be missed, but then the next one is counted.
        """
        if await self.current_leader() is None:
            return len(self._terms) + 1
        return len(self._terms)


class PaxosTestbed(Testbed):
    """Plain Paxos nodes. `program` takes the arguments of `paxos node`."""

    system = "log"

    def __init__(
        self,
        names: str = "ABC",
        shape: Shape | None = None,
        *,
        python: str = sys.executable,
        program: Sequence[str] = PAXOS_NODE,
    ) -> None:
        super().__init__(names, shape)
        self.python = python
        """The interpreter, and so the release, of the nodes that are started from now on."""

        self._program = program
        self.cluster = Cluster("bench", self.private, Quorums.majority(names), is_log=True)
        """The settings for clients."""

    def _prepare(self) -> None:
        for_nodes = replace(self.cluster, addresses=self.public, binds=self.private)
        write_cluster_file(self.directory / "nodes.toml", for_nodes)
        write_cluster_file(self.directory / "clients.toml", self.cluster)

    def _command(self, name: str) -> list[str]:
        options = ["--cluster", str(self.directory / "nodes.toml"), "--node", name]
        return [self.python, *self._program, *options, str(self.directory / name)]

    async def _term_as_leader(self, name: str) -> str | None:
        with suppress(FaultError, RefusedError):  # it refuses until the cluster has bootstrapped
            status = await log_status(self.cluster, name, timeout=2)
            if status.leads:
                return status.promised
        return None

    async def target(self) -> str:
        return str(self.directory / "clients.toml")

    async def until_caught_up(self, name: str) -> None:
        """Wait until a node that was just started has applied what is chosen now."""
        chosen = (await log_status(self.cluster, await self.leader())).chosen_below
        async with asyncio.timeout(MAX_WAIT):
            while True:
                with suppress(FaultError):  # it does not listen yet
                    status = await log_status(self.cluster, name)
                    if status.leader and status.applied_below >= chosen:
                        return
                await asyncio.sleep(0.1)


class EtcdTestbed(Testbed):
    """etcd nodes."""

    system = "etcd"

    def __init__(self, names: str = "ABC", shape: Shape | None = None) -> None:
        super().__init__(names, shape)
        self._for_clients = self._new_addresses()

    def _command(self, name: str) -> list[str]:
        listen = self.private[name]
        return etcd_command(self.directory, name, self.public, listen, self._for_clients[name])

    async def _term_as_leader(self, name: str) -> str | None:
        with suppress(OSError):
            metrics = await asyncio.to_thread(self._metrics, name)
            changes = re.search(r"\netcd_server_leader_changes_seen_total (\d+)", metrics)
            if changes and "\netcd_server_is_leader 1\n" in metrics:
                return f"{name} {changes[1]}"
        return None

    def _metrics(self, name: str) -> str:
        url = f"http://{self._for_clients[name]}/metrics"
        with build_opener(ProxyHandler({})).open(url, timeout=2) as response:
            return response.read().decode()

    async def target(self) -> str:
        return str(self._for_clients[await self.leader()])
