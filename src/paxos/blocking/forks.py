"""Turns the cluster that a forked child has inherited into a new client.

Only the forking thread survives a fork. The child has a copy of the parent's event loop, with tasks
that will never run again, and its kernel objects are shared with the parent. So the child must not
use any of it, and must not even free it: finalizers would unregister the parent's sockets from the
shared epoll instance, and run the `finally` clauses of the parent's tasks.
"""

# pyright: reportPrivateUsage=false

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from paxos.objects.cluster import ObjectCluster, _closing
from paxos.runtime.log_client import LogClient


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
    client = LogClient(cluster.client._cluster, tls=cluster.client._tls)
    client.cluster_id = cluster.client.cluster_id
    async with client:
        fresh = ObjectCluster(
            cluster._settings, client, None, cluster.timeout, cluster._session_ttl
        )
        # Dicts, locks and watches that were created before the fork refer to these three objects.
        # So each of them keeps its identity, and shares all attributes with its replacement.
        pairs: list[tuple[object, object]]
        pairs = [(cluster.client, client), (cluster.locks, fresh.locks), (cluster, fresh)]
        fresh.client, fresh.locks = cluster.client, cluster.locks
        for old, new in pairs:
            keep.append(vars(old))
            old.__class__, old.__dict__ = type(new), vars(new)
        async with _closing(cluster, cancel_holders=True):
            yield cluster
