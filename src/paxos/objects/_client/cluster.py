"""`join`, `connect`, and the `ObjectCluster` that they open."""

import asyncio
import dataclasses
import random
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from datetime import timedelta
from functools import partial
from heapq import merge
from inspect import isawaitable, markcoroutinefunction
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, Never, Protocol, Unpack, cast

from msgspec.structs import replace

from paxos import runtime
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos.errors import MisuseError, PaxosError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.contexts import block
from paxos.objects._client.first_start import ending_on_stop_signal
from paxos.objects._client.names import lock_name
from paxos.objects._client.signals import cancel_on_sigterm
from paxos.objects._containers.base import SharedObject, paced
from paxos.objects._containers.counters import Counter
from paxos.objects._containers.dicts import Dict
from paxos.objects._containers.sets import Set
from paxos.objects._leases.handles import AcquiredLock, OnLost, ReceivedJob
from paxos.objects._leases.lock_handle import HeldLock, Holding
from paxos.objects._leases.locks import LEASE_DURATION, calling_task
from paxos.objects._leases.named_locks import Election, ReadWriteLock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST
from paxos.objects._machine.structs import Claim, Contender, LockInfo, ObjectInfo, semaphore_of
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.objects._queues.queues import Queue, QueueOptions, receive_from, receive_many_from
from paxos.objects._transactions.driver import Attempt
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import (
    Cluster,
    read_cluster_file,
    require_credentials,
)
from paxos.runtime._config.cluster_url import find_cluster
from paxos.runtime._config.early_imports import import_for_node
from paxos.runtime._data_dir.links import without_links
from paxos.runtime._driver.cleanup import run_to_completion
from paxos.runtime._errors import UnreachableError
from paxos.runtime._message_network.network import MessageNetwork
from paxos.runtime._message_network.settings import on_network
from paxos.runtime._metrics.readiness import ask_for_report, reason_from
from paxos.runtime._process.forks import UWSGI_HOOKS, expects_unsafe_forks
from paxos.state_machine._classes.application import Call, TypedStateMachine
from paxos.state_machine._errors import shown
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.durations import milliseconds
from paxos.state_machine._types.serializers import Timeout, check_seconds
lazy from paxos.objects._node.combined import with_objects
lazy from paxos.runtime._bootstrap import first_start
lazy from paxos.runtime._data_dir.inspect import holds_log
lazy from paxos.runtime._server.node_check import (
    NodeCheck,
    check_once,
)
lazy from paxos.runtime._server.shared_node import SharedNode

TOKENS_PER_READ: Final = 100
"""How many holders `list_locks` asks about in one query, which then takes less than 1 kB."""


class Maker:
    """Creates objects of one kind, as in `cluster.set[str]("seen")`."""

    kind: type[SharedObject]
    __iter__ = None  # or `in` would try `__getitem__` forever

    def __init__(self, cluster: ObjectClient) -> None:
        self._cluster = cluster

    def __call__(self, name: Never) -> Never:
        """Raise `MisuseError`: type parameters are required. Type checkers reject this too."""
        word = self.kind.word
        types = "str, int" if word == "dict" else "str"
        raise MisuseError(f"type parameters are required, as in cluster.{word}[{types}]({name!r})")

    def _make(self, types: object) -> Callable[..., Any]:
        typed: Any = self.kind
        typed = typed[types]

        def make(name: str, **options: object) -> SharedObject:
            shared: SharedObject = typed(self._cluster, name, **options)
            _ = shared.kind  # reject unsupported types early
            return shared

        return make


class DictMaker(Maker):
    """The type of `cluster.dict`."""

    kind = Dict

    def __getitem__[K, V](self, types: tuple[type[K], type[V]]) -> Callable[[str], Dict[K, V]]:
        """Return a function that takes a name and returns the dict."""
        return self._make(types)


class SetMaker(Maker):
    """The type of `cluster.set`."""

    kind = Set

    def __getitem__[V](self, item: type[V]) -> Callable[[str], Set[V]]:
        """Return a function that takes a name and returns the set."""
        return self._make(item)


class QueueFactory[Q](Protocol):
    """The type of `cluster.queue[T]`."""

    def __call__(self, name: str, **options: Unpack[QueueOptions]) -> Q:
        """Return the queue with this name. `Queue` describes the options."""
        ...


class QueueMaker(Maker):
    """The type of `cluster.queue`."""

    kind = Queue

    def __getitem__[V](self, item: type[V]) -> QueueFactory[Queue[V]]:
        """Return a function that takes a name and options, and returns the queue."""
        return self._make(item)


