"""`paxos init`: lets a new cluster start, or creates the data directory of a new node."""

import argparse
import asyncio
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from paxos import durable
from paxos._engine.cluster.bootstrap import BootstrapRecord, Voter
from paxos.cli._host.init_requests import find_running, initialize, require_unknown
from paxos.cli._host.node import default_data_dir
from paxos.cli._shell.output import OK, Answer, Output
from paxos.durable.disk import real_disk
from paxos.errors import MisuseError
from paxos.log.entries import Member
from paxos.runtime import Cluster, create_store, init_cluster, read_cluster_file
from paxos.runtime._bootstrap.first_start import (
    discover_members,
    forget_unjoined,
    inspect_bootstrap,
    settings_for_joining,
)
from paxos.runtime._message_network.settings import on_network

START_TIME = 3.0
"""Seconds from locking a directory to listening. A script may run `init` right after a start."""


def init(options: argparse.Namespace, out: Output) -> Answer:
    """Prepare the first start of a node that has never run."""
    try:
        return _init(options, out)
    except durable.LockedError:  # the node has just started, and does not listen yet
        time.sleep(START_TIME)
        return _init(options, out)


def _init(options: argparse.Namespace, out: Output) -> Answer:
    real_disk()  # fail at once on a platform that cannot run nodes
    cluster = on_network(read_cluster_file(options.cluster), options.message_network)
    node_id: str = options.node
    if not cluster.is_log:
        asyncio.run(require_unknown(cluster, cluster.require(node_id)))
        return _create(cluster, node_id, _data_dir(cluster, options), out)
    if node_id not in cluster.addresses:
        raise MisuseError(
            f"{options.cluster} has no node {node_id}: add [nodes.{node_id}] with its address, "
            "and with joins = true if the cluster has run before"
        )
    is_initial = node_id not in cluster.joining
    if is_initial and cluster.network is None:
        running = asyncio.run(find_running(cluster, node_id))
        if running is not None:
            return _init_running_node(cluster, *running, options.data_dir, out)
    data_dir = _data_dir(cluster, options)
    members = asyncio.run(discover_members(cluster, node_id))
    if is_initial:
        if not members:
            return _init_directory(cluster, node_id, data_dir, out)
        out.print(
            f"The cluster runs without {node_id}, so this is a joining node. Set joins = true "
            f"under [nodes.{node_id}] in {options.cluster}"
        )
    forget_unjoined(data_dir)  # a refused or interrupted first start may have left a record
    if inspect_bootstrap(data_dir) is not None:
        raise MisuseError(
            f"{data_dir} is already bootstrapping, and does not need `paxos init`. "
            f"Start it with: paxos node --node {node_id} {data_dir}"
        )
    return _create(settings_for_joining(cluster, node_id, members), node_id, data_dir, out)


def _data_dir(cluster: Cluster, options: argparse.Namespace) -> Path:
    data_dir: Path | None = options.data_dir
    return data_dir or default_data_dir(cluster, options)


def _init_running_node(
    cluster: Cluster,
    node: Member,
    record: BootstrapRecord | Voter,
    data_dir: Path | None,
    out: Output,
) -> Answer:
    node_id = node.node_id
    if isinstance(record, Voter):
        raise MisuseError(f"{node_id} runs in a cluster that exists, and needs no `paxos init`")
    if data_dir is not None:
        named = inspect_bootstrap(data_dir)
        if named is None or named.disk != record.disk:
            raise MisuseError(
                f"{node_id} is running with another data directory than {data_dir}. If that is "
                f"intended, and it has never run before, run `paxos init --node {node_id}` alone"
            )
    asyncio.run(initialize(cluster, node))
    out.print(f'Initialized cluster "{cluster.name}". It starts once all its nodes are running')
    owner = durable.Owner(cluster.name, node_id, record.disk)
    return OK, {"folder": data_dir and str(data_dir), "owner": owner}


def _init_directory(cluster: Cluster, node_id: str, data_dir: Path, out: Output) -> Answer:
    with _explaining_errors(data_dir):
        owner = init_cluster(cluster, node_id, data_dir)
    if owner is None:
        raise MisuseError(
            f"{data_dir} belongs to a cluster that exists, and needs no `paxos init`: just start "
            f"{node_id}"
        )
    out.print(
        f'Initialized cluster "{cluster.name}" in {data_dir}. It starts once all its nodes are '
        "running"
    )
    return OK, {"folder": str(data_dir), "owner": owner}


def _create(cluster: Cluster, node_id: str, data_dir: Path, out: Output) -> Answer:
    with _explaining_errors(data_dir):
        owner = create_store(cluster, node_id, data_dir)
    out.print(f'Created data directory {data_dir} for node {node_id} of cluster "{cluster.name}"')
    return OK, {"folder": str(data_dir), "owner": owner}


@contextmanager
def _explaining_errors(data_dir: Path) -> Generator[None]:
    try:
        yield
    except durable.StorageError as error:
        if not isinstance(error.__cause__, OSError) or isinstance(error, durable.LockedError):
            raise
        reason = error.__cause__.strerror
        if not data_dir.parent.exists():
            reason = f"there is no directory {data_dir.parent}. Create it first"
        raise MisuseError(f"cannot create {data_dir}: {reason}") from error
