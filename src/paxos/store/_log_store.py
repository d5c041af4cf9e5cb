"""A node's store: records in a write-ahead log, plus a snapshot.

The machine's `persist` is a whole `LogState`. `save` appends only the changes, with one write and
one sync, and `paxos.store._recovery` rebuilds a `LogState` from the records. The machine forgets
chosen slots. The store keeps them for lagging nodes, until a snapshot covers them and `trim` drops
them.

The chosen prefix is the longest one that any of three sources reports: a mark in the log, the
snapshot, or the last saved state, which may have been written without a mark. For each slot from
`first_kept` to the end of that prefix, the newest vote in the log is the chosen one.
"""

from array import array
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Self

from paxos.codec._log import RECORD_HEADER_BYTES, Encoder, decode_proposal
from paxos.durable import Disk, FullError, Owner, write_ahead_log
from paxos.durable.segments import OFFSET_BITS, segment_name
from paxos.durable.snapshot_files import SnapshotReader, SnapshotWriter
from paxos.durable.write_ahead_log import SEGMENT_BYTES, WriteAheadLog
from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import NO_CONFIGURATIONS, Configurations, Entry, Limits
from paxos.log.messages import MAX_PAGE
from paxos.log.slots import ChosenRecord, LogState, PromiseRecord, Record, VoteRecord, records_since
from paxos.messages import MAX_NUMBER, Proposal
from paxos.store._anchor import Anchor, encode_anchor
from paxos.store._snapshot_info import SnapshotInfo, max_log_bytes

_UNDESCRIBED = SnapshotInfo(0, NO_CONFIGURATIONS, 1 << 62, b"")
"""Placeholder for our own snapshot, until all its chunks are written."""

_DEFAULT_WINDOW = Limits[bytes]().window

MANIFEST_BYTES = 128 << 10
"""The manifest's size in bytes. It fits the largest possible membership twice: once for the log,
and once in the snapshot's description. Each pending membership change needs the same space again;
with typical names, a full pipeline window of changes fits. The manifest is written once per
segment.
"""

_MAX_BATCH_BYTES = 5 << 20
"""A larger save is split, because writing a batch takes several times its size in memory. This is
more than a leader has in flight, so only a node that lags needs several syncs.
"""

_MAX_HEAD_BYTES = 320
"""The size of a promise and a mark: two headers, a number, and a name of 64 characters."""


class SlotIndex:
    """The position of each slot's newest vote in the log. It takes twelve bytes per slot."""

    def __init__(self, base: int) -> None:
        self.base = base
        self._positions = array("Q")  # 0 if there is none: no batch starts there
        self._lengths = array("I")
        self._highest: dict[int, int] = {}  # the highest slot with a vote, by segment

    @property
    def end(self) -> int:
        """The slot after the last one with a vote."""
        return self.base + len(self._positions)

    def put(self, slot: int, position: int, length: int) -> None:
        """Record the newest vote of this slot."""
        segment = position >> OFFSET_BITS
        if slot > self._highest.get(segment, -1):
            self._highest[segment] = slot
        index = slot - self.base
        if index == len(self._positions):
            self._positions.append(position)
            self._lengths.append(length)
        elif index >= 0:  # a slot below `base` is no longer indexed
            missing = index + 1 - len(self._positions)
            if missing > 0:  # zeros stand for slots without a vote
                self._positions.extend([0] * missing)
                self._lengths.extend([0] * missing)
            self._positions[index] = position
            self._lengths[index] = length

    def place(self, slot: int) -> tuple[int, int]:
        """Return the position and length of a slot's vote; the position is 0 if there is none."""
        index = slot - self.base
        if not 0 <= index < len(self._positions):
            return 0, 0
        return self._positions[index], self._lengths[index]

    def bytes_from(self, slot: int) -> int:
        """Return the size of all votes from this slot on, in bytes."""
        start = max(0, slot - self.base)
        return sum(self._lengths[start:])

    def hole(self, end: int) -> int | None:
        """Return the first slot below `end` without a vote, if there is one."""
        known = self._positions[: max(0, end - self.base)]
        if 0 in known:
            return self.base + known.index(0)
        return self.end if self.end < end else None

    def forget_below(self, slot: int) -> None:
        """Drop the slots below `slot`."""
        dropped = min(max(0, slot - self.base), len(self._positions))
        del self._positions[:dropped]
        del self._lengths[:dropped]
        self.base = max(self.base, slot)

    def forget_segments_before(self, first: int) -> None:
        """Forget the segments before `first`."""
        self._highest = {
            segment: slot for segment, slot in self._highest.items() if segment >= first
        }

    def first_needed(self, segments: range, keep_from: int) -> int:
        """Return the first segment with a vote for slot `keep_from` or later, or the newest."""
        for number in segments[:-1]:
            if self._highest.get(number, -1) >= keep_from:
                return number
        return segments[-1] if segments else segments.start

    def highest_before(self, first: int) -> int:
        """Return the highest slot with a vote in a segment before `first`, or -1."""
        slots = [slot for segment, slot in self._highest.items() if segment < first]
        return max(slots, default=-1)


