"""Gives a deleted file its name back, by copying it from a handle that is still open."""

from contextlib import closing, suppress
from typing import Final

from paxos.durable.disk import Directory, File, Guard
from paxos.durable.errors import LostError
from paxos.durable.state_file import SECTOR_BYTES

UNFINISHED_COPY: Final = "restored.new"


def require_same_directory(directory: Directory, manifest: File | None) -> None:
    """Raise `LostError` if the path of a locked directory now leads to another one."""
    is_same = directory.is_locked()
    if is_same and manifest is not None:  # the lock may be that of another log
        with suppress(LostError), closing(directory.open(manifest.path.name)) as present:
            is_same = present.read(manifest.size) == manifest.read(manifest.size)
    if not is_same:
        raise LostError(directory.path, "the directory was moved while the log was open")


def is_replaced(directory: Directory, segment: File, end: int) -> bool:
    """Whether the name of an open segment leads to a copy that lacks the bytes before `end`."""
    start = end - SECTOR_BYTES
    try:
        present = directory.open(segment.path.name)
    except LostError:
        return False
    with closing(present):
        if present.size < end:
            return True
        return present.read_at(start, SECTOR_BYTES) != segment.read_at(start, SECTOR_BYTES)


def restore(directory: Directory, file: File, guard: Guard) -> None:
    """Copy a deleted file to its old name, and make `file` refer to the copy."""
    with suppress(LostError):
        directory.remove(UNFINISHED_COPY)  # never overwrite it: it may be a link to a live file
    try:
        with closing(directory.create(UNFINISHED_COPY)) as unfinished:
            unfinished.write(0, file.read(file.size))
            unfinished.sync()
        copy = directory.open(UNFINISHED_COPY, writable=True)
    except BaseException:
        directory.discard(UNFINISHED_COPY)
        raise
    # Once the copy has the name, a write to the deleted file would be lost without a trace.
    with guard.final:
        directory.rename(UNFINISHED_COPY, file.path.name)
        directory.sync()
        file.swap(copy)
        copy.close()
