"""A storage for the `limits` package, and so for Flask-Limiter and slowapi.

Importing this module registers the schemes `paxos://` and `async+paxos://`:

    import paxos.contrib.limits
    Limiter(get_remote_address, app=app, storage_uri="paxos://10.0.0.1:7000/shop")
"""

import asyncio
import os
import threading
import time
from math import floor
from typing import Any, Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

from paxos import PaxosError, blocking, objects
from paxos.runtime import Cluster, find_cluster

try:
    from limits import storage
    from limits.aio import storage as async_storage
    from limits.storage.base import TimestampedSlidingWindow
except ModuleNotFoundError as error:
    error.add_note("This module needs the limits package: pip install 'plain-paxos[limits]'")
    raise

__all__ = ["AsyncPaxosStorage", "PaxosStorage"]

_Hits: TypeAlias = list[tuple[int, int]]
"""The time in microseconds and the cost of each hit in a moving window, oldest first."""

_MICROSECONDS: Final = 1_000_000

_MAX_HITS: Final = 200
"""How many hits a moving window stores separately. This bounds the size of each write."""

_TIMEOUT: Final = 2.0
"""The default timeout in seconds. It outlasts a failover, and requests wait for it in an outage."""

_ERRORS: Final = PaxosError, TimeoutError


class _SlidingWindow(NamedTuple):
    """The two fixed windows from which a sliding window is estimated."""

    previous_key: str
    current_key: str
    expiry: int
    seconds_left: float
    """The time until the current window ends."""

    def room(self, limit: int, previous: int) -> int:
        """Return the limit of the current window, given the count of the previous one."""
        return limit - floor(previous * self.seconds_left / self.expiry)

    def describe(self, counts: dict[str, int]) -> tuple[int, float, int, float]:
        """Return the count and the remaining seconds of each window, as `limits` expects them."""
        previous = counts.get(self.previous_key, 0)
        current = counts.get(self.current_key, 0)
        previous_ttl = self.seconds_left if previous else 0.0
        current_ttl = self.seconds_left + self.expiry
        return previous, previous_ttl, current, current_ttl


def _sliding_window(key: str, expiry: int) -> _SlidingWindow:
    now = time.time()
    previous, current = TimestampedSlidingWindow.sliding_window_keys(key, expiry, now)
    return _SlidingWindow(previous, current, expiry, expiry - now % expiry)


def _recent(hits: _Hits, expiry: int) -> _Hits:
    start = (time.time() - expiry) * _MICROSECONDS
    return [(at, cost) for at, cost in hits if at > start]


def _moving_window(hits: _Hits, expiry: int) -> tuple[float, int]:
    """Return the time of the oldest hit in the window, and the total cost."""
    hits = _recent(hits, expiry)
    oldest = hits[0][0] / _MICROSECONDS if hits else time.time()
    return oldest, sum(cost for _, cost in hits)


def _with_hit(hits: _Hits, limit: int, expiry: int, amount: int) -> _Hits | None:
    """Return the window with one more hit, or None if that would exceed the limit."""
    hits = _recent(hits, expiry)
    if sum(cost for _, cost in hits) + amount > limit:
        return None
    hits.append((int(time.time() * _MICROSECONDS), amount))
    hits.sort()  # the clocks of workers may differ
    if len(hits) > _MAX_HITS:
        _merge_densest(hits)
    return hits


def _merge_densest(hits: _Hits) -> None:
    """Merge a hit into the next one, where they are densest. It then counts slightly longer."""
    times = [at for at, _ in hits]

    def gap_without(index: int) -> int:
        return times[index + 1] - times[index - 1]

    index = min(range(1, len(hits) - 1), key=gap_without)
    _, earlier_cost = hits.pop(index)
    later_time, later_cost = hits[index]
    hits[index] = later_time, earlier_cost + later_cost


