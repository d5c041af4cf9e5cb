"""Replicated dicts, sets, counters, queues and locks for code without asyncio.

This is the API of `paxos.objects` without `await`, and it raises the same errors:

    with paxos.blocking.connect("cluster.toml") as cluster:
        stock = cluster.dict[str, int]("stock")
        stock.set("bolt", 3)

Any number of threads or greenlets can share a cluster. An event loop on a background thread runs
their calls. After a fork, the child must open the cluster again.
"""

# Methods have only a summary line here. `Blocking` adds the rest from `paxos.objects`.
# mypy: disable-error-code="no-any-return"

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Generator, Iterator
from datetime import timedelta
from functools import cached_property
from inspect import iscoroutine, iscoroutinefunction
from pathlib import Path
from typing import Any, Generic, TypeVar, overload

from paxos._compat import compatible
from paxos.blocking.base import Blocking, BlockingMaker, Connected
from paxos.blocking.loop_thread import ClosedError
from paxos.blocking.portal import Portal, ThreadBlock
from paxos.objects import base as async_base
from paxos.objects import client, containers, locks
from paxos.objects import cluster as async_cluster
from paxos.objects.attempts import Attempt
from paxos.objects.combined import Nothing
from paxos.objects.containers import Changed
from paxos.objects.errors import (
    AddressTakenError,
    ClusterMismatchError,
    CommandError,
    FaultError,
    LockLostError,
    MachineError,
    MisuseError,
    OlderNodeError,
    OverloadedError,
    PaxosError,
    RefusedError,
    RequestError,
    SessionExpiredError,
    StorageError,
    SyncHungError,
    UnavailableError,
    UnknownCommandError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.objects.lock_handle import HeldLock
from paxos.objects.locks import OnLost, Timeout
from paxos.objects.records import Claim, Contender, LockInfo, ObjectInfo, QueueStats
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.log_client import DEFAULT_TIMEOUT
from paxos.state_machine.application import Call, TypedStateMachine

__all__ = [
    "AddressTakenError",
    "Calling",
    "Changed",
    "Claim",
    "ClosedError",
    "ClusterMismatchError",
    "CommandError",
    "Contender",
    "Counter",
    "Dict",
    "DictMaker",
    "Election",
    "FaultError",
    "HeldLock",
    "LockInfo",
    "LockLostError",
    "MachineError",
    "MisuseError",
    "ObjectCluster",
    "ObjectInfo",
    "OlderNodeError",
    "OverloadedError",
    "PaxosError",
    "Queue",
    "QueueMaker",
    "QueueStats",
    "ReadWriteLock",
    "RefusedError",
    "RequestError",
    "SessionExpiredError",
    "Set",
    "SetMaker",
    "Shared",
    "StorageError",
    "SyncHungError",
    "ThreadBlock",
    "Transaction",
    "UnavailableError",
    "UnknownCommandError",
    "UnknownOutcomeError",
    "UnreachableError",
    "connect",
    "join",
]

R = TypeVar("R")
K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")


class _Locking(Blocking):
    def _hold(
        self, make: Callable[..., Any], on_lost: OnLost, *args: object, **options: object
    ) -> ThreadBlock[HeldLock]:
        if iscoroutinefunction(on_lost):
            raise MisuseError("`on_lost` runs in a thread here: define it without `async`")

        def start() -> None:
            threading.Thread(target=on_lost, daemon=False).start()

        return self._block(make(*args, on_lost=start if callable(on_lost) else on_lost, **options))


class Transaction(Blocking):
    """Provides `dict`, `set`, `queue` and `counter`, as `paxos.objects.Transaction` does."""

    def __init__(self, attempt: Attempt, thread: Portal) -> None:
        self._inner, self._thread = async_cluster.Transaction(attempt), thread
        self.dict = DictMaker.around(self._inner.dict, thread)
        self.set = SetMaker.around(self._inner.set, thread)
        self.queue = QueueMaker.around(self._inner.queue, thread)

    def counter(self, name: str) -> Counter:
        """Return the counter with this name."""
        return Counter.around(self._inner.counter(name), self._thread)


@compatible
class Calling(_Locking):
    """The base class of `ObjectCluster`, with the calls of your own state machine."""

    _async_class = client.Calling

    def call(self, call: Call[R], *, timeout: float | None = None) -> R:
        """Run a command of your own state machine, and return its result."""
        return self._wait(self._inner.call(call, timeout=timeout))

    def ask(self, call: Call[R], *, stale: bool = False, timeout: float | None = None) -> R:
        """Run a query of your own state machine, and return its result."""
        return self._wait(self._inner.ask(call, stale=stale, timeout=timeout))

    def watch(
        self, call: Call[R], *, timeout: float | timedelta | None = None
    ) -> Generator[R, None, None]:
        """Yield the result of a query on your state machine, and then each new result."""
        return self._iterate(self._inner.watch(call, timeout=timeout))


@compatible
class ObjectCluster(Calling, Connected):
    """An open cluster, as `join` and `connect` return it.

    It gives access to objects by name, and to your own state machine. Use it in a `with` block, or
    call `close` when you are done.
    """

    _async_class = async_cluster.ObjectCluster

    @cached_property
    def dict(self) -> DictMaker:
        """Provides dicts, as in `cluster.dict[str, int]("stock")`."""
        return DictMaker.around(self._inner.dict, self._thread)

    @cached_property
    def set(self) -> SetMaker:
        """Provides sets, as in `cluster.set[str]("seen")`."""
        return SetMaker.around(self._inner.set, self._thread)

    @cached_property
    def queue(self) -> QueueMaker:
        """Provides queues, as in `cluster.queue[str]("jobs")`."""
        return QueueMaker.around(self._inner.queue, self._thread)

    def counter(self, name: str) -> Counter:
        """Return the counter with this name."""
        return Counter.around(self._inner.counter(name), self._thread)

    def transact(
        self,
        function: Callable[[Transaction], R],
        *,
        timeout: float | timedelta | None = None,
        holding: HeldLock | None = None,
    ) -> R:
        """Run a function as a serializable transaction, and return its result."""
        attempt = self._wait(Attempt.first(self._inner, function, timeout, holding))
        while True:
            try:
                result = function(Transaction(attempt, self._thread))
            except Exception as error:
                if self._wait(attempt.end(error)):
                    raise
            else:
                if iscoroutine(result):
                    result.close()
                    raise MisuseError("a blocking `transact` cannot run an async function")
                if self._wait(attempt.end()):
                    return result
            attempt = attempt.next()

    def lock(
        self, name: str, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that acquires a lock and holds it for the block."""
        return self._hold(self._inner.lock, on_lost, name, note=note, timeout=timeout)

    def semaphore(
        self,
        name: str,
        *,
        limit: int,
        note: str | None = None,
        timeout: Timeout = None,
        on_lost: OnLost = None,
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that holds one of `limit` permits for the block."""
        make = self._inner.semaphore
        return self._hold(make, on_lost, name, limit=limit, note=note, timeout=timeout)

    def rwlock(self, name: str) -> ReadWriteLock:
        """Return the read-write lock with this name."""
        return ReadWriteLock.around(self._inner.rwlock(name), self._thread)

    def election(self, name: str) -> Election:
        """Return the election with this name. Its leader holds the lock of the same name."""
        return Election.around(self._inner.election(name), self._thread)

    def list_objects(self) -> list[ObjectInfo]:
        """Return the name, type and size of each dict, set, counter and queue, sorted by name."""
        return self._wait(self._inner.list_objects())

    def list_locks(self) -> list[LockInfo]:
        """Return all locks that are held, sorted by name, with their holders and waiters."""
        return self._wait(self._inner.list_locks())

    def contenders(self, lock: str) -> list[Claim]:
        """Return the holders of a lock, followed by the waiters in order."""
        return self._wait(self._inner.contenders(lock))

    def force_release(self, claim: Claim) -> bool:
        """Take a lock away from its holder, or send a waiter to the back of the queue."""
        return self._wait(self._inner.force_release(claim))


class Shared(Blocking):
    """The base class of dicts, sets, counters and queues."""

    _async_class = async_base.Shared

    def __init__(self, cluster: Calling, name: str) -> None:
        """Refer to the object with this name. Its first write creates it."""
        self._defer_init(cluster, name)

    @property
    def name(self) -> str:
        """The name of the object."""
        return self._inner.name

    @property
    def kind(self) -> str:
        """The declared type, such as `dict[str, int]`. All clients must declare the same one."""
        return self._inner.kind

    def delete(self, *, holding: HeldLock | None = None) -> bool:
        """Delete the object and all its contents."""
        return self._wait(self._inner.delete(holding=holding))

    def size(self, *, stale: bool = False) -> int:
        """Return the number of items."""
        return self._wait(self._inner.size(stale=stale))


class Counter(Shared):
    """A replicated 64-bit integer that starts at 0. Get one with `cluster.counter("hits")`."""

    _async_class = containers.Counter

    def add(
        self,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        holding: HeldLock | None = None,
    ) -> int:
        """Atomically add to the counter, and return its new value."""
        return self._wait(self._inner.add(amount, ttl=ttl, holding=holding))

    def ttl(self) -> float | None:
        """Return the seconds until the counter expires, or None if it has no TTL."""
        return self._wait(self._inner.ttl())

    def get(self, *, stale: bool = False) -> int:
        """Return the current value."""
        return self._wait(self._inner.get(stale=stale))

    def watch(self, *, timeout: float | timedelta | None = None) -> Generator[int, None, None]:
        """Yield the current value, if the counter exists, and then every new value, in order."""
        return self._iterate(self._inner.watch(timeout=timeout))


class ReadWriteLock(_Locking):
    """A lock for many readers or one writer. Get one with `cluster.rwlock("config")`."""

    _async_class = locks.ReadWriteLock

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._inner.name

    def read(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that holds the lock for the block, along with other readers."""
        return self._hold(self._inner.read, on_lost, note=note, timeout=timeout)

    def write(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that holds the lock exclusively for the block."""
        return self._hold(self._inner.write, on_lost, note=note, timeout=timeout)


@compatible
class Election(_Locking):
    """A leader election. Get one with `cluster.election("scheduler")`."""

    _async_class = locks.Election

    def __init__(self, cluster: Calling, name: str) -> None:
        """Refer to the election with this name."""
        self._defer_init(cluster, name)

    @property
    def name(self) -> str:
        """The name of the election."""
        return self._inner.name

    def lead(
        self, note: str | None = None, *, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that waits for the leadership and holds it for the block."""
        return self._hold(self._inner.lead, on_lost, note, timeout=timeout)

    def leader(self) -> str | None:
        """Return the note of the current leader, or None if there is no leader."""
        return self._wait(self._inner.leader())

    def watch(
        self, *, timeout: float | timedelta | None = None
    ) -> Generator[str | None, None, None]:
        """Yield the current leader's note, and then the new note whenever the leader changes."""
        return self._iterate(self._inner.watch(timeout=timeout))


class DictMaker(BlockingMaker):
    """The type of `cluster.dict`."""

    _async_class = async_cluster.DictMaker

    def __getitem__(self, types: tuple[type[K], type[V]]) -> Callable[[str], Dict[K, V]]:
        """Return a function that takes a name and returns the dict."""
        return self._wrap_maker(Dict, self._inner[types])


@compatible
class Dict(Shared, Generic[K, V]):
    """A replicated dict. Get one with `cluster.dict[str, int]("stock")`."""

    _async_class = containers.Dict

    @overload
    def get(self, key: K, default: None = None, *, stale: bool = False) -> V | None: ...

    @overload
    def get(self, key: K, default: D, *, stale: bool = False) -> V | D: ...

    def get(self, key: K, default: D | None = None, *, stale: bool = False) -> V | D | None:
        """Return the value of a key."""
        return self._wait(self._inner.get(key, default, stale=stale))

    def set(
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        holding: HeldLock | None = None,
        ephemeral: bool = False,
    ) -> None:
        """Set a key to a value."""
        self._wait(self._inner.set(key, value, ttl=ttl, holding=holding, ephemeral=ephemeral))

    def compare_and_set(
        self,
        key: K,
        old: V | None,
        new: V | None,
        *,
        ttl: float | timedelta | None = None,
        holding: HeldLock | None = None,
        ephemeral: bool = False,
    ) -> bool:
        """Atomically change a key if its value equals `old`."""
        return self._wait(
            self._inner.compare_and_set(
                key, old, new, ttl=ttl, holding=holding, ephemeral=ephemeral
            )
        )

    def ttl(self, key: K) -> float | None:
        """Return the seconds until a key expires, or None if it is permanent or missing."""
        return self._wait(self._inner.ttl(key))

    @overload
    def pop(self, key: K, default: None = None, *, holding: HeldLock | None = None) -> V | None: ...

    @overload
    def pop(self, key: K, default: D, *, holding: HeldLock | None = None) -> V | D: ...

    def pop(
        self, key: K, default: D | None = None, *, holding: HeldLock | None = None
    ) -> V | D | None:
        """Remove a key, and return its value."""
        return self._wait(self._inner.pop(key, default, holding=holding))

    def copy(self, *, prefix: str | bytes | None = None, stale: bool = False) -> dict[K, V]:
        """Return the contents at one point in time, as a Python dict in insertion order."""
        return self._wait(self._inner.copy(prefix=prefix, stale=stale))

    def __iter__(self) -> Iterator[K]:
        return self._iterate(self._inner.__aiter__())

    def watch(
        self, *, prefix: str | bytes | None = None, timeout: float | timedelta | None = None
    ) -> Generator[Changed[K, V], None, None]:
        """Yield every current entry, and then every change, in order."""
        return self._iterate(self._inner.watch(prefix=prefix, timeout=timeout))


class SetMaker(BlockingMaker):
    """The type of `cluster.set`."""

    _async_class = async_cluster.SetMaker

    def __getitem__(self, item: type[V]) -> Callable[[str], Set[V]]:
        """Return a function that takes a name and returns the set."""
        return self._wrap_maker(Set, self._inner[item])


@compatible
class Set(Shared, Generic[V]):
    """A replicated set. Get one with `cluster.set[str]("seen")`."""

    _async_class = containers.Set

    def add(
        self, item: V, *, ttl: float | timedelta | None = None, holding: HeldLock | None = None
    ) -> bool:
        """Add an item."""
        return self._wait(self._inner.add(item, ttl=ttl, holding=holding))

    def ttl(self, item: V) -> float | None:
        """Return the seconds until an item expires, or None if it is permanent or missing."""
        return self._wait(self._inner.ttl(item))

    def discard(self, item: V, *, holding: HeldLock | None = None) -> bool:
        """Remove an item, if it is present."""
        return self._wait(self._inner.discard(item, holding=holding))

    def contains(self, item: V, *, stale: bool = False) -> bool:
        """Return whether an item is in the set."""
        return self._wait(self._inner.contains(item, stale=stale))

    def copy(self, *, prefix: str | bytes | None = None, stale: bool = False) -> set[V]:
        """Return the contents at one point in time, as a Python set."""
        return self._wait(self._inner.copy(prefix=prefix, stale=stale))

    def __iter__(self) -> Iterator[V]:
        return self._iterate(self._inner.__aiter__())

    def watch(
        self, *, prefix: str | bytes | None = None, timeout: float | timedelta | None = None
    ) -> Generator[Changed[V, bool], None, None]:
        """Yield every current item, and then every change, in order."""
        return self._iterate(self._inner.watch(prefix=prefix, timeout=timeout))


class QueueMaker(BlockingMaker):
    """The type of `cluster.queue`."""

    _async_class = async_cluster.QueueMaker

    def __getitem__(self, item: type[V]) -> async_cluster.QueueFactory[Queue[V]]:
        """Return a function that takes a name and options, and returns the queue."""
        return self._wrap_maker(Queue, self._inner[item])


@compatible
class Queue(Shared, Generic[V]):
    """A replicated first-in, first-out queue. Get one with `cluster.queue[str]("jobs")`."""

    _async_class = containers.Queue

    def __init__(
        self,
        cluster: Calling,
        name: str,
        *,
        max_attempts: int | None = None,
        retry_delay: float | timedelta | None = None,
        dead_letters: str | None = None,
    ) -> None:
        """Refer to the queue with this name. The options apply to what this handle takes."""
        self._defer_init(
            cluster,
            name,
            max_attempts=max_attempts,
            retry_delay=retry_delay,
            dead_letters=dead_letters,
        )

    def put(
        self, item: V, *, delay: float | timedelta = 0, holding: HeldLock | None = None
    ) -> None:
        """Append an item."""
        self._wait(self._inner.put(item, delay=delay, holding=holding))

    def pop(self, *, holding: HeldLock | None = None) -> V | None:
        """Remove and return the first item, or return None if the queue is empty."""
        return self._wait(self._inner.pop(holding=holding))

    def take(self, *, timeout: float | timedelta | None = None) -> ThreadBlock[V]:
        """Return a context manager that waits for the first item and holds it for the block."""
        return self._block(self._inner.take(timeout=timeout))

    def take_with_attempt(
        self, *, timeout: float | timedelta | None = None
    ) -> ThreadBlock[tuple[V, int]]:
        """Like `take`, but the block gets the item and the number of this attempt, from 1."""
        return self._block(self._inner.take_with_attempt(timeout=timeout))

    def stats(self, *, stale: bool = False) -> QueueStats:
        """Return how many items are ready, delayed and in progress. `size` is the first."""
        return self._wait(self._inner.stats(stale=stale))

    def copy(self, *, stale: bool = False) -> list[V]:
        """Return the ready items at one point in time, in order, without delayed or taken ones."""
        return self._wait(self._inner.copy(stale=stale))


@compatible
def connect(
    cluster: Cluster | Path | str | None = None,
    *,
    timeout: float = DEFAULT_TIMEOUT,
    session_ttl: float | timedelta = locks.LEASE_DURATION,
    rng: random.Random | None = None,
) -> ObjectCluster:
    """Connect to a cluster as a client, without running a node.

    The arguments and errors are those of `paxos.objects.connect`. No signal handler is installed.

    Returns:
        The open cluster. Use it in a `with` block, or call its `close` method when you are done.
    """
    return ObjectCluster.opened(
        async_cluster.connect(cluster, timeout=timeout, session_ttl=session_ttl, rng=rng)
    )


@compatible
def join(
    cluster: Cluster | Path | str,
    node: str,
    *,
    machine: type[TypedStateMachine] = Nothing,
    data_dir: Path | str | None = None,
    timeout: float | None = None,
    session_ttl: float | timedelta = locks.LEASE_DURATION,
) -> ObjectCluster:
    """Run a node on a background thread, and use the objects of its cluster.

    The arguments and errors are those of `paxos.objects.join`. No signal handler is installed. On
    the first start, this blocks until all initial members are running.

    Returns:
        The open cluster. Use it in a `with` block, or call its `close` method to stop the node.
    """
    return ObjectCluster.opened(
        async_cluster.join(
            cluster,
            node,
            machine=machine,
            data_dir=data_dir,
            timeout=timeout,
            session_ttl=session_ttl,
        )
    )
