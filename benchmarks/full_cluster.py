"""Fill a cluster whose nodes have little memory, and check that it recovers.

    python benchmarks/full_cluster.py jobs ttls transactions celery
    python benchmarks/full_cluster.py keys --memory 480     # over a million keys

Each run fills the cluster, kills and restarts all nodes, replaces a member, drains the cluster, and
writes again. The exit status is 1 if the estimate is more than 25% off the growth of the nodes.
"""

import argparse
import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib import import_module
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

from limited_nodes import MIB, NAMES, LimitedNodes, limited_nodes

from paxos import blocking, objects

TIMEOUT = 120.0
MAX_ERROR = 0.25
TRANSACTION_KEYS = 20
CELERY_APP = """
import paxos.contrib.celery
from celery import Celery
app = Celery(broker={url!r}, backend={url!r})

@app.task(name="measure")
def measure(text):
    confirm.delay(len(text))

@app.task(name="confirm")
def confirm(length):
    return length
"""

Write = Callable[[objects.ObjectCluster, int], Awaitable[int]]


async def put_job(cluster: objects.ObjectCluster, _: int) -> int:
    """Add a job of 200 kB. Like the other writes, return the number of items."""
    await cluster.queue[bytes]("jobs").put(os.urandom(200_000))
    return 1


async def set_key(cluster: objects.ObjectCluster, number: int, ttl: float | None = None) -> int:
    """Add a small key."""
    await cluster.dict[str, str]("keys").set(f"user:{number}", f"v{number}", ttl=ttl)
    return 1


async def set_in_transaction(cluster: objects.ObjectCluster, number: int) -> int:
    """Add several keys with values of 500 bytes."""

    async def write(transaction: objects.Transaction) -> int:
        for index in range(TRANSACTION_KEYS):
            await transaction.dict[str, str]("keys").set(f"{number}:{index}", "x" * 500)
        return TRANSACTION_KEYS

    return await cluster.transact(write)


WRITES: dict[str, tuple[Write, int]] = {
    "jobs": (put_job, 2),
    "keys": (set_key, 200),
    "ttls": (lambda cluster, number: set_key(cluster, number, ttl=86_400), 200),
    "transactions": (set_in_transaction, 10),
}
"""Each kind of write, and how many run concurrently."""


async def fill(file: Path, write: Write, writers: int) -> int:
    """Write until the cluster refuses, and return the number of accepted items."""
    numbers = count()

    async def repeat() -> int:
        accepted = 0
        with suppress(objects.ClusterFullError):
            while True:
                accepted += await write(cluster, next(numbers))
        return accepted

    async with objects.connect(file, timeout=TIMEOUT) as cluster:
        accepted = sum(await asyncio.gather(*(repeat() for _ in range(writers))))
        return accepted + await repeat()  # pending writes have counted toward the limit


def fill_with_tasks(url: str) -> int:
    """Send Celery tasks of 30 kB until the cluster refuses, and return their number."""
    import_module("paxos.contrib.celery")
    celery: Any = import_module("celery")
    accepted = 0
    with celery.Celery(broker=url) as app, suppress(objects.ClusterFullError):
        while True:
            app.send_task("measure", ["x" * 30_000])
            accepted += 1
    return accepted


def run_tasks(nodes: LimitedNodes, cluster: blocking.ObjectCluster, accepted: int) -> None:
    """Run a worker until each task, and the one that it sends, has a result."""
    (nodes.directory / "tasks.py").write_text(CELERY_APP.format(url=nodes.url))
    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "-c", "2"]
    results = cluster.dict[str, bytes]("celery:results")
    with (
        (nodes.directory / "worker.log").open("wb") as log,
        subprocess.Popen(command, cwd=nodes.directory, stdout=log, stderr=log) as worker,
    ):
        try:
            nodes.wait_until(lambda: results.size() >= 2 * accepted)
        finally:
            worker.terminate()


def drain(nodes: LimitedNodes, load: str, accepted: int) -> None:
    """Check that the cluster has every accepted item, remove them, and write again."""
    with blocking.connect(nodes.file, timeout=TIMEOUT) as cluster:
        jobs = cluster.queue[bytes]("jobs")
        if load == "celery":
            run_tasks(nodes, cluster, accepted)
        elif load == "jobs":
            assert jobs.size() == accepted
            for _ in range(accepted):
                jobs.receive().ack()
        else:
            keys = cluster.dict[str, str]("keys")
            assert keys.size() == accepted
            keys.delete()
        for _ in range(20):
            jobs.put(os.urandom(200_000))


def replace_member(nodes: LimitedNodes) -> None:
    """Rebuild C with an empty disk."""
    nodes.kill("C")
    shutil.rmtree(nodes.directory / "C")
    nodes.wait_until(lambda: nodes.paxos("members", "--remove", "C").returncode == 0)
    nodes.file.write_text(nodes.file.read_text() + "joins = true\n")
    nodes.start("C")
    nodes.wait_until(lambda: nodes.paxos("members", "--add", "C").returncode == 0)
    nodes.wait_until(nodes.is_healthy)


def run(load: str, limit: int) -> bool:
    """Run one scenario, and return whether the estimate was close enough."""

    def report(step: str) -> None:
        peak = max(nodes.memory(name, "VmHWM") for name in NAMES)
        sys.stdout.write(f"{load}: {step}; peak {peak / MIB:.1f} MiB\n")
        sys.stdout.flush()

    with limited_nodes(limit) as nodes:
        empty = {name: nodes.memory(name) for name in NAMES}
        if load == "celery":
            accepted = fill_with_tasks(nodes.url)
        else:
            accepted = asyncio.run(fill(nodes.file, *WRITES[load]))
        nodes.wait_until(nodes.is_healthy)
        estimate = nodes.estimate()
        growth = median(nodes.memory(name) - empty[name] for name in NAMES)
        error = estimate / growth - 1
        report(
            f"full after {accepted} items; estimate {estimate / MIB:.1f} MiB "
            f"({estimate / limit:.1%} of the memory), growth {growth / MIB:.1f} MiB, "
            f"error {error:+.1%}"
        )
        nodes.take_snapshots()
        report("took snapshots")
        nodes.kill(NAMES)
        nodes.start(NAMES)
        nodes.wait_until(nodes.is_healthy)
        report("restarted")
        replace_member(nodes)
        report("replaced a member")
        drain(nodes, load, accepted)
        report("drained, and wrote again")
    return abs(error) <= MAX_ERROR


def main() -> int:
    """Run the scenarios that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("loads", nargs="+", choices=[*WRITES, "celery"])
    parser.add_argument("--memory", type=int, default=256, help="the limit of each node, in MiB")
    options = parser.parse_args()
    results = [run(load, options.memory * MIB) for load in options.loads]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
