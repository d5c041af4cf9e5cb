"""The errors of storage. Each has a name, and says what to do.

`durable` exports them all: catch `durable.LostError`, for instance.
"""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

from paxos.errors import FaultError


class StorageError(FaultError):
    """The storage failed, or is not what it should be. The text says what to do.

    `path` is the file or folder in question.
    """

    advice: ClassVar[str]

    def __init__(self, path: Path, what: str) -> None:
        super().__init__(f"{path}: {what}. {self.advice}.")
        self.path = path


class LostError(StorageError):
    """There is no store."""

    advice = (
        "Is this the right folder? init is only for a new node. A node that has run before has lost"
        " its promises: replace it"
    )


class ForeignError(StorageError):
    """The path holds something else than the requested store."""

    advice = "Nothing was changed. Name the folder that belongs to this node"


class CorruptError(StorageError):
    """Acknowledged data may be lost. `offset` is that of the first bad sector, in bytes."""

    advice = (
        "This node may have forgotten what it promised: keep the file, and replace the node. A copy"
        " that was made while its node ran may be incomplete: copy the folder of a stopped node"
    )

    def __init__(self, path: Path, offset: int, what: str) -> None:
        super().__init__(path, f"damaged at byte {offset}: {what}")
        self.offset = offset


class LockedError(StorageError):
    """Another process has the store open."""

    advice = "Stop that process first: two processes with one store would break promises"


class FullError(StorageError):
    """The disk is full, or this user's quota is used up."""

    advice = "Make room, then start again: what was acknowledged is still there"


class NoHandleError(FullError):
    """The process or the whole computer has too many open files. This passes."""

    advice = "Close files or allow more (ulimit -n): the disk is fine"


class DeniedError(StorageError):
    """The operating system forbids it."""

    advice = "Give this user the right to read and write here, then start again"


class ReadOnlyError(DeniedError):
    """The disk is mounted for reading only."""

    advice = (
        "Mount it for writing, then start again. If nobody has mounted it so, the disk fails: the"
        " system's log says why"
    )


class UnsupportedError(StorageError):
    """The file system lacks something that a store needs."""

    advice = "Use a local disk, or a network share that has locks and can sync directories"


class DiskError(StorageError):
    """The disk failed. Whether the last write has reached it is unknown."""

    advice = "Do not retry. Repair the disk, then open the store again, which checks everything"


class BrokenError(StorageError):
    """An earlier save failed, so this store refuses further calls. `__cause__` is that failure."""

    advice = "Stop the node; opening the store again checks it all"
