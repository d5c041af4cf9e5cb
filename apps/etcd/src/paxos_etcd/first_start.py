"""What a node with an empty data directory asks the peers in its `--initial-cluster`."""

import asyncio
import logging
import ssl
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from paxos import MisuseError, PaxosError
from paxos.runtime import (
    TLS,
    Cluster,
    LogStatus,
    cluster_expecting,
    cluster_name_at,
    log_status,
    read_membership,
)
from paxos_etcd.membership import DEFAULT_PEER_URL, is_named_after

RETRY_DELAY = 1.0

HOW_TO_ADD = "run `etcdctl member add`, and start the node with the settings that it prints"

log = logging.getLogger("paxos_etcd")


class Peer(NamedTuple):
    """A running node."""

    cluster_name: str
    status: LogStatus


async def consult_peers(cluster: Cluster, node_id: str, data_dir: Path, tls: TLS | None) -> Cluster:
    """Return the cluster to start with. As in etcd, a new member needs no token.

    Raises `MisuseError` if the running cluster would refuse this node.
    """
    stored = await asyncio.to_thread(read_membership, data_dir)
    is_joining = node_id in cluster.joining
    if stored is not None and not (is_joining and stored.is_blank):
        return cluster
    if len(cluster.addresses) == 1:
        await _require_not_a_member(cluster, node_id, data_dir, tls)
    connecting = tls.connecting if tls else None
    peer = await _newest_peer(cluster, node_id, connecting, wait=is_joining and stored is None)
    if peer is None:
        return cluster
    if stored is not None:
        if peer.cluster_name != stored.cluster:
            raise MisuseError(
                f"{node_id} was first started for cluster {stored.cluster}, but its peers are in "
                f"{peer.cluster_name}. It has no data yet: delete {data_dir}, and start it again"
            )
        return cluster
    if not is_joining and not is_named_after(peer.cluster_name, cluster.name):
        return cluster  # a new cluster is taking over the addresses of an old one
    if any(name == node_id for name, _, _ in peer.status.members):
        raise _lost_directory(node_id, data_dir)
    if not is_joining:
        raise MisuseError(
            f"--initial-cluster-state is new, but the cluster is already running: {HOW_TO_ADD}"
        )
    return replace(cluster, name=peer.cluster_name)


async def _require_not_a_member(
    cluster: Cluster, node_id: str, data_dir: Path, tls: TLS | None
) -> None:
    """Listen for former peers, which the flags of a restored or first member may not name."""
    is_local_trial = f"http://{cluster.addresses[node_id]}" == DEFAULT_PEER_URL
    if is_local_trial and not cluster.binds:  # it starts at once
        return
    if await cluster_expecting(cluster, node_id, tls=tls.listening if tls else None):
        raise _lost_directory(node_id, data_dir)


def _lost_directory(node_id: str, data_dir: Path) -> MisuseError:
    return MisuseError(
        f"member {node_id} has already been bootstrapped, but {data_dir} is empty. Check "
        f"--data-dir. If the data is lost, run `etcdctl member remove`, then {HOW_TO_ADD}"
    )


async def _newest_peer(
    cluster: Cluster, node_id: str, tls: ssl.SSLContext | None, *, wait: bool
) -> Peer | None:
    """Return the peer that is furthest ahead. A restored cluster is ahead of its predecessor."""
    others = [name for name in cluster.addresses if name != node_id]
    last_problems = ""
    while True:
        answers = await asyncio.gather(*(_ask(cluster, name, tls) for name in others))
        peers = [answer for answer in answers if isinstance(answer, Peer)]
        if peers or not wait:
            return max(peers, key=lambda peer: peer.status.chosen_below, default=None)
        problems = "; ".join(map(str, answers))
        if problems != last_problems:
            log.warning("%s is waiting for a member of --initial-cluster: %s", node_id, problems)
        last_problems = problems
        await asyncio.sleep(RETRY_DELAY)


async def _ask(cluster: Cluster, node_id: str, tls: ssl.SSLContext | None) -> Peer | PaxosError:
    try:
        name = await cluster_name_at(cluster.addresses[node_id], cluster.name, tls=tls)
        return Peer(name, await log_status(replace(cluster, name=name), node_id, tls=tls))
    except PaxosError as error:
        return error
