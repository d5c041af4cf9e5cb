"""Replicated objects for code without asyncio, from any thread.

    with paxos.blocking.connect("cluster.toml") as cluster:
        stock = cluster.dict[str, int]("stock")
        stock.set("bolt", 3)

The names are those of `paxos.objects`, without `await`. One thread with an event loop serves all
others.
"""

# mypy: disable-error-code="no-any-return"

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Iterator
from functools import cached_property
from pathlib import Path
from typing import Generic, TypeVar, overload

from paxos._compat import compatible
from paxos.blocking.base import Blocking, Connected, Making
from paxos.blocking.loop_thread import ClosedError
from paxos.blocking.portal import ThreadBlock
from paxos.objects import base as async_base
from paxos.objects import client, containers, locks
from paxos.objects import cluster as async_cluster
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
from paxos.objects.records import Claim
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.log_client import DEFAULT_TIMEOUT
from paxos.state_machine.application import Call, TypedStateMachine

__all__ = [
    "AddressTakenError",
    "Calling",
    "Changed",
    "ClosedError",
    "ClusterMismatchError",
    "CommandError",
    "Counter",
    "Dict",
    "DictMaker",
    "Election",
    "FaultError",
    "HeldLock",
    "LockLostError",
    "MachineError",
    "MisuseError",
    "ObjectCluster",
    "OlderNodeError",
    "OverloadedError",
    "PaxosError",
    "Queue",
    "QueueMaker",
    "RefusedError",
    "RequestError",
    "SessionExpiredError",
    "Set",
    "SetMaker",
    "Shared",
    "StorageError",
    "SyncHungError",
    "ThreadBlock",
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


@compatible
class Calling(Blocking):
    """A client of a log that has objects, perhaps with a node of the log beside it."""

    asynchronous = client.Calling

    def call(self, call: Call[R], *, timeout: float | None = None) -> R:
        """Have your own state machine carry out a command. See `LogClient.call`.

        By default, it may take 10 seconds. After a start, it first waits as objects do.
        """
        return self._wait(self._inner.call(call, timeout=timeout))

    def ask(self, call: Call[R], *, stale: bool = False, timeout: float | None = None) -> R:
        """Return your own state machine's answer to a query. See `LogClient.ask`.

        By default, it may take 10 seconds. After a start, it first waits as objects do, unless it
        is `stale`.
        """
        return self._wait(self._inner.ask(call, stale=stale, timeout=timeout))

    def watch(self, call: Call[R]) -> Generator[R, None, None]:
        """Yield your own state machine's answer to a query, and again whenever it has changed.

        An answer that ends soon may be skipped.
        """
        return self._each(self._inner.watch(call))


@compatible
class ObjectCluster(Calling, Connected):
    """The objects of a cluster, by name, and your own state machine beside them."""

    asynchronous = async_cluster.ObjectCluster

    @cached_property
    def dict(self) -> DictMaker:
        """See `DictMaker`."""
        return DictMaker.around(self._inner.dict, self._thread)

    @cached_property
    def set(self) -> SetMaker:
        """See `SetMaker`."""
        return SetMaker.around(self._inner.set, self._thread)

    @cached_property
    def queue(self) -> QueueMaker:
        """See `QueueMaker`."""
        return QueueMaker.around(self._inner.queue, self._thread)

    def counter(self, name: str) -> Counter:
        """Return the counter of this name."""
        return Counter.around(self._inner.counter(name), self._thread)

    def lock(
        self, name: str, *, note: str | None = None, timeout: float | None = None
    ) -> ThreadBlock[HeldLock]:
        """Wait for a lock, and hold it as long as the block lasts.

        A thread cannot be cancelled when it loses the lock: see `ThreadBlock`.

        Args:
            name: The name of the lock.
            note: A text that others see in `contenders`. By default, the name of this process's
                node, if it runs one.
            timeout: How many seconds to wait. By default, there is no limit.

        Raises:
            TimeoutError: A quorum confirmed that the lock was still busy after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a
                subclass of `TimeoutError`.
            LockLostError: The lock was lost.
        """
        return self._block(self._inner.lock(name, note=note, timeout=timeout))

    def election(self, name: str) -> Election:
        """Return the election of this name. It uses the lock of the same name."""
        return Election.around(self._inner.election(name), self._thread)

    def contenders(self, lock: str) -> list[Claim]:
        """Return who holds a lock, and then who waits for it. Empty if it is free."""
        return self._wait(self._inner.contenders(lock))

    def force_release(self, claim: Claim) -> bool:
        """Revoke a claim that `contenders` returned. Return whether it still existed.

        That program is told within some seconds. Until then, it believes that it holds the lock.
        """
        return self._wait(self._inner.force_release(claim))


class Shared(Blocking):
    """An object that all programs of a cluster share."""

    asynchronous = async_base.Shared

    def __init__(self, cluster: Calling, name: str) -> None:
        """Use the object of this name. It begins with its first write."""
        self._begin(cluster, name)

    @property
    def name(self) -> str:
        """Its name."""
        return self._inner.name

    @property
    def kind(self) -> str:
        """Its type, as all programs must declare it: `dict[str, int]`, say."""
        return self._inner.kind

    def delete(self, *, holding: HeldLock | None = None) -> bool:
        """Delete the object with all that it holds. Return whether it existed."""
        return self._wait(self._inner.delete(holding=holding))

    def size(self, *, stale: bool = False) -> int:
        """Return how many items it holds."""
        return self._wait(self._inner.size(stale=stale))


class Counter(Shared):
    """A number that begins with 0."""

    asynchronous = containers.Counter

    def add(self, amount: int = 1, *, holding: HeldLock | None = None) -> int:
        """Add to the number, and return the new one."""
        return self._wait(self._inner.add(amount, holding=holding))

    def get(self, *, stale: bool = False) -> int:
        """Return the number."""
        return self._wait(self._inner.get(stale=stale))

    def watch(self) -> Generator[int, None, None]:
        """Yield the number, if it was ever changed, and then each new one, in order."""
        return self._each(self._inner.watch())


@compatible
class Election(Blocking):
    """An election. Its leader holds a lock, and may leave a note for others: its address, say."""

    asynchronous = locks.Election

    def __init__(self, cluster: Calling, name: str) -> None:
        """Use the election of this name."""
        self._begin(cluster, name)

    @property
    def name(self) -> str:
        """Its name."""
        return self._inner.name

    def lead(
        self, note: str | None = None, *, timeout: float | None = None
    ) -> ThreadBlock[HeldLock]:
        """Wait until this program leads, and lead as long as the block lasts. See `Locks.hold`.

        A thread cannot be cancelled: see `ThreadBlock`.
        """
        return self._block(self._inner.lead(note, timeout=timeout))

    def leader(self) -> str | None:
        """Return the note of the leader, or None if nobody leads."""
        return self._wait(self._inner.leader())

    def watch(self) -> Generator[str | None, None, None]:
        """Yield the note of the leader, and again when another one leads, or nobody."""
        return self._each(self._inner.watch())


class DictMaker(Making):
    """See `Maker`."""

    asynchronous = async_cluster.DictMaker

    def __getitem__(self, types: tuple[type[K], type[V]]) -> Callable[[str], Dict[K, V]]:
        """Return a function that takes a name."""
        return self._making(Dict, self._inner[types])


@compatible
class Dict(Shared, Generic[K, V]):
    """A dict. One key changes at a time. For more, write a command of your own."""

    asynchronous = containers.Dict

    @overload
    def get(self, key: K, default: None = None, *, stale: bool = False) -> V | None: ...

    @overload
    def get(self, key: K, default: D, *, stale: bool = False) -> V | D: ...

    def get(self, key: K, default: D | None = None, *, stale: bool = False) -> V | D | None:
        """Return the value of a key, or the default."""
        return self._wait(self._inner.get(key, default, stale=stale))

    def set(
        self, key: K, value: V, *, holding: HeldLock | None = None, ephemeral: bool = False
    ) -> None:
        """Set a key to a value. If `ephemeral`, it is removed when this program ends.

        That takes some seconds if the program dies. If it was only cut off, it sets the key again.
        """
        self._wait(self._inner.set(key, value, holding=holding, ephemeral=ephemeral))

    def compare_and_set(
        self, key: K, old: V | None, new: V | None, *, holding: HeldLock | None = None
    ) -> bool:
        """Change a key if it still has the old value, and return whether it had.

        None stands for no value.
        """
        return self._wait(self._inner.compare_and_set(key, old, new, holding=holding))

    @overload
    def pop(self, key: K, default: None = None, *, holding: HeldLock | None = None) -> V | None: ...

    @overload
    def pop(self, key: K, default: D, *, holding: HeldLock | None = None) -> V | D: ...

    def pop(
        self, key: K, default: D | None = None, *, holding: HeldLock | None = None
    ) -> V | D | None:
        """Remove a key, and return its value, or the default."""
        return self._wait(self._inner.pop(key, default, holding=holding))

    def copy(self, *, stale: bool = False) -> dict[K, V]:
        """Return everything in it, as it was at one moment."""
        return self._wait(self._inner.copy(stale=stale))

    def __iter__(self) -> Iterator[K]:
        return self._each(self._inner.__aiter__())

    def watch(self) -> Generator[Changed[K, V], None, None]:
        """Yield what is in it, and then each change, in order."""
        return self._each(self._inner.watch())


class SetMaker(Making):
    """See `Maker`."""

    asynchronous = async_cluster.SetMaker

    def __getitem__(self, item: type[V]) -> Callable[[str], Set[V]]:
        """Return a function that takes a name."""
        return self._making(Set, self._inner[item])


@compatible
class Set(Shared, Generic[V]):
    """A set."""

    asynchronous = containers.Set

    def add(self, item: V, *, holding: HeldLock | None = None) -> bool:
        """Add an item, and return whether it is new."""
        return self._wait(self._inner.add(item, holding=holding))

    def discard(self, item: V, *, holding: HeldLock | None = None) -> bool:
        """Remove an item, and return whether it was there."""
        return self._wait(self._inner.discard(item, holding=holding))

    def contains(self, item: V, *, stale: bool = False) -> bool:
        """Return whether it has this item."""
        return self._wait(self._inner.contains(item, stale=stale))

    def copy(self, *, stale: bool = False) -> set[V]:
        """Return everything in it, as it was at one moment."""
        return self._wait(self._inner.copy(stale=stale))

    def __iter__(self) -> Iterator[V]:
        return self._each(self._inner.__aiter__())

    def watch(self) -> Generator[Changed[V, bool], None, None]:
        """Yield each item with True, and then each change, in order. A removed item has None."""
        return self._each(self._inner.watch())


class QueueMaker(Making):
    """See `Maker`."""

    asynchronous = async_cluster.QueueMaker

    def __getitem__(self, item: type[V]) -> Callable[[str], Queue[V]]:
        """Return a function that takes a name."""
        return self._making(Queue, self._inner[item])


@compatible
class Queue(Shared, Generic[V]):
    """A queue: first in, first out."""

    asynchronous = containers.Queue

    def put(self, item: V, *, holding: HeldLock | None = None) -> None:
        """Add an item at the end."""
        self._wait(self._inner.put(item, holding=holding))

    def pop(self, *, holding: HeldLock | None = None) -> V | None:
        """Remove the first item, and return it. None if there is none.

        Nobody else gets this item, even if this program dies before it is done with it.
        """
        return self._wait(self._inner.pop(holding=holding))

    def take(self, *, timeout: float | None = None) -> ThreadBlock[V]:
        """Wait for the first item, and work on it in a block.

        When the block ends well, the item is gone. If the block fails, or this program dies, the
        item returns, and somebody else gets it. Raises `TimeoutError` if the queue stays empty,
        `UnavailableError` if the cluster does not respond in time, and `LockLostError` if the item
        was lost meanwhile.

        A thread cannot be cancelled: see `ThreadBlock`.
        """
        return self._block(self._inner.take(timeout=timeout))

    def copy(self, *, stale: bool = False) -> list[V]:
        """Return all items that nobody has taken, as they were at one moment."""
        return self._wait(self._inner.copy(stale=stale))


@compatible
def connect(
    cluster: Cluster | Path | str,
    *,
    timeout: float = DEFAULT_TIMEOUT,
    rng: random.Random | None = None,
) -> ObjectCluster:
    """Use the objects of a cluster, without a node of your own.

    `cluster` is a cluster file, or what `read_cluster_file` returns. Each call of an object may
    take `timeout` seconds, and then raises the errors of `LogClient`. `rng` provides its random
    numbers.

    Use it in a `with` block, or call its `close` at the end.
    """
    return ObjectCluster.opened(async_cluster.connect(cluster, timeout=timeout, rng=rng))


@compatible
def join(
    cluster: Cluster | Path | str,
    node: str,
    *,
    machine: type[TypedStateMachine] = Nothing,
    data_dir: Path | str | None = None,
    timeout: float | None = None,
) -> ObjectCluster:
    """Run this node as long as the block lasts, and use the objects of the cluster.

    On their first start, the founders wait for each other, and begin the log together. After a
    later start, calls wait until enough nodes run. From then on, each may take 10 seconds. If you
    give `timeout`, each call of an object may always take that many seconds.

    By default, the node's folder stands beside the cluster file, under the names of the cluster and
    the node: `shop-A`. All nodes must have the same `machine`, if any: your own state machine, for
    `call` and `ask`. Raises the errors of `serve_log`.

    Use it in a `with` block, or call its `close` at the end.
    """
    return ObjectCluster.opened(
        async_cluster.join(cluster, node, machine=machine, data_dir=data_dir, timeout=timeout)
    )
