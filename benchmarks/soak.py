"""Check that nodes level off under a steady, mixed load from clients that come and go.

    python benchmarks/soak.py --minutes 30

The load is paced, and the amount of data is constant. The exit status is 1 if the peak of memory,
descriptors or disk use in the last third of the run exceeds that of the middle third by over 10%.
A short run proves nothing, because the log has not been trimmed yet.
"""

import argparse
import asyncio
import sys
from contextlib import aclosing, suppress
from itertools import count
from pathlib import Path

from limited_nodes import MIB, NAMES, LimitedNodes, limited_nodes

from paxos import objects

KEYS = 500
ROUNDS_PER_CLIENT = 10
MAX_GROWTH = 1.1
SAMPLES = 180
VALUE = bytes(20_000)
"""Large enough that the log is trimmed several times in each third of the run."""


async def one_round(cluster: objects.ObjectCluster, number: int) -> None:
    """Use each kind of object. Most names and keys are new, and do not last."""

    async def overwrite(transaction: objects.Transaction) -> None:
        await transaction.dict[int, bytes]("keys").set(number % KEYS, VALUE)
        await transaction.counter("rounds").add(1)

    await cluster.transact(overwrite)
    await cluster.dict[int, bytes]("cache").set(number, VALUE, ttl=5)
    await cluster.dict[int, str]("present").set(number, "here", ephemeral=True)
    jobs = cluster.queue[bytes]("jobs")
    await jobs.put(VALUE)
    async with cluster.lock(f"lock-{number}"), jobs.take():
        await cluster.dict[int, bytes]("keys").get(number % KEYS)
    scratch = cluster.set[int](f"scratch-{number}")
    await scratch.add(number)
    await scratch.delete()


async def run_clients(file: Path, rate: float) -> None:
    """Run one short-lived client after another, each with a watch."""
    for first in count(step=ROUNDS_PER_CLIENT):
        async with (
            objects.connect(file, timeout=60) as cluster,
            aclosing(cluster.counter("rounds").watch()) as changes,
        ):
            for number in range(first, first + ROUNDS_PER_CLIENT):
                await asyncio.gather(one_round(cluster, number), asyncio.sleep(1 / rate))
                await anext(changes)


def disk_bytes(directory: Path) -> int:
    """Return the size of all files of a running node."""
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def sample(nodes: LimitedNodes) -> dict[str, float]:
    """Return the highest use of each resource among the nodes."""
    nodes.check_alive()
    descriptors = [Path(f"/proc/{process.pid}/fd") for process in nodes.processes.values()]
    return {
        "memory (MiB)": max(map(nodes.memory, NAMES)) / MIB,
        "descriptors": max(len(list(directory.iterdir())) for directory in descriptors),
        "disk (MiB)": max(disk_bytes(nodes.directory / name) for name in NAMES) / MIB,
    }


async def soak(nodes: LimitedNodes, seconds: float, rate: float) -> list[dict[str, float]]:
    """Run the load, and return evenly spaced samples."""
    samples: list[dict[str, float]] = []
    async with asyncio.TaskGroup() as tasks:
        load = tasks.create_task(run_clients(nodes.file, rate))
        for _ in range(SAMPLES):
            await asyncio.sleep(seconds / SAMPLES)
            samples.append(sample(nodes))
        load.cancel()
    return samples


def main() -> int:
    """Print the peaks of each third of the run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--rate", type=float, default=4, help="rounds of 12 calls per second")
    options = parser.parse_args()
    with limited_nodes(256 * MIB) as nodes:
        samples = asyncio.run(soak(nodes, 60 * options.minutes, options.rate))
    third = SAMPLES // 3
    has_grown = False
    for resource in samples[0]:
        values = [each[resource] for each in samples]
        first, middle, last = (
            max(values[start : start + third]) for start in (0, third, 2 * third)
        )
        sys.stdout.write(f"{resource}: {first:.1f}, {middle:.1f}, {last:.1f}\n")
        has_grown |= last > MAX_GROWTH * middle
    return int(has_grown)


if __name__ == "__main__":
    sys.exit(main())
