"""`join`, `connect`, and the `ObjectCluster` that they open, for code without asyncio."""

# Methods have only a summary line here. `Blocking` adds the rest from `paxos.objects`.
# Subclasses narrow the type of `_inner`, which is set only once.
# pyright: reportIncompatibleVariableOverride=false

import random
from collections.abc import Callable, Generator, Iterable
from contextvars import Context
from datetime import timedelta
from functools import partial
from inspect import iscoroutine
from pathlib import Path

from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos.blocking._base import Blocking, Connected
from paxos.blocking._containers import (
    Counter,
    DictMaker,
    Named,
    Queue,
    QueueMaker,
    SetMaker,
    unwrap_queues,
)
from paxos.blocking._handles import (
    AcquiredLock,
    ReceivedJob,
    wait_for_job,
    wait_for_jobs,
    wait_for_lock,
)
from paxos.blocking._portal import ThreadBlock
from paxos.errors import MisuseError
from paxos.objects._client import client
from paxos.objects._client import cluster as async_cluster
from paxos.objects._client.first_start import recording_for_another_thread
from paxos.objects._leases import locks, named_locks
from paxos.objects._leases.handles import OnLost
from paxos.objects._leases.lock_handle import HeldLock, Holding
from paxos.objects._machine.structs import Claim, LockInfo, ObjectInfo
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.objects._transactions.driver import Attempt
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._message_network.network import MessageNetwork
from paxos.runtime._process.forks import expects_unsafe_forks
from paxos.state_machine._classes.application import Call, TypedStateMachine
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.serializers import Timeout


class _Namespace[N: async_cluster.ObjectCluster | async_cluster.Transaction](Blocking[N]):
    """Provides objects by name, for a cluster or a transaction."""

    @cached_property
    def dict(self) -> DictMaker:
        """Provides dicts, as in `cluster.dict[str, int]("stock")`."""
        return DictMaker.around(self._inner.dict, self._portal)

    @cached_property
    def set(self) -> SetMaker:
        """Provides sets, as in `cluster.set[str]("seen")`."""
        return SetMaker.around(self._inner.set, self._portal)

    @cached_property
    def queue(self) -> QueueMaker:
        """Provides queues, as in `cluster.queue[str]("jobs")`."""
        return QueueMaker.around(self._inner.queue, self._portal)

    def counter(self, name: str) -> Counter:
        """Return the counter with this name."""
        return Counter.around(self._inner.counter(name), self._portal)


class Transaction(_Namespace[async_cluster.Transaction]):
    """A transaction's view of the objects. See `paxos.objects.Transaction`."""

    asynchronous = async_cluster.Transaction


class ObjectClient(Blocking[client.ObjectClient]):
    """The base class of `ObjectCluster`, with the methods that call your own state machine."""

    asynchronous = client.ObjectClient

    def call[R](self, call: Call[R], *, timeout: float | None = None, holding: Holding = None) -> R:
        """Run a command of your own state machine, and return its result."""
        return self._wait(self._inner.call(call, timeout=timeout, holding=holding))

    def ask[R](self, call: Call[R], *, stale: bool = False, timeout: float | None = None) -> R:
        """Run a query of your own state machine, and return its result."""
        return self._wait(self._inner.ask(call, stale=stale, timeout=timeout))

    def read_local[M: TypedStateMachine, R](
        self,
        machine: type[M],
        function: Callable[[M], R],
        *,
        stale: bool = False,
        timeout: float | None = None,
    ) -> R:
        """Call a function with this process's replica of your state machine."""
        return self._wait(self._inner.read_local(machine, function, stale=stale, timeout=timeout))

    def watch[R](self, call: Call[R], *, timeout: Timeout = None) -> Generator[R]:
        """Yield the result of a query on your state machine, and then each new result."""
        return self._iterate(self._inner.watch(call, timeout=timeout))


