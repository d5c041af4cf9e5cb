"""Check that many clients which connect at once cause no election.

    python benchmarks/reconnect.py --clients 2000 [--tls] [--node join]

Three node processes run with `connections` raised. In each round, all clients connect to the leader
at the same moment, write once, and disconnect together. Meanwhile, a client that stays connected
measures the latency of status requests. The exit status is 1 if any node starts a ballot, or if a
write fails.
"""

import argparse
import asyncio
import multiprocessing
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path

import uvloop
from commits import find_leader, start_node
from expiry import ballots

from paxos import Quorums
from paxos.errors import FaultError
from paxos.runtime import Cluster, LogClient, create_store, read_cluster_file, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses
from paxos.state_machine._classes.key_values import KeyValues

NAMES = "ABC"
CLIENT_PROCESSES = 2
TIMEOUT = 60.0

TLS_SECTION = """
[tls]
authority = "certificates/authority.pem"
certificate = "certificates/{node}.pem"
key = "certificates/{node}.key"
"""

START_DELAY = 3.0
"""Seconds that the client processes get to prepare for a round."""


@contextmanager
def nodes(directory: Path, options: argparse.Namespace) -> Generator[Path]:
    """Run three nodes with room for all clients, and yield their cluster file."""
    file = directory / "cluster.toml"
    addresses = dict(zip(NAMES, free_addresses(len(NAMES)), strict=True))
    limit = options.clients + 100
    cluster = Cluster("shop", addresses, Quorums.majority(NAMES), is_log=True, connections=limit)
    write_cluster_file(file, cluster)
    if options.tls:
        file.write_text(file.read_text() + TLS_SECTION)
        make_certificates = [sys.executable, "-m", "paxos", "certs", "--cluster", str(file)]
        subprocess.run(make_certificates, check=True, stdout=subprocess.DEVNULL)
    with ExitStack() as processes:
        for name in NAMES:
            create_store(cluster, name, directory / name)
            process = processes.enter_context(start_node(directory, name, options.node))
            processes.callback(process.kill)
        yield file


async def write_once(client: LogClient, stack: AsyncExitStack) -> bool:
    """Connect and write, and return whether that succeeded."""
    await stack.enter_async_context(client)
    try:
        await client.call(KeyValues.put.call("key", "value"), timeout=TIMEOUT)
    except FaultError:
        return False
    return True


async def connect_all(file: Path, leader: str, count: int, start: float) -> int:
    """Connect this many clients at the monotonic time `start`. Return how many writes failed."""
    cluster = read_cluster_file(file)
    tls = cluster.load_client_tls()
    clients = [LogClient(cluster, node_id=leader, tls=tls) for _ in range(count)]
    await asyncio.sleep(start - time.monotonic())
    async with AsyncExitStack() as stack:
        results = await asyncio.gather(*(write_once(client, stack) for client in clients))
    return results.count(False)


def run_clients(file: Path, leader: str, count: int, start: float) -> int:
    """The main function of a client process."""
    return uvloop.run(connect_all(file, leader, count, start))


async def run_round(file: Path, count: int, pool: ProcessPoolExecutor) -> bool:
    """Print the results of one round, and return whether it had no election and no failure."""
    cluster = read_cluster_file(file)
    leader = await find_leader(cluster)
    loop = asyncio.get_running_loop()
    async with LogClient(cluster, node_id=leader) as probe:
        await probe.call(KeyValues.put.call("key", "value"))
        start = time.monotonic() + START_DELAY
        shares = [len(range(first, count, CLIENT_PROCESSES)) for first in range(CLIENT_PROCESSES)]
        jobs = [
            loop.run_in_executor(pool, run_clients, file, leader, share, start) for share in shares
        ]
        await asyncio.sleep(START_DELAY - 0.5)
        before = await ballots(cluster)
        slowest = 0.0
        while not all(job.done() for job in jobs):
            asked = time.monotonic()
            await probe.status(timeout=TIMEOUT)
            slowest = max(slowest, time.monotonic() - asked)
            await asyncio.sleep(0.01)
    seconds = time.monotonic() - start
    failed = sum(job.result() for job in jobs)
    await asyncio.sleep(1)  # the leader is still closing connections
    is_stable = await ballots(cluster) == before
    sys.stdout.write(
        f"{count} clients in {seconds:.2f} s, failed writes: {failed}, slowest status request: "
        f"{slowest * 1000:.0f} ms, elections: {'none' if is_stable else 'YES'}\n"
    )
    return is_stable and not failed


def main() -> None:
    """Start the nodes, and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument(
        "--node",
        choices=["node", "join"],
        default="node",
        help="`paxos node` on uvloop, or `join` on asyncio's event loop",
    )
    options = parser.parse_args()
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    descriptors = 2 * options.clients + 1000  # a node uses at most half for connections
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, hard_limit))
    with (
        tempfile.TemporaryDirectory() as directory,
        nodes(Path(directory), options) as file,
        ProcessPoolExecutor(CLIENT_PROCESSES, multiprocessing.get_context("spawn")) as pool,
    ):
        results = [
            asyncio.run(run_round(file, options.clients, pool)) for _ in range(options.rounds)
        ]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
