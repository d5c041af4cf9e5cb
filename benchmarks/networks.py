"""Compare a cluster on ZeroMQ with one on TCP.

    python benchmarks/networks.py

Three processes run `join`, and this one calls `Dict.set` from 16 tasks. The networks take turns, so
the ratio is the result. Each run ends by killing the leader. Then a follower is frozen under load,
and the growth of the other nodes' memory is measured. The exit status is 1 if a goal is missed.

ZeroMQ runs in two ways: with the receiving thread of `examples/zeromq.py`, and on the event loop.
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
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, nullcontext
from pathlib import Path
from statistics import median

import psutil
import zmq

from paxos import Quorums
from paxos.objects import connect, join
from paxos.runtime import Cluster, MessageNetwork, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses

EXAMPLE = Path(__file__).parent.parent / "examples" / "zeromq.py"
ON_THREAD = "ZeroMQ with a thread"
ON_LOOP = "ZeroMQ on the loop"
WRITERS = 16
MIN_RATIO = 0.7
MAX_FAILOVER_SECONDS = 1.0
MAX_GROWTH_MIB = 32


def open_network(kind, name):
    if kind == "TCP":
        return nullcontext()
    example = runpy.run_path(str(EXAMPLE))
    if kind == ON_THREAD:
        return example["open_network"](name)
    return zeromq_on_loop(name, example["URLS"])


@contextmanager
def zeromq_on_loop(name, urls):
    context = zmq.Context()
    context.setsockopt(zmq.IMMEDIATE, 1)
    inbox = context.socket(zmq.PULL)
    inbox.bind(urls[name])
    outboxes = {recipient: context.socket(zmq.PUSH) for recipient in urls}
    for recipient, outbox in outboxes.items():
        outbox.connect(urls[recipient])

    def send(recipient, data):
        outboxes[recipient].send(name.encode() + b" " + data, zmq.NOBLOCK)

    def receive():
        while inbox.get(zmq.EVENTS):
            sender, _, data = inbox.recv().partition(b" ")
            network.deliver(sender.decode(), data)

    network = MessageNetwork(name, send)
    loop = asyncio.get_running_loop()
    loop.add_reader(inbox.fileno(), receive)
    receive()  # the descriptor signals only changes
    try:
        yield network
    finally:
        loop.remove_reader(inbox.fileno())
        context.destroy(linger=0)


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
    async with running(ON_THREAD) as (cluster, nodes):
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
    rates = {"TCP": [], ON_THREAD: [], ON_LOOP: []}
    failovers = {"TCP": [], ON_THREAD: [], ON_LOOP: []}
    for kind in [*rates] * options.rounds:
        rate, failover = await rate_and_failover(kind, options.seconds)
        rates[kind].append(rate)
        failovers[kind].append(failover)
        sys.stdout.write(f"{kind:20} {rate:7.0f} writes/s, failover in {failover:.3f} s\n")
    goals = []
    for kind in ON_THREAD, ON_LOOP:
        ratio = median(rates[kind]) / median(rates["TCP"])
        failover = max(failovers[kind])
        goals += [ratio >= MIN_RATIO, failover <= MAX_FAILOVER_SECONDS]
        sys.stdout.write(
            f"{kind}: {ratio:.3f} of TCP's rate (goal: {MIN_RATIO}), "
            f"slowest failover {failover:.3f} s (goal: {MAX_FAILOVER_SECONDS})\n"
        )
    if options.frozen:
        growth = await growth_while_frozen(options.frozen)
        goals.append(growth <= MAX_GROWTH_MIB)
        sys.stdout.write(f"Growth while frozen: {growth:.1f} MiB (goal: {MAX_GROWTH_MIB})\n")
    return all(goals)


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
