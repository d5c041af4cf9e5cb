"""Keeps each state that a repair gives up. Only the operator deletes a copy.

The newest copy is `earlier-state`, with `earlier-database.sqlite` if the class has a database. A
new one first moves it to `previous-copy`, or to `previous-copy.2` and so on. Nothing here asks
whether a copy is still needed, so no crash and no damaged file can give the wrong answer.

All calls block, and raise `OSError` or `StorageError`.
"""

import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from os.path import lexists
from pathlib import Path
from typing import Final

from paxos._engine.divergence.findings import EARLIER_STATE, PREVIOUS_COPY
from paxos.durable.disk import Directory, Disk, real_disk
from paxos.durable.errors import StorageError
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from paxos.runtime._recovery.earlier_database import (
    EARLIER_DATABASE,
    KEEP_FILE,
    replaced_database,
    request_keeping,
)
from paxos.runtime._recovery.earlier_state import (
    has_any_earlier_state,
    is_extended_by_log,
    keep_earlier_state,
    move_earlier_state,
)

_DATABASE_FILES: Final = (f"{EARLIER_DATABASE}-wal", EARLIER_DATABASE)
"""The database comes last, so that an interrupted move is repeated."""

_PREVIOUS_NAME: Final = re.compile(rf"{PREVIOUS_COPY}(?:\.([0-9]+))?")


def keep_state(disk: Disk, data_dir: Path) -> None:
    """Keep the snapshot, the log and any database."""
    _make_room(disk, data_dir)
    request_keeping(data_dir)  # first, because a repeated repair stops at a complete copy
    keep_earlier_state(disk, data_dir)


def _make_room(disk: Disk, data_dir: Path) -> None:
    """Move the newest copy aside, unless a new one would only extend it."""
    keep_replaced_database(data_dir)  # a new request would let it be deleted
    is_extended = not _has_earlier_database(data_dir) and is_extended_by_log(disk, data_dir)
    if has_any_earlier_state(disk, data_dir) and not is_extended:
        place = _previous_copy_for(disk, data_dir, [EARLIER_STATE, *_DATABASE_FILES])
        move_earlier_state(disk, data_dir, place)
    _move_database_aside(data_dir)


def keep_replaced_database(data_dir: Path) -> None:
    """Fulfill the request to keep a database, once it is replaced. This resumes after a crash."""
    replaced = replaced_database(data_dir)
    if replaced is None:
        return
    kept = data_dir / EARLIER_DATABASE
    _sync(replaced.parent)  # its successor must outlast a power cut
    if replaced.exists():
        _move_database_aside(data_dir)
        for suffix in "-wal", "-shm":  # without their database, they would damage this one
            Path(f"{kept}{suffix}").unlink(missing_ok=True)
        _sync(data_dir)
        shutil.move(replaced, kept)
    with suppress(FileNotFoundError):
        shutil.move(f"{replaced}-wal", f"{kept}-wal")
    _sync(data_dir)
    replaced.with_name(KEEP_FILE).unlink()


def size_of_copies(data_dir: Path) -> int:
    """Return the bytes of all copies, without the files that cannot be read."""
    paths: list[Path] = []
    patterns = [f"{name}/*" for name in (EARLIER_STATE, CLASSIC_STATE)]
    for pattern in *patterns, f"{EARLIER_DATABASE}*", f"{PREVIOUS_COPY}*/**/*":
        with suppress(OSError):
            paths += data_dir.glob(pattern)
    size = 0
    for path in paths:
        with suppress(OSError):
            if path.is_file():
                size += path.stat().st_size
    return size


def _has_earlier_database(data_dir: Path) -> bool:
    return lexists(data_dir / EARLIER_DATABASE)


def _move_database_aside(data_dir: Path) -> None:
    if not _has_earlier_database(data_dir):
        return
    names = [name for name in _DATABASE_FILES if lexists(data_dir / name)]
    place = _previous_copy_for(real_disk(), data_dir, names)
    for name in names:
        shutil.move(data_dir / name, place / name)
        _sync(place)
        _sync(data_dir)


def _previous_copy_for(disk: Disk, data_dir: Path, names: Iterable[str]) -> Path:
    """Return the newest `previous-copy` if it has none of these names, or else create the next."""
    with Directory(disk, data_dir) as directory:
        matches = [_PREVIOUS_NAME.fullmatch(name) for name in directory.names()]
    newest = max((int(match[1] or 1) for match in matches if match), default=1)
    place = _previous_copy(data_dir, newest)
    with suppress(StorageError):  # a damaged one counts as taken
        Directory.make(disk, place)
        with Directory(disk, place) as directory:
            if set(names).isdisjoint(directory.names()):
                return place
    place = _previous_copy(data_dir, newest + 1)
    Directory.make(disk, place)
    return place


def _previous_copy(data_dir: Path, number: int) -> Path:
    return data_dir / (PREVIOUS_COPY if number == 1 else f"{PREVIOUS_COPY}.{number}")


def _sync(path: Path) -> None:
    with Directory(real_disk(), path) as directory:
        directory.sync()
