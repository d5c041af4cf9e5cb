"""What idle watchers, lock holders and lock waiters cost three `paxos node` processes.

Every client has its own connection, and all of them use the leader. Costs are the CPU time of the
nodes, in percent of one core. The script also writes once to the watched dict, and counts the
elections during each measurement.

Usage: python benchmarks/idle_clients.py [--clients 1000] [--seconds 30] [--only watchers]
"""

import argparse
import asyncio
import resource
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import commits

from paxos import Quorums
from paxos.objects import ObjectCluster, connect
from paxos.runtime import Cluster, create_store, log_status, read_cluster_file, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses

SETTLE = 10.0
"""Seconds between starting the last client and the measurement."""

START_INTERVAL = 0.005
"""Seconds between the starts of two clients."""

Activity = Callable[[ObjectCluster, int], Coroutine[Any, Any, None]]


class Bench:
    """A running cluster, and the measurements on it."""

    def __init__(self, target: commits.Target, file: Path, clients: int, seconds: float) -> None:
        self._target = target
        self._file = file
        self._cluster = read_cluster_file(file)
        self._clients = clients
        self._seconds = seconds

    async def watchers(self) -> None:
        """Measure idle watchers of one dict, and then one write to it."""
        notified = asyncio.Queue[float](self._clients)

        async def watch(client: ObjectCluster, _: int) -> None:
            async for change in client.dict[str, int]("flags").watch():
                if change.value:
                    notified.put_nowait(time.monotonic())

        async with connect(self._file) as writer:
            flags = writer.dict[str, int]("flags")
            await flags.set("color", 0)
            async with self._running(watch):
                await self.idle(f"{self._clients} watchers")
                ballots = await self._ballots()
                cpu = sum(self._target.cpu())
                started = time.monotonic()
                await flags.set("color", 1)
                last = max([await notified.get() for _ in range(self._clients)])
                await asyncio.sleep(1)  # for the next polls, and for any election
                cpu = sum(self._target.cpu()) - cpu
                elections = len(await self._ballots() - ballots)
        report(
            f"one write: all watchers notified after {last - started:.3f} s; the nodes used "
            f"{cpu:.3f} s of CPU until a second later; {elections} elections"
        )

    async def locks(self) -> None:
        """Compare clients that each hold a lock with clients that wait for one lock."""

        async def hold(client: ObjectCluster, number: int) -> None:
            async with client.lock(f"lock {number}"):
                await asyncio.Event().wait()

        async def wait(client: ObjectCluster, _: int) -> None:
            await hold(client, -1)

        async with self._running(hold):
            holders = await self.idle(f"{self._clients} holders")
        async with connect(self._file) as holder, holder.lock("lock -1"), self._running(wait):
            waiters = await self.idle(f"{self._clients} waiters")
        report(
            f"waiters cost {sum(waiters) / sum(holders):.3f} times as much as holders on all "
            f"nodes, and {max(waiters) / max(holders):.3f} times on the busiest"
        )

    async def idle(self, what: str) -> list[float]:
        """Report and return the share of a core that each node uses."""
        ballots = await self._ballots()
        before = self._target.cpu()
        started = time.monotonic()
        await asyncio.sleep(self._seconds)
        seconds = time.monotonic() - started
        shares = [(b - a) / seconds for a, b in zip(before, self._target.cpu(), strict=True)]
        elections = len(await self._ballots() - ballots)
        each = ", ".join(f"{share:.2%}" for share in shares)
        report(f"{what}: {each} of a core by node, {sum(shares):.2%} in all; {elections} elections")
        return shares

    async def _ballots(self) -> set[str]:
        """Return the ballots that the nodes have promised. Each election adds one."""
        cluster = self._cluster
        statuses = [await log_status(cluster, name, timeout=60) for name in cluster.addresses]
        return {status.promised for status in statuses}

    @asynccontextmanager
    async def _running(self, activity: Activity) -> AsyncGenerator[None]:
        """Run the activity in every client. If one of them fails, so does the benchmark."""
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
            leader = self._cluster.addresses[await commits.find_leader(self._cluster)]
            url = f"paxos://{leader}/{self._cluster.name}"
            tasks: list[asyncio.Task[None]] = []
            for number in range(self._clients):
                client = await stack.enter_async_context(connect(url))
                tasks.append(group.create_task(activity(client, number)))
                await asyncio.sleep(START_INTERVAL)
            await asyncio.sleep(SETTLE)
            yield
            for task in reversed(tasks):
                task.cancel()


def report(line: str) -> None:
    """Print one result."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


@contextmanager
def nodes(directory: Path, connections: int) -> Generator[commits.Target]:
    """Run three nodes with default settings, except for their connection limit."""
    addresses = dict(zip("ABC", free_addresses(3), strict=True))
    cluster = Cluster(
        "idle", addresses, Quorums.majority("ABC"), is_log=True, connections=connections
    )
    write_cluster_file(directory / "cluster.toml", cluster)
    processes: commits.Processes = []
    try:
        for name in addresses:
            create_store(cluster, name, directory / name)
            processes.append(commits.start_node(directory, name, "node"))
        yield commits.Target(
            "node", lambda: addresses[asyncio.run(commits.find_leader(cluster))], processes
        )
    finally:
        for process in processes:
            process.kill()
            process.wait()


async def measure(bench: Bench, only: str | None) -> None:
    """Run the selected measurements."""
    await bench.idle("no clients")
    if only != "locks":
        await bench.watchers()
    if only != "watchers":
        await bench.locks()


def main() -> None:
    """Start the nodes, and measure them."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=30.0, help="the length of a measurement")
    parser.add_argument("--only", choices=["watchers", "locks"])
    arguments = parser.parse_args()
    connections = arguments.clients + 100
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    files = 4 * connections  # a node uses at most half of its limit for connections
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard_limit))
    with tempfile.TemporaryDirectory() as directory, nodes(Path(directory), connections) as target:
        target.address()  # waits for a leader
        bench = Bench(target, Path(directory, "cluster.toml"), arguments.clients, arguments.seconds)
        asyncio.run(measure(bench, arguments.only))


if __name__ == "__main__":
    main()
