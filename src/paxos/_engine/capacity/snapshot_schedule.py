"""When a node takes a snapshot or trims its log: regularly, or early to make room. No I/O.

A world that reports no measurements gets only the regular snapshots.
"""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from paxos._engine.calls.requests import PendingRequests
from paxos._engine.capacity.footprint import Footprint
from paxos._engine.capacity.headroom import SMALL_STATE, Free, Headroom
from paxos._engine.capacity.idle_sessions import IdleSessions
from paxos._engine.capacity.quota import Quota
from paxos._engine.events import FilesChanged, Outputs, StoreView
from paxos._engine.leadership.leader_transfer import LeaderTransfer
from paxos._engine.replication.catch_up import CatchUp
from paxos._engine.storage.storage_upkeep import is_partial
from paxos.log.events import Append
from paxos.log.log_node import LogMachine
from paxos.state_machine._disk.stored import rows_of
from paxos.store._disk_tasks import DiskTask
from paxos.timing import NEVER

if TYPE_CHECKING:
    from paxos.store._archive import Archive

REPORTED_FROM: Final = SMALL_STATE // 4
"""A node sends reports from this size on, so that the first arrives before it matters."""

URGENT_INTERVAL: Final = 0.25
ROUTINE_INTERVAL: Final = 2.0
IDLE_INTERVAL: Final = 30.0
"""Seconds between two measurements of the free memory and disk space."""


class SetTight(DiskTask):
    """Start or stop dropping all the entries that the snapshot covers."""

    is_tight: bool
    now: float

    def __call__(self, archive: Archive) -> None:
        archive.set_tight(self.now, is_tight=self.is_tight)


