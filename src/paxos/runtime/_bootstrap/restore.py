"""Preparing the nodes of a new cluster that starts from a backup."""

import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from paxos import durable
from paxos._engine.cluster.identity import SLOTS_A_SECOND
from paxos.durable.disk import Directory, real_disk
from paxos.durable.store import STATE_FILE
from paxos.errors import MisuseError
from paxos.runtime._backup.format import File, on_disk, read_backup
from paxos.runtime._backup.metadata import LogBackup
from paxos.runtime._bootstrap.first_start import (
    BOOTSTRAP_DIR,
    check_unused,
    forget_unjoined,
    inspect_bootstrap,
    prepare,
)
from paxos.runtime._bootstrap.from_backup import BACKUP
from paxos.runtime._bootstrap.protocol import decode_record
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._process.private_files import for_owner_only
from paxos.state_machine._replica.snapshots import CHUNK_BYTES

UNFINISHED_COPY: Final = "backup.new"
"""The name of the backup's copy until it is complete."""


def restore(
    file: File,
    cluster: Cluster,
    node_id: str,
    data_dir: Path | str,
    *,
    clock: Callable[[], float] = time.time,
) -> LogBackup:
    """Prepare a data directory for a new cluster that starts from a backup. This call blocks.

    Call this for every initial member, with copies of the same backup. The cluster starts once all
    of them are running and have agreed on the backup and the first slot.

    Args:
        file: The backup, as a path or an open binary stream.
        cluster: The new cluster. Its name must differ from that of the backed-up cluster.
        node_id: The initial member that will use the directory.
        data_dir: A directory that is empty or does not exist.
        clock: Returns the Unix time, from which the first slot is derived.

    Returns:
        The backup's metadata.

    Raises:
        BackupError: The backup is damaged.
        MisuseError: The directory is in use, the cluster has the old name, or the node is not an
            initial member.
        StorageError: The disk failed.
    """
    data_dir = Path(data_dir)
    bootstrap_dir = data_dir.absolute() / BOOTSTRAP_DIR
    with on_disk(file, near=data_dir) as path:
        metadata = read_backup(path)
        _check_new_cluster(metadata, cluster, node_id)
        forget_unjoined(data_dir)
        check_unused(data_dir)
        ancestry = [bootstrap_dir, *bootstrap_dir.parents]
        new_dirs = [directory for directory in ancestry if not directory.exists()]
        try:
            data_dir.mkdir(0o700, parents=True, exist_ok=True)
            bootstrap_dir.mkdir(0o700, exist_ok=True)
            _copy(path, bootstrap_dir / BACKUP)
        except OSError as error:
            raise MisuseError(f"cannot create {data_dir}: {error.strerror}") from error
        for directory in new_dirs:
            Directory.make(real_disk(), directory)  # it exists by now, but this syncs its entry
        with Directory(real_disk(), bootstrap_dir) as opened:
            opened.sync()  # or a power cut could keep the record, but lose the backup
        # Start above every slot that the old cluster could have used, even after the backup.
        first_slot = max(metadata.chosen_below + 1, int(clock()) * SLOTS_A_SECOND)
        prepare(cluster, node_id, data_dir, state=metadata.id, first_slot=first_slot)
    return metadata


def rename_restored(cluster: Cluster, node_id: str, data_dir: Path | str) -> None:
    """Give another ID to the only member of a restored cluster, before its first start.

    This call blocks. If it is interrupted, the node may ask you to repeat the restore.

    Args:
        cluster: The restored cluster, with the new ID as its only initial member.
        node_id: The new ID.
        data_dir: The directory that `restore` has prepared.

    Raises:
        MisuseError: The directory was not restored for a single member, or the node has run.
        StorageError: The disk failed, or the node is running.
    """
    data_dir = Path(data_dir)
    bootstrap_dir = data_dir / BOOTSTRAP_DIR
    refusal = MisuseError(
        f"cannot rename the node in {data_dir}: that works only for the single member of a "
        "restored cluster, before its first start"
    )
    is_alone = cluster.initial_configuration.quorums.members == (node_id,)
    if not is_alone or inspect_bootstrap(data_dir) is None:
        raise refusal
    with durable.open(bootstrap_dir, cluster=cluster.name) as store:
        record = decode_record(store.state)
        if not record.state or record.plan is not None or len(record.initial_members) != 1:
            raise refusal
        with Directory(real_disk(), bootstrap_dir) as directory:
            directory.remove(STATE_FILE)
    prepare(cluster, node_id, data_dir, state=record.state, first_slot=record.first_slot)


def _check_new_cluster(metadata: LogBackup, cluster: Cluster, node_id: str) -> None:
    cluster.require_log()
    if cluster.name == metadata.cluster:
        raise MisuseError(
            f"a restored cluster cannot reuse the name {metadata.cluster}: stop all old nodes, "
            f'and write another name into cluster.toml, such as cluster = "{metadata.cluster}-2". '
            "Otherwise, clients and nodes of the lost cluster would mistake it for theirs"
        )
    if cluster.require(node_id) in cluster.joining:
        raise MisuseError(
            f"{node_id} is not an initial member: remove joins = true from [nodes.{node_id}] in "
            "cluster.toml, or start it without a backup once the cluster is running"
        )


def _copy(file: Path, target: Path) -> None:
    """Copy a backup atomically, replacing the copy from any earlier attempt.

    On failure, such as a full disk, an empty file remains so that the node cannot start without the
    backup.
    """
    unfinished = target.with_name(UNFINISHED_COPY)
    with file.open("rb") as reader:
        unfinished.unlink(missing_ok=True)  # left by a killed attempt, and may be `file` itself
        try:
            with open(unfinished, "xb", opener=for_owner_only) as writer:
                shutil.copyfileobj(reader, writer, CHUNK_BYTES)
                writer.flush()
                os.fsync(writer.fileno())
        except OSError:
            unfinished.write_bytes(b"")
            raise
    unfinished.replace(target)
