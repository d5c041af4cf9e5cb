"""Join a cluster, or connect to one, and use its objects.

async with join("cluster.toml", "A") as cluster:
    stock = cluster.dict[str, int]("stock")
    await stock.set("bolt", 3)
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Never, TypeVar

from paxos._compat import compatible
from paxos.errors import MisuseError
from paxos.objects.base import Shared
from paxos.objects.client import Calling
from paxos.objects.combined import Nothing, with_objects
from paxos.objects.containers import Counter, Dict, Queue, Set
from paxos.objects.contexts import Repeatable, block
from paxos.objects.lock_handle import HeldLock
from paxos.objects.locks import Election
from paxos.objects.machine import Objects
from paxos.objects.records import Claim
from paxos.objects.serializers import check_seconds
from paxos.objects.signals import ending_by_sigterm
from paxos.objects.ticking import ticking
from paxos.runtime._bootstrap.first_start import data_dir_of
from paxos.runtime._driver.disk_thread import run_to_completion
from paxos.runtime.cluster_file import Cluster, read_cluster_file
from paxos.runtime.log_client import DEFAULT_TIMEOUT, LogClient
from paxos.runtime.log_server import serve_log
from paxos.state_machine.application import TypedStateMachine

K = TypeVar("K")
V = TypeVar("V")


class Maker:
    """Makes objects of one kind, as in `cluster.set[str]("seen")`."""

    kind: type[Shared]

    def __init__(self, cluster: Calling) -> None:
        self._cluster = cluster

    def __call__(self, name: Never) -> Never:
        """Tell who forgets the types how to write them. Type checkers refuse it, too."""
        word = self.kind.word
        types = "str, int" if word == "dict" else "str"
        raise MisuseError(f"say what is in it, as in cluster.{word}[{types}]({name!r})")

    def _make(self, types: object) -> Callable[[str], Any]:
        typed: Any = self.kind
        typed = typed[types]

        def make(name: str) -> Shared:
            made: Shared = typed(self._cluster, name)
            _ = made.kind  # refuse unsuitable types here
            return made

        return make


class DictMaker(Maker):
    """See `Maker`."""

    kind = Dict

    def __getitem__(self, types: tuple[type[K], type[V]]) -> Callable[[str], Dict[K, V]]:
        """Return a function that takes a name."""
        return self._make(types)


class SetMaker(Maker):
    """See `Maker`."""

    kind = Set

    def __getitem__(self, item: type[V]) -> Callable[[str], Set[V]]:
        """Return a function that takes a name."""
        return self._make(item)


class QueueMaker(Maker):
    """See `Maker`."""

    kind = Queue

    def __getitem__(self, item: type[V]) -> Callable[[str], Queue[V]]:
        """Return a function that takes a name."""
        return self._make(item)


@compatible
class ObjectCluster(Calling):
    """The objects of a cluster, by name, and your own state machine beside them."""

    dict = cached_property(DictMaker)
    set = cached_property(SetMaker)
    queue = cached_property(QueueMaker)

    def counter(self, name: str) -> Counter:
        """Return the counter of this name."""
        return Counter(self, name)

    def lock(
        self, name: str, *, note: str | None = None, timeout: float | None = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Wait for a lock, and hold it as long as the block lasts.

        Args:
            name: The name of the lock.
            note: A text that others see in `contenders`. By default, the name of this process's
                node, if it runs one.
            timeout: How many seconds to wait. By default, there is no limit.

        Raises:
            TimeoutError: A quorum confirmed that the lock was still busy after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a
                subclass of `TimeoutError`.
            LockLostError: The lock was lost. The block is cancelled first.
        """
        return Repeatable(
            partial(self.locks.hold, name, note, timeout), "cluster.lock(...) as held"
        )

    def election(self, name: str) -> Election:
        """Return the election of this name. It uses the lock of the same name."""
        return Election(self, name)

    async def contenders(self, lock: str) -> list[Claim]:
        """Return who holds a lock, and then who waits for it. Empty if it is free."""
        return await self.read(Objects.line.call(lock))

    async def force_release(self, claim: Claim) -> bool:
        """Revoke a claim that `contenders` returned. Return whether it still existed.

        That program is told within some seconds. Until then, it believes that it holds the lock.
        """
        try:
            call = Objects.release.call(claim.lease, claim.number)
        except AttributeError:
            raise MisuseError(
                f"`force_release` takes a claim that `contenders` has returned, not {claim!r:.100}"
            ) from None
        return await self.change(call)

    async def close(self) -> None:
        """Cancel tasks that hold locks, release all locks, and end all watches.

        `join` and `connect` call this. A cancellation takes effect only afterward.
        """
        await _close(self, cancel_holders=True)


