"""The clients of `breadth.py`. Each runs in a process of its own, on any release of the library.

    python benchmarks/breadth_clients.py INTERFACE WHERE

It reads lines of `[operation, size, callers, seconds]`, and answers each with the number of
operations that it has completed. The same coroutines serve asyncio and threads: in a thread, they
never wait.
"""

import asyncio
import inspect
import itertools
import json
import os
import queue
import sys
import threading
import time
import traceback
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from msgspec.msgpack import Decoder, encode

VALUE = b"v" * 100
LARGE = 100_000
"""The keys of the large dict."""

ETCD_STEPS = 128
"""The most steps that etcd allows in a transaction, by default."""


@dataclass
class Order:
    """What the scans read."""

    customer: str
    cents: int
    is_paid: bool = False


async def done(result: Any) -> Any:
    """Return the result of a call that may be asynchronous."""
    return await result if inspect.isawaitable(result) else result


def finish(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never waits."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking client has awaited something")


@asynccontextmanager
async def inside(block: Any) -> AsyncGenerator[Any]:
    """Enter a context manager that may be asynchronous."""
    if hasattr(block, "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


def keys(count: int) -> list[str]:
    return [f"{number:07}" for number in range(count)]


class Client:
    """Each operation is a method that takes a size."""

    is_async = True

    def __init__(self, where: str) -> None:
        self.where = where
        self.serial = itertools.count()

    def open(self) -> Any:
        """Return a context manager for a connection."""
        raise NotImplementedError

    async def start(self, opened: Any) -> None:
        """Prepare for the operations."""
        raise NotImplementedError

    async def repeat(self, name: str, size: int, callers: int, seconds: float) -> int:
        """Let each caller run an operation at least once, and return how often they have."""
        operation: Callable[[int], Awaitable[None]] = getattr(self, name)
        end = time.perf_counter() + seconds

        async def caller() -> int:
            count = 0
            while not count or time.perf_counter() < end:
                await operation(size)
                count += 1
            return count

        coroutines = [caller() for _ in range(callers)]
        if self.is_async:
            return sum(await asyncio.gather(*coroutines))
        with ThreadPoolExecutor(callers) as threads:
            return sum(threads.map(finish, coroutines))


class Store(Client):
    """What shared objects and etcd have in common."""

    def __init__(self, where: str) -> None:
        super().__init__(where)
        self._heard: Any = asyncio.Queue() if self.is_async else queue.SimpleQueue()
        self._watchers: dict[int, list[object]] = {}

    async def put(self, name: str, value: bytes) -> None:
        raise NotImplementedError

    async def changes(self, name: str) -> Any:
        """Return an iterator over the later results of `put`."""
        raise NotImplementedError

    async def update(self, size: int, name: str = "bulk") -> None:
        raise NotImplementedError

    async def fill(self, size: int) -> None:
        await self.update(size, f"d{size}")

    async def watch(self, size: int) -> None:
        """Write a key, and wait until this many watchers have seen it."""
        name = f"watched-{type(self).__name__}-{size}"
        if size not in self._watchers:
            self._watchers[size] = [self._listen(await self.changes(name)) for _ in range(size)]
        await self.put(name, b"%d" % next(self.serial))
        for _ in range(size):
            await done(self._heard.get())

    def _listen(self, changes: Any) -> object:
        async def in_task() -> None:
            async for change in changes:
                self._heard.put_nowait(change)

        def in_thread() -> None:
            for change in changes:
                self._heard.put(change)

        if self.is_async:
            return asyncio.create_task(in_task())
        thread = threading.Thread(target=in_thread, daemon=True)
        thread.start()
        return thread


class Objects(Store):
    """Shared objects, through `objects.connect`."""

    def open(self) -> Any:
        from paxos import objects

        return objects.connect(self.where)

    async def start(self, opened: Any) -> None:
        self.cluster = opened
        self.dict = opened.dict[str, bytes]
        self.jobs = opened.queue[bytes]("jobs")
        self.values = self.dict("values")
        await done(self.values.set("first", VALUE))

    async def _transact(self, work: Callable[[Any], Coroutine[Any, Any, None]]) -> None:
        await done(self.cluster.transact(work if self.is_async else lambda tx: finish(work(tx))))

    async def put(self, name: str, value: bytes) -> None:
        await done(self.dict(name).set("key", value))

    async def changes(self, name: str) -> Any:
        return self.dict(name).watch()

    async def set(self, size: int) -> None:
        await done(self.values.set(str(size), b"v" * size))

    async def get(self, size: int) -> None:
        assert len(await done(self.values.get(str(size)))) == size

    async def get_many(self, size: int) -> None:
        assert len(await done(self.dict(f"d{LARGE}").get_many(keys(size)))) == size

    async def update(self, size: int, name: str = "bulk") -> None:
        if hasattr(self.values, "update"):
            await done(self.dict(name).update(dict.fromkeys(keys(size), VALUE)))
            return
        for batch in itertools.batched(keys(size), 1000, strict=False):  # for `--before`

            async def write(tx: Any, batch: tuple[str, ...] = batch) -> None:
                rows = tx.dict[str, bytes](name)
                for key in batch:
                    await done(rows.set(key, VALUE))

            await self._transact(write)

    async def copy(self, size: int) -> None:
        assert len(await done(self.dict(f"d{size}").copy())) == size

    async def prefix(self, size: int) -> None:
        assert len(await done(self.dict(f"d{size}").copy(prefix="000005"))) == 10

    async def mirror(self, size: int) -> None:
        assert len(await done(self.dict(f"d{size}").mirror())) == size

    async def transaction(self, size: int) -> None:
        async def change(tx: Any) -> None:
            rows = tx.dict[str, bytes]("bulk")
            for key, value in (await done(rows.get_many(keys(size)))).items():
                await done(rows.set(key, value[::-1]))

        await self._transact(change)

    async def counter(self, _: int) -> None:
        await done(self.cluster.counter("count").add())

    async def lock(self, _: int) -> None:
        async with inside(self.cluster.lock("lock")):
            pass

    async def queue(self, size: int) -> None:
        """Put this many jobs, receive them, and acknowledge them."""

        async def put_all(tx: Any) -> None:
            for _ in range(size):
                await done(tx.queue[bytes]("jobs").put(VALUE))

        if size == 1:
            await done(self.jobs.put(VALUE))
        else:
            await self._transact(put_all)
        missing = size
        while missing:
            jobs = await done(self.jobs.receive_many(missing))
            missing -= len(jobs)
            for job in jobs:
                await done(job.ack(wait=job is jobs[-1]))

    async def connect(self, _: int) -> None:
        async with inside(self.open()) as other:
            await done(other.dict[str, bytes]("values").get("first"))


class Blocking(Objects):
    """Shared objects, through `blocking.connect`."""

    is_async = False

    def open(self) -> Any:
        from paxos import blocking

        return blocking.connect(self.where)


class Joined(Objects):
    """Shared objects in the process of the node with this ID."""

    def open(self) -> Any:
        from paxos import objects

        return objects.join("joined/cluster.toml", self.where)

    async def lead(self, _: int) -> None:
        await self.cluster.client.transfer_leadership(self.where)


class OwnClass(Client):
    """A class of `breadth_classes.py`, through `LogClient`."""

    def open(self) -> Any:
        from paxos.runtime import LogClient, read_cluster_file

        return LogClient(read_cluster_file(f"{self.where}/cluster.toml"))

    async def start(self, opened: Any) -> None:
        import breadth_classes

        self.client = opened
        self.cls = getattr(breadth_classes, self.where)

    async def set(self, size: int) -> None:
        await self.client.call(self.cls.put.call(str(size), b"v" * size))

    async def insert(self, size: int) -> None:
        await self.client.call(self.cls.put.call(f"new/{next(self.serial)}", b"v" * size))

    async def get(self, size: int) -> None:
        assert len(await self.client.ask(self.cls.get.call(str(size)))) == size

    async def add_orders(self, size: int) -> None:
        for batch in itertools.batched(keys(size), 1000, strict=False):
            await self.client.call(self.cls.add_orders.call(list(batch)))

    async def owed(self, _: int) -> None:
        assert await self.client.ask(self.cls.owed.call())

    async def pay_largest(self, _: int) -> None:
        await self.client.call(self.cls.pay_largest.call())


class Etcd(Store):
    """The same work through aetcd, on the node with this port."""

    def open(self) -> Any:
        import aetcd

        options = {
            "grpc.max_receive_message_length": 1 << 30,
            "grpc.use_local_subchannel_pool": 1,  # or `connect` would reuse a connection
            "grpc.enable_http_proxy": 0,
        }
        return aetcd.Client("127.0.0.1", int(self.where), options=options)

    async def start(self, opened: Any) -> None:
        self.client = opened
        self.step = opened.transactions
        self._decode = Decoder(Order).decode
        self.lease = await opened.lease(3600)

    async def _commit(self, steps: list[Any], checks: Sequence[Any] = (), atomic: int = 0) -> Any:
        """`atomic` is a number of steps that must fit in one transaction."""
        results: list[Any] = []
        for batch in itertools.batched(steps, max(atomic, ETCD_STEPS), strict=False):
            has_succeeded, found = await self.client.transaction(list(checks), list(batch), [])
            assert has_succeeded
            results += found
        return results

    async def _range(self, prefix: str) -> dict[bytes, bytes]:
        return {each.key: each.value for each in await self.client.get_prefix(prefix.encode())}

    async def put(self, name: str, value: bytes) -> None:
        await self.client.put(name.encode(), value)

    async def changes(self, name: str) -> Any:
        return await self.client.watch(name.encode())

    async def set(self, size: int) -> None:
        await self.put(f"values/{size}", b"v" * size)

    async def insert(self, size: int) -> None:
        await self.put(f"new/{next(self.serial)}", b"v" * size)

    async def get(self, size: int) -> None:
        assert len((await self.client.get(b"values/%d" % size)).value) == size

    async def get_many(self, size: int) -> None:
        steps = [self.step.get(f"d{LARGE}/{key}".encode()) for key in keys(size)]
        assert len(await self._commit(steps)) == size

    async def update(self, size: int, name: str = "bulk") -> None:
        await self._commit([self.step.put(f"{name}/{key}".encode(), VALUE) for key in keys(size)])

    async def copy(self, size: int) -> None:
        assert len(await self._range(f"d{size}/")) == size

    async def prefix(self, size: int) -> None:
        assert len(await self._range(f"d{size}/000005")) == 10

    async def mirror(self, size: int) -> None:
        await self.copy(size)
        watch = await self.client.watch_prefix(b"d%d/" % size)
        await watch.cancel()

    async def transaction(self, size: int) -> None:
        names = [f"bulk/{key}".encode() for key in keys(size)]
        found = await self._commit([self.step.get(name) for name in names], atomic=size)
        old = {name: rows[0][0] for name, rows in zip(names, found, strict=True)}
        checks = [self.step.value(name) == value for name, value in old.items()]
        steps = [self.step.put(name, value[::-1]) for name, value in old.items()]
        await self._commit(steps, checks, atomic=size)

    async def counter(self, _: int) -> None:
        await self.client.put(b"count", b"", prev_kv=True)  # the key's version counts

    async def lock(self, _: int) -> None:
        async with self.client.lock(b"lock", ttl=10):
            pass

    async def queue(self, size: int) -> None:
        """A job is a key, which is put, found by its prefix, claimed under a lease, and deleted."""
        step = self.step
        puts = [step.put(b"jobs/%020d" % next(self.serial), VALUE) for _ in range(size)]
        await self._commit(puts, atomic=size)
        jobs = await self._range("jobs/")
        claims = [b"taken/" + job for job in jobs]
        are_free = [step.create(claim) == 0 for claim in claims]
        puts = [step.put(claim, b"", lease=self.lease.id) for claim in claims]
        await self._commit(puts, are_free, atomic=size)
        await self._commit([step.delete(key) for key in [*jobs, *claims]], atomic=size)

    async def add_orders(self, size: int) -> None:
        orders = {f"orders/{name}": Order(name, int(name)) for name in keys(size)}
        await self._commit([self.step.put(key.encode(), encode(it)) for key, it in orders.items()])

    async def _orders(self) -> dict[bytes, Order]:
        """Etcd runs no code of ours, so a scan reads all values."""
        return {key: self._decode(data) for key, data in (await self._range("orders/")).items()}

    async def owed(self, _: int) -> None:
        assert sum(order.cents for order in (await self._orders()).values() if not order.is_paid)

    async def pay_largest(self, _: int) -> None:
        orders = await self._orders()
        unpaid = (key for key, order in orders.items() if not order.is_paid)
        key = max(unpaid, key=lambda key: orders[key].cents)
        is_unchanged = self.step.value(key) == encode(orders[key])
        orders[key].is_paid = True
        await self._commit([self.step.put(key, encode(orders[key]))], [is_unchanged])

    async def connect(self, _: int) -> None:
        async with self.open() as other:
            await other.get(b"first")


class Plugins(Client):
    """Celery and `limits`, on the URL of a cluster or of Redis."""

    is_async = False

    def open(self) -> Any:
        from celery import Celery

        import paxos.contrib.limits  # noqa: F401 - it registers paxos://

        app = Celery(broker=self.where, backend=self.where)
        app.conf.task_acks_late = True

        @app.task(name="echo", shared=False)
        def echo(value: int) -> int:
            return value

        return app

    async def start(self, opened: Any) -> None:
        from limits import parse, storage, strategies

        self.app = opened
        self.limit = parse("1000000/minute")
        counts = storage.storage_from_string(self.where)
        self.limiters = {name: cls(counts) for name, cls in strategies.STRATEGIES.items()}

    def _hit(self, strategy: str, users: int) -> None:
        user = f"{next(self.serial) % users} of {users}"
        assert self.limiters[strategy].hit(self.limit, strategy, user)

    async def fixed_window(self, users: int) -> None:
        self._hit("fixed-window", users)

    async def sliding_window(self, users: int) -> None:
        self._hit("sliding-window-counter", users)

    async def moving_window(self, users: int) -> None:
        self._hit("moving-window", users)

    async def send_task(self, _: int) -> None:
        self.app.send_task("echo", [1], queue="nobody", ignore_result=True)

    async def run_tasks(self, size: int) -> None:
        results = [self.app.send_task("echo", [1]) for _ in range(size)]
        assert sum(result.get() for result in results) == size


async def serve(client: Client) -> None:
    async with inside(client.open()) as opened:
        try:
            await client.start(opened)
            read = sys.stdin.readline
            while line := await asyncio.to_thread(read) if client.is_async else read():
                count = await client.repeat(*json.loads(line))
                os.write(sys.stdout.fileno(), b"%d\n" % count)
        except Exception:  # noqa: BLE001 - it is printed
            traceback.print_exc()
        os._exit(1)  # the watchers would delay the exit


def main(interface: str, where: str) -> None:
    if interface == "worker":
        Plugins(where).open().worker_main(["--quiet", "worker", "--concurrency=2"])
        return
    classes = (Objects, Blocking, Joined, OwnClass, Etcd, Plugins)
    client = {cls.__name__: cls for cls in classes}[interface](where)
    run = asyncio.run if client.is_async else finish
    run(serve(client))


if __name__ == "__main__":
    main(*sys.argv[1:])
