"""Turns a backup into a plain SQLite file."""

import sqlite3
from pathlib import Path

from paxos.errors import MisuseError
from paxos.runtime._backup.format import BackupChunks, BackupError, read_backup
from paxos.runtime._backup.scratch import scratch_dir
from paxos.sqlite._disk import index_origin as _index_origin
from paxos.sqlite._disk import rows as _rows
from paxos.sqlite._disk.files import building
from paxos.state_machine._declarations.backing import HEAD
from paxos.state_machine._disk.receipts import WHOLE_HEAD
from paxos.state_machine._replica.snapshots import machine_parts
from paxos.state_machine._types.versions import OBJECTS_MARK


def export_backup(backup: Path | str, target: Path | str) -> None:
    """Write the tables in a backup to a new SQLite file. This call blocks.

    The file omits shared objects, timers and the library's tables. Any SQLite client can open it.

    Args:
        backup: A file from `paxos backup` or `create_backup`.
        target: The database to create. Only its owner can read it.

    Raises:
        BackupError: The backup is damaged, or the database cannot be written.
        MisuseError: `target` exists, or the backup is not of an `SQLiteStateMachine`.
    """
    target = Path(target)
    if target.exists():
        raise MisuseError(f"{target} already exists: choose a different path")
    metadata = read_backup(backup)
    parts = machine_parts(BackupChunks(Path(backup), metadata.size))
    chunks = (part for part in parts if not part.startswith((OBJECTS_MARK, HEAD)))
    if not next(chunks, b"").startswith(WHOLE_HEAD):
        raise MisuseError(f"{backup} holds the state of {metadata.machine}, which has no database")
    next(chunks)  # the checksums of the migrations
    try:
        with scratch_dir(target.parent) as scratch:
            unfinished = scratch / target.name
            with building(unfinished) as connection:
                _rows.load(connection, chunks)
            _index_origin.adapt_indexes(unfinished)
            _index_origin.remove_marks(unfinished)
            unfinished.chmod(0o600)
            unfinished.rename(target)
    except (sqlite3.Error, OSError) as error:
        raise BackupError(f"cannot write {target}: {error}") from error
