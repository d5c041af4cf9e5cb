"""Copies a node's snapshot and log, from which old code can rebuild an earlier state."""

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from paxos._engine.divergence.findings import EARLIER_STATE
from paxos.durable.disk import Directory, Disk, PosixDisk
from paxos.durable.errors import StorageError
from paxos.durable.segment_files import Manifest
from paxos.durable.segments import segment_name
from paxos.durable.snapshot_files import snapshot_name
from paxos.durable.store import STATE_FILE
from paxos.runtime._backup.format import BackupError
from paxos.runtime._backup.survivor import newest_state

PIECE_BYTES: Final = 1 << 20

_UNFINISHED: Final = f"{STATE_FILE}.new"
"""The name of each file while it is being copied."""


def has_earlier_state(disk: Disk, data_dir: Path) -> bool:
    """Whether a data directory has a complete copy."""
    with suppress(StorageError), Directory(disk, data_dir / EARLIER_STATE) as copy:
        return copy.holds(STATE_FILE)
    return False


def has_any_earlier_state(disk: Disk, data_dir: Path) -> bool:
    """Whether there is a copy, or what damage has left of one. An unfinished one does not count."""
    with Directory(disk, data_dir) as directory:
        if EARLIER_STATE not in directory.names():
            return False
    with suppress(StorageError), Directory(disk, data_dir / EARLIER_STATE) as copy:
        names = copy.names()
        is_unfinished = _UNFINISHED in names and STATE_FILE not in names
        return bool(names) and not is_unfinished
    return True


def is_extended_by_log(disk: Disk, data_dir: Path) -> bool:
    """Whether the node still has the snapshot and all log files of the copy."""
    with (
        suppress(BackupError, StorageError),
        Directory(disk, data_dir) as source,
        Directory(disk, data_dir / EARLIER_STATE) as copy,
    ):
        has_snapshot = _manifest_of(copy).snapshot.number == _manifest_of(source).snapshot.number
        return has_snapshot and set(_files_of_log(copy)) <= set(_files_of_log(source))
    return False


def keep_earlier_state(disk: Disk, data_dir: Path) -> None:
    """Create or extend the copy. The caller has locked the directory, and leaves it unchanged.

    Raises `StorageError`, and then leaves no unfinished copy behind.
    """
    copy_log(disk, data_dir, EARLIER_STATE)


def copy_log(disk: Disk, data_dir: Path, name: str) -> None:
    """Like `keep_earlier_state`, into the subdirectory of this name."""
    with Directory(disk, data_dir) as source:
        _copy_log(disk, source, _files_of_log(source), data_dir / name)


def move_earlier_state(disk: Disk, data_dir: Path, place: Path) -> None:
    """Move the copy into this directory, even if it is damaged."""
    if _try_rename(disk, data_dir / EARLIER_STATE, place / EARLIER_STATE):
        for path in place, data_dir:
            with Directory(disk, path) as directory:
                directory.sync()
    else:
        with Directory(disk, data_dir / EARLIER_STATE) as copy:
            _copy_log(disk, copy, copy.names(), place / EARLIER_STATE)
            _clear(copy)


def _try_rename(disk: Disk, old: Path, new: Path) -> bool:
    """A user's `Disk` need not rename a directory, and none can across file systems."""
    with suppress(OSError):
        if isinstance(disk, PosixDisk):
            disk.rename(old, new)
            return True
    return False


def _copy_log(disk: Disk, source: Directory, names: Sequence[str], target_dir: Path) -> None:
    """Copy these files. The state file makes the copy valid, so it comes last."""
    Directory.make(disk, target_dir)
    with Directory(disk, target_dir) as target:
        is_new = not target.holds(STATE_FILE)
        if is_new:
            _clear(target)
        try:
            for name in sorted(names, key=lambda name: name == STATE_FILE):
                _copy(source, name, target)
        except StorageError:  # the node needs the space
            target.discard(_UNFINISHED)
            if is_new:
                _clear(target)
            raise


def _manifest_of(directory: Directory) -> Manifest:
    state, _ = newest_state(directory)
    return Manifest.decode(directory.path, state)


def _files_of_log(directory: Directory) -> list[str]:
    manifest = _manifest_of(directory)
    names = [segment_name(number) for number in range(manifest.first, manifest.last + 1)]
    if manifest.snapshot.number:
        names.append(snapshot_name(manifest.snapshot.number))
    return [*names, STATE_FILE]


def _clear(directory: Directory) -> None:
    directory.discard(STATE_FILE)
    directory.sync()
    for name in directory.names():
        directory.discard(name)


def _copy(source: Directory, name: str, target: Directory) -> None:
    with closing(source.open(name)) as reader, closing(target.create(_UNFINISHED)) as writer:
        size = reader.size
        for offset in range(0, size, PIECE_BYTES):
            piece = reader.read_at(offset, min(PIECE_BYTES, size - offset))
            writer.write(offset, piece)
        writer.sync()
    target.rename(_UNFINISHED, name)
    target.sync()
