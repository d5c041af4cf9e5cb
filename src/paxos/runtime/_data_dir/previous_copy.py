"""Moves a kept state and database aside, so that a second difference can have a copy too."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.durable.disk import Directory, Disk
from paxos.durable.errors import StorageError
from paxos.engine._divergence.findings import EARLIER_STATE, PREVIOUS_COPY
from paxos.errors import FaultError
from paxos.runtime._backup.format import BackupError
from paxos.runtime._data_dir.earlier_database import (
    EARLIER_DATABASE,
    has_earlier_database,
    has_unmoved_database,
)
from paxos.runtime._data_dir.earlier_state import (
    copy_log,
    discard_earlier_state,
    has_different_log,
    has_earlier_state,
    has_older_earlier_state,
)

ALL_COPIES: Final = f"{EARLIER_STATE}, {EARLIER_DATABASE}* and {PREVIOUS_COPY}"

_DATABASE_FILES: Final = (f"{EARLIER_DATABASE}-wal", EARLIER_DATABASE)
"""The database comes last, so that an interrupted move or deletion is repeated."""


def require_no_copies(disk: Disk, data_dir: Path) -> None:
    """Raise `FaultError` if a copy exists. Call this if the verdict file is unreadable.

    Without that file, every copy would count as acknowledged, and a later one would replace it.
    """
    for place in data_dir, data_dir / PREVIOUS_COPY:
        if has_earlier_state(disk, place) or (place / EARLIER_DATABASE).exists():
            raise FaultError(
                "the verdict file is unreadable, so it is unknown whether the copies of earlier "
                f"states are still needed: move {ALL_COPIES} out of {data_dir}, and try again"
            )


def make_room(disk: Disk, data_dir: Path, *, has_database: bool) -> bool:
    """Move the copy aside if a new one would destroy it. Return False if that place is taken.

    Raises `BackupError`, `OSError` or `StorageError`.
    """
    previous = data_dir / PREVIOUS_COPY
    if has_database:
        if has_unmoved_database(data_dir):  # a new request would let the sync delete it
            return False
        must_move = has_earlier_database(data_dir)
        is_taken = (previous / EARLIER_DATABASE).exists()
    else:
        must_move = has_older_earlier_state(disk, data_dir)
        is_taken = must_move and _is_previous_log_different(disk, data_dir)
    if not must_move:
        return True
    if is_taken:
        return False
    _move_copy(disk, data_dir, previous)
    return True


def _is_previous_log_different(disk: Disk, data_dir: Path) -> bool:
    """Whether `previous-copy` holds another log. After an interrupted move, it holds the same."""
    previous = data_dir / PREVIOUS_COPY
    if not has_earlier_state(disk, previous):
        return False
    with suppress(BackupError, StorageError):  # an unreadable copy still takes the place
        return has_different_log(disk, previous / EARLIER_STATE, data_dir / EARLIER_STATE)
    return True


def _move_copy(disk: Disk, data_dir: Path, previous: Path) -> None:
    Directory.make(disk, previous)
    if has_earlier_state(disk, data_dir):  # a `Disk` need not be able to rename a directory
        copy_log(disk, data_dir / EARLIER_STATE, previous / EARLIER_STATE)
        discard_earlier_state(disk, data_dir)
    with Directory(disk, data_dir) as source, Directory(disk, previous) as target:
        for name in _DATABASE_FILES:
            if (data_dir / name).exists():
                (data_dir / name).replace(previous / name)
                target.sync()
                source.sync()


def discard_previous_copy(disk: Disk, data_dir: Path) -> None:
    """Delete the copy that was moved aside, if any. Raises `OSError` or `StorageError`."""
    previous = data_dir / PREVIOUS_COPY
    discard_earlier_state(disk, previous)
    for name in _DATABASE_FILES:
        if (previous / name).exists():
            (previous / name).unlink()
            with Directory(disk, previous) as directory:
                directory.sync()
    for path in previous / EARLIER_STATE, previous:
        with suppress(OSError):  # the operator may have put other files there
            path.rmdir()
