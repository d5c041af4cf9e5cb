"""Remembers which whole snapshot was copied from this node's own database.

A start rebuilds the database from a peer's copy. Doing so from its own would drop later commits,
and new code would run those commands again.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.durable.errors import StorageError
from paxos.runtime._data_dir.small_files import read_small_file, write_small_file
from paxos.state_machine._disk.storage import STORAGE_DIR
from paxos.store.snapshot_info import SnapshotInfo

OWN_COPY_FILE: Final = "own-copy"
"""The description of that snapshot, beside the storage's files. Old releases ignore it."""

VERSION: Final = 1


def record_own_copy(data_dir: Path, snapshot: SnapshotInfo) -> None:
    """Call this before the snapshot is installed."""
    path = data_dir / STORAGE_DIR / OWN_COPY_FILE
    with suppress(StorageError):  # a backup matters more
        write_small_file(None, path, VERSION, snapshot.description)


def is_own_copy(data_dir: Path, snapshot: SnapshotInfo) -> bool:
    """Whether this snapshot was copied from the present database."""
    path = data_dir / STORAGE_DIR / OWN_COPY_FILE
    try:
        return read_small_file(None, path, VERSION) == snapshot.description
    except StorageError:  # the database may have been deleted
        return False
