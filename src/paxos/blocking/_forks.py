"""Turns the cluster that a forked child has inherited into a new client.

Dicts, locks and watches refer only to their `ObjectCluster`, which holds the current connection. So
the child replaces what that one object holds, and all of them keep working.

Only the forking thread survives a fork. The child has a copy of the parent's event loop, with tasks
that will never run again, and its kernel objects are shared with the parent. So the child must not
use any of it, and must not even free it: finalizers would unregister the parent's sockets from the
shared epoll instance, and run the `finally` clauses of the parent's tasks. The one
exception is the data of the shared objects, which is plain bytes.
"""

# pyright: reportPrivateUsage=false

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

from paxos.objects._client.cluster import ObjectCluster, _closing
from paxos.runtime._capacity.allocator import release_free_memory
from paxos.runtime._client.log_client import LogClient
lazy from paxos.objects._node.combined import MachineWithObjects


@asynccontextmanager
async def reconnected(cluster: ObjectCluster, keep: list[object]) -> AsyncGenerator[ObjectCluster]:
    """Give an inherited cluster its own connection, session and lease, and no node.

    Nothing is read again from the environment or from files, because the child may have changed its
    user or its working directory. The parent's `rng` is dropped: with copies of it, all children
    would draw the same session ID.

    Args:
        cluster: The cluster, which is changed in place.
        keep: Receives the parent's state, which must never be freed.
    """
    inherited = cluster.client
    client = LogClient(inherited._cluster, tls=inherited._tls)
    client.cluster_id = inherited.cluster_id
    async with client:
        # `_attach` overwrites attributes of the cluster, so keep their old values alive.
        keep.extend(vars(cluster).values())
        _free_objects(cluster)
        cluster._shared_node = None
        cluster._attach(client, server=None)
        async with _closing(cluster, cancel_holders=True):
            yield cluster


def _free_objects(cluster: ObjectCluster) -> None:
    """Free the child's copy of the objects, which becomes private as the parent changes its own."""
    shared_node = cluster._shared_node
    server = cluster.server if shared_node is None else shared_node.server
    if server is None:
        return
    machine = server.replica.machine
    if isinstance(machine, MachineWithObjects):
        # The parent's thread may have stopped in any step, so bypass the undo log.
        dict[str, Any].clear(machine.objects.objects)
        dict[int, Any].clear(machine.objects.changes)
        release_free_memory()
