"""Runs a node: the replicated log, and the ports for clients and for monitoring."""

import asyncio
import logging
import ssl
from dataclasses import dataclass, replace
from pathlib import Path

from paxos.runtime import TLS, Address, Cluster, init_cluster, serve_log
from paxos_etcd.admission import follow_membership
from paxos_etcd.api import Api
from paxos_etcd.first_start import HOW_TO_ADD, JoinCheck, consult_peers
from paxos_etcd.leases import LeaseClock
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Store
from paxos_etcd.maintenance import Maintenance
from paxos_etcd.metrics import Metrics
from paxos_etcd.node import StoreNode
from paxos_etcd.ports import Endpoint, Port, connection_limit
from paxos_etcd.routes import Routes
from paxos_etcd.saved_cluster import keep_cluster_saved, save_cluster
from paxos_etcd.tasks import race

COMMAND_BYTES = 256 << 10
"""The largest command of the log. Larger requests travel in pieces."""

MAX_MONITORS = 16
"""The limit on connections, and on streams of each, at the monitoring endpoints."""

log = logging.getLogger("paxos_etcd")


@dataclass(frozen=True)
class Settings:
    """Everything that a node is started with."""

    cluster: Cluster
    node_id: str
    data_dir: Path
    endpoints: tuple[Endpoint, ...]
    urls: tuple[str, ...]
    """Where clients reach the endpoints."""

    limits: Limits
    monitoring: tuple[Endpoint, ...] = ()
    """Further endpoints, which serve only health and metrics."""

    peer_tls: TLS | None = None
    """Overrides `cluster.tls`."""

    peer_scheme: str = "paxos"
    is_from_flags: bool = False
    """Whether etcd's flags describe the cluster, so that the node maintains its cluster file."""

    joins: tuple[tuple[str, Address], ...] = ()
    """The members that the settings tell the node to join, whatever its data directory says."""


async def serve(settings: Settings) -> None:
    """Run a node until it is removed from the cluster."""
    cluster = settings.cluster
    node_id = settings.node_id
    data_dir = settings.data_dir
    limits = settings.limits
    peer_tls = settings.peer_tls or cluster.load_tls(node_id)
    connecting = peer_tls.connecting if peer_tls else None
    if settings.is_from_flags:
        cluster = await consult_peers(cluster, node_id, data_dir, peer_tls)
        save_cluster(cluster, data_dir)
    if not cluster.joining:  # as in etcd, the first start creates the cluster
        await asyncio.to_thread(init_cluster, cluster, node_id, data_dir)
    lease_clock = LeaseClock()
    async with serve_log(
        replace(cluster, value_bytes=COMMAND_BYTES),
        data_dir,
        lambda: Store(lease_clock.left),
        node_id=node_id,
        tls=peer_tls,
    ) as server:
        data_dir = data_dir.resolve()  # a deploy may delete a link on the way
        join_check = JoinCheck(server, dict(settings.joins), connecting)
        await join_check.check()
        client_urls = ",".join(settings.urls)
        node = StoreNode(server, lease_clock, client_urls, limits, connecting)
        maintenance = Maintenance(node, data_dir, settings.peer_scheme)
        api = Api(node, maintenance)
        metrics = Metrics(api)
        server.add_metrics(metrics.collect)
        routes = Routes(api, metrics)
        max_connections = connection_limit(limits.max_connections)
        client_port = Port(routes.serve_client, node.pacer, max_connections, limits.max_streams)
        # If `node.run` fails, the node stops: a leader without it would never expire a lease.
        work = [_removed(node, maintenance), node.run(), client_port.serve(settings.endpoints)]
        work.append(join_check.repeat())
        if settings.is_from_flags:
            work.append(keep_cluster_saved(server, cluster, data_dir, connecting))
        if settings.monitoring:
            monitoring_port = Port(
                routes.serve_monitoring,
                node.pacer,
                max_connections=MAX_MONITORS,
                max_streams=MAX_MONITORS,
            )
            work.append(monitoring_port.serve(settings.monitoring))
        log.info("%s serves etcd clients at %s", node_id, client_urls)
        try:
            await race(*work)
            log.warning(
                "%s is no longer a member, exiting: this member has been permanently removed from "
                "the cluster. To use the node again, move %s aside, %s",
                node_id,
                data_dir,
                HOW_TO_ADD,
            )
        finally:
            await node.sessions.close()


async def _removed(node: StoreNode, maintenance: Maintenance) -> None:
    await race(node.server.removed(), follow_membership(node))
    await maintenance.members.finished()


async def serve_store(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    listen: Address,
    *,
    url: str,
    tls: ssl.SSLContext | None = None,
    limits: Limits = Limits(),  # noqa: B008 - it is frozen
) -> None:
    """Run a node with one endpoint. `url` is where clients reach `listen`."""
    await serve(Settings(cluster, node_id, data_dir, (Endpoint(listen, tls),), (url,), limits))