@compatible
@block
async def connect(
    cluster: Cluster | Path | str,
    *,
    timeout: float = DEFAULT_TIMEOUT,
    rng: random.Random | None = None,
) -> AsyncGenerator[ObjectCluster]:
    """Use the objects of a cluster, without a node of your own.

    `cluster` is a cluster file, or what `read_cluster_file` returns. Each call of an object may
    take `timeout` seconds, and then raises the errors of `LogClient`. `rng` provides its random
    numbers.
    """
    check_seconds(timeout)
    settings = _settings(cluster)
    with ending_by_sigterm():
        async with (
            LogClient(settings, rng=rng) as client,
            _closing(ObjectCluster(settings, client, None, timeout), cancel_holders=True) as made,
        ):
            yield made


@compatible
@block
async def join(
    cluster: Cluster | Path | str,
    node: str,
    *,
    machine: type[TypedStateMachine] = Nothing,
    data_dir: Path | str | None = None,
    timeout: float | None = None,
) -> AsyncGenerator[ObjectCluster]:
    """Run this node as long as the block lasts, and use the objects of the cluster.

    On their first start, the founders wait for each other, and begin the log together. After a
    later start, calls wait until enough nodes run. From then on, each may take 10 seconds. If you
    give `timeout`, each call of an object may always take that many seconds.

    By default, the node's folder stands beside the cluster file, under the names of the cluster and
    the node: `shop-A`. All nodes must have the same `machine`, if any: your own state machine, for
    `call` and `ask`. Raises the errors of `serve_log`.

    In a program with asyncio, SIGTERM cancels the task of the block, and then ends the process. If
    the program handles the signal itself, that stays as it is.
    """
    check_seconds(timeout)
    settings = _settings(cluster)
    beside = Path() if isinstance(cluster, Cluster) else Path(cluster).parent
    place = data_dir_of(settings, node, beside) if data_dir is None else Path(data_dir)
    with ending_by_sigterm():
        async with running_node(
            settings, node, place, machine=machine, timeout=timeout, cancel_holders=True
        ) as made:
            yield made


@asynccontextmanager
async def running_node(
    settings: Cluster,
    node: str,
    place: Path,
    *,
    machine: type[TypedStateMachine] = Nothing,
    timeout: float | None = None,
    rng: random.Random | None = None,
    cancel_holders: bool = False,
    **serving: Any,
) -> AsyncGenerator[ObjectCluster]:
    """Do what `join` does once it knows the folder.

    `rng` provides the random numbers of the client. `serving` goes to `serve_log`. Without
    `cancel_holders`, tasks that hold locks outlive the block, and lose them as in an outage.
    """
    machine_of_all = with_objects(machine)
    async with (
        serve_log(settings, place, machine_of_all, node_id=node, **serving) as server,
        server.client(rng=rng) as client,
    ):
        made = ObjectCluster(settings, client, server, timeout)
        async with ticking(server), _closing(made, cancel_holders=cancel_holders):
            yield made


@asynccontextmanager
async def _closing(
    cluster: ObjectCluster, *, cancel_holders: bool
) -> AsyncGenerator[ObjectCluster]:
    try:
        yield cluster
    finally:
        await _close(cluster, cancel_holders=cancel_holders)


async def _close(cluster: ObjectCluster, *, cancel_holders: bool) -> None:
    closer = asyncio.current_task()

    async def close() -> None:
        await cluster.locks.close(closer, cancel_holders=cancel_holders)
        await cluster.news.close()

    cluster.locks.begin_closing()
    await run_to_completion(close())


def _settings(cluster: Cluster | Path | str) -> Cluster:
    return cluster if isinstance(cluster, Cluster) else read_cluster_file(Path(cluster))
