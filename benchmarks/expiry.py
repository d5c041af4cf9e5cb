"""Measure the cost of many keys with a TTL on a three-node cluster.

    python benchmarks/expiry.py --keys 100000

First, the keys get a TTL of a day, and the log entries of the idle cluster are counted. Then they
are set to expire in the same second, while a client measures the latency of writes. The exit
status is 1 if the leader changes, or if there is more than one idle entry per ten seconds.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Callable
from math import ceil
from pathlib import Path

from commits import find_leader, nodes

from paxos.objects import Set, connect
from paxos.runtime import Cluster, log_status, read_cluster_file

WRITERS = 64


async def fill(items: Set[int], count: int, ttl: Callable[[], float]) -> None:
    """Add this many items, each with the TTL that the function returns at that moment."""

    async def write(first: int) -> None:
        for item in range(first, count, WRITERS):
            await items.add(item, ttl=ttl())

    await asyncio.gather(*map(write, range(WRITERS)))


async def ballots(settings: Cluster) -> list[str]:
    """Return the promised ballot of each node. Any election changes these ballots."""
    return [(await log_status(settings, node)).promised for node in settings.addresses]


async def measure(settings: Cluster, count: int, idle: float) -> bool:
    """Print both measurements, and return whether they meet their targets."""
    now = time.monotonic
    async with connect(settings, timeout=60) as cluster:
        items, hits = cluster.set[int]("items"), cluster.counter("hits")
        await hits.add()
        started = now()
        await fill(items, count, lambda: 86_400)
        filling = now() - started
        await asyncio.sleep(2)
        leader = await find_leader(settings)
        first = (await log_status(settings, leader)).applied_below
        await asyncio.sleep(idle)
        entries = (await log_status(settings, leader)).applied_below - first
        sys.stdout.write(f"{count} keys with a TTL of a day: {entries} entries in {idle:g} s\n")

        deadline = now() + 2 * filling + 3
        await fill(items, count, lambda: deadline - now())
        before = await ballots(settings)
        await asyncio.sleep(deadline - now())
        slowest = 0.0
        while await items.size():
            started = now()
            await hits.add()
            slowest = max(slowest, now() - started)
        late, is_stable = now() - deadline, await ballots(settings) == before
        sys.stdout.write(
            f"{count} keys with one deadline: the last expired {late:.2f} s after it, the slowest "
            f"write took {slowest * 1000:.0f} ms, leader changes: {'no' if is_stable else 'YES'}\n"
        )
    return is_stable and entries <= ceil(idle / 10)


def main() -> None:
    """Start the nodes, and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--idle", type=float, default=60, help="seconds to count idle entries")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, nodes(Path(directory), "join"):
        settings = read_cluster_file(Path(directory, "cluster.toml"))
        is_met = asyncio.run(measure(settings, options.keys, options.idle))
    sys.exit(not is_met)


if __name__ == "__main__":
    main()
