"""Preparing the nodes of a new log that begins with a backup."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from paxos._compat import compatible
from paxos.durable.disk import Directory, real_disk
from paxos.engine.identity import SLOTS_A_SECOND
from paxos.errors import MisuseError
from paxos.runtime._backup.format import File, LogBackup, on_disk, read_backup
from paxos.runtime._bootstrap.first_start import FOUNDING, forget_unjoined, is_unused, prepare
from paxos.runtime._bootstrap.from_backup import BACKUP
from paxos.runtime.cluster_file import Cluster
from paxos.state_machine.snapshots import CHUNK_BYTES

UNFINISHED_COPY: Final = "backup.new"
"""The copy of the backup in the folder, until it is whole."""


@compatible
def restore(
    file: File,
    cluster: Cluster,
    node_id: str,
    data_dir: Path | str,
    *,
    clock: Callable[[], float] = time.time,
) -> LogBackup:
    """Prepare the folder of a founder for a new log that begins with this backup. Blocks.

    Do so for each founder, with copies of one file. The log begins when all have started: they
    first agree that they have the same backup, and on the first slot. `file` is a path or an open
    binary stream.

    Raises `BackupError` if the backup is damaged. Raises `MisuseError` if the folder is in use, if
    the cluster has the name of the lost one, and if this node is not a founder. Raises
    `StorageError` if the disk fails.
    """
    with on_disk(file, near=Path(data_dir)) as path:
        return _restore(path, cluster, node_id, Path(data_dir), clock)


def _restore(
    file: Path, cluster: Cluster, node_id: str, data_dir: Path, clock: Callable[[], float]
) -> LogBackup:
    about = read_backup(file)
    _require_new_log(about, cluster, node_id)
    forget_unjoined(data_dir)
    if not is_unused(data_dir):
        raise MisuseError(f"{data_dir} is in use: name an empty folder, or one that does not exist")
    place = data_dir.absolute() / FOUNDING
    missing = [each for each in (place, *place.parents) if not each.exists()]
    try:
        place.mkdir(parents=True, exist_ok=True)
        _copy(file, place / BACKUP)
    except OSError as error:
        raise MisuseError(f"cannot create {data_dir}: {error.strerror}") from error
    for each in missing:
        Directory.make(real_disk(), each)  # syncs its name
    first_slot = max(about.chosen_below + 1, int(clock()) * SLOTS_A_SECOND)
    prepare(cluster, node_id, data_dir, state=about.id, first_slot=first_slot)
    return about


def _require_new_log(about: LogBackup, cluster: Cluster, node_id: str) -> None:
    cluster.require_log()
    if cluster.name == about.cluster:
        raise MisuseError(
            f"the restored log is another log than {about.cluster}: write another name into the "
            f'cluster.toml, such as cluster = "{about.cluster}-2". Otherwise clients and nodes of '
            "the lost log would take it for theirs"
        )
    if cluster.require(node_id) in cluster.joining:
        raise MisuseError(
            f"{node_id} is not a founder: remove joins = true from [nodes.{node_id}] in the "
            "cluster.toml, or start it without a backup when the log has begun"
        )


def _copy(file: Path, to: Path) -> None:
    """Copy a backup in one step. What an earlier try has copied stays until then.

    If it fails, as on a full disk, an empty file remains. So no node starts without the backup.
    """
    unfinished = to.with_name(UNFINISHED_COPY)
    with file.open("rb") as old:
        unfinished.unlink(missing_ok=True)  # of a try that was killed, perhaps `file` itself
        try:
            with unfinished.open("xb") as new:
                shutil.copyfileobj(old, new, CHUNK_BYTES)
                new.flush()
                os.fsync(new.fileno())
        except OSError:
            unfinished.write_bytes(b"")
            raise
    unfinished.replace(to)
