"""`paxos-etcd snapshot restore`, which takes the flags of `etcdctl snapshot restore`."""

import argparse
from dataclasses import replace
from pathlib import Path

from paxos import MisuseError
from paxos.runtime import LogBackup, read_backup, restore
from paxos_etcd.flags import Flag, Flags
from paxos_etcd.machine import Store
from paxos_etcd.membership import new_cluster, restored_name
from paxos_etcd.saved_cluster import save_cluster

FLAG_HELP = {
    "name": "this member (default: default)",
    "data-dir": "a new or empty directory (default: NAME.etcd)",
    "initial-cluster": "all members, as NAME=URL,... (default: only this one)",
    "initial-cluster-token": "may be that of the old cluster (default: etcd-cluster)",
    "initial-advertise-peer-urls": "this member's URL (default: from --initial-cluster)",
}

BBOLT_MAGIC = bytes.fromhex("edda0ced")
"""Follows the 16 bytes of the first page's header in a snapshot of etcd."""


def snapshot_parser() -> argparse.ArgumentParser:
    """Return the parser of `paxos-etcd snapshot`."""
    command = argparse.ArgumentParser(
        prog="paxos-etcd snapshot",
        description="Create the data directory of one member of a new cluster from a snapshot. "
        "Use the same snapshot, --initial-cluster and token for all members.",
    )
    add = command.add_argument
    add("action", choices=["restore"])
    add("file", type=Path, help="from `etcdctl snapshot save` or `paxos backup`")
    for name, description in FLAG_HELP.items():
        add(f"--{name}", dest=name, metavar="VALUE", help=description)
    add = command.add_argument_group("accepted for etcd's scripts, without effect").add_argument
    add("--bump-revision", metavar="N", help="the revision always moves past all earlier ones")
    add("--mark-compacted", action="store_true", help="the history is always compacted")
    add("--skip-hash-check", action="store_true", help="the snapshot is always checked")
    return command


def restore_snapshot(options: argparse.Namespace) -> str:
    """Create the data directory, and return what to tell the operator."""
    given = {name: getattr(options, name) for name in FLAG_HELP}
    flags: Flags = {name: Flag(value, f"--{name}") for name, value in given.items() if value}
    node_id: str = given["name"] or "default"
    data_dir = Path(given["data-dir"] or f"{node_id}.etcd")
    if given["name"] and not given["initial-cluster"]:  # each member would be a cluster of one
        raise MisuseError("--name needs --initial-cluster, with all members of the new cluster")
    cluster = new_cluster(flags, node_id)
    backup = _read_snapshot(options.file)
    cluster = replace(cluster, name=restored_name(cluster, backup))
    restore(options.file, cluster, node_id, data_dir)
    save_cluster(cluster, data_dir)
    return (
        f"Restored {node_id} of cluster {cluster.name} into {data_dir}. The cluster starts once "
        f"these members are restored and running: {', '.join(cluster.addresses)}. Stop all old "
        "nodes first, or both clusters will accept writes"
    )


def _read_snapshot(file: Path) -> LogBackup:
    with file.open("rb") as opened:
        is_from_etcd = opened.read(20).endswith(BBOLT_MAGIC)
    if is_from_etcd:
        raise MisuseError(
            f"{file} is a snapshot of etcd, whose format differs: restore it with etcd, and copy "
            "the data with `paxos-etcd import`"
        )
    backup = read_backup(file)
    if backup.machine != Store.machine_name:
        raise MisuseError(f"{file} is a backup of {backup.machine}: use `paxos restore`")
    return backup
