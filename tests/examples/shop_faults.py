"""Runs `examples/shop` on three hosts with three workers each, under load and faults.

In the directory `tests`:

    python -m examples.shop_faults uvicorn 300
    python -m examples.shop_faults gunicorn 300
    python -m examples.shop_faults gunicorn 0 --keys 500000 --only recycle_all_holders

Each fault occurs at least once. The run fails if an acknowledged order is not shipped, if a locked
increment is lost or repeated, or if two workers run a node at once. It prints the longest pauses.
"""

# ruff: noqa: T201 - it prints its results

import argparse
import os
import random
import signal
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event

from examples.shop_hosts import gunicorn, shop_hosts, uvicorn
from paxos import blocking
from support.hosts import TIMEOUT, poll

WORKERS = 3
CUSTOMERS = 2
"""How many threads send each kind of request."""

REQUEST_INTERVAL = 0.1
"""Seconds that a thread waits between two requests."""

FAULT_INTERVAL = 5.0
"""Seconds between the recovery from one fault and the next one, except in the shortest run."""

MAX_REQUESTS = 400
"""After about this many requests, the web server recycles a worker."""

PATHS = {"orders": "/orders?item=bolt", "increments": "/stock/bolt?count=1"}
SERVERS = {"uvicorn": uvicorn, "gunicorn": gunicorn}
RECYCLING = {
    uvicorn: [f"--limit-max-requests={MAX_REQUESTS}", "--limit-max-requests-jitter=200"],
    gunicorn: [f"--max-requests={MAX_REQUESTS}", "--max-requests-jitter=200"],
}


class Run:
    """The hosts, their faults, and what the customers have seen."""

    def __init__(self, hosts, server, seed):
        self.hosts = hosts
        self.server = server
        self.rng = random.Random(seed)
        self.fault = "none"
        self.acknowledged = {kind: [] for kind in PATHS}
        self.unknown = {kind: [] for kind in PATHS}
        self.last_success = {}
        self.pauses = defaultdict(float)
        """The longest time without an acknowledgment, by fault and kind of request."""

        self.takeovers = []
        self._stopping = Event()

    def start(self):
        for host in self.hosts:
            options = [f"--workers={WORKERS}", *RECYCLING[self.server]]
            if self.server is gunicorn and host.node == "A":
                options.append("--preload")
            host.start(self.server, *options)
        self.wait_until_ready()

    def wait_until_ready(self):
        for host in self.hosts:
            poll(lambda: len(host.workers()) == WORKERS)  # noqa: B023 - called at once
            host.wait_until_ready()

    # The load.

    @contextmanager
    def load(self):
        self.last_success = dict.fromkeys(PATHS, time.monotonic())
        with ThreadPoolExecutor(CUSTOMERS * len(PATHS) + 1) as pool:
            threads = [pool.submit(self._send, kind) for kind in [*PATHS] * CUSTOMERS]
            threads.append(pool.submit(self._watch_holders))
            try:
                yield
            finally:
                self._stopping.set()
        for thread in threads:
            thread.result()

    def _send(self, kind):
        while not self._stopping.wait(REQUEST_INTERVAL):
            status, body = random.choice(self.hosts).request("POST", PATHS[kind])
            assert status in {0, 200, 503}, body
            if status == 200:
                self.acknowledged[kind].append(body)
                now = time.monotonic()
                pause = now - self.last_success[kind]
                self.last_success[kind] = now
                self.pauses[self.fault, kind] = max(self.pauses[self.fault, kind], pause)
            elif not isinstance(body, ConnectionRefusedError):
                self.unknown[kind].append(body)

    def _watch_holders(self):
        while not self._stopping.wait(0.2):
            for host in self.hosts:
                assert len(host.holders()) <= 1, f"{host.node} runs twice"

    def wait_for_progress(self):
        for results in self.acknowledged.values():
            enough = len(results) + 5
            poll(lambda: len(results) >= enough)  # noqa: B023 - called at once

    # The faults.

    def kill_one_holder(self):
        self._end_holders([self.rng.choice(self.hosts)], signal.SIGKILL)

    def kill_all_holders(self):
        self._end_holders(self.hosts, signal.SIGKILL)

    def recycle_one_holder(self):
        self._end_holders([self.rng.choice(self.hosts)], signal.SIGTERM)

    def recycle_all_holders(self):
        self._end_holders(self.hosts, signal.SIGTERM)

    def _end_holders(self, hosts, number):
        victims = {host: set(host.holders()) for host in hosts}
        for pid in set().union(*victims.values()):
            with suppress(ProcessLookupError):  # it has just been recycled
                os.kill(pid, number)
        killed_at = time.monotonic()
        for host in hosts:
            poll(lambda: set(host.holders()) - victims[host])  # noqa: B023 - called at once
        self.takeovers.append(time.monotonic() - killed_at)

    def reload_all(self):
        old_workers = set().union(*(host.workers() for host in self.hosts))
        for host in self.hosts:
            host.master.send_signal(signal.SIGHUP)
        for host in self.hosts:
            poll(lambda: not host.workers() & old_workers, 3 * TIMEOUT)  # noqa: B023 - as above

    def kill_everything(self):
        for host in self.hosts:
            host.kill()
        self.start()

    def suffer(self, fault):
        self.fault = fault
        began_at = time.monotonic()
        getattr(self, fault)()
        self.wait_until_ready()
        print(f"{fault}: all nodes are ready after {time.monotonic() - began_at:.1f} s", flush=True)
        self.wait_for_progress()

    # The checks.

    def check(self, cluster):
        orders = self.acknowledged["orders"]
        assert len(set(orders)) == len(orders)
        shipped = cluster.dict[int, str]("shipped")
        poll(lambda: shipped.copy().keys() >= set(orders))
        poll(lambda: cluster.dict[str, int]("report").get("shipped", 0) >= len(orders))

        totals = self.acknowledged["increments"]
        assert len(set(totals)) == len(totals), "two holders of the lock have read the same total"
        total = cluster.dict[str, int]("stock").get("bolt")
        assert max(totals) <= total <= len(totals) + len(self.unknown["increments"])
        print(f"the stock is {total}")

    def report(self):
        for kind in PATHS:
            known = len(self.acknowledged[kind])
            print(
                f"{kind}: {known} acknowledged, {len(self.unknown[kind])} with an unknown outcome"
            )
        for (fault, kind), seconds in sorted(self.pauses.items()):
            print(f"the longest pause of {kind} after {fault}: {seconds:.2f} s")
        if self.takeovers:
            print(f"the slowest takeover opened its store after {max(self.takeovers):.2f} s")


