"""What a disk task returns or raises."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, TypeAlias

from paxos.errors import FaultError
from paxos.immutable import Immutable
from paxos.log.entries import Entry
from paxos.messages import Proposal
from paxos.store._snapshot_info import SnapshotInfo

if TYPE_CHECKING:  # a service creates tasks without importing any disk code
    from paxos.durable.snapshot_files import SnapshotReader


class TaskRefusedError(FaultError):
    """A task failed, but the node can continue: the disk is full, or a snapshot is unusable."""


class Entries(Immutable):
    """A page of chosen entries. This node knows all slots below `chosen_below` to be chosen."""

    slot: int
    proposals: tuple[Proposal[Entry[bytes]], ...]
    chosen_below: int


class Chunks:
    """The chunks of a snapshot on disk. They can be read more than once."""

    def __init__(self, reader: SnapshotReader, chunk_bytes: int) -> None:
        self._reader = reader
        self._chunk_bytes = chunk_bytes

    def __iter__(self) -> Iterator[bytes]:
        return self._reader.chunks(self._chunk_bytes)

    def close(self) -> None:
        """Close the file."""
        self._reader.close()


TaskResult: TypeAlias = (
    Entries | SnapshotInfo | tuple[SnapshotInfo, bytes] | bytes | int | Chunks | None
)
