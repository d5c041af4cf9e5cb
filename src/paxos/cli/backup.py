"""`paxos backup` and `restore`, and `paxos inspect` for a backup."""

from __future__ import annotations

import argparse
import asyncio
import re
import time
from pathlib import Path
from typing import Any

from paxos.cli.key_values import KeyValues
from paxos.cli.output import OK, Answer, Output, name_of_file
from paxos.cli.status import cluster_of
from paxos.errors import MisuseError
from paxos.proof.rules.own_code import imported
from paxos.runtime._backup.create import create_backup, create_backup_from_dir, machine_in
from paxos.runtime._backup.format import File, LogBackup, read_backup
from paxos.runtime._bootstrap.restore import restore
from paxos.runtime.cluster_file import read_cluster_file
from paxos.state_machine._typed.schemas import version_text
from paxos.state_machine.application import StateMachine, TypedStateMachine, name_of
from paxos.state_machine.replica import Make


def backup(options: argparse.Namespace, out: Output) -> Answer:
    """Write a backup of a running cluster, or of the folder of one node."""
    file, data_dir = options.file, options.data_dir
    if data_dir is None:
        if options.own is not None:
            raise MisuseError("a running node knows its class: leave out --with")
        cluster = cluster_of(options)
        made = asyncio.run(
            create_backup(cluster, file, node_id=options.node, timeout=options.timeout)
        )
    else:
        if options.node is not None:
            raise MisuseError("a folder belongs to one node: leave out --node")
        machine = _machine_named(machine_in(data_dir), data_dir, options.own)
        made = create_backup_from_dir(data_dir, file, machine)
    out.print(f"Wrote {name_of_file(file)}: {_summary(made)}")
    if data_dir is not None:
        out.print(_warning(made))
    return OK, _as_json(made)


def restore_node(options: argparse.Namespace, out: Output) -> Answer:
    """Prepare the folder of a founder of a new log, which begins with a backup."""
    file, data_dir, node_id = options.file, options.data_dir, options.node
    cluster = read_cluster_file(options.cluster)
    found = restore(file, cluster, node_id, data_dir)
    out.print(f'Created folder {data_dir} for node {node_id} of cluster "{cluster.name}"')
    others = sorted(cluster.addresses.keys() - cluster.joining - {node_id})
    if others:
        out.print(f"Restore {', '.join(others)} from the same file, too. Then start all of them")
    return OK, {"folder": str(data_dir), "backup": _as_json(found)}


def show(file: File, out: Output) -> Answer:
    """Show what a backup contains. The claim is that it is whole."""
    found = read_backup(file)
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(found.taken_at))
    out.print(f"sound: {_summary(found)}")
    out.print(f"taken    {taken}, from node {found.node_id}")
    out.print(f"machine  {found.machine}, version {version_text(found.active_version)}")
    if found.undecided:
        out.print(_warning(found))
    return OK, _as_json(found)


def _summary(made: LogBackup) -> str:
    return f'all slots below {made.chosen_below} of cluster "{made.cluster}", {made.size} bytes'


def _warning(made: LogBackup) -> str:
    """Say what may be missing in a backup of one folder, and what may be too much."""
    text = (
        f"This is what node {made.node_id} had. Commands that only other nodes had are missing, "
        "even if they were acknowledged. If other folders are left, back them up, too, and restore "
        "the backup with the highest slot"
    )
    if made.undecided:
        entries = f"last {made.undecided} entries" if made.undecided > 1 else "last entry"
        text += f". It holds the {entries}, perhaps never decided: this folder does not tell"
    return text


def _as_json(made: LogBackup) -> dict[str, Any]:
    return {
        "cluster": made.cluster,
        "node": made.node_id,
        "machine": made.machine,
        "taken_at": made.taken_at,
        "chosen_below": made.chosen_below,
        "undecided": made.undecided,
        "version": made.active_version,
        "bytes": made.size,
        "digest": made.digest.hex(),
    }


def _machine_named(name: str, place: Path, own: str | None) -> Make[StateMachine]:
    """Return the class of this name, whose state is in this place. It has objects, if possible.

    Raises `MisuseError` if it is a class of the user, and was not named.
    """
    # To import the objects takes long, and only this needs them.
    from paxos.objects.combined import Nothing, with_objects  # noqa: PLC0415 - see above

    if own is not None:
        machine = _own_class(own)
        is_typed = issubclass(machine, TypedStateMachine) and machine.undoes_failures
        return with_objects(machine) if is_typed else machine
    for known in (KeyValues, Nothing):
        if name in {"", name_of(known())}:
            return with_objects(known)
    raise MisuseError(
        f"{place} holds the state of your class {name}: name its file, as in --with my.py:{name}"
    )


def _own_class(named: str) -> Any:
    found = re.fullmatch(r"(.+\.py):(\w+)", named)
    if found is None:
        raise MisuseError(f"{named!r} names no class: write it as shop.py:Inventory")
    machine = getattr(imported(Path(found[1])), found[2], None)
    if not (isinstance(machine, type) and issubclass(machine, StateMachine)):
        raise MisuseError(f"{found[1]} defines no state machine {found[2]}")
    return machine
