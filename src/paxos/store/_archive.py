"""Performs a node's disk work: saves its state, and runs tasks between saves."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Self

from paxos.durable.errors import CorruptError, FullError, LostError
from paxos.durable.snapshot_files import SnapshotReader
from paxos.errors import FaultError
from paxos.log.slots import LogState
from paxos.store._log_store import (
    IncomingSnapshot,
    LogStore,
    SnapshotRefusedError,
    files_of,
    first_slot_within,
)
from paxos.store._memory_snapshot import MemorySnapshot
from paxos.store._snapshot_info import SnapshotInfo
from paxos.store._task_results import Chunks, Entries, TaskRefusedError, TaskResult

KEPT_ENTRIES = 1000
"""How many entries to keep in the log after a snapshot covers them, for slightly lagging nodes."""

PAGE_BYTES = 1 << 20
"""How many bytes of entries are sent at a time to a lagging node."""

TIMEOUT = 30.0
"""How many seconds a snapshot stays open while waiting for a peer's next request."""

MAX_LENT = 64
"""The maximum number of snapshots kept open for peers. Each takes a file descriptor, and a joining
node can send requests under many names.
"""


@dataclass
class _Loan:
    """A snapshot that another node is fetching. It stays readable if a newer one replaces it."""

    info: SnapshotInfo
    reader: SnapshotReader | MemorySnapshot
    last_used_at: float


