"""Measure Celery and `limits` on three nodes, and on Redis without and with persistence.

    pip install redis
    python benchmarks/beside_redis.py celery
    python benchmarks/beside_redis.py limits

This needs `redis-server` on PATH. It prints the figures behind benchmarks/README.md.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from celery import Celery
from limits import parse, strategies
from limits.storage import storage_from_string
from testbed import PaxosTestbed

import paxos.contrib.celery
import paxos.contrib.limits  # noqa: F401 - these register paxos://
from paxos.runtime._sockets.listen import free_addresses

TASKS = 1000
ROUND_TRIPS = 100
SECONDS = 2
THREADS = 16

Rates = dict[str, float]


def make_app(url: str | None) -> Celery:
    made = Celery(broker=url, backend=url)
    made.conf.task_acks_late = True

    @made.task(name="now", shared=False)
    def now() -> float:
        return time.time()

    return made


app = make_app(os.environ.get("BENCHMARK_URL"))
"""The application of the worker."""


@contextmanager
def running(*command: str, **environment: str) -> Generator[None]:
    with subprocess.Popen(
        command, cwd=Path(__file__).parent, env=os.environ | environment, stdout=subprocess.DEVNULL
    ) as process:
        try:
            yield
        finally:
            process.terminate()


def measure_celery(url: str) -> Rates:
    """Fill a queue from one thread, and then let one worker empty it. Then time single tasks."""
    sender = make_app(url)
    start = time.monotonic()
    results = [sender.send_task("now") for _ in range(TASKS)]
    send_rate = TASKS / (time.monotonic() - start)

    worker = [sys.executable, "-m", "celery", "-A", "beside_redis", "worker", "--concurrency=4"]
    with running(*worker, BENCHMARK_URL=url):
        while not results[-1].ready():
            time.sleep(0.5)
        times = [result.get() for result in results]
        latency = statistics.median(round_trip(sender) for _ in range(ROUND_TRIPS))
    return {
        "Tasks sent per second by one thread": send_rate,
        "Tasks run per second by one worker": TASKS / (max(times) - min(times)),
        "Milliseconds from `delay` to the return of `get`, when idle (median)": latency * 1e3,
    }


def round_trip(sender: Celery) -> float:
    time.sleep(0.05)  # until the worker is idle again
    start = time.monotonic()
    sender.send_task("now").get()
    return time.monotonic() - start


def measure_limits(url: str) -> Rates:
    storage = storage_from_string(url)
    rates: Rates = {}
    for name, strategy in strategies.STRATEGIES.items():
        limiter = strategy(storage)
        rates[f"`{name}`, 1 thread"] = hit_rate(limiter, ["alone"])
        rates[f"`{name}`, {THREADS} threads"] = hit_rate(limiter, [str(n) for n in range(THREADS)])
        rates[f"`{name}`, {THREADS} threads, one key"] = hit_rate(limiter, ["shared"] * THREADS)
        storage.reset()
    return rates


def hit_rate(limiter: strategies.RateLimiter, keys: list[str]) -> float:
    """Hit each key from a thread of its own. The limit admits every hit."""
    limit = parse("1000000/minute")
    start = time.monotonic()

    def hit(key: str) -> int:
        count = 0
        while time.monotonic() < start + SECONDS:
            count += limiter.hit(limit, key)
        return count

    with ThreadPoolExecutor(len(keys)) as threads:
        total = sum(threads.map(hit, keys))
    return total / (time.monotonic() - start)


async def on_paxos(measure: Callable[[str], Rates]) -> Rates:
    testbed = PaxosTestbed()
    async with testbed.running():
        hosts = ",".join(map(str, testbed.cluster.addresses.values()))
        return await asyncio.to_thread(measure, f"paxos://{hosts}/{testbed.cluster.name}")


def on_redis(measure: Callable[[str], Rates], *options: str) -> Rates:
    (address,) = free_addresses(1)
    command = ["redis-server", "--bind", address.host, "--port", str(address.port), "--save", ""]
    with (
        tempfile.TemporaryDirectory() as directory,
        running(*command, "--dir", directory, *options),
    ):
        time.sleep(1)  # until it listens
        return measure(f"redis://{address}")


def main() -> None:
    measures = {"celery": measure_celery, "limits": measure_limits}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("library", choices=measures)
    library = parser.parse_args().library
    measure = measures[library]
    columns = {"Plain Paxos": asyncio.run(on_paxos(measure)), "Redis": on_redis(measure)}
    if library == "celery":
        durable = on_redis(measure, "--appendonly", "yes", "--appendfsync", "always")
        columns["Redis, `appendfsync always`"] = durable
    rows = [["Per second" if library == "limits" else "", *columns], ["---"] * (len(columns) + 1)]
    for name in columns["Redis"]:
        figures = [f"{column[name]:,.1f}" for column in columns.values()]
        rows.append([name, *figures])
    for row in rows:
        print(f"| {' | '.join(row)} |")  # noqa: T201 - the report


if __name__ == "__main__":
    main()
