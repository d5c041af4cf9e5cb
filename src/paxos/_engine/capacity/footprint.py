"""What a node's state needs in memory and on disk, and when a snapshot would lower that. No I/O."""

from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec.structs import replace

from paxos._engine.capacity.headroom import DISK, MEMORY, SMALL_STATE, Free, Headroom
from paxos.state_machine._calls.combined import Usage
from paxos.state_machine._database.storage import JOURNAL_BYTES, Space
from paxos.store._snapshot_info import MIN_LOG_BYTES, SnapshotInfo
from paxos.timing import NEVER

MAX_BUFFER_BYTES: Final = 32 << 20
"""The allowance for unsaved votes and messages is half of the state, but at most this much."""

MARGIN_SEGMENTS: Final = 2
"""A disk is tight if a new snapshot would leave less space than this for the log."""

EXTRA_SEGMENTS: Final = MARGIN_SEGMENTS + 2
"""A log also has a spare segment, and one that the snapshot covers only in part."""

MIN_SHRINKAGE: Final = 16 << 20
"""A snapshot is due once the objects have lost half of their data, and at least this much."""

MIN_RECOUNT_DELAY: Final = 2.0
MAX_RECOUNT_DELAY: Final = 60.0
"""Seconds between two recounts, the snapshots that a node takes to check its low headroom."""

RECOUNT_RATE: Final = 8 << 20
"""Recounts write at most this many bytes per second, on average."""

URGENT_RECOUNT_SHARE: Final = 1 / 16
"""A recount that writes wait for starts at once, if this share of the size is only assumed."""


class _Recount(Enum):
    """What has become of the recounts since the last snapshot."""

    NONE = auto()
    STARTED = auto()
    FAILED = auto()


class _Mark(NamedTuple):
    """The objects, the position of the log and the cached results, at the time of a snapshot."""

    data: int = 0
    history: int = 0
    log_bytes: int = 0
    cached: int = 0


class _Peak(NamedTuple):
    """The largest size of the data so far, and the memory of the process at that time."""

    data: int = 0
    resident: int = 0


