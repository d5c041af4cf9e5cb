"""Connects in every way from one kind of process. `test_hosts.py` runs this after any patches."""

import asyncio
import gc
import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, ContextVar
from pathlib import Path

from paxos import blocking, objects
from paxos.contrib.limits import AsyncPaxosStorage, PaxosStorage

TIMEOUT = 60


def use(cluster, storage):
    with cluster.lock("invoices") as held:
        assert cluster.counter("hits").add(holding=held)
    assert storage.acquire_entry("alice", 10**6, 60)


def in_threads(where, options):
    cluster = blocking.connect(where, **options)
    storage = PaxosStorage(where, **options)
    request = Context()
    request.run(ContextVar("current app").set, storage)
    with ThreadPoolExecutor(3) as pool:
        for call in [pool.submit(use, cluster, storage) for _ in range(3)]:
            call.result()
    assert request.run(storage.incr, "alice", 60)


def in_asyncio(where, options):
    async def count():
        async with objects.connect(where, **options) as cluster:
            assert await cluster.counter("hits").add()

    asyncio.run(count())
    storage = AsyncPaxosStorage(where, **options)
    assert asyncio.run(storage.incr("alice", 60))
    loop = asyncio.new_event_loop()  # closed without canceling its tasks
    assert loop.run_until_complete(storage.incr("alice", 60))
    loop.close()


def after_fork(where, options):
    inherited = blocking.connect(where, **options), PaxosStorage(where, **options)
    use(*inherited)
    child = os.fork()
    if not child:
        try:
            before = resources()
            use(*inherited)
            del inherited
            in_threads(where, options)
            wait_until_freed(before)
            os._exit(0)
        finally:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    use(*inherited)


def resources():
    """Count the native threads and the descriptors."""
    return len(sys._current_frames()), len([*Path("/dev/fd").iterdir()])


def wait_until_freed(before):
    deadline = time.monotonic() + TIMEOUT
    while any(now > then for now, then in zip(resources(), before, strict=True)):
        assert time.monotonic() < deadline, (before, resources(), threading.enumerate())
        gc.collect()
        time.sleep(0.05)


def main():
    host = globals()[sys.argv[1]]
    time.sleep(0.001)  # starts the hub of a patched process, which has descriptors
    gc.freeze()  # so that collections are quick
    before = resources()
    for name, (where, options, token_variable) in json.load(sys.stdin).items():
        os.environ["PAXOS_TOKEN"] = token_variable
        host(where, {"timeout": TIMEOUT, **options})
        os.write(1, f"{name}\n".encode())
    wait_until_freed(before)
