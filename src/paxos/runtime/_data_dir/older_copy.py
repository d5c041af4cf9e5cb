"""Moves a kept state and database aside, so that a second difference can have a copy too."""

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.durable.disk import Directory, Disk
from paxos.engine._divergence.findings import EARLIER_STATE, OLDER_COPY
from paxos.runtime._data_dir.earlier_database import EARLIER_DATABASE

_NAMES: Final = (f"{EARLIER_DATABASE}-wal", EARLIER_STATE, EARLIER_DATABASE)
"""The parts of a copy. The one that counts comes last, so that an interrupted step is repeated."""


def has_older_copy(data_dir: Path, *, of_database: bool) -> bool:
    """Whether a whole copy was moved aside."""
    name = EARLIER_DATABASE if of_database else EARLIER_STATE
    return (data_dir / OLDER_COPY / name).exists()


def move_copy_aside(disk: Disk, data_dir: Path) -> None:
    """Start or resume the move. Raises `OSError` or `StorageError`."""
    older = data_dir / OLDER_COPY
    Directory.make(disk, older)
    with Directory(disk, data_dir) as source, Directory(disk, older) as target:
        for name in _NAMES:
            if (data_dir / name).exists():
                _remove(older / name)
                (data_dir / name).rename(older / name)
                target.sync()
                source.sync()


def discard_older_copy(disk: Disk, data_dir: Path) -> None:
    """Delete the copy that was moved aside, if any. Raises `OSError` or `StorageError`."""
    older = data_dir / OLDER_COPY
    if not older.exists():
        return
    with Directory(disk, older) as directory:
        for name in _NAMES:
            _remove(older / name)
            directory.sync()
    with suppress(OSError):  # the operator may have put other files there
        older.rmdir()


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