class Found(Immutable, gc=True):
    """The recovered state of a node."""

    state: LogState[bytes]
    anchor: Anchor
    index: SlotIndex
    """The index of all votes from the anchor's `first_kept` on."""


class SnapshotRefusedError(FaultError):
    """A snapshot does not match its description, or this log cannot use it.

    The store remains usable.
    """


class IncomingSnapshot:
    """A snapshot that is being written. It has no effect until it is installed."""

    def __init__(self, info: SnapshotInfo, writer: SnapshotWriter) -> None:
        self.info = info
        self.writer = writer

    @property
    def wanted(self) -> int:
        """The offset of the next expected chunk."""
        return self.writer.size

    @property
    def is_whole(self) -> bool:
        """Whether all bytes of the snapshot have been written."""
        return self.writer.size == self.info.size

    def add(self, offset: int, data: bytes) -> int:
        """Write a chunk if `offset` is the expected one, and return the next expected offset.

        Any error discards the snapshot.

        Raises:
            SnapshotRefusedError: The data exceeds the announced size.
            FullError: The disk is full.
        """
        if offset != self.wanted:
            return self.wanted  # a repeated or reordered chunk
        if offset + len(data) > self.info.size:
            self.writer.abandon()
            raise SnapshotRefusedError(
                f"received {offset + len(data)} bytes, more than the announced {self.info.size}"
            )
        try:
            self.writer.add(data)
        except BaseException:
            self.writer.abandon()
            raise
        return self.wanted

    def reader(self) -> SnapshotReader:
        """Open the written chunks, to verify them before `install`. The caller closes the reader.

        Raises the same errors as `add`.
        """
        try:
            return self.writer.reader()
        except BaseException:
            self.writer.abandon()
            raise

    def give_up(self) -> None:
        """Discard the written chunks. Idempotent."""
        self.writer.abandon()


