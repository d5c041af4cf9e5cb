"""Check that a cluster with default settings keeps its leader on slow links.

    python benchmarks/slow_links.py
    python benchmarks/slow_links.py --only distant --seconds 30

`large` writes one value of 256 KiB over links of 1 Mbit/s, on three nodes and on five. `distant`
writes once a second at a round trip of 400 ms. The nodes are `paxos node` processes behind the
proxy in `links.py`. The exit status is 1 if a write fails or the leader changes. This needs Linux.
"""

import argparse
import asyncio
import sys
from pathlib import Path

from fleet import Repeat, Result, Settings, start_fleet
from links import Shape
from report import Row, against, publish
from testbed import NoLeaderError, PaxosTestbed

LARGE_BYTES = 256 * 1024

AFTERMATH = 10.0
"""Seconds of small writes after the large one. Followers outside the quorum get it only then."""


def row(scenario: str, results: list[Result], leader_changes: int) -> Row:
    """Summarize the writes of one scenario."""
    calls = [call for result in results for call in result.calls]
    return {
        "Scenario": scenario,
        "Writes": len(calls),
        "Failed": against(sum(bool(call.error) for call in calls), 0, "≤"),
        "Slowest (s)": max(call.ended - call.started for call in calls),
        "Leader changes": against(leader_changes, 0, "≤"),
    }


async def large_value(names: str, options: argparse.Namespace) -> Row:
    """Write one large value, and then small ones."""
    testbed = PaxosTestbed(names, Shape(bits_per_second=1e6, buffer_bytes=options.buffer))
    async with testbed.running(options.logs):
        target = await testbed.target()
        async with (
            start_fleet(Settings("log", target, "small")) as small,
            start_fleet(Settings("log", target, "large", value_bytes=LARGE_BYTES)) as large,
        ):
            before = await small.run(Repeat(tasks=1, seconds=2, pause=0.25))
            terms = await testbed.terms()
            write = await large.run(Repeat(tasks=1, seconds=0))
            after = await small.run(Repeat(tasks=1, seconds=AFTERMATH, pause=0.25))
            changes = await testbed.terms() - terms
    return row(f"256 KiB at 1 Mbit/s, {len(names)} nodes", [before, write, after], changes)


async def long_round_trip(options: argparse.Namespace) -> Row:
    """Write once a second, and count leader changes from the first leader on."""
    testbed = PaxosTestbed(shape=Shape(round_trip=options.round_trip))
    async with testbed.running(options.logs):
        async with start_fleet(Settings("log", await testbed.target())) as client:
            writes = await client.run(Repeat(tasks=1, seconds=options.seconds, pause=1))
        changes = await testbed.terms() - 1
    scenario = f"round trip of {options.round_trip * 1000:g} ms, for {options.seconds:g} s"
    return row(scenario, [writes], changes)


async def measure(options: argparse.Namespace) -> list[Row]:
    """Run the chosen scenarios."""
    rows: list[Row] = []
    if "large" in options.only:
        rows.append(await large_value("ABC", options))
        rows.append(await large_value("ABCDE", options))
    if "distant" in options.only:
        rows.append(await long_round_trip(options))
    return rows


def main() -> None:
    """Run the benchmark, and print a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=["large", "distant"], default=["large", "distant"])
    add("--seconds", type=float, default=300, help="how long the distant cluster runs")
    add("--round-trip", type=float, default=0.4, help="between distant nodes, in seconds")
    add("--buffer", type=int, default=Shape.buffer_bytes, help="the buffer of each link, in bytes")
    add("--logs", type=Path, help="append the output of the nodes to this file")
    add("--page", type=Path, help="write the table into this page")
    options = parser.parse_args()
    try:
        rows = asyncio.run(measure(options))
    except NoLeaderError as error:
        sys.exit(str(error))
    sys.exit(not publish("slow links", rows, options.page))


if __name__ == "__main__":
    main()
