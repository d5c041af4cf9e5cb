"""Replicated objects in ten lines: dicts, sets, counters, queues and locks.

`join` runs a node of the cluster in this program, and `connect` only uses the cluster.
"""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.objects.combined import with_objects
from paxos.objects.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects.ticking import ticking

if TYPE_CHECKING:
    from paxos.objects.cluster import ObjectCluster, connect, join
    from paxos.objects.containers import Changed, Counter, Dict, Queue, Set
    from paxos.objects.errors import (
        AddressTakenError,
        ClusterMismatchError,
        CommandError,
        FaultError,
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
        UnknownCommandError,
        UnknownOutcomeError,
        UnreachableError,
    )
    from paxos.objects.locks import Election
else:  # these load the network code, which the simulator does not need
    __getattr__ = lazy_exports(__name__, "containers", "cluster", "locks", "errors")

__all__ = [
    "AddressTakenError",
    "Changed",
    "ClusterMismatchError",
    "CommandError",
    "Counter",
    "Dict",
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
    "RefusedError",
    "RequestError",
    "SessionExpiredError",
    "Set",
    "StorageError",
    "SyncHungError",
    "UnavailableError",
    "UnknownCommandError",
    "UnknownOutcomeError",
    "UnreachableError",
    "connect",
    "join",
    "ticking",
    "with_objects",
]
