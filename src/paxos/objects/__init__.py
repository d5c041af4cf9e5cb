"""Replicated dicts, sets, counters, queues and locks for asyncio.

`join` runs a node of the cluster inside your process, and `connect` uses the cluster as a client.
Both give you an `ObjectCluster`, which provides the objects:

    async with join("cluster.toml", "A") as cluster:
        stock = cluster.dict[str, int]("stock")
        await stock.set("bolt", 3)

Reads are linearizable: they reflect every write that was acknowledged before they began. A read
with `stale=True` returns what one node has applied so far. It needs no quorum, and no network if
this process runs a node.

Besides the errors that a method lists, any call on an object can raise these:

- `UnreachableError` or `OverloadedError`: the call timed out and had no effect.
- `UnknownOutcomeError`: a write timed out and may have taken effect.
- `ClusterFullError`: a write would add data beyond the memory limit. It had no effect.
- `CommandError`: the object exists with a different type, or the lock passed as `holding` is no
  longer held. The call had no effect.
- `MisuseError`: a key or value is too large or does not match the declared type, or the cluster is
  closed.
- `DecodeError`, a `MisuseError`: a stored value was written with another definition of its type.
"""

from paxos.objects._leases.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects._machine.structs import Claim, LockInfo, ObjectInfo, QueueStats
lazy from paxos.errors import FaultError, MisuseError, PaxosError

# A client needs no node, and the simulator no network code.
lazy from paxos.objects._client.cluster import ObjectCluster, Transaction, connect, join
lazy from paxos.objects._containers.changed import Changed
lazy from paxos.objects._containers.counters import Counter
lazy from paxos.objects._containers.dicts import Dict
lazy from paxos.objects._containers.sets import Set
lazy from paxos.objects._leases.handles import AcquiredLock, ReceivedJob
lazy from paxos.objects._leases.named_locks import Election, ReadWriteLock
lazy from paxos.objects._mirror.mapping import Mirror
lazy from paxos.objects._node.combined import with_objects
lazy from paxos.objects._node.ticking import ticking
lazy from paxos.objects._queues.job_list import JobInfo
lazy from paxos.objects._queues.queues import Queue
lazy from paxos.objects._values.decoding import DecodeError
lazy from paxos.runtime._data_dir.errors import StorageError
lazy from paxos.runtime._errors import (
    AccessDeniedError,
    AddressTakenError,
    ClusterFullError,
    ClusterMismatchError,
    OverloadedError,
    RefusedError,
    SyncHungError,
    UnknownOutcomeError,
    UnreachableError,
)
lazy from paxos.state_machine._calls.sessions import RequestError, SessionExpiredError
lazy from paxos.state_machine._errors import CommandError, MachineError, UnknownCommandError

__all__ = [
    "AccessDeniedError",
    "AcquiredLock",
    "AddressTakenError",
    "Changed",
    "Claim",
    "ClusterFullError",
    "ClusterMismatchError",
    "CommandError",
    "Counter",
    "DecodeError",
    "Dict",
    "Election",
    "FaultError",
    "HeldLock",
    "JobInfo",
    "LockInfo",
    "LockLostError",
    "MachineError",
    "Mirror",
    "MisuseError",
    "ObjectCluster",
    "ObjectInfo",
    "OverloadedError",
    "PaxosError",
    "Queue",
    "QueueStats",
    "ReadWriteLock",
    "ReceivedJob",
    "RefusedError",
    "RequestError",
    "SessionExpiredError",
    "Set",
    "StorageError",
    "SyncHungError",
    "Transaction",
    "UnavailableError",
    "UnknownCommandError",
    "UnknownOutcomeError",
    "UnreachableError",
    "connect",
    "join",
    "ticking",
    "with_objects",
]
