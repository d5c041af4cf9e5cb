"""Watch COUNT counters, and print the time at which each change arrives.

Usage: python benchmarks/object_watchers.py CLUSTER_FILE COUNT
"""

import asyncio
import sys
import time

from paxos.objects import ObjectCluster, connect


def name_of(number: int) -> str:
    """Return the name of one of the counters."""
    return f"hits of page {number}"


async def watch(cluster: ObjectCluster, number: int) -> None:
    """On each change, print the counter's number and value, and the system-wide monotonic time."""
    async for value in cluster.counter(name_of(number)).watch():
        sys.stdout.write(f"{number} {value} {time.monotonic()}\n")
        sys.stdout.flush()


async def main(cluster_file: str, count: str) -> None:
    """Watch until the process is killed."""
    async with connect(cluster_file, timeout=60) as cluster, asyncio.TaskGroup() as tasks:
        for number in range(int(count)):
            tasks.create_task(watch(cluster, number))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