class Transaction:
    """A transaction's view of the objects. `ObjectCluster.transact` passes it to your function.

    A transaction can read and write single keys of dicts and sets, `add` to and `get` counters, and
    `put` items into queues. All other methods raise `MisuseError`.

    Attributes:
        dict: Provides dicts, as in `tx.dict[str, int]("accounts")`.
        set: Provides sets.
        queue: Provides queues.
    """

    def __init__(self, attempt: Attempt) -> None:
        self._calls = cast("ObjectClient", attempt)
        self.dict = DictMaker(self._calls)
        self.set = SetMaker(self._calls)
        self.queue = QueueMaker(self._calls)

    def counter(self, name: str) -> Counter:
        """Return the counter with this name."""
        return Counter(self._calls, name)


class ObjectCluster(ObjectClient):
    """An open cluster, as `join` and `connect` provide it.

    It gives access to objects by name, and to your own state machine. An object is created by its
    first write, so referring to one sends nothing. Any number of tasks in one event loop can share
    a cluster.
    """

    _shared_node: SharedNode | None = None
    _node_check: NodeCheck | None = None

    @cached_property
    def dict(self) -> DictMaker:
        """Provides dicts, as in `cluster.dict[str, int]("stock")`."""
        return DictMaker(self)

    @cached_property
    def set(self) -> SetMaker:
        """Provides sets, as in `cluster.set[str]("seen")`."""
        return SetMaker(self)

    @cached_property
    def queue(self) -> QueueMaker:
        """Provides queues, as in `cluster.queue[str]("jobs")`."""
        return QueueMaker(self)

    def counter(self, name: str) -> Counter:
        """Return the counter with this name."""
        return Counter(self, name)

    async def transact[V](
        self,
        function: Callable[[Transaction], Awaitable[V]],
        *,
        timeout: Timeout = None,
        holding: Holding = None,
    ) -> V:
        """Run a function as a serializable transaction, and return its result.

        All its writes are applied together, and only if no key that it has read has changed.
        Otherwise it runs again, so it must have no other side effects. If it raises, nothing is
        written, and the exception propagates unless its reads were inconsistent.

        Args:
            function: Takes a `Transaction`, and reads and writes its objects.
            timeout: How many seconds to keep retrying. The default is the cluster's timeout. With
                0, the function runs once. A call to the cluster may overrun this by one second.
            holding: Fence the commit with this lock instead of those of the enclosing blocks, or
                with False, not at all.

        Raises:
            TimeoutError: There were conflicts until the timeout. Nothing was written.
            UnknownOutcomeError: The commit timed out and may have taken effect. It is not retried.
            MisuseError: There are more than 1,000 reads and writes, or together they exceed the
                size limit of a call. Nothing was written.
        """
        attempt = await Attempt.first(self, function, timeout, holding)
        while True:
            try:
                awaitable = function(Transaction(attempt))
                if not isawaitable(awaitable):
                    raise MisuseError("`transact` takes an async function")
                result = await awaitable
            except Exception as error:
                if await attempt.end(error):  # False after a conflict: run the function again
                    raise
            else:
                if await attempt.end():
                    return result
            attempt = attempt.next()

    def lock(
        self, name: str, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that acquires a lock and holds it for the block.

        Waiters get the lock in the order of their requests. The lock is not reentrant. A client
        that cannot reach a quorum for its `session_ttl` loses its locks. In asyncio, the block is
        then cancelled. A thread cannot be cancelled, so pass `on_lost` or call `HeldLock.check`
        regularly. Either way, this client's writes raise `LockLostError` from then on, in the block
        and in the tasks and threads that it starts.

        Args:
            name: The name of the lock.
            note: A string that others see in `contenders`. The default is the ID of this process's
                node, if it runs one.
            timeout: How many seconds to wait for the lock. With 0, only a free lock is acquired. By
                default, there is no limit.
            on_lost: A function without arguments, called once if the lock is lost during the block.
                In asyncio, it runs in its own task, and may be a coroutine function. In
                `paxos.blocking`, it runs in its own thread. Either way, it may use the cluster.

        Raises:
            CommandError: The name is in use as a semaphore or a read-write lock.
            TimeoutError: A quorum confirmed that the lock was still busy after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a subclass
                of `TimeoutError`.
            LockLostError: The lock was lost while the block was running.
        """
        return self.locks.block("cluster.lock(...)", name, note, timeout, on_lost)

    @markcoroutinefunction
    def acquire(
        self, name: str, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> Coroutine[Any, Any, AcquiredLock]:
        """Acquire a lock, and hold it until you call `release` on the result.

        The arguments and errors are the same as for `lock`, and the caller's writes are fenced as
        in its block, until the result is released or garbage collected, or the caller takes the
        lock again. But no task is canceled if the lock is lost or the cluster is closed. So pass
        `on_lost`, or use `check`.
        """
        # Not `async`, because `gather` or `shield` would hide the caller.
        return self.locks.acquire(name, note, timeout, on_lost, calling_task())

    async def receive[V](
        self, queues: Iterable[Queue[V]], *, timeout: Timeout = None, ordered: bool = False
    ) -> ReceivedJob[V]:
        """Wait for an item of any of these queues, and return a job that you acknowledge later.

        The queues that have items take turns. While all are empty, this writes nothing to the log.
        Retry options, and items that cannot be decoded, are handled as in `Queue.take`. A job that
        you still hold returns to its queue when the cluster is closed, or this process crashes.

        Args:
            queues: Queues of this cluster.
            timeout: How many seconds to wait. By default, there is no limit.
            ordered: Treat the order of `queues` as their priority: serve a queue only while all
                earlier ones are empty.

        Raises:
            TimeoutError: A quorum confirmed that all queues were still empty after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a subclass
                of `TimeoutError`.
            OverloadedError: This client already holds 10,000 jobs, and none ended in time.
            CommandError: A queue or its dead-letter queue has another type.
        """
        return await receive_from(self, queues, timeout, ordered=ordered)

    async def receive_many[V](
        self,
        queues: Iterable[Queue[V]],
        limit: int,
        *,
        timeout: Timeout = None,
        ordered: bool = False,
    ) -> list[ReceivedJob[V]]:
        """Wait for an item of any of these queues, and return up to `limit` jobs at once.

        One write takes the whole batch. It has at least one job and at most 100, and may be short
        even if more are ready. The other arguments and the errors are the same as for `receive`.
        """
        return await receive_many_from(self, queues, limit, timeout, ordered=ordered)

    def semaphore(
        self,
        name: str,
        *,
        limit: int,
        note: str | None = None,
        timeout: Timeout = None,
        on_lost: OnLost = None,
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that holds one of `limit` permits for the block.

        Waiters get permits in the order of their requests. The other arguments and errors are the
        same as for `lock`.

        Raises:
            CommandError: Other contenders use the name with another limit, or as another kind of
                lock. Once nobody holds it, any limit is accepted.
        """
        if type(limit) is not int or not 0 < limit < LARGEST:
            raise MisuseError(f"`limit` must be a positive 64-bit integer, not {shown(limit)}")
        terms = semaphore_of(limit)
        return self.locks.block("cluster.semaphore(...)", name, note, timeout, on_lost, terms)

    def rwlock(self, name: str) -> ReadWriteLock:
        """Return the read-write lock with this name."""
        return ReadWriteLock(self, name)

    def election(self, name: str) -> Election:
        """Return the election with this name. Its leader holds the lock of the same name."""
        return Election(self, name)

    async def list_objects(self) -> list[ObjectInfo]:
        """Return the name, type and size of each dict, set, counter and queue, sorted by name.

        A long list is read in pages, so it is not a snapshot. It includes every object that exists
        during the whole call.
        """
        return await self._list(Objects.catalog.call)

    async def _list[Info: (ObjectInfo, LockInfo)](
        self, page_of: Callable[[int | None], Call[tuple[int, list[Info]]]]
    ) -> list[Info]:
        name_of = attrgetter("name")
        end, page = await self.read(page_of(None))
        pages = [sorted(page, key=name_of)]
        while end:
            end, page = await self.read(page_of(end))
            pages.append(sorted(page, key=name_of))
        # Pages may overlap. One sort of all would block the event loop, which a node may share.
        by_name = groupby(merge(*pages, key=name_of), name_of)
        return [info async for info in paced(next(equal) for _, equal in by_name)]

    async def list_locks(self) -> list[LockInfo]:
        """Return all locks that are held, sorted by name, with their holders and waiters.

        This includes semaphores, read-write locks and elections. Many locks are read in pages, so
        the result may miss one that was acquired meanwhile. The list of claims for each lock is
        truncated at 500 kB, which is several thousand claims.
        """
        locks = await self._list(Objects.lock_page.call)
        await self._add_hold_times(locks)
        return locks

    async def _add_hold_times(self, locks: list[LockInfo]) -> None:
        """Set `held_for` of all holders."""
        places: list[tuple[list[Contender], int]] = []
        for lock in locks:
            places += [(lock.holders, index) for index in range(len(lock.holders))]
        for start in range(0, len(places), TOKENS_PER_READ):
            batch = places[start : start + TOKENS_PER_READ]
            tokens = [holders[index].token for holders, index in batch]
            times = await self.read(Objects.held_for.call(tokens))
            for (holders, index), held_for in zip(batch, times, strict=True):
                holders[index] = replace(holders[index], held_for=held_for / 1000)

    async def contenders(self, lock: str) -> list[Claim]:
        """Return the holders of a lock, followed by the waiters in order.

        Args:
            lock: The name of a lock or an election.

        Returns:
            A claim for each contender, with its `note`. The list is empty if the lock is free.
        """
        name = lock_name(lock)
        return await self.read(Objects.line.call(name))

    async def force_release(self, claim: Claim) -> bool:
        """Take a lock away from its holder, or send a waiter to the back of the queue.

        The holder notices within seven seconds, and keeps running until then. Meanwhile, only
        fencing stops its writes.

        Args:
            claim: An item of the list that `contenders` returned, or a claim from `list_locks`.

        Returns:
            Whether the claim still existed.
        """
        try:
            call = Objects.release.call(claim.lease, claim.number)
        except AttributeError:
            raise MisuseError(
                f"`force_release` takes a claim that `contenders` has returned, not {claim!r:.100}"
            ) from None
        return await self.change(call, holding=False)

    async def not_ready_reason(self) -> str:
        """Return why the node of `join` is not ready, or an empty string if it is.

        This is the check of the node's `/readyz`, and works in any worker of the host. Use it in
        your own health check: calls succeed without this node, so they do not show that it is
        down. If the node does not answer, this takes two seconds. Once the node has been ready,
        calls no longer wait for a first leader beyond their timeout.

        A shared node is ready only if it runs from this worker's data directory, belongs to the
        cluster that this worker uses, and has the same commands and queries.

        Raises:
            MisuseError: The cluster was opened with `connect`.
        """
        if not self._node_id:
            raise MisuseError("this client has no node to check: open the cluster with `join`")
        try:
            reason = await self._check_node()
        except UnreachableError:
            return self._why_no_answer()
        except PaxosError as refusal:
            return str(refusal)
        if not reason:
            self._awaits_leader = False
        return reason

    async def _check_node(self) -> str:
        """Return why the node is not ready, or an empty string. Raises if it sends no report."""
        if self.server is not None:
            return reason_from(self.server.not_ready_reason)
        settings = self.client._cluster  # pyright: ignore[reportPrivateUsage] - not for applications
        tls = self.client._tls  # pyright: ignore[reportPrivateUsage] - as above
        report = await ask_for_report(settings, self._node_id, tls)
        if self._node_check is None:
            return report.not_ready_reason
        mismatch = self._node_check.mismatch(report, self.client.cluster_id)
        return mismatch or report.not_ready_reason

    def _why_no_answer(self) -> str:
        reason = f"node {self._node_id} does not answer"
        if self._shared_node is not None and self._shared_node.failure:
            return f"{reason}. Its last error in this process: {self._shared_node.failure}"
        return f"{reason}: it is starting, or its log says why it has failed"

    async def close(self) -> None:
        """Cancel the tasks that hold locks, release all locks, and stop the watches of objects.

        Leaving the block of `join` or `connect` does this for you, and also ends the watches of
        elections and queries. A cancellation of this call takes effect only after the cleanup.
        """
        self.locks.note_closing_error(sys.exception())
        await _close(self, cancel_holders=True)


@block
async def connect(
    cluster: Cluster | Path | str | None = None,
    *,
    timeout: float | timedelta = DEFAULT_TIMEOUT,
    session_ttl: float | timedelta = LEASE_DURATION,
    rng: random.Random | None = None,
    token: str | None = None,
    network: MessageNetwork | None = None,
) -> AsyncGenerator[ObjectCluster]:
    """Connect to a cluster as a client, without running a node.

    Use it as `async with connect("cluster.toml") as cluster:`. SIGTERM is handled as in `join`.

    Args:
        cluster: A URL such as `paxos://10.0.0.1:7000,10.0.0.2:7000/shop`, the path of a cluster
            file, or the result of `read_cluster_file`. The default is the URL or path in
            `$PAXOS_CLUSTER`, or else `cluster.toml`.
        timeout: How many seconds each call on an object may take.
        session_ttl: How long this client keeps its locks, taken items and ephemeral keys without
            contact, from 2 seconds to 1 hour. If it crashes, other clients wait that long, plus 20%
            or 2 seconds, whichever is more.
        rng: The source of session IDs, lease IDs and retry delays. Set it only in tests.
        token: A token from `paxos tokens create`, for a cluster with access control. The default
            is `$PAXOS_TOKEN`, as for `paxos.runtime.find_cluster`.
        network: Your own network, to use instead of TCP.

    Raises:
        MisuseError: The URL or the token is invalid, or the cluster file is missing or invalid.
    """
    objects = unopened_client(cluster, timeout, session_ttl, rng, token, network)
    with cancel_on_sigterm():
        async with objects.client, _closing(objects, cancel_holders=True):
            yield objects


def unopened_client(
    cluster: Cluster | Path | str | None,
    timeout: float | timedelta,
    session_ttl: float | timedelta,
    rng: random.Random | None,
    token: str | None = None,
    network: MessageNetwork | None = None,
) -> ObjectCluster:
    """Check the arguments of `connect`, and return a client that has not connected yet."""
    seconds = check_seconds(timeout)
    settings = on_network(find_cluster(cluster, token=token), network)
    ttl = _checked_ttl(session_ttl)
    return ObjectCluster(settings, LogClient(settings, rng=rng), None, seconds, ttl)


@block
async def join(
    cluster: Cluster | Path | str,
    node: str,
    *,
    machine: type[TypedStateMachine] = EmptyMachine,
    data_dir: Path | str | None = None,
    timeout: Timeout = None,
    session_ttl: float | timedelta = LEASE_DURATION,
    network: MessageNetwork | None = None,
    shared: bool = False,
) -> AsyncGenerator[ObjectCluster]:
    """Run a node in this process, and use the objects of its cluster.

    Use it as `async with join("cluster.toml", "A") as cluster:`. The node runs until the block
    exits. On their first start, the initial members wait for each other and bootstrap the cluster.
    Beyond loopback, the cluster needs a secret or TLS, and its first start waits for `paxos init`.

    SIGTERM cancels the task that runs the block, and terminates the process once the block has
    exited. If the application has its own SIGTERM handler, that one stays in place.

    Args:
        cluster: The path of a cluster file, or the result of `read_cluster_file`.
        node: The ID of this node in the cluster file.
        machine: Your own state machine, for `ObjectCluster.call` and `ObjectCluster.ask`. All nodes
            must run the same one.
        data_dir: The node's data directory. The default is next to the cluster file, and is named
            after the cluster and the node, such as `shop-A`.
        timeout: How many seconds each call on an object may take. By default, calls wait without a
            limit for the first leader after this node starts, and may then take 10 seconds.
        session_ttl: As for `connect`.
        network: Your own network, to use instead of TCP. Its name must be `node`.
        shared: Share the node with the other processes that join with this data directory, such as
            the workers of a web server. One of them runs it, and another takes over when that one
            ends. The block begins at once. Errors of the node are logged instead of raised, so
            check `ObjectCluster.not_ready_reason`. `read_local` and `network` are not available.

    Raises:
        MisuseError: The cluster file is missing or invalid, or does not list `node`. Or this is
            a uWSGI master whose forks are not safe for threads.
        AddressTakenError: Another process listens on the node's address.
        StorageError: The data directory is in use, damaged or not writable.
        UnreachableError: Your handler of SIGINT or SIGTERM ran during the wait of the first start.
    """
    if expects_unsafe_forks():
        raise MisuseError(
            "uWSGI will fork this process, and the node's threads could make its workers hang: "
            f"start uWSGI with --enable-threads --{UWSGI_HOOKS}, or run `paxos node` separately "
            "and use `connect`"
        )
    timeout = check_seconds(timeout)
    settings = cluster if isinstance(cluster, Cluster) else read_cluster_file(Path(cluster))
    if shared and (network is not None or settings.network is not None):
        raise MisuseError("workers reach a shared node over TCP: omit either `shared` or `network`")
    settings = on_network(settings, network)
    directory = first_start.data_dir_of(settings, node) if data_dir is None else Path(data_dir)
    if data_dir is None and isinstance(cluster, Cluster):  # its data may be where it was started
        first_start.refuse_namesake(directory)
    import_for_node(settings)  # a shared node may start much later
    open_cluster = _sharing_node if shared else _owning_node
    opening = open_cluster(settings, node, directory, machine, timeout, _checked_ttl(session_ttl))
    with cancel_on_sigterm():
        async with opening as opened:
            yield opened


@asynccontextmanager
async def _owning_node(
    settings: Cluster,
    node: str,
    directory: Path,
    machine: type[TypedStateMachine],
    timeout: float | None,
    session_ttl: float,
) -> AsyncGenerator[ObjectCluster]:
    """Start the node, and open a client once it runs."""
    running = running_node(
        settings,
        node,
        directory,
        machine=machine,
        timeout=timeout,
        session_ttl=session_ttl,
        cancel_holders=True,
    )
    async with AsyncExitStack() as stack:
        async with ending_on_stop_signal(partial(holds_log, directory)):
            opened = await stack.enter_async_context(running)
        yield opened


@asynccontextmanager
async def _sharing_node(
    settings: Cluster,
    node: str,
    directory: Path,
    machine: type[TypedStateMachine],
    timeout: float | None,
    session_ttl: float,
) -> AsyncGenerator[ObjectCluster]:
    """Open a client that acts as its node, and run that node whenever no other process does."""
    directory = without_links(directory)  # a takeover may follow a `chdir`, or a deploy
    combined = with_objects(machine)
    node_check = NodeCheck(node, directory, machine())
    serve = partial(runtime.serve_log, settings, directory, combined, node_id=node)

    settings.require_log()
    require_credentials(settings)
    tls = settings.load_tls(settings.require(node))
    connecting = None if tls is None else tls.connecting
    without_token = dataclasses.replace(settings, token_context=None)
    client = LogClient(without_token, node_id=node, tls=connecting)
    opened = ObjectCluster(settings, client, None, timeout, session_ttl, _shared_node_id=node)
    shared_node = SharedNode(node, directory, serve, lambda: opened.locks.is_closing)
    opened._shared_node = shared_node  # pyright: ignore[reportPrivateUsage] - its own factory
    opened._node_check = node_check  # pyright: ignore[reportPrivateUsage] - as above
    async with shared_node.competing(), client, _closing(opened, cancel_holders=True):
        opened.poller.start_watcher(partial(check_once, opened._check_node))  # pyright: ignore[reportPrivateUsage] - as above
        yield opened


@asynccontextmanager
async def running_node(
    settings: Cluster,
    node: str,
    directory: Path,
    *,
    machine: type[TypedStateMachine] = EmptyMachine,
    timeout: float | None = None,
    session_ttl: float = LEASE_DURATION,
    rng: random.Random | None = None,
    cancel_holders: bool = False,
    **serving: Any,
) -> AsyncGenerator[ObjectCluster]:
    """Run a node and its client: `join` without the cluster file and the signal handler.

    `rng` is passed to the client, and `serving` to `serve_log`. Without `cancel_holders`, tasks
    that hold locks outlive the block, and lose their locks as in an outage.
    """
    combined = with_objects(machine)
    starting = runtime.serve_log(settings, directory, combined, node_id=node, **serving)
    async with starting as server:
        client = server.client(rng=rng)
        opened = ObjectCluster(settings, client, server, timeout, session_ttl)
        async with client, _closing(opened, cancel_holders=cancel_holders):
            yield opened


@asynccontextmanager
async def _closing(cluster: ObjectCluster, *, cancel_holders: bool) -> AsyncGenerator[None]:
    try:
        yield
    except Exception as error:
        cluster.locks.note_closing_error(error)
        raise
    finally:
        try:
            await _close(cluster, cancel_holders=cancel_holders)
        finally:
            await run_to_completion(cluster.waits.close())


async def _close(cluster: ObjectCluster, *, cancel_holders: bool) -> None:
    closer = asyncio.current_task()

    async def close() -> None:
        await cluster.locks.close(closer, cancel_holders=cancel_holders)
        await cluster.poller.close()

    cluster.locks.begin_closing()
    await run_to_completion(close())


def _checked_ttl(session_ttl: float | timedelta) -> float:
    seconds = milliseconds("session_ttl", session_ttl) / 1000
    if not 2 <= seconds <= 3600:
        raise MisuseError(f"`session_ttl` must be from 2 seconds to 1 hour, not {seconds:g} s")
    return seconds
