"""The cluster file in the data directory of a node that is started with etcd's flags.

The `paxos` tools read it, and so does a later start without `--initial-cluster`.
"""

import asyncio
import logging
import os
import ssl
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from paxos import MisuseError, PaxosError, Quorums
from paxos.runtime import (
    Address,
    Cluster,
    LogServer,
    log_status,
    read_cluster_file,
    write_cluster_file,
)

CLUSTER_FILE = ".cluster.toml"
"""With a dot, because the library requires a new data directory to hold no other files."""

CHECK_INTERVAL = 0.25

log = logging.getLogger("paxos_etcd")


def load_cluster(data_dir: Path) -> Cluster | None:
    """Return the saved cluster, if there is one."""
    file = data_dir / CLUSTER_FILE
    return read_cluster_file(file) if file.exists() else None


def save_cluster(cluster: Cluster, data_dir: Path) -> None:
    """Replace the file atomically. An unchanged one is kept, because the disk may be full."""
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    with suppress(MisuseError):  # a damaged file is replaced
        if cluster == load_cluster(data_dir):
            return
    unfinished = data_dir / f"{CLUSTER_FILE}.new"
    write_cluster_file(unfinished, cluster)
    with unfinished.open("rb") as written:
        os.fsync(written.fileno())
    unfinished.replace(data_dir / CLUSTER_FILE)


async def keep_cluster_saved(
    server: LogServer, started_with: Cluster, data_dir: Path, tls: ssl.SSLContext | None
) -> NoReturn:
    """Write the members to the file whenever they have changed."""
    node_id = server.identity.node_id
    at_start = _members_of(server)
    await server.caught_up()
    while True:
        members = _members_of(server)
        addresses = members | {node_id: started_with.addresses[node_id]}
        for name, address in started_with.addresses.items():
            is_unchanged = name in members and addresses[name] == at_start.get(name)
            # Either the flags are stale, or the member has moved and only the flags say so.
            is_in_conflict = is_unchanged and address != addresses[name]
            if is_in_conflict and not await _answers(started_with, name, members[name], tls):
                addresses[name] = address
        joining = started_with.joining if len(addresses) > 1 else frozenset[str]()
        current = replace(
            started_with,
            addresses=dict(sorted(addresses.items())),
            quorums=Quorums.majority(sorted(addresses.keys() - joining)),
            joining=joining,
        )
        try:
            await asyncio.to_thread(save_cluster, current, data_dir)
        except (OSError, MisuseError) as error:
            log.warning("cannot update %s: %s", data_dir / CLUSTER_FILE, error)
        while _members_of(server) == members:  # noqa: ASYNC110 - a snapshot can change them too
            await asyncio.sleep(CHECK_INTERVAL)


def _members_of(server: LogServer) -> dict[str, Address]:
    return {name: Address.parse(address) for name, _, address in server.status().members}


async def _answers(
    cluster: Cluster, name: str, address: Address, tls: ssl.SSLContext | None
) -> bool:
    try:
        await log_status(replace(cluster, addresses={name: address}), name, tls=tls)
    except PaxosError:
        return False
    return True
