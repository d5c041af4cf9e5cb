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

# ruff: noqa: F403, F405 - `paxos.objects._errors` lists the errors for both APIs

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.objects._leases.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects._machine.records import Claim, LockInfo, ObjectInfo, QueueStats
from paxos.objects._node.combined import with_objects
from paxos.objects._node.ticking import ticking

if TYPE_CHECKING:
    from paxos.objects._client.cluster import ObjectCluster, Transaction, connect, join
    from paxos.objects._containers.changed import Changed
    from paxos.objects._containers.counters import Counter
    from paxos.objects._containers.dicts import Dict
    from paxos.objects._containers.sets import Set
    from paxos.objects._errors import *
    from paxos.objects._leases.handles import AcquiredLock, ReceivedJob
    from paxos.objects._leases.named_locks import Election, ReadWriteLock
    from paxos.objects._mirror.mapping import Mirror
    from paxos.objects._queues.job_list import JobInfo
    from paxos.objects._queues.queues import Queue
else:  # these import the network code, which the simulator does not need
    __getattr__ = lazy_exports(
        __name__, "_containers.dicts", "_client.cluster", "_errors", "_queues.job_list"
    )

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
    "OlderNodeError",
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
