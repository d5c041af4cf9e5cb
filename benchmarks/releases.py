"""Compare this code with an earlier release on a fast network, and upgrade from that release.

    python benchmarks/releases.py /path/to/earlier/release/bin/python

The releases take turns, each with its own nodes and clients, so the ratios are the results.
`commits` uses the load generator of `commits.py`, and `writes` calls `Dict.set` on `paxos node`,
from tasks that share one client, and from separate clients in one process. `failover` kills
leaders. `upgrade` restarts the nodes one by one under load from clients of both releases. The exit
status is 1 if a goal is missed. This needs Linux.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import median

import commits
from fleet import Fleet, Repeat, Result, Settings, start_fleet
from report import Row, against, median_ratio, publish
from testbed import PaxosTestbed

PARTS = ("commits", "writes", "failover", "upgrade")
MIN_RATE, MAX_FAILOVER = 0.95, 1.1
"""The goals, relative to the earlier release."""

WRITERS = {1: (1, 16, 64, 256), 16: (16, 256), 256: (256,)}
"""The numbers of tasks that `writes` measures, by the number of clients that they share."""


def rate_row(measurement: str, ours: list[float], theirs: list[float]) -> Row:
    """Compare rates by the median ratio of the rounds."""
    ratio = median_ratio(ours, theirs)
    return {
        "Measurement": measurement,
        "This code": median(ours),
        "Earlier release": median(theirs),
        "Ratio": against(ratio, MIN_RATE),
    }


def commit_rates(baseline: str, rounds: int) -> list[Row]:
    """Compare the rates of the log itself."""
    rows: list[Row] = []
    with (
        tempfile.TemporaryDirectory() as directory,
        commits.nodes(Path(directory, "ours"), "raw") as ours,
        commits.nodes(Path(directory, "theirs"), "raw", python=baseline) as theirs,
    ):
        for clients, count in commits.COUNTS.items():
            new, old = commits.take_turns([ours, theirs], clients, "write", count, rounds)
            rows.append(rate_row(f"commits per second, {clients} in flight", new.rates, old.rates))
    return rows


@asynccontextmanager
async def both_releases(
    baseline: str, clients: int
) -> AsyncGenerator[list[tuple[PaxosTestbed, Fleet]]]:
    """Start a cluster and its clients for this code, and the same for the earlier release."""
    async with AsyncExitStack() as stack:
        started: list[tuple[PaxosTestbed, Fleet]] = []
        for python in (sys.executable, baseline):
            testbed = PaxosTestbed(python=python)
            await stack.enter_async_context(testbed.running())
            settings = Settings("log", await testbed.target(), clients=clients)
            fleet = await stack.enter_async_context(start_fleet(settings, python))
            await fleet.run(Repeat(clients, seconds=1))  # warm-up
            started.append((testbed, fleet))
        yield started


async def write_rates(baseline: str, clients: int, rounds: int) -> list[Row]:
    """Compare the rates of `Dict.set`, which include the cost of the real client."""
    rows: list[Row] = []
    senders = "one client" if clients == 1 else f"{clients} clients"
    async with both_releases(baseline, clients) as releases:
        for tasks in WRITERS[clients]:
            rates: tuple[list[float], list[float]] = [], []
            for _ in range(rounds):
                for (_, fleet), own_rates in zip(releases, rates, strict=True):
                    result = await fleet.run(Repeat(tasks, seconds=0.4))
                    own_rates.append(result.rate())
            rows.append(rate_row(f"`Dict.set` per second, {tasks} in flight, {senders}", *rates))
    return rows


async def failover_time(testbed: PaxosTestbed, fleet: Fleet) -> float:
    """Kill the leader, and return the longest write of three clients. Then restart that node."""
    writing = asyncio.create_task(fleet.run(Repeat(tasks=3, seconds=2, pause=0.005)))
    await asyncio.sleep(1)
    leader = await testbed.leader()
    testbed.kill(leader)
    result = await writing
    testbed.start(leader)
    await testbed.until_caught_up(leader)
    return max(call.ended - call.started for call in result.calls)


async def failover_times(baseline: str, rounds: int) -> list[Row]:
    """Compare the median times of a failover."""
    times: tuple[list[float], list[float]] = [], []
    async with both_releases(baseline, clients=3) as releases:
        for _ in range(rounds):
            for (testbed, fleet), own_times in zip(releases, times, strict=True):
                own_times.append(await failover_time(testbed, fleet))
    ours, theirs = map(median, times)
    row: Row = {
        "Measurement": f"failover, median of {rounds} (ms)",
        "This code": 1000 * ours,
        "Earlier release": 1000 * theirs,
        "Ratio": against(ours / theirs, MAX_FAILOVER, "≤"),
    }
    return [row]


async def keep_writing(fleet: Fleet, stop: asyncio.Event) -> Result:
    """Write from 16 tasks until told to stop. Each job is short, so that the load has few gaps."""
    total = Result([], 0)
    while not stop.is_set():
        result = await fleet.run(Repeat(tasks=16, seconds=2, pause=0.01))
        total = Result(total.calls + result.calls, result.locks_lost)
    return total


async def rolling_upgrade(baseline: str, logs: Path | None) -> list[Row]:
    """Upgrade the leader first, so that both releases lead followers of the other one."""
    testbed = PaxosTestbed(python=baseline)
    releases = {"this code": sys.executable, "earlier release": baseline}
    stop = asyncio.Event()
    async with testbed.running(logs), AsyncExitStack() as stack:
        writers: list[asyncio.Task[Result]] = []
        for name, python in releases.items():
            settings = Settings("log", await testbed.target(), name, clients=4, holds_locks=True)
            fleet = await stack.enter_async_context(start_fleet(settings, python))
            writers.append(asyncio.create_task(keep_writing(fleet, stop)))
        testbed.python = sys.executable
        remaining = set(testbed.names)
        while remaining:
            await asyncio.sleep(3)
            leader = await testbed.leader()
            node = leader if leader in remaining else min(remaining)
            remaining.remove(node)
            await testbed.stop(node)
            testbed.start(node)
            await testbed.until_caught_up(node)
        await asyncio.sleep(12)  # new features are activated, and each lease is renewed
        stop.set()
        results = await asyncio.gather(*writers)
    return [upgrade_row(name, result) for name, result in zip(releases, results, strict=True)]


def upgrade_row(release: str, result: Result) -> Row:
    """Return what the clients of one release saw."""
    return {
        "Clients": release,
        "Writes": len(result.calls),
        "Slowest (s)": max(call.ended - call.started for call in result.calls),
        "Errors": against(len(result.errors()), 0, "≤"),
        "Locks lost": against(result.locks_lost, 0, "≤"),
        "Types of errors": ", ".join(Counter(result.errors())) or "none",
    }


def main() -> None:
    """Run the chosen parts, and print their tables."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("baseline", metavar="PYTHON", help="the interpreter of the earlier release")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--logs", type=Path, help="append the output of the upgraded nodes here")
    options = parser.parse_args()
    rows: list[Row] = []
    if "commits" in options.only:
        rows += commit_rates(options.baseline, options.rounds)
    if "writes" in options.only:
        for clients in WRITERS:
            rows += asyncio.run(write_rates(options.baseline, clients, options.rounds))
    if "failover" in options.only:
        rows += asyncio.run(failover_times(options.baseline, options.rounds))
    goals_met = [publish("releases", rows, None)] if rows else []
    if "upgrade" in options.only:
        upgrade = asyncio.run(rolling_upgrade(options.baseline, options.logs))
        goals_met.append(publish("rolling upgrade", upgrade, None))
    sys.exit(not all(goals_met))


if __name__ == "__main__":
    main()
