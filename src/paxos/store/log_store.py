"""The store of a log's node: records in a write-ahead log, and a snapshot beside them.

The machine's `persist` is one `LogState`. `save` appends only the changes, with one write and one
sync, and `paxos.store.recovery` restores a `LogState` from the records. The
machine forgets chosen slots. The store keeps them for nodes that have missed them, until a snapshot
holds them and `trim` drops them.

Three sources tell below which slot everything is chosen: a mark in the log, the snapshot, and the
last saved state, which may have been written without a mark. The highest one counts. For each slot
from `first_kept` up to there, the newest vote in the log is the chosen one.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Self

from paxos._compat import compatible
from paxos.codec.decision import MAX_NUMBER
from paxos.codec.log import MAX_PAGE, RECORD_HEADER_BYTES, Encoder, decode_proposal
from paxos.durable import Disk, FullError, Owner, write_ahead_log
from paxos.durable.snapshot_files import SnapshotReader, SnapshotWriter
from paxos.durable.write_ahead_log import SEGMENT_BYTES, WriteAheadLog
from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import NO_CONFIGURATIONS, Configurations, Entry
from paxos.log.slots import ChosenRecord, LogState, PromiseRecord, Record, VoteRecord, records_since
from paxos.messages import Proposal
from paxos.store.anchor import Anchor, encode_anchor
from paxos.store.jobs import SnapshotInfo, most_log_bytes

_UNDESCRIBED = SnapshotInfo(0, NO_CONFIGURATIONS, 1 << 62, b"")
"""Placeholder for our own snapshot, until all its chunks are written."""

MANIFEST_BYTES = 128 << 10
"""Room for the most members with the longest names: once for the log, and once in the snapshot's
description. Each change that waits to take effect needs as much again; with usual names, there is
room for a whole window of changes. It is written once for each segment."""

_MAX_HEAD_BYTES = 320
"""The size of a promise and a mark: two headers, a number, and a name of 64 characters."""


class SlotIndex:
    """The position of the newest vote of each slot in the log. Twelve bytes a slot."""

    def __init__(self, base: int) -> None:
        self.base = base
        self._positions = array("Q")  # 0 if there is none: no batch begins there
        self._lengths = array("I")
        self._highest: dict[int, int] = {}  # of each segment: the highest slot with a vote in it

    @property
    def end(self) -> int:
        """The slot after the last one with a vote."""
        return self.base + len(self._positions)

    def put(self, slot: int, position: int, length: int) -> None:
        """Record the newest vote of this slot."""
        segment = position >> 32
        if slot > self._highest.get(segment, -1):
            self._highest[segment] = slot
        index = slot - self.base
        if index == len(self._positions):
            self._positions.append(position)
            self._lengths.append(length)
        elif index >= 0:
            missing = index + 1 - len(self._positions)
            if missing > 0:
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
        return sum(self._lengths[max(0, slot - self.base) :])

    def hole(self, end: int) -> int | None:
        """Return the first slot below `end` without a vote, if there is one."""
        known = self._positions[: max(0, end - self.base)]
        if 0 in known:
            return self.base + known.index(0)
        return self.end if self.end < end else None

    def forget_below(self, slot: int) -> None:
        """Drop the slots below this one."""
        dropped = min(max(0, slot - self.base), len(self._positions))
        del self._positions[:dropped]
        del self._lengths[:dropped]
        self.base = max(self.base, slot)

    def forget_segments_before(self, first: int) -> None:
        """Forget the segments before this one."""
        self._highest = {n: slot for n, slot in self._highest.items() if n >= first}

    def first_needed(self, segments: range, keep_from: int) -> int:
        """Return the first segment with a vote for slot `keep_from` or later, or the newest."""
        for number in segments[:-1]:
            if self._highest.get(number, -1) >= keep_from:
                return number
        return segments[-1] if segments else segments.start

    def highest_before(self, first: int) -> int:
        """Return the highest slot with a vote in a segment before this one, or -1."""
        return max((slot for n, slot in self._highest.items() if n < first), default=-1)


class Found(Immutable, gc=True):
    """The recovered state of a node, with which its store continues."""

    state: LogState[bytes]
    anchor: Anchor
    index: SlotIndex
    """The index of all votes from the anchor's `first_kept` on."""


class SnapshotRefusedError(FaultError):
    """A snapshot is not the announced one, or this log cannot use it.

    The log goes on without it.
    """


