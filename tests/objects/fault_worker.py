"""A client process of `test_real_faults`: python fault_worker.py CLUSTER_FILE JOURNAL NAME.

It uses TTLs, transactions, locks and a job queue, each on its own thread, and appends what it
observes to a journal. All times are monotonic, so the processes of one host can compare them.
"""

import json
import os
import sys
import threading
from contextlib import suppress
from itertools import count
from random import Random
from time import monotonic, sleep

from paxos import FaultError, blocking

ACCOUNTS = "abcd"
OPENING_BALANCE = 100
LIMIT = 2
MAX_ATTEMPTS = 3


def queue_of(cluster):
    return cluster.queue[str](
        "jobs", max_attempts=MAX_ATTEMPTS, retry_delay=0.1, dead_letters="failed"
    )


def total(tx):
    accounts = tx.dict[str, int]("accounts")
    return sum(accounts.get(name, OPENING_BALANCE) for name in ACCOUNTS)


class Worker:
    def __init__(self, cluster, journal, name):
        self.cluster = cluster
        self.journal = os.open(journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self.ids = map(f"{name}-{{}}".format, count())
        self.rng = Random(name)

    def record(self, *event):
        os.write(self.journal, f"{json.dumps(event)}\n".encode())

    def expire(self):
        keys = self.cluster.dict[str, int]("expiring")
        key, ttl, before = next(self.ids), self.rng.uniform(0.5, 4), monotonic()
        keys.set(key, 1, ttl=ttl)
        while keys.get(key) is not None:
            sleep(0.05)
        self.record("expired", key, ttl, monotonic() - before)

    def transfer(self):
        source, target = self.rng.sample(ACCOUNTS, 2)

        def move(tx):
            accounts = tx.dict[str, int]("accounts")
            accounts.set(source, accounts.get(source, OPENING_BALANCE) - 7)
            accounts.set(target, accounts.get(target, OPENING_BALANCE) + 7)

        self.cluster.transact(move)
        self.record("total", self.cluster.transact(total))

    def hold(self, kind, lock):
        with lock as held:
            entered = monotonic()
            for _ in range(3):
                sleep(0.05)
                now = monotonic()
                held.check()  # so it was held from `entered` until `now`
                self.record("held", kind, held.fencing_token, entered, now)

    def use_semaphore(self):
        self.hold("semaphore", self.cluster.semaphore("gpu", limit=LIMIT))

    def use_rwlock(self):
        kind = self.rng.choice(["read", "read", "write"])
        self.hold(kind, getattr(self.cluster.rwlock("config"), kind)())

    def produce(self):
        job = next(self.ids) + self.rng.choice(["", "", "", "!"])
        delay, before = self.rng.choice([0, 0, 1.5]), monotonic()
        queue_of(self.cluster).put(job, delay=delay)
        self.record("put", job, before + delay)
        sleep(0.3)

    def consume(self, timeout=None):
        with suppress(KeyError), queue_of(self.cluster).take(timeout=timeout) as job:
            self.record("started", job, monotonic())
            sleep(0.02)
            if job.endswith("!"):
                raise KeyError(job)
            self.record("done", job)

    def repeat(self, step):
        while True:
            try:
                step()
            except FaultError, TimeoutError:
                pass
            except Exception as error:  # noqa: BLE001 - the test reports it
                self.record("error", step.__name__, repr(error))
            sleep(0.05)

    def run(self):
        steps = self.expire, self.transfer, self.use_semaphore, self.use_rwlock
        for step in (*steps, self.use_semaphore, self.produce):
            threading.Thread(target=self.repeat, args=(step,), daemon=True).start()
        self.repeat(self.consume)


if __name__ == "__main__":
    with blocking.connect(sys.argv[1], session_ttl=2) as connected:
        Worker(connected, *sys.argv[2:]).run()
