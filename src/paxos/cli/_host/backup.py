"""`paxos backup`, `paxos restore`, and `paxos inspect` for backup files."""

import argparse
import asyncio
import time
from functools import partial
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

from paxos.cli._cluster.machine_class import ClassName, class_of, load_for_node
from paxos.cli._cluster.requests import cluster_of
from paxos.cli._host.downtime import describe_overdue
from paxos.cli._shell.output import OK, Answer, Output, name_of_file
from paxos.cli._shell.temporary import temporary_files
from paxos.cli._status.replies import with_node_ids
from paxos.errors import MisuseError
from paxos.runtime._backup.conversion import NeedsClassError
from paxos.runtime._backup.create import create_backup, machine_in, rescue
from paxos.runtime._backup.format import (
    IMPORTED_CLUSTER,
    BackupChunks,
    File,
    read_backup,
    read_if_sound,
    regular_path,
)
from paxos.runtime._backup.keep import kept_of_other_clusters
from paxos.runtime._backup.metadata import LogBackup
from paxos.runtime._bootstrap.first_start import BOOTSTRAP_DIR
from paxos.runtime._bootstrap.from_backup import BACKUP
from paxos.runtime._bootstrap.restore import restore
from paxos.runtime._config.cluster_file import read_cluster_file
from paxos.runtime._config.cluster_url import find_settings
from paxos.runtime._message_network.settings import on_network
from paxos.state_machine._classes.absent import ONLY_OBJECTS, how_to_name, lacks_class
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.state_machine._once.switch import missing_class
from paxos.state_machine._replica.replica import Make
from paxos.state_machine._types.versions import version_text
lazy from paxos.objects._node.combined import with_objects
lazy from paxos.objects._node.empty_machine import EmptyMachine
lazy from paxos.sqlite._node.missing_class import MissingDatabaseClass


def backup(options: argparse.Namespace, out: Output) -> Answer:
    """Back up a running cluster, or the data directories of its nodes."""
    if options.data_dir:
        with temporary_files(fallback=options.data_dir[0]):
            return _back_up_directories(options, out)
    if options.own is not None:  # the value of --with
        raise MisuseError("a running node already has its state machine class: omit --with")
    if options.salvage:
        raise MisuseError("--salvage reads a damaged data directory: name it with --data-dir")
    if options.no_heap_checks:
        raise MisuseError("--no-heap-checks replays a data directory: name it with --data-dir")
    cluster = cluster_of(options)
    if options.node:
        cluster = with_node_ids(cluster)
    file = options.file
    info = asyncio.run(create_backup(cluster, file, node_id=options.node, timeout=options.timeout))
    out.print(f"Wrote {name_of_file(file)}: {_summary(info)}")
    return OK, _as_json(info)


def _back_up_directories(options: argparse.Namespace, out: Output) -> Answer:
    if options.node is not None:
        raise MisuseError("a data directory belongs to a single node: omit --node")
    data_dirs: list[Path] = options.data_dir
    name = max(map(machine_in, data_dirs))  # some may have no name
    has_database = any((path / STORAGE_DIR).is_dir() for path in data_dirs)
    save = partial(
        rescue,
        data_dirs,
        options.file,
        salvage=options.salvage,
        check_heaps=not options.no_heap_checks,
    )
    own_class = None if options.own is None else ClassName(options.own)
    if own_class is None and name == ONLY_OBJECTS:  # a class may have been added since
        own_class = _class_in_cluster_file(options)
    try:
        result = save(machine_named(name, own_class, has_database=has_database))
    except NeedsClassError:
        own_class = _class_in_cluster_file(options)
        if own_class is None:
            raise
        result = save(load_for_node(own_class))
    info = result.backup
    out.print(f"Wrote {name_of_file(options.file)}: {_summary(info)}")
    for warning in result.warnings():
        out.print(warning)
    if result.has_quorum:
        out.print("This is a quorum: no acknowledged write is missing, unless you gave an old copy")
    if info.undecided:
        out.print(_undecided(info))
    return OK, _as_json(info) | {
        "has_quorum": result.has_quorum,
        "damage": result.damage,
        "differences": result.differences,
        "known_below": result.known_below,
    }


def _class_in_cluster_file(options: argparse.Namespace) -> ClassName | None:
    try:
        return class_of(find_settings(options.cluster))
    except MisuseError:  # a data directory can be saved without that file
        return None