class LogStore:
    """An open store, returned by `open_log_store`. Use it as a context manager to close it.

    All calls block, and are not thread-safe. After a `StorageError` other than `FullError`, the
    store rejects all calls.
    """

    def __init__(self, log: WriteAheadLog, found: Found, encoder: Encoder) -> None:
        self.owner = log.owner
        """The owner of the store."""

        self.report = log.report
        """What was found when the store was opened, before any repair."""

        self.state: LogState[bytes] = found.state
        """The state on stable storage."""

        self.log_bytes = found.index.bytes_from(found.anchor.snapshot_below)
        """The size in bytes of the log after the snapshot that existed when the store was opened.
        """

        self.covered_bytes = 0
        """The part of `log_bytes` that the newest snapshot covers."""

        self.began = log.serial
        """The value of `synced` when the store was opened."""

        self.keep_note = log.keep_note
        self.note = log.note
        self._log = log
        self._anchor = found.anchor
        self._index = found.index
        self._encoder = encoder
        self._chosen_below = found.state.chosen_below
        """The first slot that is not known to be chosen."""

        self._latest = found.state
        """The last state that was passed to `save`, even if it needed no write."""

        self._marked_below = found.state.chosen_below
        """The same slot according to the newest mark on disk, which may lag."""

        self._promise = encoder.record(PromiseRecord(found.state.ballot, found.state.promised))
        """The newest promise on disk, encoded."""

    @property
    def window(self) -> int:
        """How many slots later a membership change takes effect. This never changes."""
        return self._anchor.window

    @property
    def machine(self) -> str:
        """The name of this log's state machine, or an empty string until one has run."""
        return self._anchor.machine

    @property
    def first_kept(self) -> int:
        """The first slot whose entry the log still has."""
        return self._anchor.first_kept

    @property
    def chosen_below(self) -> int:
        """From `first_kept` up to this slot, `entries` returns the chosen entries."""
        return self._chosen_below

    @property
    def snapshot(self) -> SnapshotInfo | None:
        """The newest snapshot, if there is one."""
        return self._anchor.snapshot

    @property
    def sync_count(self) -> int:
        """The number of syncs since the store was opened."""
        return self._log.sync_count

    @property
    def synced(self) -> int:
        """The total number of synced batches. It never decreases, even after a crash."""
        return self._log.serial

    @property
    def full(self) -> FullError | None:
        """The error that showed the disk to be full, or None if there is space."""
        return self._log.full

    @property
    def segments(self) -> int:
        """How many segments the log has."""
        return len(self._log.segments)

    def belong_to(self, machine: str) -> None:
        """Record the name of this log's state machine. Raises the same errors as `save`."""
        anchor = replace(self._anchor, machine=machine)
        self._log.commit(encode_anchor(anchor))
        self._anchor = anchor

    def save(self, state: LogState[bytes]) -> None:
        """Append the changes since the last save, and block until they are on stable storage.

        Raises:
            FullError: The disk is full, and the state is at most partly saved. The store remains
                usable, and `close` can use a reserve to shut down cleanly.
            LostError: The directory is gone, with the same consequences.
            MisuseError: The state has dropped slots that this store never received.
        """
        records = self._new_records(state)
        if records:
            self._append(records, from_reserve=False)
            snapshot = self._anchor.snapshot
            if snapshot is not None and state.chosen_below < snapshot.chosen_below:
                state = _after_snapshot(snapshot, state)  # the node has not seen it yet
            self.state = state
        self._latest = state
        self._chosen_below = max(self._chosen_below, state.chosen_below)

    def entries(
        self, slot: int, max_bytes: int, *, at_most: int = MAX_PAGE
    ) -> tuple[Proposal[Entry[bytes]], ...]:
        """Return one page of chosen entries, starting at `slot`. It is empty if none are known.

        The page is limited to `max_bytes` and `at_most` entries, but one entry is always allowed,
        however large.

        Raises:
            MisuseError: The slot is below `first_kept`, so only the snapshot covers it.
            CorruptError: An entry is damaged on disk.
        """
        if slot < self.first_kept:
            raise MisuseError(f"slot {slot} is trimmed: send the snapshot")
        page: list[Proposal[Entry[bytes]]] = []
        page_bytes = 0
        end = min(slot + at_most, self._chosen_below)
        for page_slot in range(slot, end):
            position, length = self._index.place(page_slot)
            page_bytes += length
            if page and page_bytes > max_bytes:
                break
            data = self._log.read(position, length)
            page.append(decode_proposal(data))
        return tuple(page)

    def save_snapshot(
        self,
        chosen_below: int,
        configurations: Configurations,
        chunks: Iterable[bytes],
        *,
        digest: bytes | None = None,
        description: bytes = b"",
    ) -> SnapshotInfo:
        """Write and install a snapshot that covers all slots below `chosen_below`.

        Args:
            chosen_below: The first slot after the snapshot.
            configurations: The membership from that slot on.
            chunks: The snapshot's contents.
            digest: If given, the 32-byte BLAKE2b digest that the contents must have.
            description: Additional data to store with it.

        Raises:
            SnapshotRefusedError: The digest does not match, or a membership change starts in a
                different slot than in the saved state. See `install` for other errors.
        """
        self._check_last_change(chosen_below, configurations)
        writer = self._log.write_snapshot()
        try:
            for chunk in chunks:
                writer.add(chunk)
        except BaseException:
            writer.abandon()
            raise
        if digest is None:
            digest = writer.digest()
        info = SnapshotInfo(chosen_below, configurations, writer.size, digest, description)
        self.install(IncomingSnapshot(info, writer))
        return info

    def begin_snapshot(self) -> IncomingSnapshot:
        """Start writing this node's own snapshot. Add its chunks, set `info`, then `install` it.

        First save a state in which all its slots are known to be chosen. Otherwise the store treats
        it as another node's snapshot, and discards the log's earlier entries.
        """
        return IncomingSnapshot(_UNDESCRIBED, self._log.write_snapshot())

    def receive_snapshot(self, info: SnapshotInfo) -> IncomingSnapshot:
        """Start writing another node's snapshot. Add its chunks, then `install` it.

        Raises:
            SnapshotRefusedError: `info` shows that this log cannot use it.
        """
        self._anchor_with(info, self.first_kept)  # only to check that it fits
        if not info.configurations.steps:
            raise SnapshotRefusedError("the snapshot lists no members")
        return IncomingSnapshot(info, self._log.write_snapshot())

    def install(self, incoming: IncomingSnapshot) -> None:
        """Atomically replace the current snapshot. Any error discards the new one.

        If the snapshot is ahead of the log, the log's earlier entries are discarded. So are the
        segments that it covers and that are known to be missing.

        Raises:
            SnapshotRefusedError: It is incomplete, lists no members, or does not match its `info`.
                Or too many membership changes are pending to fit in the manifest: retry later.
            FullError: The disk is full.
            MisuseError: The current snapshot is newer.
        """
        info = incoming.info
        try:
            self._check_installable(incoming)
            is_ahead = info.chosen_below > self._chosen_below
            first_kept = info.chosen_below if is_ahead else self.first_kept
            first_segment = self._first_after_missing(info.chosen_below)
            first_kept = max(first_kept, self._index.highest_before(first_segment) + 1)
            anchor = self._anchor_with(info, first_kept)
            self._log.commit(encode_anchor(anchor), first=first_segment, snapshot=incoming.writer)
        except BaseException:
            incoming.give_up()
            raise
        # This comes first, because another thread reads it as soon as it sees the new snapshot.
        self.covered_bytes = self.log_bytes - self._index.bytes_from(info.chosen_below)
        self._anchor = anchor
        self._index.forget_below(first_kept)
        self._index.forget_segments_before(first_segment)
        if is_ahead:
            self._chosen_below = info.chosen_below
            self.state = _after_snapshot(info, self.state)

    def open_snapshot(self) -> SnapshotReader | None:
        """Open the newest snapshot for reading at any offset. The caller closes the reader.

        The snapshot stays readable after a newer one is installed. Its `check` method verifies the
        contents.
        """
        return self._log.snapshot()

    def trim(self, keep: int = 0) -> int:
        """Drop the segments that the snapshot fully covers, and return how many were dropped.

        The last `keep` slots of the snapshot stay in the log, for lagging nodes.
        """
        snapshot = self.snapshot
        if snapshot is None:
            return 0
        segments = self._log.segments
        first_segment = self._index.first_needed(segments, snapshot.chosen_below - keep)
        if first_segment == segments.start:
            return 0
        first_kept = max(self.first_kept, self._index.highest_before(first_segment) + 1)
        anchor = replace(self._anchor, first_kept=first_kept)
        self._log.commit(encode_anchor(anchor), first=first_segment)
        self._anchor = anchor
        self._index.forget_below(first_kept)
        self._index.forget_segments_before(first_segment)
        return first_segment - segments.start

    def tail(self, end: int, at_most: int) -> int:
        """Return how many slots before `end` to keep in the log after a snapshot covers them."""
        room = max_log_bytes(self.snapshot)
        for count in range(min(at_most, end - self._index.base)):  # earlier slots take no room
            _, length = self._index.place(end - 1 - count)
            room -= length
            if room < 0:
                return count
        return at_most

    def close(self, state: LogState[bytes] | None = None) -> None:
        """Write the changes in `state` since the last save, and close the store. Idempotent.

        On a full disk, this uses the reserve. Without a state, it only updates the mark of chosen
        slots.
        """
        try:
            if not self._log.is_usable:
                return
            state = self.state if state is None else state
            records = list(self._new_records(state))
            chosen_below = max(self._chosen_below, state.chosen_below)
            has_mark = any(isinstance(record, ChosenRecord) for record in records)
            if chosen_below > self._marked_below and not has_mark:
                records.append(ChosenRecord(chosen_below))
            if records:
                with suppress(FullError):  # none of it was acknowledged
                    self._append(tuple(records), from_reserve=True)
        finally:
            self._log.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _new_records(self, state: LogState[bytes]) -> tuple[Record[bytes], ...]:
        """Return what a state adds. Refuse a gap, after which the store could not be opened."""
        if state.first > self._index.end:
            raise MisuseError(
                f"this state starts at slot {state.first}, but the store lacks slot "
                f"{self._index.end}: save every `persist`, and save a snapshot before `Installed`"
            )
        return records_since(self.state, state)

    def _append(self, records: tuple[Record[bytes], ...], *, from_reserve: bool) -> None:
        """Append records in as few batches as possible: one, unless they are very large."""
        room = min(self._log.capacity - _MAX_HEAD_BYTES, _MAX_BATCH_BYTES)
        batch: list[tuple[Record[bytes], bytes]] = []
        size = 0
        for record in records:
            data = self._encoder.record(record)
            if batch and size + len(data) > room:
                self._append_batch(batch, from_reserve=from_reserve)
                batch = []
                size = 0
            batch.append((record, data))
            size += len(data)
        self._append_batch(batch, from_reserve=from_reserve)

    def _append_batch(
        self, batch: list[tuple[Record[bytes], bytes]], *, from_reserve: bool
    ) -> None:
        """Append records with their encodings as one batch, and remember where each one is."""
        payload = b"".join([data for _, data in batch])
        # A payload that does not fit starts a new segment, which needs a head.
        head = b"" if self._log.fits(payload) else self._head()
        position = self._log.append(payload, head, from_reserve=from_reserve)
        self.log_bytes += len(payload)
        for record, data in batch:
            match record:
                case VoteRecord(slot):
                    length = len(data) - RECORD_HEADER_BYTES
                    self._index.put(slot, position + RECORD_HEADER_BYTES, length)
                case PromiseRecord():
                    self._promise = data
                case _:  # a `ChosenRecord`
                    self._marked_below = max(self._marked_below, record.below)
            position += len(data)

    def _head(self) -> bytes:
        """Return the head of a new segment: the newest promise and mark, which outlive trimming."""
        return self._promise + self._encoder.record(ChosenRecord(self._chosen_below))

    def _first_after_missing(self, snapshot_below: int) -> int:
        """Return the first segment after all the missing ones that this snapshot covers."""
        segments = self._log.segments
        covered = range(segments.start, self._index.first_needed(segments, snapshot_below))
        names = self._log.known_missing
        missing = [number for number in covered if segment_name(number) in names]
        return missing[-1] + 1 if missing else segments.start

    def _anchor_with(self, info: SnapshotInfo, first_kept: int) -> Anchor:
        """Return the anchor with this snapshot. Raises `SnapshotRefusedError` if too large."""
        anchor = replace(
            self._anchor, configurations=info.configurations, snapshot=info, first_kept=first_kept
        )
        # `trim` increases `first_kept`, and the anchor must still fit then.
        largest = replace(anchor, first_kept=MAX_NUMBER)
        try:
            size = len(encode_anchor(largest))
        except MisuseError as error:
            raise SnapshotRefusedError(str(error)) from error
        if size > self._log.label_capacity:
            raise SnapshotRefusedError(
                f"the snapshot's members and pending membership changes take {size} bytes, but "
                f"the limit is {self._log.label_capacity}"
            )
        return anchor

    def _check_last_change(self, chosen_below: int, listed: Configurations) -> None:
        """Refuse a snapshot after which a restart would change the voters in a different slot."""
        known = self._latest.configurations
        # Over a longer distance, the voters may have changed and changed back.
        is_near = abs(chosen_below - self._latest.chosen_below) < self.window
        if not (is_near and known.steps and _has_members(listed, chosen_below)):
            return
        known_start, known_members = known.steps[-1]
        listed_start, listed_members = listed.steps[-1]
        is_moved = max(listed_start, chosen_below) != max(known_start, chosen_below)
        if is_moved and listed_members.quorums == known_members.quorums:
            raise SnapshotRefusedError(
                f"the members change in slot {known_start}, but the snapshot says {listed_start}: "
                f"pass window={self.window} to Replica"
            )

    def _check_installable(self, incoming: IncomingSnapshot) -> None:
        info = incoming.info
        if not incoming.is_whole:
            raise SnapshotRefusedError(
                f"received {incoming.wanted} bytes, but the announced size of the snapshot is "
                f"{info.size}"
            )
        if incoming.writer.digest() != info.digest:
            raise SnapshotRefusedError(
                f"the {info.size} bytes of the snapshot do not match its announced digest"
            )
        has_members = _has_members(info.configurations, info.chosen_below)
        if self._anchor.configurations.steps and not has_members:
            raise SnapshotRefusedError(
                f"the snapshot lists no members for slot {info.chosen_below}, so the node could "
                "not restart: pass the initial members to Replica as `configurations`"
            )
        if self.snapshot is not None and info.chosen_below < self.snapshot.chosen_below:
            raise MisuseError(
                f"this snapshot covers the slots below {info.chosen_below}, but the current one "
                f"already covers those below {self.snapshot.chosen_below}: keep that one"
            )


