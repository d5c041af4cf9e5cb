"""Dicts, sets, counters and queues for code without asyncio."""

# Methods have only a summary line here. `Blocking` adds the rest from `paxos.objects`.
# Subclasses narrow the type of `_inner`, which is set only once.
# pyright: reportIncompatibleVariableOverride=false
# A wrapper may use the private members of what it wraps.
# pyright: reportPrivateUsage=false

from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping
from datetime import timedelta
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    NoReturn,
    Protocol,
    Unpack,
    cast,
    get_args,
    overload,
)

from paxos.blocking._base import Blocking, BlockingMaker
from paxos.blocking._handles import ReceivedJob, wait_for_job, wait_for_jobs
from paxos.blocking._mirrors import ForkCheck
from paxos.blocking._portal import ThreadBlock
from paxos.blocking._watches import Watch
from paxos.errors import MisuseError
from paxos.objects._client import cluster as async_cluster
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.contexts import timed
from paxos.objects._containers import base as async_base
from paxos.objects._containers import counters, dicts, sets
from paxos.objects._containers.changed import Changed
from paxos.objects._containers.protocols import NoOperators
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._machine.structs import QueueStats
from paxos.objects._mirror.mapping import Mirror
from paxos.objects._queues.job_list import JobInfo, JobState
from paxos.objects._queues.queues import Queue as AsyncQueue
from paxos.objects._queues.queues import QueueOptions
from paxos.objects._values.decoding import DecodeError, OnError, report
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.serializers import Timeout


class HasName(Protocol):
    """An asynchronous object that a cluster provides by name."""

    name: str


class Named[N: HasName](Blocking[N]):
    """The base class of everything that a cluster provides by name."""

    def __init__(self, cluster: Blocking[ObjectClient], name: str) -> None:
        """Refer to the object with this name."""
        self._portal = cluster._portal
        self._cluster = cluster._inner
        self._name = name
        self._options: Mapping[str, object] = {}

    if not TYPE_CHECKING:  # to a type checker, `_inner` stays a plain attribute

        @cached_property
        def _inner(self) -> N:
            """Create the asynchronous object on first use: `__init__` cannot see type arguments."""
            async_class = self.asynchronous
            type_arguments = get_args(getattr(self, "__orig_class__", None))
            if type_arguments:
                async_class = async_class[type_arguments]
            return async_class(self._cluster, self._name, **self._options)

    def __bool__(self) -> bool:
        return bool(self._inner)  # it raises

    @property
    def name(self) -> str:
        """The name of the object."""
        return self._inner.name


class SharedObject(NoOperators, Named[async_base.SharedObject]):
    """The base class of dicts, sets, counters and queues."""

    asynchronous = async_base.SharedObject

    @property
    def kind(self) -> str:
        """The declared type, such as `dict[str, int]`. All clients must declare the same one."""
        return self._inner.kind

    def delete(self, *, holding: Holding = None) -> bool:
        """Delete the object and all its contents."""
        return self._wait(self._inner.delete(holding=holding))

    def size(self, *, stale: bool = False) -> int:
        """Return the number of items."""
        return self._wait(self._inner.size(stale=stale))

    def _watch(
        self, prefix: str | bytes | None, timeout: Timeout, on_error: OnError = None
    ) -> Generator[Any]:
        """Yield the changes. Each batch takes one round trip to the event loop's thread."""

        def readable(batch: Iterable[Any]) -> Iterator[Any]:
            for change in batch:
                if isinstance(change, DecodeError):
                    report(change, on_error)
                else:
                    yield change

        batches = timed(self._inner._batches(prefix, timeout), timeout, self._inner._cluster)
        return Watch(self._portal, batches, readable)

    def _copy[D](self, copy: Callable[..., Coroutine[Any, Any, D]], on_error: OnError) -> D:
        """Run `copy`. `on_error` runs in the calling thread, so it can use the cluster."""
        if on_error is None:
            return self._wait(copy())
        errors: list[DecodeError] = []
        contents = self._wait(copy(on_error=errors.append))
        for error in errors:
            report(error, on_error)
        return contents