class Archive:
    """Manages a node's store, and the snapshots that it is writing, fetching, or sending."""

    def __init__(
        self, store: LogStore, *, kept: int = KEPT_ENTRIES, page_bytes: int = PAGE_BYTES
    ) -> None:
        """Take ownership of an open store.

        The log retains up to `kept` entries after a snapshot covers them, and fewer if they are
        large. `page_bytes` limits the total size of the entries in one read.
        """
        self.store = store
        self._kept = kept
        self._page_bytes = page_bytes
        self.history_bytes: Callable[[], int] = lambda: 0
        """Returns how much of the log to keep for `paxos history`, unless the disk is tight."""

        self._loans: dict[str, _Loan] = {}
        self.writing: IncomingSnapshot | MemorySnapshot | None = None
        """The snapshot that this node is taking."""

        self.fetching: IncomingSnapshot | None = None
        """The snapshot that this node is fetching from another node."""

        self._in_memory: MemorySnapshot | None = None
        """The newest snapshot, if the data directory was gone when it was taken."""

        self._is_tight = False
        """Whether the disk has no space for what only lagging peers need."""

    @property
    def file_bytes(self) -> int:
        """The disk space of the log, of its spare segment, and of all snapshots."""
        snapshot = self.store.snapshot
        size = files_of(self.store).file_bytes + (0 if snapshot is None else snapshot.size)
        for unfinished in (self.writing, self.fetching):
            if unfinished is not None:
                size += unfinished.wanted
        return size

    def stored_chunks(self, chunk_bytes: int) -> Chunks | None:
        """Open the newest snapshot, if there is one. The caller closes it."""
        reader = self.store.open_snapshot()
        return None if reader is None else Chunks(reader, chunk_bytes)

    def perform(self, work: LogState[bytes] | Callable[[Self], TaskResult]) -> TaskResult:
        """Save a state, or run a task.

        Raises `TaskRefusedError` if a task failed harmlessly. Any other error must stop the node.
        """
        if isinstance(work, LogState):
            self.store.save(work)
            return None
        try:
            return work(self)
        except (FullError, SnapshotRefusedError) as error:
            raise TaskRefusedError(str(error)) from error
        except LostError as error:  # this process may have the last copy of the data
            if not files_of(self.store).is_usable:
                raise
            raise TaskRefusedError(str(error)) from error

    def close(self, state: LogState[bytes] | None = None) -> None:
        """Close all snapshots that peers are reading, and then the store (see `LogStore.close`)."""
        try:
            for recipient in tuple(self._loans):
                self.end_loan(recipient)
        finally:
            self.store.close(state)

    def begin(self) -> None:
        """Start this node's own snapshot, in memory if the data directory is gone."""
        try:
            self.writing = self.store.begin_snapshot()
        except LostError:
            self.writing = MemorySnapshot()

    def finish(
        self, snapshot: IncomingSnapshot | MemorySnapshot, state: LogState[bytes], now: float
    ) -> None:
        """Save a state, install this node's own snapshot, and trim the log."""
        if isinstance(snapshot, MemorySnapshot):
            self._in_memory = snapshot
            self.writing = None
            self._end_idle_loans(now)  # each may hold an earlier snapshot in memory
            raise TaskRefusedError(
                "the data directory is gone, so the snapshot is only in memory, for `paxos backup`"
            )
        self.store.save(state)
        self.store.install(snapshot)
        self._in_memory = None
        self.writing = None
        self.trim(now)

    def entries_for(self, recipient: str, slot: int, now: float) -> Entries | SnapshotInfo:
        """Read entries for a peer, or offer it the newest snapshot if they were trimmed.

        A peer that has fetched a snapshot still needs the entries after it. So the snapshot stays
        reserved until the peer reaches the entries that `trim` always keeps. Otherwise the log
        could be trimmed before the peer requests them.
        """
        store = self.store
        if slot >= store.first_kept:
            if recipient in self._loans:
                end = store.chosen_below
                slots_behind = end - slot
                if slots_behind <= store.tail(end, at_most=self._kept):
                    self.end_loan(recipient)
            with _refusing_if_deleted():
                page = store.entries(slot, self._page_bytes)
            return Entries(slot, page, store.chosen_below)
        return self.snapshot_for(recipient, slot, now)

    def snapshot_for(self, recipient: str, slot: int, now: float) -> SnapshotInfo:
        """Reserve the newest snapshot for a peer, unless it is fetching one with this slot."""
        loan = self._loans.get(recipient)
        if loan is None or loan.info.chosen_below <= slot or _is_idle(loan, now):
            loan = self._lend(recipient, slot, now)
        return loan.info

    def read_snapshot(
        self, reader: str, below: int, offset: int, size: int, now: float
    ) -> tuple[SnapshotInfo, bytes] | None:
        """Read from the snapshot that is open for this reader, or else from the newest one.

        Return None if no snapshot covers all slots below `below`.
        """
        loan = self._loans.get(reader)
        if loan is None or loan.info.chosen_below < below:
            loan = self._lend_for_backup(reader, below, now)
            if loan is None:
                return None
        loan.last_used_at = now
        return loan.info, loan.reader.read(offset, size)

    def _lend_for_backup(self, reader: str, below: int, now: float) -> _Loan | None:
        in_memory = self._in_memory
        if in_memory is not None and in_memory.info.chosen_below >= below:
            self._make_room_for(reader)
            self._loans[reader] = _Loan(in_memory.info, in_memory, now)
            return self._loans[reader]
        newest = self.store.snapshot
        if newest is None or newest.chosen_below < below:
            return None
        try:
            return self._lend(reader, below, now)
        except TaskRefusedError:  # it was deleted, so a new one is needed
            return None

    def lent_to(
        self, recipient: str, chosen_below: int, now: float
    ) -> SnapshotReader | MemorySnapshot | None:
        """Return the snapshot that `recipient` is fetching, if it is still open."""
        loan = self._loans.get(recipient)
        if loan is None or loan.info.chosen_below != chosen_below:
            return None  # a newer one is offered when the node asks for entries again
        loan.last_used_at = now
        return loan.reader

    def _make_room_for(self, recipient: str) -> None:
        self.end_loan(recipient)
        if len(self._loans) >= MAX_LENT:
            longest_idle = min(self._loans, key=lambda name: self._loans[name].last_used_at)
            self.end_loan(longest_idle)

    def _lend(self, recipient: str, slot: int, now: float) -> _Loan:
        self._make_room_for(recipient)
        info = self.store.snapshot
        with _refusing_if_deleted():
            reader = self.store.open_snapshot()
        if info is None or reader is None:
            raise FaultError(f"slot {slot} is neither in the log nor in a snapshot")
        loan = _Loan(info, reader, now)
        self._loans[recipient] = loan
        return loan

    def set_tight(self, now: float, *, is_tight: bool) -> None:
        """Set whether the disk lacks the space for what only lagging peers need. If so, trim."""
        self._is_tight = is_tight
        if is_tight:
            self.trim(now)

    def trim(self, now: float) -> None:
        """Drop the entries that the snapshot covers, except a tail and any that peers need."""
        snapshot = self.store.snapshot
        snapshot_below = 0 if snapshot is None else snapshot.chosen_below
        self._end_idle_loans(now)
        for recipient, loan in tuple(self._loans.items()):
            if self._is_tight and loan.info.chosen_below < snapshot_below:
                self.end_loan(recipient)
        keep = 0
        if not self._is_tight:
            history_from = first_slot_within(self.store, self.history_bytes())
            keep = max(self.store.tail(snapshot_below, self._kept), snapshot_below - history_from)
        # A peer that fetches an older snapshot needs all entries after it.
        for loan in self._loans.values():
            keep = max(keep, snapshot_below - loan.info.chosen_below)
        self.store.trim(keep)

    def _end_idle_loans(self, now: float) -> None:
        for recipient, loan in tuple(self._loans.items()):
            if _is_idle(loan, now):
                self.end_loan(recipient)

    def end_loan(self, recipient: str) -> None:
        """Close the snapshot that is open for this reader, if there is one."""
        loan = self._loans.pop(recipient, None)
        if loan is not None:
            loan.reader.close()


@contextmanager
def _refusing_if_deleted() -> Generator[None]:
    """Let a deleted file fail only this read. Otherwise, one peer could stop each node in turn."""
    try:
        yield
    except CorruptError as error:
        if isinstance(error.__cause__, LostError):
            raise TaskRefusedError(
                "a lagging peer needs files that were deleted. Run `paxos backup FILE` before any "
                "node stops, and see docs/internals/gray-failures.md#deleted-files"
            ) from error
        raise


def _is_idle(loan: _Loan, now: float) -> bool:
    return now > loan.last_used_at + TIMEOUT
