"""Check whether a large state stalls three `paxos node` processes with default timeouts.

    python benchmarks/large_state.py --keys 1000000

While one client writes, the nodes take snapshots, and other processes copy the dict, start a watch,
take a backup and add a member. The exit status is 1 if any of these causes a leader change.
"""

import argparse
import asyncio
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from subprocess import DEVNULL

from expiry import ballots

from paxos import Quorums
from paxos.objects import Counter, Transaction, connect
from paxos.runtime import Cluster, log_status, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses

BATCH = 500
READER = "from paxos import blocking; keys = blocking.connect().dict[str, int]('keys'); "


async def write_batch(first: int, tx: Transaction) -> None:
    """Set one batch of keys."""
    keys = tx.dict[str, int]("keys")
    for number in range(first, first + BATCH):
        await keys.set(f"key-{number}", number)


async def write_forever(hits: Counter, latencies: list[float]) -> None:
    """Send writes one at a time, and record the latency of each."""
    while True:
        started = time.monotonic()
        await hits.add()
        latencies.append(time.monotonic() - started)


async def python(directory: Path, *words: str) -> None:
    """Run Python with these arguments, and require success."""
    command = [sys.executable, *words]
    await asyncio.to_thread(subprocess.run, command, cwd=directory, check=True, capture_output=True)


async def snapshots(settings: Cluster) -> None:
    """Wait until each node has taken a snapshot of the full state."""
    start = (await log_status(settings, "A")).applied_below
    for node in settings.addresses:
        while (await log_status(settings, node)).snapshot_below < start:  # noqa: ASYNC110 - other processes
            await asyncio.sleep(0.5)


def memory(nodes: list[subprocess.Popen[bytes]], field: str) -> int:
    """Return the highest value of a memory field among the nodes, in MiB. This needs Linux."""
    texts = (Path(f"/proc/{node.pid}/status").read_text() for node in nodes)
    return -(-max(int(re.findall(rf"{field}:\s*(\d+)", text)[0]) for text in texts) // 1024)


async def measure(directory: Path, count: int, stack: ExitStack) -> bool:
    """Print one line per operation, and return whether the leader stayed the same."""
    *initial, spare = free_addresses(4)
    addresses = dict(zip("ABC", initial, strict=True))
    settings = Cluster("bench", addresses, Quorums.majority("ABC"), is_log=True)
    file, run = directory / "cluster.toml", partial(python, directory)
    write_cluster_file(file, settings)
    nodes: list[subprocess.Popen[bytes]] = []

    def start(name: str) -> None:
        command = [sys.executable, "-m", "paxos", "node", "--node", name]
        nodes.append(stack.enter_context(subprocess.Popen(command, cwd=directory, stdout=DEVNULL)))
        stack.callback(nodes[-1].kill)

    async def add_member() -> None:
        file.write_text(f'{file.read_text()}\n[nodes.D]\naddress = "{spare}"\njoins = true\n')
        start("D")
        await run("-m", "paxos", "members", "--add", "D", "--timeout", "300")

    async def step(name: str, operation: Awaitable[None]) -> bool:
        before, started, latencies[:] = await ballots(settings), time.monotonic(), [0.0]
        await operation
        is_stable = await ballots(settings) == before
        sys.stdout.write(
            f"{name}: {time.monotonic() - started:.1f} s, slowest write "
            f"{max(latencies) * 1000:.0f} ms, leader changes: {'no' if is_stable else 'YES'}, "
            f"MiB per node: {memory(nodes, 'VmRSS')} (peak {memory(nodes, 'VmHWM')})\n"
        )
        return is_stable

    for name in addresses:
        start(name)
    async with connect(file, timeout=60) as cluster:
        await cluster.counter("hits").add()
        for first in range(0, count, BATCH):
            await cluster.transact(partial(write_batch, first))
        latencies: list[float] = []
        writer = asyncio.create_task(write_forever(cluster.counter("hits"), latencies))
        watch = f"next(it for it in keys.watch() if it.value == {count - 1})"
        results = [
            await step("snapshots", snapshots(settings)),
            await step("copy", run("-c", f"{READER}assert len(keys.copy()) >= {count}")),
            await step("new watcher", run("-c", READER + watch)),
            await step("backup", run("-m", "paxos", "backup", "bench.backup")),
            await step("new member", add_member()),
        ]
        writer.cancel()
    return all(results)


def main() -> None:
    """Start the nodes, and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        is_stable = asyncio.run(measure(Path(directory), parser.parse_args().keys, stack))
    sys.exit(not is_stable)


if __name__ == "__main__":
    main()