class ObjectCluster(ObjectClient, Connected, _Namespace[async_cluster.ObjectCluster]):  # pyright: ignore[reportGeneralTypeIssues] - it narrows `_inner`
    """An open cluster, as `join` and `connect` return it.

    It gives access to objects by name, and to your own state machine. Use it in a `with` block, or
    call `close` when you are done.
    """

    asynchronous = async_cluster.ObjectCluster
    _inner: async_cluster.ObjectCluster

    def transact[R](
        self,
        function: Callable[[Transaction], R],
        *,
        timeout: Timeout = None,
        holding: Holding = None,
    ) -> R:
        """Run a function as a serializable transaction, and return its result."""
        attempt = self._wait(Attempt.first(self._inner, function, timeout, holding))
        while True:
            inner = async_cluster.Transaction(attempt)
            transaction = Transaction.around(inner, self._portal)
            try:
                result = function(transaction)
            except Exception as error:
                reads_were_consistent = self._wait(attempt.end(error))
                if reads_were_consistent:
                    raise
            else:
                if iscoroutine(result):
                    result.close()
                    raise MisuseError("a blocking `transact` cannot run an async function")
                has_committed = self._wait(attempt.end())
                if has_committed:
                    return result
            attempt = attempt.next()

    def use_reserve(self) -> None:
        """Let this client write to a full cluster, as a worker must to finish its jobs."""
        self._inner.use_reserve()

    def lock(
        self, name: str, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that acquires a lock and holds it for the block."""
        return self._block("lock", name, note=note, timeout=timeout, on_lost=on_lost)

    def acquire(
        self, name: str, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AcquiredLock:
        """Acquire a lock, and hold it until you call `release` on the result."""
        callback = self._in_own_thread(on_lost)
        request = partial(self._inner.acquire, name, note=note, timeout=timeout, on_lost=callback)
        return wait_for_lock(self._portal, request)

    def receive[V](
        self, queues: Iterable[Queue[V]], *, timeout: Timeout = None, ordered: bool = False
    ) -> ReceivedJob[V]:
        """Wait for an item of any of these queues, and return a job that you acknowledge later."""
        request = partial(
            self._inner.receive, unwrap_queues(queues), timeout=timeout, ordered=ordered
        )
        return wait_for_job(self._portal, request)

    def receive_many[V](
        self,
        queues: Iterable[Queue[V]],
        limit: int,
        *,
        timeout: Timeout = None,
        ordered: bool = False,
    ) -> list[ReceivedJob[V]]:
        """Wait for an item of any of these queues, and return up to `limit` jobs at once."""
        request = partial(
            self._inner.receive_many, unwrap_queues(queues), limit, timeout=timeout, ordered=ordered
        )
        return wait_for_jobs(self._portal, request)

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
        return self._block(
            "semaphore", name, limit=limit, note=note, timeout=timeout, on_lost=on_lost
        )

    def rwlock(self, name: str) -> ReadWriteLock:
        """Return the read-write lock with this name."""
        return ReadWriteLock.around(self._inner.rwlock(name), self._portal)

    def election(self, name: str) -> Election:
        """Return the election with this name. Its leader holds the lock of the same name."""
        return Election.around(self._inner.election(name), self._portal)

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

    def not_ready_reason(self) -> str:
        """Return why the node of `join` is not ready, or an empty string if it is."""
        return self._wait(self._inner.not_ready_reason())


class ReadWriteLock(Named[named_locks.ReadWriteLock]):
    """A lock for many readers or one writer. Get one with `cluster.rwlock("config")`."""

    asynchronous = named_locks.ReadWriteLock

    def read(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that holds the lock for the block, along with other readers."""
        return self._block("read", note=note, timeout=timeout, on_lost=on_lost)

    def write(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that holds the lock exclusively for the block."""
        return self._block("write", note=note, timeout=timeout, on_lost=on_lost)


class Election(Named[named_locks.Election]):
    """A leader election. Get one with `cluster.election("scheduler")`."""

    asynchronous = named_locks.Election

    def lead(
        self, note: str | None = None, *, timeout: Timeout = None, on_lost: OnLost = None
    ) -> ThreadBlock[HeldLock]:
        """Return a context manager that waits for the leadership and holds it for the block."""
        return self._block("lead", note, timeout=timeout, on_lost=on_lost)

    def leader(self) -> str | None:
        """Return the note of the current leader, or None if there is no leader."""
        return self._wait(self._inner.leader())

    def watch(self, *, timeout: Timeout = None) -> Generator[str | None]:
        """Yield the current leader's note, and then the new note whenever the leader changes."""
        return self._iterate(self._inner.watch(timeout=timeout))


def connect(
    cluster: Cluster | Path | str | None = None,
    *,
    timeout: float | timedelta = DEFAULT_TIMEOUT,
    session_ttl: float | timedelta = locks.LEASE_DURATION,
    rng: random.Random | None = None,
    token: str | None = None,
    network: MessageNetwork | None = None,
) -> ObjectCluster:
    """Connect to a cluster as a client, without running a node.

    See `paxos.objects.connect` for the arguments and errors. No signal handler is installed.

    Returns:
        The open cluster. Use it in a `with` block, or call its `close` method when you are done.
    """
    if expects_unsafe_forks():  # start no thread until the first call, which a worker makes
        unopened = async_cluster.unopened_client(cluster, timeout, session_ttl, rng, token, network)
        return ObjectCluster.opened_on_first_call(unopened)
    opening = async_cluster.connect(
        cluster, timeout=timeout, session_ttl=session_ttl, rng=rng, token=token, network=network
    )
    # A context variable, such as Flask's current app, may refer to the client and keep it open.
    return Context().run(ObjectCluster.opened, opening)


def join(
    cluster: Cluster | Path | str,
    node: str,
    *,
    machine: type[TypedStateMachine] = EmptyMachine,
    data_dir: Path | str | None = None,
    timeout: Timeout = None,
    session_ttl: float | timedelta = locks.LEASE_DURATION,
    network: MessageNetwork | None = None,
    shared: bool = False,
) -> ObjectCluster:
    """Run a node on a background thread, and use the objects of its cluster.

    See `paxos.objects.join` for the arguments and errors. On the first start, this blocks until all
    initial members are running, unless `shared` is set.

    No SIGTERM handler is installed, so that signal kills the process. The node's data is safe. For
    a clean stop, call `signal.signal(signal.SIGTERM, lambda *_: sys.exit())`.

    Returns:
        The open cluster. Use it in a `with` block, or call its `close` method to stop the node.
    """
    opening = async_cluster.join(
        cluster,
        node,
        machine=machine,
        data_dir=data_dir,
        timeout=timeout,
        session_ttl=session_ttl,
        network=network,
        shared=shared,
    )
    with recording_for_another_thread():
        return ObjectCluster.opened(opening)
