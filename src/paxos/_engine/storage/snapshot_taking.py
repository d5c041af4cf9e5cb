"""When a node takes a snapshot, and how it writes one without blocking. No I/O."""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from paxos._engine.calls.requests import PendingRequests
from paxos._engine.events import Note, StoreView
from paxos._engine.storage.classic_copy import KeepClassicState, is_unsaved
from paxos._engine.storage.disk_procedures import REFUSALS, Procedures, Steps
from paxos._engine.storage.storage_upkeep import AwaitRows, StorageUpkeep
from paxos.log.entries import NO_CONFIGURATIONS
from paxos.log.slots import LogState
from paxos.state_machine._calls.combined import Combined
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._disk.stored import disk_machine_in, is_export_late, snapshots_of
from paxos.state_machine._errors import MachineError
from paxos.state_machine._replica.snapshots import Description, SnapshotStream, encode_description
from paxos.state_machine._trust import Doubt
from paxos.store._disk_tasks import AddChunk, BeginSnapshot, DiskTask, DropSnapshot, FinishSnapshot
from paxos.store._snapshot_info import SnapshotInfo, max_log_bytes
from paxos.store._task_results import TaskRefusedError
from paxos.timing import NEVER

if TYPE_CHECKING:
    from paxos.store._archive import Archive

SLOT_BYTES = 1024
"""Snapshots are spaced so that they write at most this many bytes per slot."""

SLOT_TIMERS = 2
"""And at most this many of a machine's timers, which have few bytes, but are slow to encode."""

MIN_STRETCHED = 10_000
"""Snapshot intervals below this default are never lengthened, because the user chose them."""

TURN_BYTES = 4 << 20
TURN = 0.25
"""Members take turns writing a snapshot. A turn lasts `TURN` seconds per `TURN_BYTES`."""

NO_SNAPSHOT = SnapshotInfo(0, NO_CONFIGURATIONS, 0, b"")


class _Wait(DiskTask):
    """Does nothing, so that the node can work between two steps of a read."""

    def __call__(self, archive: Archive) -> None:
        pass


