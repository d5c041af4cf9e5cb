"""Storage errors. Each message names the cause and the remedy."""

from pathlib import Path
from typing import ClassVar

from paxos.errors import FaultError


class StorageError(FaultError):
    """The storage failed, or does not contain what was expected.

    The message includes the remedy. `path` is the affected file or directory.
    """

    advice: ClassVar[str]

    def __init__(self, path: Path, what: str) -> None:
        super().__init__(f"{path}: {what}. {self.advice}.")
        self.path = path


class LostError(StorageError):
    """The directory does not contain a store."""

    advice = (
        "Check the path of the data directory. Use init only for a new node: a node that has run"
        " before has lost its promises, and must be replaced"
    )


class ForeignError(StorageError):
    """The path contains something other than the requested store."""

    advice = "Nothing was changed. Specify this node's own data directory"


class CorruptError(StorageError):
    """Acknowledged data may be lost. `offset` is the byte offset of the first bad sector."""

    # Saved scenarios contain this text, and `paxos replay` fails if it differs.
    advice = (
        "This node may have forgotten what it promised: keep the file, and replace the node. Never"
        " start a node from a copy of its data directory: an old one lacks promises, and one that"
        " was made while its node ran may be incomplete"
    )

    def __init__(self, path: Path, offset: int, what: str) -> None:
        super().__init__(path, f"damaged at byte {offset}: {what}")
        self.offset = offset


class LockedError(StorageError):
    """Another process has the store open."""

    advice = "Stop that process first: two processes cannot safely share a store"


class FullError(StorageError):
    """The disk is full, or the user's quota is exceeded."""

    advice = "Make room, then start again: what was acknowledged is still there"


class NoHandleError(FullError):
    """The process or the system has too many open files. This is usually transient."""

    advice = "Close some files, or raise the limit (ulimit -n): the disk is fine"


class DeniedError(StorageError):
    """The operating system denied access."""

    advice = "Give this user read and write permission, then restart the node"


class ReadOnlyError(DeniedError):
    """The file system is mounted read-only."""

    advice = (
        "Mount the file system read-write, then restart the node. If it became read-only by"
        " itself, the disk is failing: check the system log"
    )


class UnsupportedError(StorageError):
    """The file system lacks a required feature, such as locks or directory syncs."""

    advice = "Use a local disk, or a network file system that supports locks and directory syncs"


class DiskError(StorageError):
    """The disk failed. The last write may or may not have reached it."""

    advice = "Do not retry. Repair the disk, then restart the node, which verifies its data"


class BrokenError(StorageError):
    """An earlier save failed, so the store rejects all calls. `__cause__` is that failure."""

    advice = "Restart the node, which verifies its data"