class Counter(SharedObject):
    """A replicated 64-bit integer that starts at 0. Get one with `cluster.counter("hits")`."""

    asynchronous = counters.Counter
    _inner: counters.Counter

    def add(
        self,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
    ) -> int:
        """Atomically add to the counter, and return its new value."""
        return self._wait(self._inner.add(amount, ttl=ttl, holding=holding))

    def set_ttl(self, ttl: float | timedelta | None, *, holding: Holding = None) -> bool:
        """Replace the TTL of the counter, and return whether the counter exists."""
        return self._wait(self._inner.set_ttl(ttl, holding=holding))

    def ttl(self) -> float | None:
        """Return the seconds until the counter expires, or None if it has no TTL."""
        return self._wait(self._inner.ttl())

    def get(self, *, stale: bool = False) -> int:
        """Return the current value."""
        return self._wait(self._inner.get(stale=stale))

    def watch(self, *, timeout: Timeout = None) -> Generator[int]:
        """Yield the current value, if the counter exists, and then every new value, in order."""
        return self._watch(None, timeout)


class DictMaker(BlockingMaker[async_cluster.DictMaker]):
    """The type of `cluster.dict`."""

    asynchronous = async_cluster.DictMaker
    __iter__ = None  # or `in` would call `__getitem__` forever

    def __getitem__[K, V](self, types: tuple[type[K], type[V]]) -> Callable[[str], Dict[K, V]]:
        """Return a function that takes a name and returns the dict."""
        make_inner = self._inner[types]

        def make(name: str) -> Dict[K, V]:
            return Dict[K, V].around(make_inner(name), self._portal)

        return make


class Dict[K, V](SharedObject):
    """A replicated dict. Get one with `cluster.dict[str, int]("stock")`."""

    asynchronous = dicts.Dict
    _inner: dicts.Dict[K, V]

    @overload
    def get(self, key: K, default: None = None, *, stale: bool = False) -> V | None: ...

    @overload
    def get[D](self, key: K, default: D, *, stale: bool = False) -> V | D: ...

    def get[D](self, key: K, default: D | None = None, *, stale: bool = False) -> V | D | None:
        """Return the value of a key."""
        return self._wait(self._inner.get(key, default, stale=stale))

    def get_many(self, keys: Iterable[K], *, stale: bool = False) -> dict[K, V]:
        """Return those of these keys that exist, with their values, in the order of `keys`."""
        if isinstance(keys, Iterator):
            keys = list(keys)  # a generator must run in the calling thread
        return self._wait(self._inner.get_many(keys, stale=stale))

    def set(
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
        ephemeral: bool = False,
        keep_ttl: bool = False,
    ) -> None:
        """Set a key to a value."""
        has_options = ttl is not None or holding is not None or ephemeral or keep_ttl
        if not has_options and self._inner._set_at_once(key, value):  # pyright: ignore[reportPrivateUsage] - its wrapper
            return
        self._wait(
            self._inner.set(
                key, value, ttl=ttl, holding=holding, ephemeral=ephemeral, keep_ttl=keep_ttl
            )
        )

    def update(
        self,
        entries: Mapping[K, V] | Iterable[tuple[K, V]],
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
    ) -> None:
        """Set many keys, as `set` does, but with up to 1,000 in each write."""
        pairs = dicts.pairs_of(entries)  # a generator must run in the calling thread
        self._wait(self._inner.update(pairs, ttl=ttl, holding=holding))

    def compare_and_set(
        self,
        key: K,
        old: V | None,
        new: V | None,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
        ephemeral: bool = False,
        keep_ttl: bool = False,
        keep_unknown: bool = True,
    ) -> bool:
        """Atomically change a key if its value equals `old`."""
        return self._wait(
            self._inner.compare_and_set(
                key,
                old,
                new,
                ttl=ttl,
                holding=holding,
                ephemeral=ephemeral,
                keep_ttl=keep_ttl,
                keep_unknown=keep_unknown,
            )
        )

    @overload
    def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: None = None,
        holding: Holding = None,
    ) -> int: ...

    @overload
    def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: int,
        holding: Holding = None,
    ) -> int | None: ...

    def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: int | None = None,
        holding: Holding = None,
    ) -> int | None:
        """Atomically add to the value of a key, and return its new value."""
        return self._wait(self._inner.increment(key, amount, ttl=ttl, limit=limit, holding=holding))

    def set_ttl(self, key: K, ttl: float | timedelta | None, *, holding: Holding = None) -> bool:
        """Replace the TTL of a key without changing its value, and return whether it exists."""
        return self._wait(self._inner.set_ttl(key, ttl, holding=holding))

    def ttl(self, key: K) -> float | None:
        """Return the seconds until a key expires, or None if it is permanent or missing."""
        return self._wait(self._inner.ttl(key))

    @overload
    def pop(self, key: K, default: None = None, *, holding: Holding = None) -> V | None: ...

    @overload
    def pop[D](self, key: K, default: D, *, holding: Holding = None) -> V | D: ...

    def pop[D](self, key: K, default: D | None = None, *, holding: Holding = None) -> V | D | None:
        """Remove a key, and return its value."""
        return self._wait(self._inner.pop(key, default, holding=holding))

    def copy(
        self, *, prefix: str | bytes | None = None, stale: bool = False, on_error: OnError = None
    ) -> dict[K, V]:
        """Return the contents at one point in time, as a Python dict in insertion order."""
        return self._copy(partial(self._inner.copy, prefix=prefix, stale=stale), on_error)

    def __iter__(self) -> Iterator[K]:
        keys = self._wait(self._inner._keys())
        yield from self._while_open(keys)

    def __contains__(self, key: K) -> bool:
        return self._wait(self._inner._has_key(key))

    if not TYPE_CHECKING:

        def keys(self) -> NoReturn:
            """Raise `TypeError`, so that `dict` and `**` name the method to call."""
            raise TypeError(f"{self!r} is not a Python dict: call its method `copy`")

    def watch(
        self,
        *,
        prefix: str | bytes | None = None,
        timeout: Timeout = None,
        on_error: OnError = None,
    ) -> Generator[Changed[K, V]]:
        """Yield every current entry, and then every change, in order."""
        return self._watch(prefix, timeout, on_error)

    def mirror(self, *, prefix: str | bytes | None = None, wait: Timeout = None) -> Mirror[K, V]:
        """Return a read-only, local copy that is complete, and stays current."""
        follower = self._wait(self._inner._start_follower(prefix, wait))
        return self._inner._mirror_of(follower, ForkCheck(self._portal, follower))

    def wait_for_change(
        self, seen: Mapping[K, V | None], *, timeout: Timeout = None
    ) -> dict[K, V | None]:
        """Wait until some keys differ from what you have seen, and return their new values."""
        return self._wait(self._inner.wait_for_change(seen, timeout=timeout))


