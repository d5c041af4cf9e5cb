"""A node with callers in its own process. If it leads, they write, and it prints their rate.

Usage: python benchmarks/inside_node.py CLUSTER_FILE NODE CALLERS SECONDS VALUE

The output is one line: the writes per second, and this process's CPU seconds per write.
"""

import asyncio
import logging
import random
import sys
import time

import uvloop
from typed_node import Rows

from paxos.runtime import LogClient, read_cluster_file, serve_log

MAX_WAIT = 90.0
"""Seconds to wait for a leader."""


async def write_for(client: LogClient, callers: int, seconds: float, value: str) -> str:
    """Run the callers, and return the line to print."""
    writes = 0

    async def write() -> None:
        nonlocal writes
        while time.monotonic() < started + seconds:
            await client.call(Rows.put.call(random.randbytes(16).hex(), value))
            writes += 1

    cpu_before = time.process_time()
    started = time.monotonic()
    await asyncio.gather(*(write() for _ in range(callers)))
    elapsed = time.monotonic() - started
    cpu = time.process_time() - cpu_before
    return f"{writes / elapsed} {cpu / writes}\n"


async def main() -> None:
    """Run the node until it is killed."""
    cluster_file, node_id, callers, seconds, value = sys.argv[1:]
    logging.disable(logging.WARNING)
    cluster = read_cluster_file(cluster_file)
    serving = serve_log(cluster, node_id, Rows, node_id=node_id)
    async with serving as server, server.client() as client:
        # Each node writes one row, so the leader can see when all of them have started.
        await client.call(Rows.put.call(node_id, value), timeout=MAX_WAIT)
        while len(server.replica.machine.rows) < len(cluster.addresses):  # noqa: ASYNC110 - other processes
            await asyncio.sleep(0.05)
        if server.leads:
            sys.stdout.write(await write_for(client, int(callers), float(seconds), value))
            sys.stdout.flush()
        await asyncio.Event().wait()


if __name__ == "__main__":
    uvloop.run(main())
