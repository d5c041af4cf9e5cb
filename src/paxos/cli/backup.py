"""`paxos backup`, `paxos restore`, and `paxos inspect` for backup files."""

import argparse
import asyncio
import re
import time
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

from paxos.cli.key_values import KeyValues
from paxos.cli.output import OK, Answer, Output, name_of_file
from paxos.cli.status import cluster_of, with_node_ids
from paxos.errors import MisuseError
from paxos.proof.rules.own_code import imported
from paxos.runtime._backup.create import create_backup, create_backup_from_dir, machine_in
from paxos.runtime._backup.format import File, LogBackup, read_backup
from paxos.runtime._bootstrap.restore import restore
from paxos.runtime.cluster_file import read_cluster_file
from paxos.state_machine._typed.versions import version_text
from paxos.state_machine.application import StateMachine, TypedStateMachine, name_of
from paxos.state_machine.replica import Make


def backup(options: argparse.Namespace, out: Output) -> Answer:
    """Back up a running cluster, or one node's data directory."""
    file = options.file
    data_dir = options.data_dir
    user_class = options.own  # the value of --with
    if data_dir is None:
        if user_class is not None:
            raise MisuseError("a running node already has its state machine class: omit --with")
        cluster = cluster_of(options)
        if options.node:
            cluster = with_node_ids(cluster)
        info = asyncio.run(
            create_backup(cluster, file, node_id=options.node, timeout=options.timeout)
        )
    else:
        if options.node is not None:
            raise MisuseError("a data directory belongs to a single node: omit --node")
        machine = _machine_named(machine_in(data_dir), data_dir, user_class)
        info = create_backup_from_dir(data_dir, file, machine)
    out.print(f"Wrote {name_of_file(file)}: {_summary(info)}")
    if data_dir is not None:
        out.print(_warning(info))
    return OK, _as_json(info)


def restore_node(options: argparse.Namespace, out: Output) -> Answer:
    """Create the data directory of an initial member of a new cluster from a backup."""
    file = options.file
    data_dir = options.data_dir
    node_id = options.node
    cluster = read_cluster_file(options.cluster)
    info = restore(file, cluster, node_id, data_dir)
    out.print(f'Created data directory {data_dir} for node {node_id} of cluster "{cluster.name}"')
    others = sorted(cluster.addresses.keys() - cluster.joining - {node_id})
    if others:
        out.print(f"Restore {', '.join(others)} from the same file, then start all nodes")
    return OK, {"folder": str(data_dir), "backup": _as_json(info)}


def show(file: File, out: Output) -> Answer:
    """Show a backup's contents. Fails if the backup is damaged or incomplete."""
    info = read_backup(file)
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(info.taken_at))
    out.print(f"sound: {_summary(info)}")
    out.print(f"taken    {taken}, from node {info.node_id}")
    out.print(f"machine  {info.machine}, version {version_text(info.active_version)}")
    if info.undecided:
        out.print(_warning(info))
    return OK, _as_json(info)


def _summary(info: LogBackup) -> str:
    return f'all slots below {info.chosen_below} of cluster "{info.cluster}", {info.size} bytes'


def _warning(info: LogBackup) -> str:
    """Warn that a backup of one data directory may lack entries, or include unchosen ones."""
    text = (
        f"This backup contains only the state of node {info.node_id}. Commands that only other "
        "nodes had are missing, even if they were acknowledged. If other data directories "
        "survive, back them up too, and restore the backup with the highest slot"
    )
    if info.undecided:
        entries = f"last {info.undecided} entries" if info.undecided > 1 else "last entry"
        text += f". It includes the {entries}, which may never have been chosen"
    return text


def _as_json(info: LogBackup) -> dict[str, Any]:
    return {
        "cluster": info.cluster,
        "node": info.node_id,
        "machine": info.machine,
        "taken_at": info.taken_at,
        "chosen_below": info.chosen_below,
        "undecided": info.undecided,
        "version": info.active_version,
        "bytes": info.size,
        "digest": info.digest.hex(),
    }


def _machine_named(name: str, data_dir: Path, user_class: str | None) -> Make[StateMachine]:
    """Return the state machine class with this name, with shared objects added if possible.

    Raises `MisuseError` for a user's class that was not given with `--with`.
    """
    # Importing the objects is slow, and only this function needs them.
    from paxos.objects.combined import EmptyMachine, with_objects  # noqa: PLC0415 - see above

    if user_class is not None:
        machine = _own_class(user_class)
        supports_objects = issubclass(machine, TypedStateMachine) and machine.undoes_failures
        return with_objects(machine) if supports_objects else machine
    for built_in in (KeyValues, EmptyMachine):
        if name in {"", name_of(built_in())}:  # the name is empty if the node has never run
            return with_objects(built_in)
    for entry_point in entry_points(group="plain_paxos.state_machines", name=name):
        make: Make[StateMachine] = entry_point.load()
        return make
    raise MisuseError(
        f"{data_dir} holds the state of your class {name}: specify its file, as in --with "
        f"my.py:{name}"
    )


def _own_class(argument: str) -> Any:
    match = re.fullmatch(r"(.+\.py):(\w+)", argument)
    if match is None:
        raise MisuseError(f"{argument!r} does not name a class: write it like shop.py:Inventory")
    file, class_name = match.groups()
    machine = getattr(imported(Path(file)), class_name, None)
    if not (isinstance(machine, type) and issubclass(machine, StateMachine)):
        raise MisuseError(f"{file} defines no state machine {class_name}")
    return machine