class SetMaker(BlockingMaker[async_cluster.SetMaker]):
    """The type of `cluster.set`."""

    asynchronous = async_cluster.SetMaker
    __iter__ = None  # or `in` would call `__getitem__` forever

    def __getitem__[V](self, item: type[V]) -> Callable[[str], Set[V]]:
        """Return a function that takes a name and returns the set."""
        make_inner = self._inner[item]

        def make(name: str) -> Set[V]:
            return Set[V].around(make_inner(name), self._portal)

        return make


class Set[V](SharedObject):
    """A replicated set. Get one with `cluster.set[str]("seen")`."""

    asynchronous = sets.Set
    _inner: sets.Set[V]

    def add(
        self,
        item: V,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
        keep_ttl: bool = False,
    ) -> bool:
        """Add an item."""
        return self._wait(self._inner.add(item, ttl=ttl, holding=holding, keep_ttl=keep_ttl))

    def set_ttl(self, item: V, ttl: float | timedelta | None, *, holding: Holding = None) -> bool:
        """Replace the TTL of an item, and return whether it is in the set."""
        return self._wait(self._inner.set_ttl(item, ttl, holding=holding))

    def ttl(self, item: V) -> float | None:
        """Return the seconds until an item expires, or None if it is permanent or missing."""
        return self._wait(self._inner.ttl(item))

    def discard(self, item: V, *, holding: Holding = None) -> bool:
        """Remove an item, if it is present."""
        return self._wait(self._inner.discard(item, holding=holding))

    def contains(self, item: V, *, stale: bool = False) -> bool:
        """Return whether an item is in the set."""
        return self._wait(self._inner.contains(item, stale=stale))

    def copy(
        self, *, prefix: str | bytes | None = None, stale: bool = False, on_error: OnError = None
    ) -> set[V]:
        """Return the contents at one point in time, as a Python set."""
        return self._copy(partial(self._inner.copy, prefix=prefix, stale=stale), on_error)

    def __iter__(self) -> Iterator[V]:
        yield from self._while_open(self.copy())

    def __contains__(self, item: V) -> bool:
        return self.contains(item)

    def watch(
        self,
        *,
        prefix: str | bytes | None = None,
        timeout: Timeout = None,
        on_error: OnError = None,
    ) -> Generator[Changed[V, bool]]:
        """Yield every current item, and then every change, in order."""
        return self._watch(prefix, timeout, on_error)


