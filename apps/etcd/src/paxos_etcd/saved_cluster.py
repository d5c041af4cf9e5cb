"""The cluster file in the data directory of a node that is started with etcd's flags.

The `paxos` tools read it, and so does a later start without `--initial-cluster`.
"""

import asyncio
import logging
import os
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from paxos import MisuseError, Quorums
from paxos.runtime import Address, Cluster, LogServer, read_cluster_file, write_cluster_file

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
    if cluster == load_cluster(data_dir):
        return
    unfinished = data_dir / f"{CLUSTER_FILE}.new"
    write_cluster_file(unfinished, cluster)
    with unfinished.open("rb") as written:
        os.fsync(written.fileno())
    unfinished.replace(data_dir / CLUSTER_FILE)


async def keep_cluster_saved(server: LogServer, started_with: Cluster, data_dir: Path) -> NoReturn:
    """Write the members to the file whenever they have changed."""
    node_id = server.identity.node_id
    saved = started_with
    await server.caught_up()
    while True:
        addresses = {name: Address.parse(address) for name, _, address in server.status().members}
        addresses[node_id] = started_with.addresses[node_id]
        joining = started_with.joining if len(addresses) > 1 else frozenset[str]()
        current = replace(
            started_with,
            addresses=dict(sorted(addresses.items())),
            quorums=Quorums.majority(sorted(addresses.keys() - joining)),
            joining=joining,
        )
        if current != saved:
            saved = current
            try:
                await asyncio.to_thread(save_cluster, current, data_dir)
            except (OSError, MisuseError) as error:
                log.warning("cannot update %s: %s", data_dir / CLUSTER_FILE, error)
        await asyncio.sleep(CHECK_INTERVAL)
