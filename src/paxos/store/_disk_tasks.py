"""Disk tasks that run between saves, as callable values.

A service decides which tasks to run, and an `Archive` runs them one at a time, never during a save.
So the real disk thread and the simulator run the same code.
"""

from typing import TYPE_CHECKING

from paxos.errors import FaultError
from paxos.immutable import Immutable
from paxos.log.slots import LogState
from paxos.store._snapshot_info import SnapshotInfo
from paxos.store._task_results import Chunks, Entries, TaskResult

if TYPE_CHECKING:  # a service creates tasks without importing any disk code
    from paxos.store._archive import Archive
    from paxos.store._log_store import IncomingSnapshot
    from paxos.store._memory_snapshot import MemorySnapshot


class DiskTask(Immutable):
    """The base class of all tasks. Call a task with the archive to run it."""

    if TYPE_CHECKING:  # each task defines its own

        def __call__(self, archive: Archive) -> TaskResult: ...


class ReadEntries(DiskTask):
    """Read the next page of entries for a node that lacks `slot`.

    The result is `Entries`, or, if the log has dropped that slot, the `SnapshotInfo` of the
    snapshot that covers it.
    """

    recipient: str
    slot: int
    now: float

    def __call__(self, archive: Archive) -> Entries | SnapshotInfo:
        return archive.entries_for(self.recipient, self.slot, self.now)


class ReadPiece(DiskTask):
    """Read a piece of the snapshot that a peer is fetching. The result is empty if it expired."""

    recipient: str
    chosen_below: int
    offset: int
    size: int
    now: float

    def __call__(self, archive: Archive) -> bytes:
        reader = archive.lent_to(self.recipient, self.chosen_below, self.now)
        return b"" if reader is None else reader.read(self.offset, self.size)


class ReadSnapshot(DiskTask):
    """Read a snapshot's metadata and a part of its contents, for a client that creates a backup.

    The result is None if no snapshot covers all slots below `below`.
    """

    reader: str
    below: int
    offset: int
    size: int
    now: float

    def __call__(self, archive: Archive) -> tuple[SnapshotInfo, bytes] | None:
        return archive.read_snapshot(self.reader, self.below, self.offset, self.size, self.now)


class BeginSnapshot(DiskTask):
    """Start writing this node's own snapshot."""

    def __call__(self, archive: Archive) -> None:
        archive.begin()


class AddChunk(DiskTask):
    """Write the next chunk of this node's own snapshot."""

    data: bytes

    def __call__(self, archive: Archive) -> None:
        writing = _required(archive.writing)
        writing.add(writing.wanted, self.data)


class FinishSnapshot(DiskTask):
    """Install this node's own snapshot, and trim the log.

    `state` is saved first. Otherwise the store would not know that the snapshot's slots are chosen,
    and would discard the entries.
    """

    info: SnapshotInfo
    state: LogState[bytes]
    now: float

    def __call__(self, archive: Archive) -> None:
        writing = _required(archive.writing)
        writing.info = self.info
        archive.finish(writing, self.state, self.now)


class DropSnapshot(DiskTask):
    """Discard this node's unfinished snapshot."""

    def __call__(self, archive: Archive) -> None:
        _drop(archive.writing)
        archive.writing = None


class BeginFetch(DiskTask):
    """Start writing another node's snapshot, and discard any stalled one."""

    info: SnapshotInfo

    def __call__(self, archive: Archive) -> None:
        _drop(archive.fetching)
        archive.fetching = archive.store.receive_snapshot(self.info)


class AddPiece(DiskTask):
    """Write a piece of the fetched snapshot. The result is the offset of the next one."""

    offset: int
    data: bytes

    def __call__(self, archive: Archive) -> int:
        return _required(archive.fetching).add(self.offset, self.data)


class OpenFetched(DiskTask):
    """Open the fetched snapshot, to check whether it can be used. The result is its chunks."""

    chunk_bytes: int

    def __call__(self, archive: Archive) -> Chunks:
        return Chunks(_required(archive.fetching).reader(), self.chunk_bytes)


class InstallFetched(DiskTask):
    """Install the fetched snapshot."""

    def __call__(self, archive: Archive) -> None:
        archive.store.install(_required(archive.fetching))
        archive.fetching = None


class DropFetched(DiskTask):
    """Discard the fetched snapshot."""

    def __call__(self, archive: Archive) -> None:
        _drop(archive.fetching)
        archive.fetching = None


class SavePeerPositions(DiskTask):
    """Replace the peer positions of rollback detection, which are stored next to the log."""

    note: bytes

    def __call__(self, archive: Archive) -> None:
        archive.store.keep_note(self.note)


class CloseStore(DiskTask):
    """Write the changes in this state since the last save, and close the store."""

    state: LogState[bytes]

    def __call__(self, archive: Archive) -> None:
        archive.close(self.state)


def _required[Snapshot: IncomingSnapshot | MemorySnapshot](snapshot: Snapshot | None) -> Snapshot:
    if snapshot is None:
        raise FaultError("no snapshot is in progress: an earlier job discarded it")
    return snapshot


def _drop(snapshot: IncomingSnapshot | MemorySnapshot | None) -> None:
    if snapshot is not None:
        snapshot.give_up()