class PaxosStorage(
    storage.Storage,
    storage.MovingWindowSupport,
    storage.SlidingWindowCounterSupport,
    TimestampedSlidingWindow,
):
    """The storage for the blocking strategies. Threads can share it, and it survives a fork."""

    STORAGE_SCHEME = ["paxos"]  # noqa: RUF012 - as the base class declares it

    def __init__(
        self,
        uri: str | None = None,
        wrap_exceptions: bool = False,
        *,
        key_prefix: str = "limits",
        timeout: float = _TIMEOUT,
        cluster: blocking.ObjectCluster | None = None,
        **options: Any,
    ) -> None:
        """Refer to a cluster. It need not be running yet.

        Args:
            uri: The URL of the cluster. The default is as for `paxos.blocking.connect`.
            wrap_exceptions: Raise `limits.errors.StorageError` instead of this library's errors.
            key_prefix: The start of the names of the two dicts that hold the limits.
            timeout: How many seconds each call to the cluster may take.
            cluster: An open cluster to use instead of `uri`. `close` leaves it open.
            options: More arguments for `paxos.blocking.connect`.
        """
        super().__init__(uri, wrap_exceptions)
        self._timeout = timeout
        self._owns_cluster = cluster is None
        self._cluster = cluster or blocking.connect(uri, timeout=timeout, **options)
        self._counts = self._cluster.dict[str, int](f"{key_prefix}:counts")
        self._hits = self._cluster.dict[str, _Hits](f"{key_prefix}:hits")
        self._window_locks = WeakValueDictionary[tuple[int, str], threading.Lock]()
        """A lock for each moving window in use, so that our own transactions do not conflict.

        Each process has its own, because a forked child may inherit one that is held.
        """

    def close(self) -> None:
        """Close the connection."""
        if self._owns_cluster:
            self._cluster.close()

    @property
    def base_exceptions(self) -> tuple[type[Exception], ...]:
        """The errors that `wrap_exceptions` wraps."""
        return _ERRORS

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Add to a fixed window, and return its count."""
        return self._counts.increment(key, amount, ttl=expiry)

    def get(self, key: str) -> int:
        """Return the count of a fixed window."""
        return self._counts.get(key, 0)

    def get_expiry(self, key: str) -> float:
        """Return when a fixed window ends, as a Unix time."""
        seconds_left = self._counts.ttl(key) or 0.0
        return time.time() + seconds_left

    def check(self) -> bool:
        """Return whether a quorum responds."""
        try:
            self._counts.size()
        except _ERRORS:
            return False
        return True

    def reset(self) -> int:
        """Clear all limits, and return how many keys they had."""
        count = self._counts.size() + self._hits.size()
        self._counts.delete()
        self._hits.delete()
        return count

    def clear(self, key: str) -> None:
        """Clear a fixed or moving window."""
        self._counts.pop(key)
        self._hits.pop(key)

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Add a hit to a moving window, unless that would exceed the limit."""

        def add(tx: blocking.Transaction) -> bool:
            windows = tx.dict[str, _Hits](self._hits.name)
            earlier = windows.get(key) or []
            hits = _with_hit(earlier, limit, expiry, amount)
            if hits is None:
                return False
            windows.set(key, hits, ttl=expiry)
            return True

        # Threads take turns, so that their transactions on this key do not conflict.
        lock = self._window_locks.setdefault((os.getpid(), key), threading.Lock())
        if not lock.acquire(timeout=self._timeout):
            raise TimeoutError(f"earlier hits of {key!r} are still waiting for the cluster")
        try:
            return self._cluster.transact(add)
        finally:
            lock.release()

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        """Return the time of the oldest hit in a moving window, and the total cost."""
        return _moving_window(self._hits.get(key) or [], expiry)

    def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Add a hit to a sliding window, unless that would exceed the limit."""
        window = _sliding_window(key, expiry)
        previous = self._counts.get(window.previous_key, 0)
        room = window.room(limit, previous)
        count = self._counts.increment(window.current_key, amount, ttl=2 * expiry, limit=room)
        return count is not None

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Return the count and the remaining seconds of the previous and the current window."""
        window = _sliding_window(key, expiry)
        return window.describe(self._counts.get_many([window.previous_key, window.current_key]))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Clear a sliding window."""
        window = _sliding_window(key, expiry)
        self._counts.pop(window.previous_key)
        self._counts.pop(window.current_key)


class _Tables(NamedTuple):
    """An open cluster, and the dicts that hold the limits."""

    cluster: objects.ObjectCluster
    counts: objects.Dict[str, int]
    hits: objects.Dict[str, _Hits]


class AsyncPaxosStorage(
    async_storage.Storage,
    async_storage.MovingWindowSupport,
    async_storage.SlidingWindowCounterSupport,
    TimestampedSlidingWindow,
):
    """The storage for the strategies of `limits.aio`. It shares its limits with `PaxosStorage`.

    It connects on first use, and stays connected until `close` or the end of the event loop.
    """

    STORAGE_SCHEME = ["async+paxos"]  # noqa: RUF012 - as the base class declares it

    def __init__(
        self,
        uri: str | None = None,
        wrap_exceptions: bool = False,
        *,
        key_prefix: str = "limits",
        timeout: float = _TIMEOUT,
        cluster: objects.ObjectCluster | None = None,
        **options: Any,
    ) -> None:
        """Refer to a cluster. The arguments are those of `PaxosStorage`."""
        super().__init__(uri, wrap_exceptions)
        self._key_prefix = key_prefix
        self._timeout = timeout
        self._options = options
        self._settings: Cluster | None = None
        self._given_tables: _Tables | None = None
        """The dicts in the caller's open cluster. Without one, each event loop connects itself."""

        if cluster is not None:
            self._given_tables = self._tables_in(cluster)
        elif uri is not None:
            self._settings = find_cluster(uri.removeprefix("async+"))
        else:
            self._settings = find_cluster()
        self._connections: dict[asyncio.AbstractEventLoop, _Connection] = {}
        self._window_locks = WeakValueDictionary[tuple[int, str], asyncio.Lock]()

    def _tables_in(self, cluster: objects.ObjectCluster) -> _Tables:
        counts = cluster.dict[str, int](f"{self._key_prefix}:counts")
        hits = cluster.dict[str, _Hits](f"{self._key_prefix}:hits")
        return _Tables(cluster, counts, hits)

    async def _tables(self) -> _Tables:
        """Return the dicts, and connect if this event loop has not done so yet."""
        if self._given_tables is not None:
            return self._given_tables
        loop = asyncio.get_running_loop()
        if loop not in self._connections:
            opened: asyncio.Future[_Tables] = loop.create_future()
            task = loop.create_task(self._stay_connected(opened))
            task.add_done_callback(lambda _: self._connections.pop(loop))
            task.add_done_callback(lambda _: opened.cancel())
            self._connections[loop] = _Connection(task, opened)
        return await asyncio.shield(self._connections[loop].opened)

    async def _stay_connected(self, opened: asyncio.Future[_Tables]) -> None:
        try:
            async with objects.connect(
                self._settings, timeout=self._timeout, **self._options
            ) as cluster:
                opened.set_result(self._tables_in(cluster))
                await asyncio.Event().wait()  # until this task is cancelled
        except Exception as error:
            if opened.done():
                raise
            opened.set_exception(error)

    async def close(self) -> None:
        """Close the connection of this event loop. The next call opens a new one."""
        connection = self._connections.get(asyncio.get_running_loop())
        if connection is not None:
            connection.task.cancel()
            await asyncio.wait([connection.task])

    @property
    def base_exceptions(self) -> tuple[type[Exception], ...]:
        """The errors that `wrap_exceptions` wraps."""
        return _ERRORS

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Add to a fixed window, and return its count."""
        tables = await self._tables()
        return await tables.counts.increment(key, amount, ttl=expiry)

    async def get(self, key: str) -> int:
        """Return the count of a fixed window."""
        tables = await self._tables()
        return await tables.counts.get(key, 0)

    async def get_expiry(self, key: str) -> float:
        """Return when a fixed window ends, as a Unix time."""
        tables = await self._tables()
        seconds_left = await tables.counts.ttl(key) or 0.0
        return time.time() + seconds_left

    async def check(self) -> bool:
        """Return whether a quorum responds."""
        try:
            tables = await self._tables()
            await tables.counts.size()
        except _ERRORS:
            return False
        return True

    async def reset(self) -> int:
        """Clear all limits, and return how many keys they had."""
        tables = await self._tables()
        count = await tables.counts.size() + await tables.hits.size()
        await tables.counts.delete()
        await tables.hits.delete()
        return count

    async def clear(self, key: str) -> None:
        """Clear a fixed or moving window."""
        tables = await self._tables()
        await tables.counts.pop(key)
        await tables.hits.pop(key)

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Add a hit to a moving window, unless that would exceed the limit."""
        tables = await self._tables()

        async def add(tx: objects.Transaction) -> bool:
            windows = tx.dict[str, _Hits](tables.hits.name)
            earlier = await windows.get(key) or []
            hits = _with_hit(earlier, limit, expiry, amount)
            if hits is None:
                return False
            await windows.set(key, hits, ttl=expiry)
            return True

        # Tasks that share a connection take turns, so that their transactions do not conflict.
        lock = self._window_locks.setdefault((id(tables.cluster), key), asyncio.Lock())
        async with asyncio.timeout(self._timeout):
            await lock.acquire()
        try:
            return await tables.cluster.transact(add)
        finally:
            lock.release()

    async def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        """Return the time of the oldest hit in a moving window, and the total cost."""
        tables = await self._tables()
        return _moving_window(await tables.hits.get(key) or [], expiry)

    async def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Add a hit to a sliding window, unless that would exceed the limit."""
        counts = (await self._tables()).counts
        window = _sliding_window(key, expiry)
        previous = await counts.get(window.previous_key, 0)
        room = window.room(limit, previous)
        count = await counts.increment(window.current_key, amount, ttl=2 * expiry, limit=room)
        return count is not None

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Return the count and the remaining seconds of the previous and the current window."""
        counts = (await self._tables()).counts
        window = _sliding_window(key, expiry)
        return window.describe(await counts.get_many([window.previous_key, window.current_key]))

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Clear a sliding window."""
        counts = (await self._tables()).counts
        window = _sliding_window(key, expiry)
        await counts.pop(window.previous_key)
        await counts.pop(window.current_key)


class _Connection(NamedTuple):
    """The task that keeps a cluster open in one event loop."""

    task: asyncio.Task[None]
    opened: asyncio.Future[_Tables]