class QueueMaker(BlockingMaker[async_cluster.QueueMaker]):
    """The type of `cluster.queue`."""

    asynchronous = async_cluster.QueueMaker
    __iter__ = None  # or `in` would call `__getitem__` forever

    def __getitem__[V](self, item: type[V]) -> async_cluster.QueueFactory[Queue[V]]:
        """Return a function that takes a name and options, and returns the queue."""
        make_inner = self._inner[item]

        def make(name: str, **options: Unpack[QueueOptions]) -> Queue[V]:
            return Queue[V].around(make_inner(name, **options), self._portal)

        return make


class Queue[V](SharedObject):
    """A replicated first-in, first-out queue. Get one with `cluster.queue[str]("jobs")`."""

    asynchronous = AsyncQueue
    _inner: AsyncQueue[V]

    def __init__(
        self, cluster: Blocking[ObjectClient], name: str, **options: Unpack[QueueOptions]
    ) -> None:
        """Refer to the queue with this name. The options apply only to this handle."""
        super().__init__(cluster, name)
        self._options = options

    def put(
        self, item: V, *, delay: float | timedelta | None = None, holding: Holding = None
    ) -> None:
        """Append an item."""
        if delay is None and holding is None and self._inner._put_at_once(item):  # pyright: ignore[reportPrivateUsage] - its wrapper
            return
        self._wait(self._inner.put(item, delay=delay, holding=holding))

    def pop(self, *, holding: Holding = None) -> V | None:
        """Remove and return the first item, or return None if the queue is empty."""
        return self._wait(self._inner.pop(holding=holding))

    def take(self, *, timeout: Timeout = None) -> ThreadBlock[V]:
        """Return a context manager that waits for the first item and holds it for the block."""
        return ThreadBlock(self._portal, self._inner.take(timeout=timeout), is_job=True)

    def take_with_attempt(self, *, timeout: Timeout = None) -> ThreadBlock[tuple[V, int]]:
        """Hold an item for a block that gets `(item, attempt)`. The first attempt is 1."""
        inner = self._inner.take_with_attempt(timeout=timeout)
        return ThreadBlock(self._portal, inner, is_job=True)

    def receive(self, *, timeout: Timeout = None) -> ReceivedJob[V]:
        """Wait for the first item, and return it as a job that you acknowledge later."""
        return wait_for_job(self._portal, partial(self._inner.receive, timeout=timeout))

    def receive_many(self, limit: int, *, timeout: Timeout = None) -> list[ReceivedJob[V]]:
        """Wait for the first item, and return up to `limit` jobs at once."""
        request = partial(self._inner.receive_many, limit, timeout=timeout)
        return wait_for_jobs(self._portal, request)

    def stats(self, *, stale: bool = False) -> QueueStats:
        """Return how many items are ready, delayed and in progress."""
        return self._wait(self._inner.stats(stale=stale))

    def copy(self, *, stale: bool = False, on_error: OnError = None) -> list[V]:
        """Return a snapshot of the ready items, in order. Delayed and taken items are omitted."""
        return self._copy(partial(self._inner.copy, stale=stale), on_error)

    def jobs(self, state: JobState | None = None, *, on_error: OnError = None) -> list[JobInfo[V]]:
        """Return the items with their states: those in progress, the ready and the delayed ones."""
        return self._copy(partial(self._inner.jobs, state), on_error)

    def cancel(self, job: JobInfo[V] | str, *, holding: Holding = None) -> bool:
        """Remove a ready or delayed job."""
        return self._wait(self._inner.cancel(job, holding=holding))

    def requeue_dead_letters(self, *, limit: int | None = None) -> int:
        """Move the items of the dead-letter queue to the end of this one, and return how many."""
        return self._wait(self._inner.requeue_dead_letters(limit=limit))

    def delete_if_empty(self) -> bool:
        """Delete the queue atomically, unless it has a ready, delayed or taken item."""
        return self._wait(self._inner.delete_if_empty())


def unwrap_queues[V](queues: Iterable[Queue[V]]) -> list[AsyncQueue[V]]:
    """Return the asynchronous queues for `receive`. Raises `MisuseError` for anything else."""
    usage = '`receive` takes a list of queues, as in [cluster.queue[str]("jobs")]'
    given = cast("object", queues)
    if not isinstance(given, Iterable) or isinstance(given, SharedObject):
        raise MisuseError(f"{usage}, not {queues!r:.100}")
    unwrapped: list[AsyncQueue[V]] = []
    for queue in queues:
        if not isinstance(cast("object", queue), Queue):
            raise MisuseError(f"{usage}, but it contains {queue!r:.100}")
        unwrapped.append(queue._inner)
    return unwrapped