class SnapshotSchedule:
    """Takes measurements and requests, and starts the snapshots and trims that are due."""

    def __init__(
        self,
        machine: LogMachine[bytes],
        requests: PendingRequests,
        store: StoreView,
        catch_up: CatchUp,
        quota: Quota,
        transfer: LeaderTransfer,
        out: Outputs,
    ) -> None:
        self._machine = machine
        self._requests = requests
        self._store = store
        self._catch_up = catch_up
        self._taking = catch_up.taking
        self._quota = quota
        self._transfer = transfer
        self._out = out
        self._footprint = Footprint(has_marked_commands=quota.has_marked_commands)
        self._footprint.load(quota.usage(), store.snapshot, log_bytes=0)
        self._state_id = id(requests.replica.machine)  # a reference would keep an old state alive
        self._free: Free | None = None
        """The last measurement."""

        self._is_tight = False
        self._settled_below = -1
        self._measured_below = -1
        self._measured_at = -NEVER
        self._measured_log_bytes = 0
        self._measured_snapshot = store.snapshot
        self._idle_sessions = IdleSessions()
        self.report: Headroom | None = None
        """What the peers must hear after the last measurement, if anything."""

        self.has_reported = False
        """Whether the state has ever been large enough for its headroom to matter."""

    # Regular snapshots.

    def advance(self, now: float) -> None:
        """Begin, resume or finish this node's snapshot, if that is due."""
        taking = self._taking
        is_due = (
            self._requests.replica.applied_below >= taking.due_at
            or self._store.log_bytes >= taking.due_at_bytes
        )
        if taking.storage is not None:
            taking.storage.commit_if_due()
            is_due = is_due or taking.storage.is_snapshot_due
        if is_due:
            self._begin(now)
        if now >= taking.resume_at:
            taking.resume()
        if taking.is_written:
            taking.finish(self._machine.node.durable, now)

    def begin_aligned(self) -> None:
        """Call this between two entries, so that all nodes take their snapshot at the same slot."""
        taking = self._taking
        if self._requests.replica.applied_below == taking.due_at and not taking.in_progress:
            self._begin(self._requests.now)

    def _begin(self, now: float) -> None:
        storage = self._taking.storage
        if storage is not None and storage.keeps_copy:
            return
        if self._may_begin and self._requests.trust.may.regular_snapshot:
            self._catch_up.begin_snapshot(self._machine.node.node_id, now)

    @property
    def _may_begin(self) -> bool:
        # A snapshot cannot say that the cluster's origin is still to come.
        return not self._transfer.is_stopping and not self._requests.replica.is_blank

    # Early snapshots.

    def hurry(self) -> None:
        """Write a snapshot now, without waiting until it is due or for this member's turn."""
        if self._machine.stopped is None and self._may_begin:
            self._catch_up.begin_snapshot()

    @property
    def is_taking(self) -> bool:
        """Whether a snapshot is in progress."""
        return self._taking.in_progress

    @property
    def is_settled(self) -> bool:
        """Whether `FilesChanged` would have no effect."""
        is_unchanged = self._requests.replica.applied_below == self._settled_below
        return is_unchanged and not self._taking.in_progress

    @property
    def measure_at(self) -> float:
        """When the next `Measured` is due."""
        own = self._quota.headroom.own
        has_changed = self._requests.replica.applied_below != self._measured_below
        if own is not None and own.low and self._store.snapshot is not self._measured_snapshot:
            return self._measured_at  # writes may be waiting for this recount
        if own is not None and max(own.state, self._footprint.state) >= REPORTED_FROM:
            is_first = own.state < REPORTED_FROM
            is_urgent = is_first or bool(own.low) or (has_changed and not own.is_ample)
        else:
            is_urgent = self._store.log_bytes >= self._measured_log_bytes + REPORTED_FROM
            if not (has_changed or self._is_tight):
                return self._measured_at + IDLE_INTERVAL
        return self._measured_at + (URGENT_INTERVAL if is_urgent else ROUTINE_INTERVAL)

    def record_files(self, files: FilesChanged, now: float) -> None:
        """Take a snapshot if the state has shrunk, or if the log is about to fill the disk."""
        self._observe()
        if not self._taking.in_progress and self._footprint.claim_shrinkage():
            self.hurry()
        self._protect_disk(files, now)
        is_busy = self._is_tight or self._taking.in_progress
        self._settled_below = -1 if is_busy else self._requests.replica.applied_below

    def record_free(self, free: Free, now: float) -> None:
        """Update this node's headroom, and take a snapshot if that is low but uncertain."""
        self._free = free
        self._settled_below = -1
        self._measured_at = now
        rows = rows_of(self._requests.replica.machine)
        is_outdated = rows is not None and rows.uncommitted > 0  # its size is that of its commit
        self._measured_below = -1 if is_outdated else self._requests.replica.applied_below
        self._measured_log_bytes = self._store.log_bytes
        self._measured_snapshot = self._store.snapshot
        headroom = self.headroom_with(free)
        if not self._quota.limit:  # this node never recounts, so the leader must not wait for it
            headroom = replace(headroom, measured=None)
        previous = self._quota.headroom.own or headroom
        self.report = headroom if max(headroom.state, previous.state) >= REPORTED_FROM else None
        if self.report is not None:
            self.has_reported = True
        self._quota.headroom.record_own(self._machine.node.node_id, headroom, now)
        may_recount = self._quota.limit and not self._taking.in_progress
        if may_recount and self._footprint.claim_recount(headroom, free, now):
            self.hurry()
        self._close_idle_sessions(now)

    def _close_idle_sessions(self, now: float) -> None:
        """Shrink the next snapshot by what no client can delete, if that is needed."""
        sessions = self._requests.sessions
        if sessions.cached_bytes < REPORTED_FROM:
            return
        requests = self._idle_sessions.closing_requests(sessions, now)
        is_needed = self._quota.limit and self._quota.headroom.is_any_low()
        if requests and is_needed and self._machine.node.log.leads:
            self._out.orders.append(Append(requests))

    def headroom_with(self, free: Free) -> Headroom:
        """Return the headroom of the present state."""
        self._observe()
        return self._footprint.headroom(free, is_alone=len(self._machine.node.log.voters) == 1)

    def _observe(self) -> None:
        usage = self._quota.usage()
        snapshot = self._store.snapshot
        # A `LogStore` knows this, but `StoreView` does not require it.
        covered: int | None = getattr(self._store, "covered_bytes", None)
        log_bytes = self._store.log_bytes
        upkeep = self._taking.storage
        if upkeep is not None and upkeep.is_active:
            self._footprint.storage = upkeep.receipts.space()
            if snapshot is not None and not is_partial(snapshot):
                snapshot = None  # the size of a copy says nothing about the next snapshot
        if id(self._requests.replica.machine) != self._state_id:
            self._state_id = id(self._requests.replica.machine)
            self._footprint.load(usage, snapshot, log_bytes if covered is None else covered)
        is_taking = self._taking.in_progress
        self._footprint.observe(usage, snapshot, log_bytes, covered=covered, is_taking=is_taking)

    def _protect_disk(self, files: FilesChanged, now: float) -> None:
        """Compact the log before it fills the disk. Even writes that add no data enlarge it."""
        free = self._free
        if free is None or free.disk is None or not self._quota.limit:
            self._quota.headroom.is_compacting = False
            return
        space = free.disk + free.own_files - files.size
        all_files = files.size + free.storage_files - self._copy_bytes
        self._footprint.observe_files(all_files)
        is_tight = self._footprint.is_tight(space, files.written, free.segment)
        if is_tight != self._is_tight:
            self._is_tight = is_tight
            self._out.jobs.append(SetTight(is_tight, now))
        elif is_tight and self._claim_compaction(space, free.segment, all_files):
            self.hurry()
        self._quota.headroom.is_compacting = is_tight and self._taking.in_progress

    @property
    def _copy_bytes(self) -> int:
        """The size of a storage's copy. A compaction for its sake would take it from its reader."""
        upkeep = self._taking.storage
        snapshot = self._store.snapshot
        return 0 if upkeep is None or snapshot is None or is_partial(snapshot) else snapshot.size

    def _claim_compaction(self, space: int, segment: int, files: int) -> bool:
        """Return True if a tight disk needs a new snapshot, or one that waits for its turn."""
        if self._taking.in_progress:
            return self._taking.resume_at < NEVER
        return self._footprint.claim_compaction(space, segment, files)