class Footprint:
    """Tracks the size of a replica's state from one snapshot to the next."""

    def __init__(self, *, has_marked_commands: bool) -> None:
        """With `has_marked_commands`, the user's machine is assumed to grow as the log does."""
        self._has_marked_commands = has_marked_commands
        self.storage: Space | None = None
        """The size of the machine's own storage, if it has one. Regular snapshots omit it."""

        self._present = _Mark()
        self._snapshot: SnapshotInfo | None = None
        self._at_snapshot = _Mark()
        self._before_snapshot = _Mark()
        """The last observation at which no snapshot was in progress."""

        self._to_load = 0
        """The peak of the data since the last snapshot began, which a restart would load."""

        self._peak = _Peak()
        self._compacted_at = 0
        self._compacted_files = 0
        """The smallest size of the node's files since the last compaction began."""

        self._recount_at = -NEVER
        self._recount_delay = MIN_RECOUNT_DELAY
        self._recount = _Recount.NONE
        self._recounted_at = -NEVER

    def load(self, usage: Usage, snapshot: SnapshotInfo | None, log_bytes: int) -> None:
        """Start over with a machine that was restored from this snapshot, at that `log_bytes`."""
        self._snapshot = snapshot
        history = 0 if snapshot is None else usage.history - usage.history_growth
        cached = min(usage.cached, self._snapshot_size)
        self._at_snapshot = _Mark(usage.loaded, history, log_bytes, cached)
        self._before_snapshot = self._at_snapshot
        self._to_load = usage.loaded
        self._recount = _Recount.NONE

    def observe(
        self,
        usage: Usage,
        snapshot: SnapshotInfo | None,
        log_bytes: int,
        *,
        covered: int | None = None,
        is_taking: bool,
    ) -> None:
        """Record the present figures. `is_taking` says whether a snapshot is in progress.

        `covered` is the part of `log_bytes` that is in the snapshot. It omits the entries that were
        logged before the snapshot began, but applied later. Without it, they count as covered.
        """
        self._present = _Mark(usage.data, usage.history, log_bytes, usage.cached)
        if snapshot is not self._snapshot:
            self._snapshot = snapshot
            self._at_snapshot = self._before_snapshot
            if covered is not None:
                self._at_snapshot = self._at_snapshot._replace(log_bytes=covered)
            self._to_load = self._at_snapshot.data
            self._recount = _Recount.NONE
        if not is_taking:
            self._before_snapshot = self._present
            if self._recount is _Recount.STARTED:
                self._recount = _Recount.FAILED
        self._to_load = max(self._to_load, usage.data)

    @property
    def stored(self) -> int:
        """The estimated size of a regular snapshot of the present state."""
        follows_log = self._has_marked_commands and self.storage is None
        return self._stored_with(self._logged if follows_log else 0)

    @property
    def _measured_size(self) -> int:
        """Like `stored`, but as if the user's machine had not grown since the last snapshot."""
        return self._stored_with(assumed_growth=0)

    @property
    def _logged(self) -> int:
        return self._present.log_bytes - self._at_snapshot.log_bytes

    def _stored_with(self, assumed_growth: int) -> int:
        size = max(self._snapshot_size - self._at_snapshot.cached, 0)
        earlier = self._at_snapshot.data + self._at_snapshot.history
        growth = self._present.data + self._present.history - earlier
        # Small keys take much more memory than disk space, so only a part of the change counts.
        if growth < 0:
            size += int(growth * min(1.0, size / earlier))
        added = min(growth, 2 * self._logged)  # a value is in its object, and in the history
        return size + max(added, assumed_growth) + self._present.cached

    @property
    def state(self) -> int:
        """The size of the state whose growth can be refused."""
        return self._state_with(self.stored)

    def _state_with(self, stored: int) -> int:
        known = self._present.data + self._present.cached
        if not self._has_marked_commands:
            return known
        if self.storage is not None:
            return known + self.storage.used
        return max(known, stored - self._present.history)

    def headroom(self, free: Free, *, is_alone: bool) -> Headroom:
        """Return the report of this node. A member that `is_alone` never installs a snapshot."""
        estimated = self._headroom_with(self.stored, free, is_alone=is_alone)
        can_recount = self._recount is not _Recount.FAILED and self._fits_recount(free)
        if self.stored == self._measured_size or not can_recount:
            return estimated
        measured = self._headroom_with(self._measured_size, free, is_alone=is_alone)
        return replace(estimated, measured=measured)

    def _headroom_with(self, stored: int, free: Free, *, is_alone: bool) -> Headroom:
        room: dict[str, int] = {}
        memory = self._available_memory(free)
        storage = self.storage or Space()
        grows_on_disk = self._has_marked_commands and storage.used > self._present.data
        if memory is not None and not grows_on_disk:
            room[MEMORY] = memory_room(memory, self._in_memory(free, stored), is_alone=is_alone)
        if free.disk is not None:
            journal = 0 if self.storage is None else JOURNAL_BYTES
            # A larger journal may be held by a reader, so the excess is not reusable.
            reusable = min(free.storage_files, storage.allocated + journal)
            available = free.disk + free.own_files + reusable
            room[DISK] = disk_room(available, stored + storage.used, free.segment, journal)
        return Headroom(self._present.data, self._state_with(stored), room)

    def claim_shrinkage(self) -> bool:
        """Return True, once, if a restart would have to load much more than the present state."""
        data = self._present.data
        shrinkage = self._to_load - data
        # The last bound keeps small objects from causing snapshots of a much larger machine.
        if shrinkage < max(data, MIN_SHRINKAGE, self._snapshot_size // 4):
            return False
        self._to_load = data
        return True

    def is_tight(self, space: int, written: int, segment: int) -> bool:
        """Whether the log is about to take the free `space` that the next snapshot needs.

        `written` is how much of that snapshot is on disk already.
        """
        return space < self.stored - written + MARGIN_SEGMENTS * segment

    def observe_files(self, files: int) -> None:
        """Record the disk space of the log, the snapshots and the storage."""
        self._compacted_files = min(self._compacted_files, files)

    def claim_compaction(self, space: int, segment: int, files: int = 0) -> bool:
        """Return True if a snapshot fits into this space, and would free about a segment.

        The `files` can grow much faster than the entries: each save takes whole sectors, and even a
        small command can add many pages to the journal of a storage.
        """
        log_bytes = self._present.log_bytes
        log_growth = log_bytes - max(self._at_snapshot.log_bytes, self._compacted_at)
        self.observe_files(files)
        file_growth = files - self._compacted_files
        if max(log_growth, file_growth) < segment or space < self.stored:
            return False
        self._compacted_at = log_bytes
        self._compacted_files = files
        return True

    def claim_recount(self, headroom: Headroom, free: Free, now: float) -> bool:
        """Return True if a snapshot is due, to check whether the headroom is really that low.

        Only a snapshot reveals that a user's machine has deleted data.
        """
        room = self._estimated_room(headroom)
        measured = headroom.measured or headroom
        may_have_room = self._estimated_room(measured) > 0 or measured.state < SMALL_STATE
        if may_have_room:
            self._recount_delay = MIN_RECOUNT_DELAY
        if not headroom.low or not self._is_uncertain(room) or not self._fits_recount(free):
            return False
        is_much_assumed = self.stored - self._measured_size >= URGENT_RECOUNT_SHARE * self.stored
        is_awaited = may_have_room and room <= 0
        has_paused = now >= self._recounted_at + MIN_RECOUNT_DELAY
        is_urgent = is_awaited and (is_much_assumed or has_paused)
        if now < self._recount_at and not is_urgent:
            return False
        if self._recount is _Recount.NONE:
            self._recount = _Recount.STARTED
        self._recounted_at = now
        self._recount_at = now + max(self._recount_delay, self.stored / RECOUNT_RATE)
        self._recount_delay = min(2 * self._recount_delay, MAX_RECOUNT_DELAY)
        return True

    def _fits_recount(self, free: Free) -> bool:
        """Whether a snapshot may fit. After a failed one, assume its largest possible size."""
        if free.disk is None or self._recount is _Recount.STARTED:
            return True
        size = self.stored if self._recount is _Recount.FAILED else self._measured_size
        margin = 0 if self._measured_size < SMALL_STATE else free.segment
        return free.disk > size + margin

    def _estimated_room(self, headroom: Headroom) -> float:
        """Return the smallest room that depends on `stored`, which a snapshot would correct."""
        if self._has_marked_commands or self._has_large_machine:
            return min(headroom.room.values(), default=NEVER)
        return headroom.room.get(DISK, NEVER)  # the objects know their memory

    def _is_uncertain(self, room: float) -> bool:
        """Whether the error of `stored` may be larger than this room."""
        has_logged = self._present.log_bytes > self._at_snapshot.log_bytes
        if room <= 0 and has_logged and self._has_large_machine:
            return True  # any command may have deleted data
        estimated_change = abs(self.stored - self._snapshot_size)
        return estimated_change > max(room, 0)

    @property
    def _has_large_machine(self) -> bool:
        """Whether the last snapshot was larger than the objects alone can explain."""
        data, history, _, cached = self._at_snapshot
        return self._snapshot_size > data + history + cached

    @property
    def _snapshot_size(self) -> int:
        return 0 if self._snapshot is None else self._snapshot.size

    def _in_memory(self, free: Free, stored: int) -> int:
        """Estimate the memory of a second copy of the state."""
        data, history, _, cached = self._present
        objects = data + min(history, data)  # overwrites alone must not make a small state large
        # A user's machine is known only by its snapshot. It may keep its state on disk.
        whole = min(stored - history, free.resident)
        return max(objects + cached, whole)

    def _available_memory(self, free: Free) -> int | None:
        kept = self._kept_by_allocator(free.resident)
        limits: list[int] = []
        if free.pages is not None:
            limits.append(free.pages + kept)
        if free.addresses is not None:
            limits.append(free.addresses + max(kept, free.in_allocator))
        return min(limits, default=None)

    def _kept_by_allocator(self, resident: int) -> int:
        """Return the memory that the objects have released, but that the process still has."""
        data = self._present.data
        if data >= self._peak.data:
            self._peak = _Peak(data, resident)
        released = self._peak.data - data
        # A process that has shrunk has returned some of it. One that has grown has used it up.
        return max(released - abs(resident - self._peak.resident), 0)


def memory_room(available: int, state: int, *, is_alone: bool) -> int:
    """Return by how much a state may grow, so that a second copy and the buffers still fit."""
    copy = state // 2 if is_alone else state  # taking a snapshot, or restarting, needs much less
    buffers = min(state // 2, MAX_BUFFER_BYTES)
    # Each further byte is needed once for itself, once for the copy, and half for the buffers.
    return int((available - copy - buffers) / 2.5)


def disk_room(available: int, snapshot: int, segment: int, journal: int = 0) -> int:
    """Return by how much a snapshot may grow, so that the log can still be compacted.

    Just before that, the disk holds two snapshots, and the log between them. A storage has a short
    log, but its `journal` can grow to the size of the state.
    """
    needed = 2 * snapshot + max(snapshot, MIN_LOG_BYTES + journal) + EXTRA_SEGMENTS * segment
    return (available - needed) // 3