REPEATED_FAULTS = ("kill_one_holder", "kill_all_holders", "reload_all")
DEFAULT_FAULTS = (*REPEATED_FAULTS, "kill_everything")
FAULTS = (*DEFAULT_FAULTS, "recycle_one_holder", "recycle_all_holders")


def fill(cluster, keys):
    async def write(start, transaction):
        ballast = transaction.dict[str, str]("ballast")
        for number in range(start, min(start + 1000, keys)):
            await ballast.set(f"key-{number}", f"{number:0100}")

    for start in range(0, keys, 1000):
        cluster.run_on_loop(cluster.async_cluster.transact(partial(write, start)))


def run(root, server, seconds, *, keys=0, only=None, seed=None):
    seed = random.randrange(1 << 32) if seed is None else seed
    print(f"seed {seed}")
    with shop_hosts(root, "ABC") as hosts:
        shop = Run(hosts, server, seed)
        try:
            shop.start()
            with blocking.connect(hosts[0].directory / "cluster.toml", timeout=TIMEOUT) as cluster:
                fill(cluster, keys)
                with shop.load():
                    _cause_faults(shop, seconds, only)
                shop.check(cluster)
            for host in hosts:
                host.master.terminate()
            for host in hosts:
                assert host.master.wait(TIMEOUT) == 0
                assert "Traceback" not in host.log
                assert "cannot run" not in host.log
        except BaseException:
            for host in hosts:
                print(f"--- {host.node}\n{host.log[-6000:]}")
            raise
        finally:
            shop.report()


def _cause_faults(shop, seconds, only):
    deadline = time.monotonic() + seconds
    shop.wait_for_progress()
    pending = list(only or DEFAULT_FAULTS)
    repeated = cycle(only or REPEATED_FAULTS)
    while pending or time.monotonic() < deadline:
        shop.suffer(pending.pop(0) if pending else next(repeated))
        if seconds:
            time.sleep(FAULT_INTERVAL)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", choices=SERVERS)
    parser.add_argument("seconds", type=float)
    parser.add_argument("--keys", type=int, default=0, help="first store this many other keys")
    parser.add_argument("--only", choices=FAULTS, nargs="+", help="cause only these faults")
    parser.add_argument("--seed", type=int)
    options = parser.parse_args()
    with TemporaryDirectory() as root:
        server = SERVERS[options.server]
        more = {"keys": options.keys, "only": options.only, "seed": options.seed}
        run(Path(root), server, options.seconds, **more)


if __name__ == "__main__":
    main()
