"""Moves a kept state and database aside, so that a second difference can have a copy too."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.durable.disk import Directory, Disk
from paxos.engine._divergence.findings import EARLIER_STATE, OLDER_COPY
from paxos.runtime._data_dir.earlier_database import EARLIER_DATABASE, has_earlier_database
from paxos.runtime._data_dir.earlier_state import (
    copy_log,
    discard_earlier_state,
    has_earlier_state,
    has_older_earlier_state,
)

_DATABASE_FILES: Final = (f"{EARLIER_DATABASE}-wal", EARLIER_DATABASE)
"""The database comes last, so that an interrupted move or deletion is repeated."""


def make_room(disk: Disk, data_dir: Path, *, has_database: bool) -> bool:
    """Move the copy aside if a new one would destroy it. Return False if that place is taken.

    Raises `OSError` or `StorageError`.
    """
    older = data_dir / OLDER_COPY
    if has_database:
        must_move = has_earlier_database(data_dir)
        is_taken = (older / EARLIER_DATABASE).exists()
    else:
        must_move = has_older_earlier_state(disk, data_dir)
        is_taken = has_earlier_state(disk, older)
    if not must_move:
        return True
    if is_taken:
        return False
    _move_copy(disk, data_dir, older)
    return True


def _move_copy(disk: Disk, data_dir: Path, older: Path) -> None:
    Directory.make(disk, older)
    if has_earlier_state(disk, data_dir):  # a `Disk` need not be able to rename a directory
        copy_log(disk, data_dir / EARLIER_STATE, older / EARLIER_STATE)
        discard_earlier_state(disk, data_dir)
    with Directory(disk, data_dir) as source, Directory(disk, older) as target:
        for name in _DATABASE_FILES:
            if (data_dir / name).exists():
                (data_dir / name).replace(older / name)
                target.sync()
                source.sync()


def discard_older_copy(disk: Disk, data_dir: Path) -> None:
    """Delete the copy that was moved aside, if any. Raises `OSError` or `StorageError`."""
    older = data_dir / OLDER_COPY
    discard_earlier_state(disk, older)
    for name in _DATABASE_FILES:
        if (older / name).exists():
            (older / name).unlink()
            with Directory(disk, older) as directory:
                directory.sync()
    for path in older / EARLIER_STATE, older:
        with suppress(OSError):  # the operator may have put other files there
            path.rmdir()
