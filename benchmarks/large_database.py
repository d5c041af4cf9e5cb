# ruff: noqa: T201 - a script prints its report
"""Run a database that is larger than the memory of its nodes. This needs Linux.

    python benchmarks/large_database.py --megabytes 2000 --memory 256

It fills a tenth, kills and restarts all nodes, and does the same with the whole size. Then it
replaces a member, backs up and restores. The exit status is 1 if the leader changes by itself, or
if the second restart takes more than twice as long as the first.
"""

import argparse
import asyncio
import shutil
import sys
import time
from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from sqlite_nodes import PATIENCE, Nodes, Table, sqlite_nodes

from paxos.runtime import LogClient
from paxos.runtime._sockets.listen import free_addresses

ROW_BYTES = 1000
CALLERS = 64
MEGABYTE = 10**6


async def fill(nodes: Nodes, rows: range) -> None:
    """Write these rows, and report what a node writes to its disk for them."""
    remaining = iter(rows)
    before = kernel_figure(nodes, "A", "io", "write_bytes")

    async def write() -> None:
        for number in remaining:
            await client.call(Table.put.call(f"{number:012}", "v" * ROW_BYTES), timeout=PATIENCE)

    async with LogClient(nodes.cluster) as client:
        await asyncio.gather(*(write() for _ in range(CALLERS)))
    written = kernel_figure(nodes, "A", "io", "write_bytes") - before
    print(f"  {written / (len(rows) * ROW_BYTES):.2f} bytes written for each byte of data")


def kernel_figure(nodes: Nodes, name: str, file: str, field: str) -> int:
    """Return a figure of the kernel about a node."""
    words = Path(f"/proc/{nodes.processes[name].pid}/{file}").read_text().split()
    return int(words[words.index(f"{field}:") + 1])


def disk_space(directory: Path) -> int:
    """Return the bytes in a data directory."""
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


async def measure(nodes: Nodes, name: str, step: Awaitable[object]) -> float:
    """Run a step, and report its duration, and the most disk space and memory of any node."""
    print(f"{name}:", flush=True)
    started = time.monotonic()
    task = asyncio.ensure_future(step)
    space = 0
    while not task.done():
        space = max(space, *(disk_space(nodes.directory / node) for node in "ABCD"))
        await asyncio.wait([task], timeout=0.2)
    task.result()
    await nodes.until_healthy()
    seconds = time.monotonic() - started
    memory = max(kernel_figure(nodes, node, "status", "VmHWM") for node in nodes.processes)
    print(f"  {seconds:.1f} s, {space / MEGABYTE:.0f} MB of disk, {memory >> 10} MiB of memory")
    return seconds


async def keeps_leader(nodes: Nodes, name: str, step: Awaitable[object]) -> bool:
    """Measure a step, and return whether no election has taken place."""
    before = {status.promised for status in await nodes.until_healthy() if status.leads}
    await measure(nodes, name, step)
    after = {status.promised for status in await nodes.until_healthy() if status.leads}
    if before != after:
        print("  the leader has changed:")
        for log in nodes.directory.glob("*.log"):
            lines = log.read_text().splitlines()
            events = [line for line in lines if "has a snapshot" not in line]
            print(*events[-15:], sep="\n")
    return before == after


async def restart(nodes: Nodes, rows: int) -> None:
    """Kill all nodes, start them again, and check that they have the rows."""
    names = "".join(nodes.processes)
    nodes.kill(names)
    nodes.start(names)
    await require_rows(nodes, rows)


async def require_rows(nodes: Nodes, rows: int) -> None:
    """Check that each running node has this many rows."""
    for name in nodes.processes:
        async with LogClient(nodes.cluster, node_id=name, pinned=True) as client:
            assert await client.ask(Table.newest.call(), timeout=PATIENCE) == rows


async def replace_follower(nodes: Nodes, rows: int) -> None:
    """Replace a member that does not lead with D."""
    lost = next(status.node_id for status in await nodes.until_healthy() if not status.leads)
    nodes.kill(lost)
    shutil.rmtree(nodes.directory / lost)
    addresses = {**nodes.cluster.addresses, "D": free_addresses(1)[0]}
    nodes.configure(replace(nodes.cluster, addresses=addresses, joining=frozenset("D")))
    nodes.start("D")
    await nodes.paxos("members", "--add", "D", "--remove", lost, "--timeout", str(PATIENCE))
    await require_rows(nodes, rows)


async def restore(nodes: Nodes, rows: int) -> None:
    """Replace the cluster with one from the backup."""
    for name in list(nodes.processes):
        nodes.kill(name)
        shutil.rmtree(nodes.directory / name)
    addresses = {name: nodes.cluster.addresses[name] for name in "ABC"}
    restored = replace(nodes.cluster, name="restored", addresses=addresses, joining=frozenset())
    nodes.configure(restored)
    for name in "ABC":
        await nodes.paxos("restore", "--node", name, "backup", name)
    nodes.start("ABC")
    await require_rows(nodes, rows)


async def run(nodes: Nodes, rows: int) -> bool:
    """Run all steps, and return whether they have met their targets."""
    tenth = rows // 10
    await nodes.until_healthy()
    is_steady = await keeps_leader(nodes, "fill a tenth", fill(nodes, range(tenth)))
    small = await measure(nodes, "restart", restart(nodes, tenth))
    is_steady &= await keeps_leader(nodes, "fill the rest", fill(nodes, range(tenth, rows)))
    large = await measure(nodes, "restart", restart(nodes, rows))
    is_steady &= await keeps_leader(nodes, "replace a member", replace_follower(nodes, rows))
    backup = nodes.paxos("backup", "--timeout", str(PATIENCE), "backup")
    is_steady &= await keeps_leader(nodes, "back up", backup)
    await measure(nodes, "restore", restore(nodes, rows))
    return is_steady and large <= 2 * small


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=2000, help="the size of the data")
    parser.add_argument("--memory", type=int, default=256, help="the limit of each node, in MiB")
    parser.add_argument("--window", type=float, help="another election timeout, in seconds")
    options = parser.parse_args()
    with sqlite_nodes(options.memory << 20, options.window) as nodes:
        has_passed = asyncio.run(run(nodes, options.megabytes * MEGABYTE // ROW_BYTES))
    sys.exit(not has_passed)


if __name__ == "__main__":
    main()
