"""Applies the `network=` argument of a node or client to its settings."""

from dataclasses import replace

from paxos.errors import MisuseError
from paxos.runtime._config.address import NodeName
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._message_network.network import MessageEndpoint, MessageNetwork, endpoint_of


def on_network(cluster: Cluster, network: MessageNetwork | None, tls: object = None) -> Cluster:
    """Return settings that use this network. With None, they keep the one that they have.

    `tls` is the caller's override of `[tls]`. Raises `MisuseError` if the settings do not fit.
    """
    if network is not None:
        cluster = _with_names(replace(cluster, network=endpoint_of(network)))
    if isinstance(cluster.network, MessageEndpoint):
        cluster.network.allow_for(cluster.timing)
    if cluster.network is not None:
        credentials = (tls, cluster.tls, cluster.secret_file, cluster.token_context)
        cluster.network.check(has_tls=any(credentials))
        return cluster
    for node_id, address in cluster.addresses.items():
        if isinstance(address, NodeName):
            raise MisuseError(
                f'in [nodes.{node_id}], `address` is missing: add address = "HOST:PORT". If the '
                "cluster runs on a MessageNetwork, pass `network=`, or run a command with "
                "`paxos.cli.main(network=...)`"
            )
    return cluster


def _with_names(cluster: Cluster) -> Cluster:
    """Address each node by its ID. A TCP address then only determines the port of `[http]`."""
    if any(node_id == str(address) for node_id, address in cluster.addresses.items()):
        raise MisuseError("a MessageNetwork needs node IDs, which a URL lacks: use a cluster file")
    return replace(
        cluster,
        addresses={node_id: NodeName(node_id) for node_id in cluster.addresses},
        binds=cluster.addresses | cluster.binds,
    )