def _has_members(configurations: Configurations, slot: int) -> bool:
    return any(start <= slot for start, _ in configurations.steps)


def files_of(store: LogStore) -> WriteAheadLog:
    """Return the files of a store, to measure or repair them. A method would be public."""
    return store._log  # pyright: ignore[reportPrivateUsage] - same module


def first_slot_within(store: LogStore, size: int) -> int:
    """Return the first slot to keep, so that the full segments take at most this many bytes."""
    files = files_of(store)
    segment_bytes = files.file_bytes // (len(files.segments) + 1)  # one segment is spare
    count = size // segment_bytes
    if count <= 0:
        return store.chosen_below
    index = store._index  # pyright: ignore[reportPrivateUsage] - same module
    return index.highest_before(files.segments[-1] - count) + 1


def _after_snapshot(snapshot: SnapshotInfo, state: LogState[bytes]) -> LogState[bytes]:
    """Return the state after installing a snapshot that is ahead of it."""
    first = max(state.first, snapshot.chosen_below)
    return replace(
        state,
        first=first,
        votes=state.votes[first - state.first :],
        chosen_below=snapshot.chosen_below,
        configurations=snapshot.configurations,
    )


def create_log_store(
    data_dir: str | Path,
    owner: Owner,
    configurations: Configurations,
    *,
    window: int = _DEFAULT_WINDOW,
    secret: bytes,
    segment_bytes: int = SEGMENT_BYTES,
    manifest_bytes: int = MANIFEST_BYTES,
    disk: Disk | None = None,
) -> None:
    """Create the store of a new node. Raises the same errors as `paxos.durable.init`.

    Args:
        data_dir: Where to create it. The parent directory must exist.
        owner: The node that the store belongs to.
        configurations: The membership from slot 0 on.
        window: The `Limits.window` of all nodes. It can never change. A node whose `Limits` has
            another one refuses membership changes.
        secret: 16 random bytes, unique to this store. Keep them from clients.
        segment_bytes: The size of a segment. It must exceed the largest entry, as the default does.
        manifest_bytes: The size of the manifest, which limits members and pending changes.
        disk: The disk to use instead of the real one.
    """
    anchor = Anchor(window, configurations, first_kept=0, snapshot=None)
    write_ahead_log.init(
        data_dir,
        owner,
        secret=secret,
        label=encode_anchor(anchor),
        segment_bytes=segment_bytes,
        manifest_bytes=manifest_bytes,
        disk=disk,
    )