def restore_node(options: argparse.Namespace, out: Output) -> Answer:
    """Create the data directory of an initial member of a new cluster from a backup."""
    file = options.file
    data_dir = options.data_dir
    node_id = options.node
    cluster = read_cluster_file(options.cluster)
    if options.message_network is not None:  # the members then get no TCP addresses
        cluster = on_network(cluster, options.message_network)
    info = restore(file, cluster, node_id, data_dir)
    out.print(f"Restored {name_of_file(file)}: {_describe(info)}")
    out.print(f'Created data directory {data_dir} for node {node_id} of cluster "{cluster.name}"')
    copy = Path(data_dir, BOOTSTRAP_DIR, BACKUP)  # `file` may be a pipe
    lines, overdue = describe_overdue(info, BackupChunks(copy, info.size))
    for line in lines:
        out.print(line)
    if info.cluster != IMPORTED_CLUSTER:
        out.print(f'Stop all nodes of "{info.cluster}" first, or both clusters will accept writes')
    others = sorted(cluster.addresses.keys() - cluster.joining - {node_id})
    if others:
        out.print(f"Restore {', '.join(others)} from the same file, then start all nodes")
    if cluster.machine is None and lacks_class(ONLY_OBJECTS, info.machine):
        out.print(f"The nodes need the class {info.machine}: {how_to_name(info.machine)}")
    _warn_of_kept_files(file, info, data_dir)
    return OK, {"folder": str(data_dir), "backup": _as_json(info), "overdue": overdue}


def _warn_of_kept_files(file: File, restored: LogBackup, data_dir: Path) -> None:
    """After the loss of all disks, a schedule puts the new, empty cluster into the usual file."""
    path = regular_path(file)
    if path is None:
        return
    try:
        kept_files = kept_of_other_clusters(path.resolve(), restored, read_if_sound)
    except OSError:  # restoring needs no right to list the directory
        return
    errors = Output(stderr=True)
    for kept_path, kept in kept_files:
        errors.print(f"paxos: warning: {kept_path} has another cluster ID: {_describe(kept)}")
    if kept_files:
        errors.print(
            f"paxos: {path} may hold an empty cluster, which started after the data was lost. If "
            f"so, move {data_dir} aside, and restore the other file on all nodes"
        )


def _describe(info: LogBackup) -> str:
    cluster = f'cluster "{info.cluster}" (ID {info.cluster_id or "unknown"})'
    return f"{cluster}, taken {_date_of(info)}, {info.size} bytes"


def _date_of(info: LogBackup) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(info.taken_at))


def show(file: File, out: Output) -> Answer:
    """Show a backup's contents. Fails if the backup is damaged or incomplete."""
    info = read_backup(file)
    out.print(f"sound: {_summary(info)}")
    out.print(f"taken    {_date_of(info)}, from node {info.node_id}")
    out.print(f"cluster  ID {info.cluster_id or 'unknown'}")
    out.print(f"machine  {info.machine}, version {version_text(info.active_version)}")
    if info.undecided:
        out.print(f"{_undecided(info)}. Commands that only lost nodes had are missing")
    return OK, _as_json(info)


def _summary(info: LogBackup) -> str:
    return f'all slots below {info.chosen_below} of cluster "{info.cluster}", {info.size} bytes'


def _undecided(info: LogBackup) -> str:
    entries = f"last {info.undecided} entries" if info.undecided > 1 else "last entry"
    return f"It includes the {entries}, which may never have been chosen"


def _as_json(info: LogBackup) -> dict[str, Any]:
    return {
        "cluster": info.cluster,
        "cluster_id": info.cluster_id or None,
        "node": info.node_id,
        "machine": info.machine,
        "taken_at": info.taken_at,
        "chosen_below": info.chosen_below,
        "undecided": info.undecided,
        "version": info.active_version,
        "bytes": info.size,
        "digest": info.digest.hex(),
    }


def machine_named(
    name: str, user_class: ClassName | None, *, has_database: bool = False
) -> Make[StateMachine]:
    """Return the state machine class with this name, with shared objects added if possible.

    Without `--with`, a user's class gets a stand-in, which suffices once the log has records.
    """
    if user_class is not None:
        return load_for_node(user_class)
    for built_in in (KeyValues, EmptyMachine):
        if name in {"", name_of(built_in())}:  # the name is empty if the node has never run
            return with_objects(built_in)
    for entry_point in entry_points(group="plain_paxos.state_machines", name=name):
        make: Make[StateMachine] = entry_point.load()
        return make
    if not has_database:
        return with_objects(missing_class(name))
    return with_objects(missing_class(name, MissingDatabaseClass))