class IncomingSnapshot:
    """A snapshot that is being written. It does not count until it is installed."""

    def __init__(self, info: SnapshotInfo, writer: SnapshotWriter) -> None:
        self.info = info
        self.writer = writer

    @property
    def wanted(self) -> int:
        """The offset at which the next chunk must begin."""
        return self.writer.size

    @property
    def is_whole(self) -> bool:
        """Whether all its bytes are written."""
        return self.writer.size == self.info.size

    def add(self, offset: int, data: bytes) -> int:
        """Write a chunk, if it is the next one; return the offset of the one after it.

        Raises `SnapshotRefusedError` if there is more than was announced, and `FullError` if the
        disk is full. The snapshot is then given up.
        """
        if offset != self.wanted:
            return self.wanted  # a repeated or reordered chunk
        if offset + len(data) > self.info.size:
            self.writer.abandon()
            raise SnapshotRefusedError(f"more than the {self.info.size} bytes that were announced")
        try:
            self.writer.add(data)
        except BaseException:
            self.writer.abandon()
            raise
        return self.wanted

    def reader(self) -> SnapshotReader:
        """Open the written chunks, to check them before `install`. The caller closes them.

        Raises the errors of `add`.
        """
        try:
            return self.writer.reader()
        except BaseException:
            self.writer.abandon()
            raise

    def give_up(self) -> None:
        """Remove the written chunks. A second call does nothing."""
        self.writer.abandon()


