"""Replicated objects in ten lines: dicts, sets, counters, queues and locks.

`join` runs a node of the cluster in this program, and `connect` only uses the cluster.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from paxos.objects.combined import with_objects
from paxos.objects.lock_handle import HeldLock, LockLostError
from paxos.objects.ticking import ticking

if TYPE_CHECKING:
    from paxos.objects.cluster import ObjectCluster, connect, join
    from paxos.objects.containers import Changed, Counter, Dict, Queue, Set
    from paxos.objects.locks import Election

__all__ = [
    "Changed",
    "Counter",
    "Dict",
    "Election",
    "HeldLock",
    "LockLostError",
    "ObjectCluster",
    "Queue",
    "Set",
    "connect",
    "join",
    "ticking",
    "with_objects",
]


def __getattr__(name: str) -> Any:
    """Import the rest when it is used: it loads the network, which the simulator does not need."""
    if name in __all__:
        for module in map(import_module, map("paxos.objects.".__add__, _ON_FIRST_USE)):
            if name in vars(module):
                return vars(module)[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


_ON_FIRST_USE = ("containers", "cluster", "locks")
