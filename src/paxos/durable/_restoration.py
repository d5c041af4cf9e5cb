"""Gives a deleted file its name back, by copying it from a handle that is still open."""

from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Final

from paxos.durable.disk import Directory, File, Guard
from paxos.durable.errors import LostError

UNFINISHED_COPY: Final = "restored.new"


def missing_names(directory: Directory, open_files: Iterable[File]) -> list[str]:
    """Return the names of the open files that another program has deleted or replaced.

    Raises `LostError` if the directory itself is gone, or if another one has taken its place.
    """
    present = directory.names()
    if not directory.is_in_place():
        raise LostError(directory.path, "the directory was moved while it was in use")
    return [
        file.path.name for file in open_files if file.path.name not in present or file.is_replaced()
    ]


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
