"""A storage for the `limits` package, and so for Flask-Limiter and slowapi.

Importing this module registers the schemes `paxos://` and `async+paxos://`:

    import paxos.contrib.limits
    url = "paxos://10.0.0.1:7000/shop?secret_file=shop.secret"
    Limiter(get_remote_address, app=app, storage_uri=url)
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import accumulate
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec import UNSET, UnsetType

from paxos import MisuseError, PaxosError, blocking, objects
from paxos.contrib.limits._batches import GRACE, Batcher, timeout_error
from paxos.objects._integrations import Hits, admit, hit_moving, hit_sliding, hits_after
from paxos.runtime import Cluster, find_cluster

try:
    from limits import storage
    from limits.aio import storage as async_storage
    from limits.storage.base import TimestampedSlidingWindow
except ModuleNotFoundError as error:
    error.add_note("This module needs the limits package: pip install 'plain-paxos[limits]'")
    raise

__all__ = ["AsyncPaxosStorage", "PaxosStorage"]


_Timeout: TypeAlias = float | timedelta | UnsetType | None

_MICROSECONDS: Final = 1_000_000

_MAX_FULL: Final = 10_000
"""How many windows a storage remembers as full."""

_MAX_REFUND: Final = 1 << 32
"""The largest negative cost in a sliding window, so that a batch cannot overflow its count."""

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

    @property
    def overlap(self) -> float:
        """The share of the previous window that still counts."""
        return self.seconds_left / self.expiry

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


def _moving_window(hits: Hits, expiry: int) -> tuple[float, int]:
    """Return the time of the oldest hit in the window, and the total cost."""
    now = time.time()
    hits = hits_after(hits, int((now - expiry) * _MICROSECONDS))
    oldest = hits[0][0] / _MICROSECONDS if hits else now
    return oldest, sum(cost for _, cost in hits)


def _check_cost(cost: float) -> int:
    """Return a cost as an `int`. An invalid one must not fail the other hits of its batch."""
    with suppress(TypeError, ValueError, OverflowError):
        if int(cost) == cost:
            return int(cost)
    raise MisuseError(f"the cost of a hit must be a whole number, not {cost!r:.100}")


class _Limits:
    """The operations of both storages. They run on the cluster's event loop."""

    def __init__(self, cluster: objects.ObjectCluster, key_prefix: str, timeout: _Timeout) -> None:
        if isinstance(timeout, timedelta):
            timeout = timeout.total_seconds()
        self._timeout = cluster.timeout if timeout is None or timeout is UNSET else timeout
        self._cluster = cluster
        self._counts = cluster.dict[str, int](f"{key_prefix}:counts")
        self._hits = cluster.dict[str, Hits](f"{key_prefix}:hits")
        self._batchers: dict[object, Batcher] = {}
        self._full: dict[str, None] = {}
        """The windows that refused their latest hit. A flood on them must not fill the log."""

    async def _with_deadline[T](self, call: Awaitable[T], *, writes: bool = False) -> T:
        """Apply one deadline to all the waits and round trips of a call."""
        try:
            async with asyncio.timeout(self._timeout + GRACE):
                return await call
        except TimeoutError:
            raise timeout_error(self._timeout, writes=writes) from None

    async def _hit(
        self, cost: int, decide: Callable[..., Awaitable[Sequence[int]]], *window: object
    ) -> int:
        """Return the result of one hit, which `decide(*window, costs)` computes in a batch."""
        cost = _check_cost(cost)
        name = asyncio.get_running_loop(), decide, window  # a forked child has another loop
        batcher = self._batchers.get(name)
        if batcher is None or batcher.has_ended:
            batcher = Batcher(partial(decide, *window), self._counts.size, self._timeout)
            self._batchers[name] = batcher
        try:
            return await batcher.hit(cost)
        finally:
            if not batcher.waiting and self._batchers.get(name) is batcher:
                del self._batchers[name]

    def _note_if_full(self, key: str, verdicts: list[bool]) -> None:
        self._full.pop(key, None)
        if not verdicts[-1]:
            self._full[key] = None
        if len(self._full) > _MAX_FULL:
            del self._full[next(iter(self._full))]

    async def ping(self) -> None:
        await self._with_deadline(self._counts.size())

    async def reset(self) -> int:
        async def delete() -> int:
            count = await self._counts.size() + await self._hits.size()
            await self._counts.delete(holding=False)
            await self._hits.delete(holding=False)
            return count

        return await self._with_deadline(delete(), writes=True)

    async def clear(self, key: str) -> None:
        removals = [each.pop(key, holding=False) for each in (self._counts, self._hits)]
        await self._with_deadline(asyncio.gather(*removals), writes=True)

    # Fixed windows.

    async def hit_fixed(self, key: str, expiry: int, cost: int) -> int:
        cost = _check_cost(cost)
        if cost.bit_length() > 32:  # send it alone, because it might overflow a batch's total
            increment = self._counts.increment(key, cost, ttl=expiry, holding=False)
            return await self._with_deadline(increment, writes=True)
        return await self._hit(cost, self._decide_fixed, key, expiry)

    async def _decide_fixed(self, key: str, expiry: int, costs: list[int]) -> list[int]:
        after = await self._counts.increment(key, sum(costs), ttl=expiry, holding=False)
        before = after - sum(costs)
        return [before + added for added in accumulate(costs)]

    async def get_count(self, key: str) -> int:
        return await self._with_deadline(self._counts.get(key, 0))

    async def get_expiry(self, key: str) -> float:
        seconds_left = await self._with_deadline(self._counts.ttl(key))
        return time.time() + (seconds_left or 0.0)

    # Moving windows.

    async def hit_moving(self, key: str, limit: int, expiry: int, cost: int) -> bool:
        cost = max(0, _check_cost(cost))  # as with Redis, a hit earns no credit
        cost = min(cost, limit + 1)  # a huge one could not be encoded
        return bool(await self._hit(cost, self._decide_moving, key, limit, expiry))

    async def _decide_moving(
        self, key: str, limit: int, expiry: int, costs: list[int]
    ) -> list[bool]:
        if key in self._full:
            _, used = _moving_window(await self._hits.get(key, []), expiry)
            verdicts, _ = admit(costs, limit - used)
            if not any(verdicts):
                return verdicts
        now = int(time.time() * _MICROSECONDS)
        verdicts = await hit_moving(
            self._cluster, self._hits, key, now, limit=limit, costs=costs, ttl=expiry
        )
        self._note_if_full(key, verdicts)
        return verdicts

    async def get_moving(self, key: str, expiry: int) -> tuple[float, int]:
        hits = await self._with_deadline(self._hits.get(key))
        return _moving_window(hits or [], expiry)

    # Sliding windows.

    async def hit_sliding(self, key: str, limit: int, expiry: int, cost: int) -> bool:
        cost = _check_cost(cost)
        if cost < -_MAX_REFUND:
            raise MisuseError(f"the cost of a hit must be at least {-_MAX_REFUND}, not {cost}")
        if cost > limit:  # as with Redis, even after a refund
            return False
        return bool(await self._hit(cost, self._decide_sliding, key, limit, expiry))

    async def _decide_sliding(
        self, key: str, limit: int, expiry: int, costs: list[int]
    ) -> list[bool]:
        window = _sliding_window(key, expiry)
        keys = window.previous_key, window.current_key
        if key in self._full:
            previous, _, current, _ = window.describe(await self._counts.get_many(keys))
            verdicts, _ = admit(costs, limit - int(previous * window.overlap) - current)
            if not any(verdicts):
                return verdicts
        ttl = 2 * expiry
        verdicts = await hit_sliding(
            self._cluster, self._counts, keys, window.overlap, limit=limit, costs=costs, ttl=ttl
        )
        self._note_if_full(key, verdicts)
        return verdicts

    async def get_sliding(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        window = _sliding_window(key, expiry)
        keys = [window.previous_key, window.current_key]
        return window.describe(await self._with_deadline(self._counts.get_many(keys)))

    async def clear_sliding(self, key: str, expiry: int) -> None:
        window = _sliding_window(key, expiry)
        keys = [window.previous_key, window.current_key]
        removals = [self._counts.pop(each, holding=False) for each in keys]
        await self._with_deadline(asyncio.gather(*removals), writes=True)


def _open_client(
    cluster: Cluster | str | None, timeout: _Timeout, options: dict[str, Any]
) -> blocking.ObjectCluster:
    if timeout is None:
        return blocking.connect(cluster, **options)
    return blocking.connect(cluster, timeout=_TIMEOUT if timeout is UNSET else timeout, **options)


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
        timeout: _Timeout = UNSET,
        cluster: blocking.ObjectCluster | None = None,
        **options: Any,
    ) -> None:
        """Refer to a cluster. It need not be running yet.

        Args:
            uri: The URL of the cluster. The default is as for `paxos.blocking.connect`.
            wrap_exceptions: Raise `limits.errors.StorageError` instead of this library's errors.
            key_prefix: The start of the names of the two dicts that hold the limits.
            timeout: How many seconds each call of the storage may take. The default is 2, or the
                timeout of `cluster`. None means 10, or the timeout of `cluster`.
            cluster: An open cluster to use instead of `uri`. `close` leaves it open.
            options: More arguments for `paxos.blocking.connect`.
        """
        super().__init__(uri, wrap_exceptions)
        self._owns_cluster = cluster is None
        self._cluster = cluster or _open_client(uri, timeout, options)
        self._limits = _Limits(self._cluster.async_cluster, key_prefix, timeout)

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
        return self._cluster.run_on_loop(self._limits.hit_fixed(key, expiry, amount))

    def get(self, key: str) -> int:
        """Return the count of a fixed window."""
        return self._cluster.run_on_loop(self._limits.get_count(key))

    def get_expiry(self, key: str) -> float:
        """Return when a fixed window ends, as a Unix time."""
        return self._cluster.run_on_loop(self._limits.get_expiry(key))

    def check(self) -> bool:
        """Return whether a quorum responds."""
        try:
            self._cluster.run_on_loop(self._limits.ping())
        except _ERRORS:
            return False
        return True

    def reset(self) -> int:
        """Clear all limits, and return how many keys they had."""
        return self._cluster.run_on_loop(self._limits.reset())

    def clear(self, key: str) -> None:
        """Clear a fixed or moving window."""
        self._cluster.run_on_loop(self._limits.clear(key))

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Add a hit to a moving window, unless that would exceed the limit."""
        return self._cluster.run_on_loop(self._limits.hit_moving(key, limit, expiry, amount))

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        """Return the time of the oldest hit in a moving window, and the total cost."""
        return self._cluster.run_on_loop(self._limits.get_moving(key, expiry))

    def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Add a hit to a sliding window, unless that would exceed the limit."""
        return self._cluster.run_on_loop(self._limits.hit_sliding(key, limit, expiry, amount))

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Return the count and the remaining seconds of the previous and the current window."""
        return self._cluster.run_on_loop(self._limits.get_sliding(key, expiry))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Clear a sliding window."""
        self._cluster.run_on_loop(self._limits.clear_sliding(key, expiry))


