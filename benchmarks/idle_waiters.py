"""How idle waiters affect the other calls of their client, on three `paxos node` processes.

The client holds a lock with the shortest lease throughout. The script fails if that lock is lost,
or if the mean time of a `get` more than doubles.

Usage: python benchmarks/idle_waiters.py [--waiters 10000] [--seconds 5] [--only keys]
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from statistics import mean, quantiles

from idle_clients import Activity, nodes, report

from paxos.objects import ObjectCluster, connect

SETTLE = 8.0
"""Seconds between starting the waiters and the measurement."""

STARTED_TOGETHER = 500


async def keys(client: ObjectCluster, number: int) -> None:
    """Wait for different keys of one dict."""
    await client.dict[int, int]("results").wait_for_change({number: None})


async def dicts(client: ObjectCluster, number: int) -> None:
    """Wait for keys of different dicts."""
    await client.dict[int, int](f"results {number}").wait_for_change({0: None})


async def receivers(client: ObjectCluster, _: int) -> None:
    """Wait at one queue."""
    await client.queue[int]("jobs").receive()


async def queues(client: ObjectCluster, number: int) -> None:
    """Wait at different queues."""
    await client.queue[int](f"jobs {number}").receive()


async def watchers(client: ObjectCluster, number: int) -> None:
    """Watch different counters."""
    await follow(client.counter(f"hits {number}").watch())


async def observers(client: ObjectCluster, _: int) -> None:
    """Watch one election."""
    await follow(client.election("scheduler").watch())


async def elections(client: ObjectCluster, number: int) -> None:
    """Watch different elections."""
    await follow(client.election(f"shard {number}").watch())


KINDS: dict[str, Activity] = {
    kind.__name__: kind for kind in (keys, dicts, receivers, queues, watchers, observers, elections)
}


async def follow(watch: AsyncIterator[object]) -> None:
    """Consume a watch."""
    async for _ in watch:
        pass


async def time_gets(client: ObjectCluster, seconds: float) -> list[float]:
    """Return the milliseconds of consecutive reads."""
    results = client.dict[int, int]("results")
    times: list[float] = []
    end = time.monotonic() + seconds
    while (started := time.monotonic()) < end:
        await results.get(-1)
        times.append(1000 * (time.monotonic() - started))
    return times


async def measure(file: Path, kind: str, count: int, seconds: float) -> float:
    """Report and return the factor by which these waiters slow a `get` down."""
    async with connect(file, session_ttl=2) as client, client.lock("throughout"):
        await client.dict[int, int]("results").set(-1, 0)
        alone = await time_gets(client, seconds)
        async with asyncio.TaskGroup() as group:
            waiters: list[asyncio.Task[None]] = []
            for number in range(count):
                waiters.append(group.create_task(KINDS[kind](client, number)))
                if number % STARTED_TOGETHER == 0:
                    await asyncio.sleep(0)
            await asyncio.sleep(SETTLE)
            beside = await time_gets(client, seconds)
            for waiter in waiters:
                waiter.cancel()
    factor = mean(beside) / mean(alone)
    report(
        f"{count} {kind}: a get takes {mean(beside):.3f} ms instead of {mean(alone):.3f} "
        f"({factor:.3f} times; p99 {quantiles(beside, n=100)[-1]:.1f} ms); the lock was kept"
    )
    return factor


def main() -> None:
    """Start the nodes, and measure each kind of waiter."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waiters", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=5.0, help="the length of a measurement")
    parser.add_argument("--only", choices=KINDS)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, nodes(Path(directory), 100) as target:
        target.address()  # waits for a leader
        file = Path(directory, "cluster.toml")
        factors = [
            asyncio.run(measure(file, kind, arguments.waiters, arguments.seconds))
            for kind in ([arguments.only] if arguments.only else KINDS)
        ]
    if max(factors) > 2:
        sys.exit("a get took more than twice as long")


if __name__ == "__main__":
    main()
