"""Runs a node: the replicated log, and the ports for clients and for monitoring."""

import logging
import ssl
from dataclasses import dataclass, replace
from pathlib import Path

from paxos.runtime import TLS, Address, Cluster, serve_log
from paxos_etcd.api import Api
from paxos_etcd.leases import LeaseClock
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Store
from paxos_etcd.maintenance import Maintenance
from paxos_etcd.metrics import Metrics
from paxos_etcd.node import StoreNode
from paxos_etcd.ports import Endpoint, Port, connection_limit
from paxos_etcd.routes import Routes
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


async def serve(settings: Settings) -> None:
    """Run a node until it is removed from the cluster."""
    cluster = replace(settings.cluster, value_bytes=COMMAND_BYTES)
    node_id = settings.node_id
    limits = settings.limits
    peer_tls = settings.peer_tls or cluster.load_tls(node_id)
    lease_clock = LeaseClock()
    async with serve_log(
        cluster, settings.data_dir, lambda: Store(lease_clock.left), node_id=node_id, tls=peer_tls
    ) as server:
        client_urls = ",".join(settings.urls)
        node = StoreNode(
            server, lease_clock, client_urls, limits, peer_tls.connecting if peer_tls else None
        )
        api = Api(node, Maintenance(node, settings.data_dir, settings.peer_scheme))
        metrics = Metrics(api)
        server.add_metrics(metrics.collect)
        routes = Routes(api, metrics)
        max_connections = connection_limit(limits.max_connections)
        client_port = Port(routes.serve_client, node.pacer, max_connections, limits.max_streams)
        # If `node.run` fails, the node stops: a leader without it would never expire a lease.
        work = [server.removed(), node.run(), client_port.serve(settings.endpoints)]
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
            log.info("%s is no longer a member, exiting", node_id)
        finally:
            await node.sessions.close()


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