class AsyncPaxosStorage(
    async_storage.Storage,
    async_storage.MovingWindowSupport,
    async_storage.SlidingWindowCounterSupport,
    TimestampedSlidingWindow,
):
    """The storage for the strategies of `limits.aio`. It shares its limits with `PaxosStorage`.

    It connects on first use. The connection has a thread of its own, so all event loops share it,
    and none has to close it.
    """

    STORAGE_SCHEME = ["async+paxos"]  # noqa: RUF012 - as the base class declares it

    def __init__(
        self,
        uri: str | None = None,
        wrap_exceptions: bool = False,
        *,
        key_prefix: str = "limits",
        timeout: _Timeout = UNSET,
        cluster: objects.ObjectCluster | None = None,
        **options: Any,
    ) -> None:
        """Refer to a cluster. The arguments are those of `PaxosStorage`."""
        super().__init__(uri, wrap_exceptions)
        self._key_prefix = key_prefix
        self._timeout: _Timeout = timeout
        self._options = options
        self._settings: Cluster | None = None
        self._given: _Limits | None = None
        """The limits in the caller's open cluster, if there is one."""

        if cluster is not None:
            self._given = _Limits(cluster, key_prefix, timeout)
        elif uri is not None:
            self._settings = find_cluster(uri.removeprefix("async+"))
        else:
            self._settings = find_cluster()
        self._connection: tuple[blocking.ObjectCluster, _Limits] | None = None
        self._running: set[object] = set()
        """The operations in progress, in all event loops."""

    async def _run[T](self, operation: Callable[[_Limits], Coroutine[Any, Any, T]]) -> T:
        if self._given is not None:
            return await operation(self._given)
        self._running.add(operation)
        try:
            cluster, limits = self._connection or self._connect()
            return await cluster.await_on_loop(operation(limits))
        finally:
            self._running.remove(operation)

    def _connect(self) -> tuple[blocking.ObjectCluster, _Limits]:
        """Start a client. This does not wait for the network."""
        cluster = _open_client(self._settings, self._timeout, self._options)
        connection = cluster, _Limits(cluster.async_cluster, self._key_prefix, self._timeout)
        self._connection = connection
        return connection

    async def close(self) -> None:
        """Close the connection. The next call opens a new one."""
        connection = self._connection
        self._connection = None
        if connection is not None and not self._running:  # otherwise, it closes itself later
            cluster, _ = connection
            await asyncio.to_thread(cluster.close)

    @property
    def base_exceptions(self) -> tuple[type[Exception], ...]:
        """The errors that `wrap_exceptions` wraps."""
        return _ERRORS

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Add to a fixed window, and return its count."""
        return await self._run(lambda limits: limits.hit_fixed(key, expiry, amount))

    async def get(self, key: str) -> int:
        """Return the count of a fixed window."""
        return await self._run(lambda limits: limits.get_count(key))

    async def get_expiry(self, key: str) -> float:
        """Return when a fixed window ends, as a Unix time."""
        return await self._run(lambda limits: limits.get_expiry(key))

    async def check(self) -> bool:
        """Return whether a quorum responds."""
        try:
            await self._run(lambda limits: limits.ping())
        except _ERRORS:
            return False
        return True

    async def reset(self) -> int:
        """Clear all limits, and return how many keys they had."""
        return await self._run(lambda limits: limits.reset())

    async def clear(self, key: str) -> None:
        """Clear a fixed or moving window."""
        await self._run(lambda limits: limits.clear(key))

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Add a hit to a moving window, unless that would exceed the limit."""
        return await self._run(lambda limits: limits.hit_moving(key, limit, expiry, amount))

    async def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        """Return the time of the oldest hit in a moving window, and the total cost."""
        return await self._run(lambda limits: limits.get_moving(key, expiry))

    async def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Add a hit to a sliding window, unless that would exceed the limit."""
        return await self._run(lambda limits: limits.hit_sliding(key, limit, expiry, amount))

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Return the count and the remaining seconds of the previous and the current window."""
        return await self._run(lambda limits: limits.get_sliding(key, expiry))

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Clear a sliding window."""
        await self._run(lambda limits: limits.clear_sliding(key, expiry))