class LogStore:
    """An open store: see `open_log_store`. Use it as a context manager to close it.

    All calls block, and belong to one thread at a time. A `StorageError` other than `FullError` is
    final, as in `paxos.durable.write_ahead_log`.
    """

    def __init__(self, log: WriteAheadLog, found: Found, encoder: Encoder) -> None:
        self.owner = log.owner
        """The owner of the store."""

        self.report = log.report
        """The report of opening."""

        self.state: LogState[bytes] = found.state
        """The state on stable storage: recovered, or saved since."""

        self.log_bytes = found.index.bytes_from(found.anchor.snapshot_below)
        """How many bytes of log follow the snapshot that was there at opening."""

        self.began = log.serial
        """The value of `synced` when the store was opened."""

        self.keep_note, self.note = log.keep_note, log.note
        self._log = log
        self._anchor = found.anchor
        self._index = found.index
        self._encoder = encoder
        self._chosen_below = self._marked_below = found.state.chosen_below
        """All slots below are known to be chosen, here and on disk, where the mark may lag."""

        self._promise = encoder.record(PromiseRecord(found.state.ballot, found.state.promised))
        """The newest promise on disk, encoded."""

    @property
    def window(self) -> int:
        """How many slots after its own a change of members takes effect. It never changes."""
        return self._anchor.window

    @property
    def machine(self) -> str:
        """The name of the state machine of this log, or an empty text before one has run."""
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
        """How many syncs the disk was asked for since opening."""
        return self._log.sync_count

    @property
    def synced(self) -> int:
        """How many batches were ever synced. A crash never lowers this number."""
        return self._log.serial

    @property
    def full(self) -> FullError | None:
        """Why only the reserve is left, or None if there is room."""
        return self._log.full

    @property
    def segments(self) -> int:
        """How many segments the log has."""
        return len(self._log.segments)

    def belong_to(self, machine: str) -> None:
        """Record the name of the state machine of this log. Raises the errors of `save`."""
        anchor = replace(self._anchor, machine=machine)
        self._log.commit(encode_anchor(anchor))
        self._anchor = anchor

    def save(self, state: LogState[bytes]) -> None:
        """Return when this state is on stable storage. Writes nothing if it has no changes.

        Raises `FullError` if the disk is full. The state is then not saved, or only some of its
        records. The store can still be used, and `close` has the reserve for an orderly stop.
        """
        records = records_since(self.state, state)
        if records:
            self._append(records, from_reserve=False)
            snapshot = self._anchor.snapshot
            if snapshot is not None and state.chosen_below < snapshot.chosen_below:
                state = _beginning_with(snapshot, state)  # the node has yet to hear of it
            self.state = state
        self._chosen_below = max(self._chosen_below, state.chosen_below)

    def entries(
        self, slot: int, max_bytes: int, *, at_most: int = MAX_PAGE
    ) -> tuple[Proposal[Entry[bytes]], ...]:
        """Return the chosen entries from this slot on: one page, or () if they are unknown.

        A page has at most `max_bytes` and `at_most` entries, but always one entry, however large.

        Raises `MisuseError` for a slot below `first_kept`, which only the snapshot holds, and
        `CorruptError` for damage.
        """
        if slot < self.first_kept:
            raise MisuseError(f"slot {slot} is trimmed: send the snapshot")
        page: list[Proposal[Entry[bytes]]] = []
        for number in range(slot, min(slot + at_most, self._chosen_below)):
            position, length = self._index.place(number)
            max_bytes -= length
            if page and max_bytes < 0:
                break
            page.append(decode_proposal(self._log.read(position, length)))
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
        """Write a snapshot that holds all slots below `chosen_below`, and install it.

        `description` may hold additional data. Raises `SnapshotRefusedError` if the chunks do not
        have the given digest (BLAKE2b, 32 bytes), and the errors of `install`.
        """
        writer = self._log.write_snapshot()
        try:
            for chunk in chunks:
                writer.add(chunk)
        except BaseException:
            writer.abandon()
            raise
        own = writer.digest() if digest is None else digest
        info = SnapshotInfo(chosen_below, configurations, writer.size, own, description)
        self.install(IncomingSnapshot(info, writer))
        return info

    def begin_snapshot(self) -> IncomingSnapshot:
        """Begin to write our own snapshot. Add its chunks, set `info`, then `install` it.

        First save a state in which all its slots are known to be chosen. Otherwise the store would
        treat it as another node's, and the log's earlier entries as void.
        """
        return IncomingSnapshot(_UNDESCRIBED, self._log.write_snapshot())

    def receive_snapshot(self, info: SnapshotInfo) -> IncomingSnapshot:
        """Begin to write another node's snapshot. Add its chunks, then `install` it.

        Raises `SnapshotRefusedError` if this log cannot use it, according to its description.
        """
        self._resting_on(info, self.first_kept)
        if not info.configurations.steps:
            raise SnapshotRefusedError("it does not say who decides")
        return IncomingSnapshot(info, self._log.write_snapshot())

    def install(self, incoming: IncomingSnapshot) -> None:
        """Replace the present snapshot by this one: all or nothing.

        If it is ahead of the log, the log's earlier entries become void. Raises
        `SnapshotRefusedError` if it is incomplete or not the announced one, or if so many changes
        of the members wait to take effect that there is no room for them: take another one later.
        Raises `FullError` if the disk is full, and `MisuseError` if the present snapshot holds
        more. The new one is then given up.
        """
        info = incoming.info
        try:
            self._require_installable(incoming)
            is_ahead = info.chosen_below > self._chosen_below
            first_kept = info.chosen_below if is_ahead else self.first_kept
            anchor = self._resting_on(info, first_kept)
            self._log.commit(encode_anchor(anchor), snapshot=incoming.writer)
        except BaseException:
            incoming.give_up()
            raise
        self._anchor = anchor
        self._index.forget_below(first_kept)
        if is_ahead:
            self._chosen_below = info.chosen_below
            self.state = _beginning_with(info, self.state)

    def open_snapshot(self) -> SnapshotReader | None:
        """Open the newest snapshot, to read at any offset. The caller closes it.

        It stays readable after a newer one is installed. `check` tells whether it is undamaged.
        """
        return self._log.snapshot()

    def trim(self, keep: int = 0) -> int:
        """Drop old segments whose entries are all in the snapshot; return how many.

        The newest `keep` slots below the snapshot stay, for nodes that lag behind.
        """
        snapshot = self.snapshot
        if snapshot is None:
            return 0
        numbers = self._log.segments
        first = self._index.first_needed(numbers, snapshot.chosen_below - keep)
        if first == numbers.start:
            return 0
        first_kept = max(self.first_kept, self._index.highest_before(first) + 1)
        anchor = replace(self._anchor, first_kept=first_kept)
        self._log.commit(encode_anchor(anchor), first=first)
        self._anchor = anchor
        self._index.forget_below(first_kept)
        self._index.forget_segments_before(first)
        return first - numbers.start

    def tail(self, end: int, at_most: int) -> int:
        """Return how many slots before `end` are worth keeping beside the snapshot."""
        room = most_log_bytes(self.snapshot)
        for count in range(at_most):
            room -= self._index.place(end - 1 - count)[1]
            if room < 0:
                return count
        return at_most

    def close(self, state: LogState[bytes] | None = None) -> None:
        """Write the changes in this state since the last save, and close the store.

        This may use the reserve of a full disk. Without a state, only the mark of chosen slots is
        written, if it lags. A second call does nothing.
        """
        try:
            if not self._log.is_usable:
                return
            state = self.state if state is None else state
            records = [*records_since(self.state, state)]
            below = max(self._chosen_below, state.chosen_below)
            if below > self._marked_below and not any(isinstance(r, ChosenRecord) for r in records):
                records.append(ChosenRecord(below))
            if records:
                with suppress(FullError):  # nothing of it was ever acknowledged
                    self._append(tuple(records), from_reserve=True)
        finally:
            self._log.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _append(self, records: tuple[Record[bytes], ...], *, from_reserve: bool) -> None:
        """Append records in as few batches as possible: one, unless they are very large."""
        room = self._log.capacity - _MAX_HEAD_BYTES
        batch: list[tuple[Record[bytes], bytes]] = []
        size = 0
        for record in records:
            data = self._encoder.record(record)
            if batch and size + len(data) > room:
                self._append_batch(batch, from_reserve=from_reserve)
                batch, size = [], 0
            batch.append((record, data))
            size += len(data)
        self._append_batch(batch, from_reserve=from_reserve)

    def _append_batch(
        self, batch: list[tuple[Record[bytes], bytes]], *, from_reserve: bool
    ) -> None:
        payload = b"".join([data for _, data in batch])
        head = b"" if self._log.fits(payload) else self._head()
        at = self._log.append(payload, head, from_reserve=from_reserve)
        self.log_bytes += len(payload)
        for record, data in batch:
            match record:
                case VoteRecord(slot):
                    length = len(data) - RECORD_HEADER_BYTES
                    self._index.put(slot, at + RECORD_HEADER_BYTES, length)
                case PromiseRecord():
                    self._promise = data
                case _:
                    self._marked_below = max(self._marked_below, record.below)
            at += len(data)

    def _head(self) -> bytes:
        """Return the head of a new segment: the newest promise and mark, which outlive trimming."""
        return self._promise + self._encoder.record(ChosenRecord(self._chosen_below))

    def _resting_on(self, info: SnapshotInfo, first_kept: int) -> Anchor:
        """Return the anchor with this snapshot.

        Raises `SnapshotRefusedError` if there is no room.
        """
        steps = info.configurations
        anchor = replace(self._anchor, configurations=steps, snapshot=info, first_kept=first_kept)
        try:
            size = len(encode_anchor(replace(anchor, first_kept=MAX_NUMBER)))  # `trim` raises it
        except MisuseError as error:
            raise SnapshotRefusedError(str(error)) from error
        if size > self._log.label_capacity:
            raise SnapshotRefusedError(
                f"its members, and the changes that wait to govern, take {size} bytes: there is"
                f" room for {self._log.label_capacity}"
            )
        return anchor

    def _require_installable(self, incoming: IncomingSnapshot) -> None:
        info = incoming.info
        if not incoming.is_whole or incoming.writer.digest() != info.digest:
            raise SnapshotRefusedError(
                f"{incoming.wanted} bytes that are not the snapshot of {info.size} bytes announced"
            )
        if self.snapshot is not None and info.chosen_below < self.snapshot.chosen_below:
            raise MisuseError(
                f"a snapshot of the slots below {info.chosen_below}, but the one that is there has"
                f" those below {self.snapshot.chosen_below}: keep it"
            )


