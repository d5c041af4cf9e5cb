"""Runs a program of the manual, in which each `LocalCluster` is a client of real nodes.

To start or stop a node, it prints a request, and reads the test's answer.
"""

import asyncio
import runpy
import sys
from contextlib import asynccontextmanager

from paxos import blocking, cli, objects, testing


def request(*words):
    return input(f"? {' '.join(words)}\n")


def connect(machine=None):
    """Return a client of a cluster without objects, whose nodes all run."""
    request("open", *([machine.__name__] if machine else []))
    cluster = blocking.connect()
    for each in cluster.list_objects():
        assert cli.main(["objects", "delete", each.name, "--all"]) == 0
    return cluster


@asynccontextmanager
async def connect_async():
    await asyncio.to_thread(lambda: connect().close())
    async with objects.connect() as cluster:
        yield cluster


def main():
    cluster = blocking.ObjectCluster
    cluster.leader = property(lambda _: request("leader"))
    cluster.running = property(lambda _: request("running").split())
    cluster.crash = lambda _, node: request("crash", node)
    cluster.stop = lambda _, node: request("stop", node)
    cluster.start = lambda _, node, machine: request("start", node, machine.__name__)
    testing.LocalCluster = connect
    testing.AsyncLocalCluster = connect_async
    testing.run_in_virtual_time = asyncio.run
    runpy.run_path(sys.argv[1])


if __name__ == "__main__":
    main()
