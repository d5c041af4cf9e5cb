"""Replicated dicts, sets, counters, queues and locks for code without asyncio.

This is the API of `paxos.objects` without `await`, and it raises the same errors:

    with paxos.blocking.connect("cluster.toml") as cluster:
        stock = cluster.dict[str, int]("stock")
        stock.set("bolt", 3)

Any number of threads or greenlets can share a cluster. An event loop on a background thread runs
their calls. A child process reconnects on its first call, as a client with its own session.
"""

# These are not lazy. A first use may come at exit, during a fork, or after an upgrade on disk.
from paxos.blocking._cluster import (
    Election,
    ObjectCluster,
    ReadWriteLock,
    Transaction,
    connect,
    join,
)
from paxos.blocking._containers import Counter, Dict, Queue, Set
from paxos.blocking._handles import AcquiredLock, ReceivedJob
from paxos.blocking._loop_thread import ClosedError
from paxos.blocking._portal import ThreadBlock
from paxos.objects import (
    AccessDeniedError,
    AddressTakenError,
    Changed,
    Claim,
    ClusterFullError,
    ClusterMismatchError,
    CommandError,
    DecodeError,
    FaultError,
    HeldLock,
    JobInfo,
    LockInfo,
    LockLostError,
    MachineError,
    Mirror,
    MisuseError,
    ObjectInfo,
    OverloadedError,
    PaxosError,
    QueueStats,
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

__all__ = [
    "AccessDeniedError",
    "AcquiredLock",
    "AddressTakenError",
    "Changed",
    "Claim",
    "ClosedError",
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
    "ThreadBlock",
    "Transaction",
    "UnavailableError",
    "UnknownCommandError",
    "UnknownOutcomeError",
    "UnreachableError",
    "connect",
    "join",
]
