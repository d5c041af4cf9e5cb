"""How often 50 unrelated writes rerun 300 watched queries, on three nodes in this process.

The writes are 0.1 s apart, so that polls time out and are renewed meanwhile. Afterward, the script
changes each watched key, and waits until its watcher has noticed.

Usage: python benchmarks/watched_queries.py
"""

import asyncio
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

from paxos import Quorums
from paxos.objects import ObjectCluster, join
from paxos.runtime import Cluster, LogClient, create_store, serve_log
from paxos.runtime._sockets.listen import free_addresses
from paxos.state_machine import TypedStateMachine, command, query

WATCHES = 300
WRITES = 50

runs: list[int] = []


class Stock(TypedStateMachine):
    """The writes and the watches use different keys of one dict."""

    counts: dict[int, int] = dict.fromkeys(range(WATCHES), 0)

    @command
    def add(self, item: int) -> None:
        """Increment a count."""
        self.counts[item] = self.counts.get(item, 0) + 1

    @query
    def count(self, item: int) -> int:
        """Return a count."""
        runs.append(item)
        return self.counts.get(item, 0)


async def measure(name: str, client: LogClient | ObjectCluster) -> None:
    """Print the number of runs during the writes."""
    unrelated = Stock.add.call(-1)
    await client.call(unrelated)
    watches = [client.watch(Stock.count.call(item)) for item in range(WATCHES)]
    await asyncio.gather(*(anext(watch) for watch in watches))
    changes = asyncio.gather(*(anext(watch) for watch in watches))
    await asyncio.sleep(0.2)  # until the polls have reached their node
    runs.clear()
    for _ in range(WRITES):
        await client.call(unrelated)
        await asyncio.sleep(0.1)
    sys.stdout.write(f"{name}: {len(runs)} reruns\n")
    await asyncio.gather(*(client.call(Stock.add.call(item)) for item in range(WATCHES)))
    await changes


def new_cluster(directory: Path) -> Cluster:
    """Create the data directories of three nodes."""
    addresses = dict(zip("ABC", free_addresses(3), strict=True))
    cluster = Cluster("watched", addresses, Quorums.majority("ABC"), is_log=True)
    for node in addresses:
        create_store(cluster, node, directory / node)
    return cluster


async def under_serve_log(directory: Path) -> None:
    """Measure a log without objects."""
    cluster = new_cluster(directory)
    async with AsyncExitStack() as stack:
        for node in "ABC":
            await stack.enter_async_context(serve_log(cluster, directory / node, Stock))
        await measure("serve_log", await stack.enter_async_context(LogClient(cluster)))


async def under_join(directory: Path) -> None:
    """Measure a log with objects."""
    cluster = new_cluster(directory)
    done = asyncio.Event()

    async def run(node: str) -> None:
        async with join(cluster, node, machine=Stock, data_dir=directory / node) as client:
            if node == "A":
                await measure("join", client)
                done.set()
            await done.wait()

    await asyncio.gather(*map(run, "ABC"))


if __name__ == "__main__":
    for scenario in (under_serve_log, under_join):
        with tempfile.TemporaryDirectory() as root:
            asyncio.run(scenario(Path(root)))
