"""Remembers which whole snapshot was copied from this node's own database.

At startup, a node rebuilds its database from a peer's copy. Rebuilding from its own copy would
drop later commits, and new code would run those commands again.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.durable.disk import Directory, real_disk
from paxos.durable.errors import StorageError
from paxos.runtime._data_dir.small_files import read_small_file, write_small_file
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.store._snapshot_info import SnapshotInfo

OWN_COPY_FILE: Final = "own-copy"
"""The descriptions of up to two snapshots, concatenated."""

VERSION: Final = 1


def record_own_copy(data_dir: Path, new: SnapshotInfo, present: SnapshotInfo | None) -> None:
    """Record that a snapshot is a copy of this database, before it replaces the present one."""
    descriptions = new.description
    if present is not None and is_own_copy(data_dir, present):  # it stays if the install fails
        descriptions += present.description
    with suppress(StorageError):  # the backup must succeed anyway
        write_small_file(None, _path(data_dir), VERSION, descriptions)


def is_own_copy(data_dir: Path, snapshot: SnapshotInfo) -> bool:
    """Whether this snapshot was copied from the present database."""
    try:
        return snapshot.description in read_small_file(None, _path(data_dir), VERSION)
    except StorageError:  # the database may have been deleted
        return False


def forget_own_copy(data_dir: Path) -> None:
    """Make way for a peer's copy, which may have the same description. Raises `StorageError`."""
    if _path(data_dir).exists():
        with Directory(real_disk(), data_dir / STORAGE_DIR) as directory:
            directory.remove(OWN_COPY_FILE)
            directory.sync()


def _path(data_dir: Path) -> Path:
    return data_dir / STORAGE_DIR / OWN_COPY_FILE