def _beginning_with(snapshot: SnapshotInfo, state: LogState[bytes]) -> LogState[bytes]:
    """Return the state after a snapshot is installed that holds more slots."""
    first = max(state.first, snapshot.chosen_below)
    return replace(
        state,
        first=first,
        votes=state.votes[first - state.first :],
        chosen_below=snapshot.chosen_below,
        configurations=snapshot.configurations,
    )


@compatible
def create_log_store(
    data_dir: str | Path,
    owner: Owner,
    configurations: Configurations,
    *,
    window: int,
    secret: bytes,
    segment_bytes: int = SEGMENT_BYTES,
    manifest_bytes: int = MANIFEST_BYTES,
    disk: Disk | None = None,
) -> None:
    """Create the store of a node that has never run. Nothing else ever creates one.

    `configurations` has the members that decide from slot 0 on, and `window` tells how many slots
    later a change takes effect; both are kept. `secret` is 16 random bytes: see
    `write_ahead_log.init`, also for the errors. A segment must hold the largest entry and some
    more; the default holds any.
    """
    anchor = Anchor(window, configurations, 0, None)
    write_ahead_log.init(
        data_dir,
        owner,
        secret=secret,
        label=encode_anchor(anchor),
        segment_bytes=segment_bytes,
        manifest_bytes=manifest_bytes,
        disk=disk,
    )
