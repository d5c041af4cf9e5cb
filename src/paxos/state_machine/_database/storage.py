"""The interface to a state that is kept on disk, such as a database. It knows nothing about SQL.

`receipts` builds exactly-once commands on top. See `docs/internals/design-decisions.md`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final, NamedTuple

from paxos.state_machine._errors import MachineError

STORAGE_DIR: Final = "database"
"""The subdirectory of a data directory that belongs to the state machine."""

JOURNAL_BYTES: Final = 64 << 20
"""The disk space that a storage may keep for its journal after a sync, such as SQLite's WAL."""

COMMAND_OVERHEAD: Final = 512
"""About how many bytes even the smallest command writes."""

LOCAL_HEAD: Final = b"\x92\xa5local"
"""Starts each chunk of an export that may differ between equal states. In msgpack, the whole chunk
is `["local", rest]`.
"""

REMEDY: Final = (
    "Stop this node, check `paxos status`, and run `paxos repair` to copy another member's state. "
    "If no member is intact, stop all nodes and restore a backup"
)


class Place(NamedTuple):
    """Where a node keeps its storage."""

    directory: str
    owner: str
    """Identifies the node's data directory, so that the files of another one are noticed."""

    disk: object = None
    """The node's `Disk`, or None for the local file system."""

    borrow: Callable[[str], None] | None = None
    """Copies the storage to a temporary path, to work on instead of the directory."""


class Progress(NamedTuple):
    """What a storage contains."""

    commands: int
    """How many commands it reflects, including those that failed."""

    version: int
    """The version of its last migration, or 0."""


class Space(NamedTuple):
    """The disk space of a storage, in bytes."""

    used: int = 0
    allocated: int = 0
    """This includes the space of deleted data, which the storage reuses."""


class Storage(ABC):
    """A transactional store. All changes stay in one open transaction until `commit`.

    An error that may be specific to this node raises `MachineError`, and so does every later call.
    """

    is_durable: bool = False
    """Whether the state survives a restart. If not, each snapshot contains all of it."""

    @property
    def has_preview(self) -> bool:
        """Whether a query needs no migration first, although none has run. The log may carry it."""
        return False

    def attach(self, machine: object) -> None:  # noqa: B027 - most storages need nothing of it
        """Learn which machine the storage belongs to. Keep no strong reference to it."""

    def adapt(self) -> None:
        """Do the slow work that `open` would do on files from other software.

        This runs on another thread. Afterward, an export may differ in its `LOCAL_HEAD` chunks.
        """
        return

    @abstractmethod
    def open(self) -> Progress:
        """Open the result of `load`, or else the last commit, or else a new, empty state.

        The result of `load` replaces the earlier state, at the latest with the next `sync`.
        """

    @abstractmethod
    def change[R](self, command: Callable[[], R]) -> R:
        """Run a command. Undo it if it raises anything but a `CommandError`."""

    @abstractmethod
    def savepoint(self) -> AbstractContextManager[None]:
        """Within a command, undo the changes of a block if it raises. Blocks may be nested."""

    @abstractmethod
    def has_changed(self) -> bool:
        """Whether the running command has changed the state."""

    @abstractmethod
    def read[R](self, query: Callable[[], R]) -> R:
        """Run a query, which sees the changes of all commands so far, and must make none."""

    def isolated(self) -> AbstractContextManager[None]:
        """Keep the settings that a block makes, outside of `read`, from reaching later calls."""
        return nullcontext()

    @abstractmethod
    def migrate(self, version: int) -> None:
        """Change the state as this version requires, between two commits."""

    @abstractmethod
    def commit(self, progress: Progress, receipts: bytes) -> None:
        """Atomically write all changes, `progress`, and a page of receipts unless it is empty.

        A crash may lose the latest commits until `sync`, but never a part of one.
        """

    @abstractmethod
    def receipts_after(self, commands: int) -> bytes:
        """Return the first page that was committed with more than this many commands, or b""."""

    @abstractmethod
    def forget_receipts(self, commands: int) -> None:
        """Drop the pages that were committed with at most this many commands."""

    @abstractmethod
    def sync(self) -> None:
        """Block until all earlier commits survive a power cut.

        This runs on another thread, and may discard a result of `load` that was not opened.
        """

    @abstractmethod
    def export(self) -> Iterator[bytes]:
        """Return the last commit, or the result of `load`, in small chunks without receipts.

        Later commits do not affect them. Equal states have equal chunks, except for those with
        `LOCAL_HEAD`. None starts with the byte 0xC1.
        """

    def peek(self) -> Iterator[bytes]:
        """Like `export`, but with the open transaction. No command may run meanwhile."""
        raise MachineError("this storage can be read only after a commit")

    @abstractmethod
    def load(self, chunks: Iterable[bytes], progress: Progress) -> None:
        """Build a state from an export, next to the present one. This runs on another thread."""

    @abstractmethod
    def keep_if_ahead(self, commands: int) -> None:
        """If the current state is intact and has more commands, discard the copy from `load`."""

    def raise_if_damaged(self) -> None:
        """Raise `MachineError` if a query, a copy or a check has found damage. This is quick."""
        return

    def missing_files(self) -> list[str]:
        """Return the paths of its files that were deleted. This runs on another thread."""
        return []

    def rescue(self) -> None:
        """Copy the last commit from the deleted files. This runs on another thread."""
        return

    def use_rescued(self) -> None:
        """Continue with the copy from `rescue`. No command may have run since."""
        return

    def space(self) -> Space:
        """Return its present size, or zeros if that is unknown. This is quick, and never raises."""
        return Space()

    @abstractmethod
    def close(self) -> None:
        """Drop the uncommitted changes, and close the files. Idempotent."""
