"""Passes a client to a child process that `multiprocessing` starts with `spawn` or `forkserver`.

Only the way to connect travels, with the client's credentials. As after a fork, the child connects
on its first call, as a client with its own session and lease.
"""

# pyright: reportPrivateUsage=false

import ssl
from dataclasses import dataclass, field
from typing import Final

from paxos.blocking._portal import KeepAlive, Portal
from paxos.errors import MisuseError
from paxos.objects._client.cluster import ObjectCluster
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import Cluster

MAX_KEPT: Final = 16
"""How many received clients stay open unreferenced, so that the tasks of a pool can share them."""

_received: dict[str, KeepAlive] = {}
"""By `Recipe.client_id`, the least recently received first."""


@dataclass(frozen=True, slots=True)
class Recipe:
    """What a child needs to connect as its parent did."""

    client_id: str
    settings: Cluster
    tls: ssl.SSLContext | None = field(repr=False)
    cluster_id: str
    timeout: float
    session_ttl: float
    uses_reserve: bool


def recipe_of(portal: Portal) -> Recipe:
    """Describe a client. Raises `MisuseError` if no other process could connect like it."""
    cluster = portal.cluster
    if portal.is_closing:
        raise MisuseError("a closed cluster cannot be passed to a child process: open it again")
    if portal.is_test_cluster:
        raise MisuseError(
            "a `LocalCluster`, and its objects, cannot be passed to a child process: give it "
            "`listen=True`, and `connect` to its `url`"
        )
    if cluster._node_id:
        raise MisuseError(
            "a running node, and the objects of `join`, cannot be passed to a child process: pass "
            "those of `connect`, or connect there"
        )
    client = cluster.client
    if client._cluster.network is not None:
        raise MisuseError(
            "a client on your own network cannot be passed to a child process: connect there"
        )
    if type(client._tls) is ssl.SSLContext:
        raise MisuseError(
            "this client has read its key from a pipe, so it cannot be passed to a child process: "
            "connect there"
        )
    return Recipe(
        portal.client_id,
        client._cluster,
        client._tls,
        client.cluster_id,
        cluster.timeout,
        cluster._session_ttl,
        cluster._uses_reserve,
    )


def receive(recipe: Recipe) -> KeepAlive:
    """Return this process's client for a recipe. It connects on its first call."""
    kept = _received.pop(recipe.client_id, None)
    if kept is None or kept.portal.is_closing:
        kept = Portal.deferred(_unopened(recipe)).keep_alive()
    _received[recipe.client_id] = kept
    for client_id in list(_received)[:-MAX_KEPT]:
        _received.pop(client_id, None)
    return kept


def _unopened(recipe: Recipe) -> ObjectCluster:
    client = LogClient(recipe.settings, tls=recipe.tls)
    client.cluster_id = recipe.cluster_id
    cluster = ObjectCluster(recipe.settings, client, None, recipe.timeout, recipe.session_ttl)
    if recipe.uses_reserve:
        cluster.use_reserve()
    return cluster
