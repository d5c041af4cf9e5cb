"""Compare a cluster on the ZeroMQ network of `examples/zeromq.py` with one on TCP.

    python benchmarks/networks.py

Three processes run `join`, and this one calls `Dict.set` from 16 tasks. The networks take turns, so
the ratio is the result. Each run ends by killing the leader. Then a follower is frozen under load,
and the growth of the other nodes' memory is measured. The exit status is 1 if a goal is missed.
"""

import argparse
import asyncio
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from pathlib import Path
from statistics import median

import psutil

from paxos import Quorums
from paxos.objects import connect, join
from paxos.runtime import Cluster, write_cluster_file
from paxos.runtime._net.listen import free_addresses

EXAMPLE = Path(__file__).parent.parent / "examples" / "zeromq.py"
WRITERS = 16
MIN_RATIO = 0.7
MAX_FAILOVER_SECONDS = 1.0
MAX_GROWTH_MIB = 32


def open_network(kind, name):
    if kind == "TCP":
        return nullcontext()
    return runpy.run_path(str(EXAMPLE))["open_network"](name)


async def run_node(kind, file, name):
    with open_network(kind, name) as network:
        async with join(file, name, network=network):
            await asyncio.Future()


@asynccontextmanager
async def running(kind):
    """Yield a client of a new cluster, and the processes of its nodes."""
    free = free_addresses(5)
    os.environ["ZEROMQ_PORTS"] = " ".join(str(address.port) for address in free)
    addresses = dict(zip("ABC", free, strict=False))
    async with AsyncExitStack() as stack:
        file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "cluster.toml")
        write_cluster_file(file, Cluster("bench", addresses, Quorums.majority("ABC"), is_log=True))
        nodes = {}
        for name in addresses:
            command = [sys.executable, __file__, "--node", kind, file, name]
            nodes[name] = stack.enter_context(psutil.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(nodes[name].kill)
        network = stack.enter_context(open_network(kind, "operator"))
        cluster = await stack.enter_async_context(connect(file, timeout=60, network=network))
        await cluster.counter("started").add()
        await write(cluster, seconds=1)
        yield cluster, nodes


async def write(cluster, seconds, value_bytes=100):
    """Return the writes per second. Each writer completes at least one."""
    values = cluster.dict[int, bytes]("values")
    started = time.monotonic()

    async def writer(key):
        writes = 0
        while not writes or time.monotonic() < started + seconds:
            await values.set(key, writes.to_bytes(value_bytes))
            writes += 1
        return writes

    counts = await asyncio.gather(*map(writer, range(WRITERS)))
    return sum(counts) / (time.monotonic() - started)


async def rate_and_failover(kind, seconds):
    async with running(kind) as (cluster, nodes):
        rate = await write(cluster, seconds)
        status = await cluster.client.status()
        killed_at = time.monotonic()
        nodes[status.leader].kill()
        await write(cluster, seconds=0)
        return rate, time.monotonic() - killed_at


async def growth_while_frozen(seconds):
    """Return the largest growth of a sender's resident memory, in MiB."""
    async with running("ZeroMQ") as (cluster, nodes):
        await write(cluster, seconds / 3, value_bytes=1000)  # so that the nodes' caches are full
        status = await cluster.client.status()
        frozen = nodes.pop(min(nodes.keys() - {status.leader}))
        before = {node: node.memory_info().rss for node in nodes.values()}
        frozen.send_signal(signal.SIGSTOP)
        growth = 0
        for _ in range(seconds):
            await write(cluster, seconds=1, value_bytes=1000)
            growth = max(growth, *[node.memory_info().rss - rss for node, rss in before.items()])
        return growth / (1 << 20)


async def main(options):
    rates = {"TCP": [], "ZeroMQ": []}
    failovers = {"TCP": [], "ZeroMQ": []}
    for kind in [*rates] * options.rounds:
        rate, failover = await rate_and_failover(kind, options.seconds)
        rates[kind].append(rate)
        failovers[kind].append(failover)
        sys.stdout.write(f"{kind:6} {rate:7.0f} writes/s, failover in {failover:.3f} s\n")
    ratio = median(rates["ZeroMQ"]) / median(rates["TCP"])
    failover = max(failovers["ZeroMQ"])
    growth = await growth_while_frozen(options.frozen)
    sys.stdout.write(
        f"ZeroMQ / TCP: {ratio:.3f} (goal: at least {MIN_RATIO})\n"
        f"Slowest failover on ZeroMQ: {failover:.3f} s (goal: at most {MAX_FAILOVER_SECONDS})\n"
        f"Growth in {options.frozen} s: {growth:.1f} MiB (goal: at most {MAX_GROWTH_MIB})\n"
    )
    return ratio >= MIN_RATIO and failover <= MAX_FAILOVER_SECONDS and growth <= MAX_GROWTH_MIB


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5, help="of load in each run")
    parser.add_argument("--frozen", type=int, default=60, help="seconds with a frozen follower")
    parser.add_argument("--node", nargs=3, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.node:
        asyncio.run(run_node(*arguments.node))
    sys.exit(0 if asyncio.run(main(arguments)) else 1)