class SnapshotTaking:
    """The snapshot that this node is taking, if any, and when the next one is due."""

    def __init__(
        self,
        requests: PendingRequests,
        procedures: Procedures,
        store: StoreView,
        every: int,
        storage: StorageUpkeep | None = None,
    ) -> None:
        """Take a snapshot after `every` entries, or sooner if they outgrow the last snapshot."""
        self._requests = requests
        self._procedures = procedures
        self._store = store
        self._every = every
        self.storage = storage
        """The upkeep of the machine's own storage, if it has a durable one."""

        self.due_at = self._after(store.snapshot.chosen_below if store.snapshot else 0)
        """The number of applied slots at which the next snapshot is due.

        A full disk does not lower it, because constant retries would only fill the disk again.
        """

        self.due_at_bytes = max_log_bytes(self._last_regular())
        """The size of the log, in bytes, at which the next snapshot is due."""

        self.is_gathering = False
        """Whether the replica is paused until all chunks are in memory. If so, call `gather`."""

        self.is_written = False
        """Whether all chunks are on disk. If so, call `finish`."""

        self.resume_at = NEVER
        """When this node's turn to write the snapshot starts. Call `resume` at that time."""

        self.has_failed_conversion = False
        """Whether a snapshot has failed that would have been the first after the boundary."""

        self._procedure: Steps | None = None

    @property
    def in_progress(self) -> bool:
        """Whether a snapshot is being taken, or a read takes its place."""
        return self._procedure is not None

    def begin(self, node_id: str = "", now: float = 0.0, *, is_whole: bool = False) -> None:
        """Capture the current state, and write it when it is this member's turn.

        All members capture the same slot, so that their digests can be compared. They take turns
        encoding and writing it, so that the rest can still form a quorum at full speed.

        A machine's own storage is included only with `is_whole`.
        """
        replica = self._requests.replica
        # Finish a partly applied entry now, or a failing command would look like a failed snapshot.
        replica.finish_entry()
        if not self._requests.trust.may.snapshot:  # the replay is not checked yet
            return
        if self.in_progress:  # that entry was a marker
            return
        self.count_from(replica.applied_below)
        turn_seconds = (self._size() // TURN_BYTES) * TURN
        is_awaited = is_unsaved(replica.machine, self._store)  # commands wait for a quorum's
        if turn_seconds and replica.applies_during_snapshots and not is_awaited:
            members = replica.configurations.newest.members
            members_ahead = [member for member in members if member.node_id < node_id]
            if members_ahead:
                self.resume_at = now + turn_seconds * len(members_ahead)
        if self.storage is not None:
            self.storage.record_start()
        self._procedure = self._take(is_whole=is_whole)
        self._procedures.step(self._procedure)

    def begin_read(self, steps: Iterator[None]) -> None:
        """Take these steps in place of a snapshot, and pause the replica if one would."""
        self._procedure = self._read(steps)
        self._procedures.step(self._procedure)

    def _read(self, steps: Iterator[None]) -> Steps:
        if self._requests.replica.applies_during_snapshots:
            for _ in steps:
                yield _Wait()
        else:
            self._pause()
            yield None
            for _ in steps:
                yield None
        self._procedure = None
        self._release()

    def resume(self) -> None:
        """Stop waiting for this node's turn."""
        if self.resume_at < NEVER:
            self.resume_at = NEVER
            self.gather()

    def gather(self) -> None:
        """Read the next chunk into memory. After the last one, the replica resumes."""
        if self._procedure is not None:
            self._procedures.step(self._procedure)

    def finish(self, state: LogState[bytes], now: float) -> None:
        """Install the snapshot. `state` must not be older than any state that is being saved.

        Otherwise the store would write old votes again, and treat them as the newest.
        """
        self.is_written = False
        if self._procedure is not None:
            self._procedures.step(self._procedure, (state, now))

    def _take(self, *, is_whole: bool) -> Steps:
        out = self._procedures.out
        replica = self._requests.replica
        storage = self.storage if self.storage and self.storage.is_active else None
        is_partial = storage is not None and not is_whole
        stream = None
        has_begun_writing = False
        try:
            with self._keep_log_on_error(), snapshots_of(replica.machine, are_partial=is_partial):
                stream = replica.snapshot()
            keeping = self._tasks_to_keep_classic_state()
            covered_commands = storage.receipts.applied if storage else 0
            chunks = self._chunks(stream)
            if not replica.applies_during_snapshots:
                gathered = yield from self._gather(chunks)
                chunks = iter(gathered)
            if self.resume_at < NEVER:
                yield None  # until `resume`
            yield from keeping
            yield from self._await_rows()
            has_begun_writing = True
            yield BeginSnapshot()
            for chunk in chunks:
                yield AddChunk(chunk)
            if storage and is_partial:
                yield from storage.sync()
            self.is_written = True
            state, now = yield None  # from `finish`
            yield FinishSnapshot(info_of(stream.description), state, now)
            if storage:
                storage.record_snapshot(covered_commands, is_whole=is_whole)
            below = stream.description.chosen_below
            self.due_at = self._after(below)  # its size is known now
            out.notes.append(Note(f"has a snapshot of all slots below {below}"))
        except REFUSALS:  # it is tried again when the next one is due
            self.has_failed_conversion = is_unsaved(replica.machine, self._store)
            self._release()
            if storage and is_whole:
                storage.record_failed_copy()
            if has_begun_writing:
                out.jobs.append(DropSnapshot())
        self._procedure = None
        self.resume_at = NEVER
        if stream is not None:
            stream.close()

    def _tasks_to_keep_classic_state(self) -> list[DiskTask]:
        """A node without its directory has nothing to copy, but must be able to send a backup."""
        has_directory = Doubt.NO_DIRECTORY not in self._requests.trust.doubts
        is_needed = has_directory and is_unsaved(self._requests.replica.machine, self._store)
        return [KeepClassicState()] if is_needed else []

    def _await_rows(self) -> Iterator[DiskTask]:
        own = disk_machine_in(self._requests.replica.machine)
        if own is not None and is_export_late(own):
            yield AwaitRows(receipts_of(own).storage, receipts_of(own).rows)

    def _gather(self, chunks: Iterator[bytes]) -> Generator[None, None, list[bytes]]:
        """Pause the replica and read all chunks into memory, one per step of the node."""
        gathered: list[bytes] = []
        self._pause()
        yield
        for chunk in chunks:
            gathered.append(chunk)
            yield
        self._release()
        return gathered

    def _pause(self) -> None:
        self.is_gathering = True
        self._requests.hold()

    def _release(self) -> None:
        if self.is_gathering:
            self.is_gathering = False
            self._requests.release()

    def _chunks(self, stream: SnapshotStream) -> Iterator[bytes]:
        with self._keep_log_on_error():
            yield from stream

    @contextmanager
    def _keep_log_on_error(self) -> Generator[None]:
        """Keep the log if the machine cannot take a snapshot: it may be the only full copy."""
        try:
            yield
        except MachineError as error:
            text = f"keeps its whole log because it cannot take a snapshot: {error}"
            self._procedures.out.notes.append(Note(text, error))
            raise TaskRefusedError(str(error)) from error

    def count_from(self, below: int) -> None:
        """Schedule the next snapshot, after one at `below` was taken or fetched."""
        machine: object = self._requests.replica.machine
        timers = machine.timer_counts().pending if isinstance(machine, Combined) else 0
        self.due_at = self._after(below, timers)
        self.due_at_bytes = self._store.log_bytes + max_log_bytes(self._last_regular())

    def _after(self, below: int, timers: int = 0) -> int:
        """Return the slot of the next snapshot, aligned so that nodes can compare digests.

        The interval grows by doubling, so nodes with different snapshot sizes still share some
        slots.
        """
        min_slots = max(self._size() // SLOT_BYTES, timers // SLOT_TIMERS)
        every = self._every
        while MIN_STRETCHED <= every < min_slots:
            every *= 2
        return below - below % every + every

    def _size(self) -> int:
        return (self._last_regular() or NO_SNAPSHOT).size

    def _last_regular(self) -> SnapshotInfo | None:
        """Return the newest snapshot, unless its size says nothing about the next one."""
        return None if self.storage and self.storage.has_copy else self._store.snapshot


def info_of(description: Description, encoded: bytes = b"") -> SnapshotInfo:
    """Return what the store needs to know about a snapshot. `encoded` is its description."""
    return SnapshotInfo(
        description.chosen_below,
        description.configurations,
        description.size,
        description.state_digest,
        encoded or encode_description(description),
    )
