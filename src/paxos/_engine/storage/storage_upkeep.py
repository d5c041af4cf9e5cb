"""Snapshots of a machine that keeps its own state on disk. No I/O.

Its regular snapshots are *partial*: they have the sessions and shared objects, and only refer to
the storage. A *whole* one is taken for a peer or a backup, and soon replaced by a partial one.
"""

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from paxos._engine.calls.requests import PendingRequests
from paxos.state_machine._database.rows import Rows
from paxos.state_machine._database.storage import Storage
from paxos.state_machine._disk.receipts import Receipts
from paxos.state_machine._disk.stored import disk_machine_in, durable_receipts, is_ahead
from paxos.state_machine._replica.snapshots import decode_description
from paxos.store._disk_tasks import DiskTask
from paxos.store._snapshot_info import SnapshotInfo
from paxos.store._task_results import TaskRefusedError
from paxos.timing import NEVER

if TYPE_CHECKING:
    from paxos.store._archive import Archive

COPY_LIFETIME: Final = 5.0
"""Seconds for which a whole snapshot stays the newest, so that waiting readers can open it."""

COPY_RETRY_DELAY: Final = 10.0
"""Seconds after a whole snapshot has failed, perhaps on a full disk, until the next attempt."""


class SyncStorage(DiskTask, gc=True):
    """Make the commits of a machine's storage durable. It may run on a thread of its own."""

    storage: Storage

    def __call__(self, archive: Archive) -> bool:
        return self.perform()

    def perform(self) -> bool:
        """Sync the storage. Return False if it is not durable, because a file was deleted."""
        self.storage.sync()
        return not self.storage.missing_files()


class RescueStorage(SyncStorage):
    """Copy a storage whose files were deleted."""

    def perform(self) -> bool:
        """Return False, because the copy is not in use yet."""
        self.storage.rescue()
        return False


class SyncRows(SyncStorage):
    """Like `SyncStorage`, for a storage that follows records. It first runs the queued steps."""

    rows: Rows

    def perform(self) -> bool:
        """Return True. It replaces deleted files by itself."""
        self.rows.sync()
        return True


class AwaitRows(SyncRows):
    """Run the queued steps, so that an export can begin."""

    def perform(self) -> bool:
        """Return False, because nothing is synced."""
        self.rows.commit()
        return False


class EndLoan(DiskTask):
    """Close the snapshot that is open for a reader, so that its next request gets a newer one."""

    reader: str

    def __call__(self, archive: Archive) -> None:
        archive.end_loan(self.reader)


def is_partial(info: SnapshotInfo) -> bool:
    """Whether a snapshot refers to this node's storage, and so is useless to any other."""
    return bool(info.description) and decode_description(info.description).is_partial


class StorageUpkeep:
    """Decides when a durable storage is committed, synced and copied."""

    def __init__(self, requests: PendingRequests, newest: SnapshotInfo | None) -> None:
        self._requests = requests
        self.has_copy = self.is_active and newest is not None and not is_partial(newest)
        """Whether the newest snapshot is whole. A restart may rebuild the storage from it."""

        self._replace_at = -NEVER if self.has_copy else NEVER
        self._retry_at = -NEVER
        self._needs_sync = False

    @property
    def receipts(self) -> Receipts:
        """The storage of the present machine, with its receipts."""
        receipts = durable_receipts(self._requests.replica.machine)
        assert receipts is not None  # noqa: S101 - all machines of a replica have the same place
        return receipts

    @property
    def is_active(self) -> bool:
        """False while the machine waits to be added to a log of shared objects."""
        return disk_machine_in(self._requests.replica.machine) is not None

    def commit_if_due(self) -> None:
        """Keep the open transaction small, so that no commit takes long."""
        receipts = self.receipts
        receipts.storage.raise_if_damaged()
        self._needs_sync = receipts.has_migrated
        if not receipts.has_records and receipts.is_commit_due:
            receipts.commit()

    def sync(self) -> Generator[SyncStorage, Any]:
        """Make all applied commands durable. Only then may the log be trimmed."""
        receipts = self.receipts
        if receipts.has_records:
            yield SyncRows(receipts.storage, receipts.rows)
            return
        self._commit_for_sync()
        is_durable = yield SyncStorage(receipts.storage)
        if is_durable:
            return
        self._requests.hold()
        try:
            yield from self._replace_files()
        except TaskRefusedError:
            self._requests.release()
            raise
        self._requests.release()

    def _commit_for_sync(self) -> None:
        """Postpone the snapshot if the replay is not checked yet."""
        if not self.receipts.trust.may.commit:
            self._replace_at = -NEVER
            raise TaskRefusedError("the replay is not checked yet")
        self.receipts.commit()

    def _replace_files(self) -> Generator[SyncStorage, Any]:
        storage = self.receipts.storage
        self._requests.replica.finish_entry()  # otherwise, a query might finish it after the copy
        self._commit_for_sync()
        yield RescueStorage(storage)
        storage.use_rescued()
        is_durable = yield SyncStorage(storage)
        if not is_durable:
            raise TaskRefusedError("the copy of the database was deleted too")

    # Whole snapshots.

    @property
    def may_copy(self) -> bool:
        """Whether a whole snapshot can start now."""
        return not self.has_failed_copy and not is_ahead(self._requests.replica.machine)

    @property
    def has_failed_copy(self) -> bool:
        """Whether a whole snapshot has failed just now."""
        return self._requests.now < self._retry_at

    @property
    def keeps_copy(self) -> bool:
        """Whether a partial snapshot must wait, because it would replace a new whole one."""
        return self._requests.now < self._replace_at < NEVER

    @property
    def is_snapshot_due(self) -> bool:
        """Whether a partial snapshot must replace the whole one, or sync the storage."""
        return self._requests.now >= self._replace_at or self._needs_sync

    def record_start(self) -> None:
        """Record that a snapshot has started. If it fails, the next one follows the schedule."""
        self._replace_at = NEVER
        self.receipts.has_migrated = False

    def record_snapshot(self, commands: int, *, is_whole: bool) -> None:
        """Record that this node's snapshot of this many commands has been installed."""
        self.has_copy = is_whole
        if is_whole:
            self._replace_at = self._requests.now + COPY_LIFETIME
        self.receipts.forget(commands)

    def record_fetched(self) -> None:
        """Record that the snapshot of a peer has been installed."""
        if self.is_active:
            self.has_copy = True
            self._replace_at = -NEVER

    def record_failed_copy(self) -> None:
        """Record that a whole snapshot could not be taken."""
        self._retry_at = self._requests.now + COPY_RETRY_DELAY
