"""A write-ahead log: appended batches of bytes survive a crash.

A log is a directory with a `paxos.durable.store`, whose state is the *manifest*. The manifest lists
the log's segment files, and has a *label*: bytes that the caller can change atomically with that
list. `paxos.durable.segments` defines the segment format and recovery. This module defines the
order of writes:

- Only `init` creates a log. `open` never creates one, and ends with a write, like `durable.open`.
- `append` writes a batch after the last one, syncs once, and returns. A failure is permanent.
- The next segment, the *spare*, is preallocated: it is filled with free sectors, synced, and then
  renamed. A batch that does not fit in the current segment starts the spare. It is preceded by a
  *head* from the caller, which repeats whatever must survive when older segments are dropped. Both
  are synced before the manifest lists the segment, so every listed segment has a complete first
  batch.
- The next spare is then written incrementally. If the disk is full, there is no spare, and the rest
  of the current segment, at least half of it, becomes a reserve that only batches with
  `from_reserve` may use.
- A snapshot is written to a separate file, and synced. `commit` installs it, changes the label and
  drops old segments atomically, by writing the manifest. The dropped files are removed afterward.
- The format version of the store stands for the whole log, so every change begins with its upgrade.
"""

from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self

from paxos.durable import store as durable
from paxos.durable._restoration import UNFINISHED_COPY, missing_names, restore
from paxos.durable.disk import Directory, Disk, File, Guard, real_disk
from paxos.durable.errors import (
    CorruptError,
    ForeignError,
    FullError,
    LostError,
    NoHandleError,
)
from paxos.durable.note_file import (
    NOTE_BYTES,
    NOTE_CAPACITY,
    NOTE_FILE,
    encode_note,
    newest_note,
    note_in,
)
from paxos.durable.segment_files import (
    PIECE_BYTES,
    Content,
    Manifest,
    Replay,
    SpareSteps,
    find_spare,
    make_spare,
    max_batch_bytes,
    open_segment,
    read_segments,
)
from paxos.durable.segments import (
    OFFSET_BITS,
    OFFSET_MASK,
    PAYLOAD_BYTES,
    SECRET_BYTES,
    encode_batch,
    encode_header,
    piece_of,
    position_of,
    salt_of,
    sectors_for,
    segment_name,
)
from paxos.durable.snapshot_files import SnapshotID, SnapshotReader, SnapshotWriter, snapshot_name
from paxos.durable.state_file import BLOCK_BYTES, SECTOR_BYTES, Owner
from paxos.durable.store import Answer, has_earlier_format
from paxos.errors import MisuseError

SEGMENT_BYTES = 16 << 20
"""The default segment size. Larger segments are trimmed later; smaller ones rotate more often."""

MAX_SEGMENT_BYTES = 1 << 30
MANIFEST_BYTES = 32 << 10
"""The default slot size of the manifest, enough for a label of about 31,000 bytes."""

_SPARE_BYTES_PER_BYTE = 2
"""How many bytes of the spare segment are written for each byte that is appended. At this rate, the
spare is ready before the current segment is half full, and most small batches need no second sync.
"""

_MAX_OPEN_SEGMENTS = 16


@dataclass(frozen=True, slots=True)
class LogReport:
    """The contents of a log's directory, before any repair."""

    answer: Answer
    what: str
    """A one-sentence explanation of `answer`."""

    locked: bool = False
    """Whether another process has the log open. Its writes can look like corruption."""

    owner: Owner | None = None
    label: bytes | None = None
    batches: int = 0
    segments: int = 0

    torn: bool = False
    """Whether the last batch was torn. It was never acknowledged, and is ignored."""

    bad: tuple[int, ...] = ()
    """The byte offsets, within the last segment, of bad sectors after the last batch."""

    note: bytes = b""
    """The last note that `WriteAheadLog.keep_note` stored."""


class WriteAheadLog:
    """An open log, returned by `open`. Use it as a context manager to close it.

    It is not thread-safe: during one call, all other calls raise `MisuseError`.
    """

    def __init__(
        self,
        store: durable.Store,
        directory: Directory,
        manifest: Manifest,
        content: Content,
        _manifest_file: File | None = None,
    ) -> None:
        self.owner = store.owner
        """The owner of the log."""

        self.report = _report(store.owner, manifest, content, locked=False)
        """What `open` found, before any repair."""

        self.capacity = max_batch_bytes(manifest.segment_bytes) // SECTOR_BYTES * PAYLOAD_BYTES
        """The maximum size of a batch in bytes, including its head."""

        self.sync_count = 0
        """The number of syncs since the log was opened."""

        self.full: FullError | None = None
        """The error that prevents creating a spare segment. If set, only the reserve is left."""

        self.known_missing: list[str] = []
        """The last result of `missing_files`."""

        self._store = store
        self._manifest_file = _manifest_file
        self._directory = directory
        self._manifest = manifest
        self.serial = content.serial
        """The serial number of the next batch. It increases with each synced batch."""

        self._end = content.end
        self._file: File | None = None
        self._salt = salt_of(manifest.secret, manifest.last)
        self._spare: File | None = None
        self._spare_steps: SpareSteps | None = None
        self._spare_bytes_due = 0
        """How many bytes of the spare segment are due to be written. Negative if ahead."""

        self._readers: dict[int, File] = {}
        self._last_snapshot_number = manifest.snapshot.number
        self._has_note = False
        self._is_upgraded = False
        self._guard = Guard("log", directory.path)
        self._settle(content)

    @property
    def label(self) -> bytes:
        """The label of the last commit."""
        return self._manifest.label

    @property
    def segments(self) -> range:
        """The numbers of the segments that belong to the log."""
        return range(self._manifest.first, self._manifest.last + 1)

    @property
    def file_bytes(self) -> int:
        """The disk space of the segments and the spare."""
        return (len(self.segments) + 1) * self._manifest.segment_bytes

    @property
    def label_capacity(self) -> int:
        """The maximum size of a label in bytes."""
        return self._store.capacity - len(replace(self._manifest, label=b"").encode())

    @property
    def is_usable(self) -> bool:
        """Whether the log accepts batches: it is open, and nothing has failed."""
        return self._guard.is_usable

    @property
    def has_earlier_format(self) -> bool:
        """Whether the release that wrote this log can still open it."""
        return has_earlier_format(self._store)

    def upgrade_format(self) -> None:
        """Give the log the current format: see `Store.upgrade_format`. Any change does this too."""
        with self._guard.turn(), self._guard.final:
            self._store.upgrade_format()
            self._is_upgraded = True

    def fits(self, payload: bytes) -> bool:
        """Whether this batch fits in the current segment. If not, it starts a new one."""
        if self._file is None:  # a new log has no segment yet
            return False
        room = self._manifest.segment_bytes - self._end
        return sectors_for(len(payload)) * SECTOR_BYTES <= room

    def append(self, payload: bytes, head: bytes = b"", *, from_reserve: bool = False) -> int:
        """Append a batch, and block until it is on stable storage.

        Args:
            payload: The batch.
            head: Bytes to write before the payload if the batch starts a new segment.
            from_reserve: Whether the batch may use the reserve when the disk is full.

        Returns:
            The position of the payload's first byte.

        Raises:
            FullError: There is no space for a spare segment. The log is unchanged and usable.
            LostError: The directory is gone. The log is unchanged and usable.
            MisuseError: The batch is larger than `capacity`. The log is unchanged and usable.
            StorageError: The disk failed. The batch may or may not be stored, and all further calls
                raise `BrokenError`.
        """
        if len(payload) + len(head) > self.capacity:
            raise MisuseError(
                f"a batch of {len(payload)} bytes and a head of {len(head)} exceed this log's"
                f" capacity of {self.capacity}. Append less at a time"
            )
        if not self._is_upgraded:
            self.upgrade_format()
        with self._guard.turn():
            fits = self.fits(payload)
            # Unless a spare exists or is being written, the rest of this segment is the reserve.
            may_skip_spare = from_reserve or self._spare_steps is not None
            if not (fits and may_skip_spare):
                self._require_spare()
            with self._guard.final:  # any failure in this block is permanent
                if fits:
                    return self._append(payload)
                return self._begin_segment(payload, head)

    def read(self, position: int, length: int) -> bytes:
        """Read `length` bytes of a batch. Raises `CorruptError` if they are damaged."""
        number = position >> OFFSET_BITS
        sector, start = divmod(position & OFFSET_MASK, PAYLOAD_BYTES)
        file_offset = sector * SECTOR_BYTES
        with self._guard.turn():
            file = self._reader(number)
            sectors = file.read_at(file_offset, sectors_for(start + length) * SECTOR_BYTES)
            salt = salt_of(self._manifest.secret, number)
            piece, bad_offset = piece_of(sectors, salt, start, length)
        if bad_offset is not None:
            raise CorruptError(file.path, file_offset + bad_offset, "a sector is damaged")
        return piece

    def write_snapshot(self) -> SnapshotWriter:
        """Start writing a new snapshot, which `commit` can install.

        A failure here or in the returned writer does not affect the log.
        """
        self.upgrade_format()
        with self._guard.turn():
            self._last_snapshot_number += 1
            return SnapshotWriter(self._directory, self.owner, self._last_snapshot_number)

    def snapshot(self) -> SnapshotReader | None:
        """Open the log's snapshot, if there is one. The caller closes it."""
        with self._guard.turn():
            if not self._manifest.snapshot.number:
                return None
            return SnapshotReader(self._directory, self.owner, self._manifest.snapshot)

    def commit(
        self, label: bytes, *, first: int | None = None, snapshot: SnapshotWriter | None = None
    ) -> None:
        """Atomically change the label, drop the segments before `first`, and install a snapshot.

        Blocks until the change is on stable storage. The newest segment cannot be dropped.

        Raises:
            MisuseError: The label is too long, or `first` is out of range. Nothing was changed.
            FullError: There is no space to finish the snapshot. Nothing was changed.
            LostError: The snapshot's file was deleted. Nothing was changed.
            StorageError: The disk failed, with the same consequences as in `append`.
        """
        first = self._manifest.first if first is None else first
        with self._guard.turn():
            newest = max(self._manifest.last, 1)  # `last` is 0 while there is no segment
            if not self._manifest.first <= first <= newest:
                raise MisuseError(
                    f"the log cannot start at segment {first}: choose one from "
                    f"{self._manifest.first} to {newest}"
                )
            if len(label) > self.label_capacity:
                raise MisuseError(
                    f"a label of {len(label)} bytes exceeds the limit of {self.label_capacity} "
                    "bytes: init the log with a larger manifest_bytes"
                )
            manifest = replace(self._manifest, first=first, label=label)
            if snapshot is not None:
                manifest = replace(manifest, snapshot=self._finish_snapshot(snapshot))
            old_manifest = self._manifest
            with self._guard.final:  # any failure in this block is permanent
                self._save(manifest)
                # Discard the snapshot that was replaced. Number 0 means that there was none.
                if 0 < old_manifest.snapshot.number < manifest.snapshot.number:
                    self._directory.discard(snapshot_name(old_manifest.snapshot.number))
                for number in range(old_manifest.first, first):
                    self._drop(number)

    def _finish_snapshot(self, snapshot: SnapshotWriter) -> SnapshotID:
        """Finish a snapshot. Failures are permanent, except a full disk and a deleted file."""
        try:
            finished = snapshot.finish()
        except FullError, LostError:
            raise
        except BaseException as failure:
            self._guard.failure = failure
            raise
        self.sync_count += snapshot.sync_count
        return finished

    def keep_note(self, note: bytes) -> None:
        """Replace the note, a small value stored next to the log. The log does not depend on it.

        This takes only one sync, because a save may be waiting. The first note after opening takes
        two, because it goes to a new file: after a failed sync, the old file may not be durable.
        """
        if len(note) > NOTE_CAPACITY:
            raise MisuseError(
                f"a note of {len(note)} bytes exceeds the limit of {NOTE_CAPACITY} bytes"
            )
        self.upgrade_format()
        with self._guard.turn():
            is_new = not self._has_note or NOTE_FILE not in self._directory.names()
            name = f"{NOTE_FILE}.new" if is_new else NOTE_FILE
            if is_new:
                self._directory.create(name).close()
            with closing(self._directory.open(name, writable=True)) as file:
                last_number, _ = newest_note(file)
                slot = last_number % 2  # the one that does not hold the last note
                file.write(slot * NOTE_BYTES, encode_note(last_number + 1, note))
                file.sync()
            if is_new:
                self._directory.rename(name, NOTE_FILE)
                self._directory.sync()
                self._has_note = True

    def note(self) -> bytes:
        """Return the last note, or an empty one if it is missing or damaged."""
        with self._guard.turn():
            return note_in(self._directory)

    def missing_files(self) -> list[str]:
        """Return the names of the log's files that another program has deleted or replaced.

        Raises `LostError` if the directory itself is gone, or if a copy has taken its place.
        """
        needed = [durable.STATE_FILE, *map(segment_name, self.segments)]
        if self._spare is not None:
            needed.append(self._spare.path.name)
        if self._manifest.snapshot.number:
            needed.append(snapshot_name(self._manifest.snapshot.number))
        with self._guard.turn():
            lost = missing_names(self._directory, self._open_files())
            present = set(self._directory.names()).difference(lost)
        missing = [name for name in needed if name not in present]
        self.known_missing = missing
        return missing

    def restore_files(self) -> None:
        """Write the missing files again that are still open: the manifest and the last segments.

        After a `StorageError`, check `is_usable`.
        """
        missing = self.missing_files()
        with self._guard.turn():
            for file in self._open_files():
                if file.path.name in missing:
                    restore(self._directory, file, self._guard)
                    if file is self._file:  # its reader would miss all later batches
                        self._close_reader(self._manifest.last)

    def _open_files(self) -> list[File]:
        return [file for file in (self._manifest_file, self._file, self._spare) if file is not None]

    def close(self) -> None:
        """Close the files and release the lock. Idempotent."""
        with self._guard.turn(closes=True):
            self._store.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _settle(self, content: Content) -> None:
        """Rewrite the tail of the log, because it may have been read from the page cache.

        Each batch was synced before the next one started. So it is enough to rewrite the last
        batch, and to write free sectors wherever a torn batch could be. These sectors are written
        even if they already look free: an earlier `open` may have wiped them and then failed to
        sync, which leaves the old data on disk.
        """
        if self._manifest.last:  # 0 while there is no segment
            self._file = open_segment(
                self._directory, self._manifest.last, self._manifest.segment_bytes, writable=True
            )
            self._file.write(content.settle_at, content.settle)
            self._sync(self._file)
        self._remove_leftovers()
        self._make_spare(self._next_spare(find_spare))
        self._directory.sync()

    def _remove_leftovers(self) -> None:
        """Remove files that a crash left behind. Unrelated files are not touched."""
        installed = self._manifest.snapshot.number
        for name in self._directory.names():
            _, _, digits = name.removesuffix(".new").rpartition("-")
            number = int(digits) if digits.isdecimal() else 0
            if name == segment_name(number):
                is_leftover = number < self._manifest.first
            elif name == snapshot_name(number):
                # It was replaced, or it was finished and never installed.
                is_leftover = number < installed or number == installed + 1
            else:
                is_leftover = name in (f"{snapshot_name(number)}.new", UNFINISHED_COPY)
            if is_leftover:
                self._directory.discard(name)

    def _require_spare(self) -> None:
        """Ensure that a spare segment exists. Raises `FullError` or `LostError`."""
        if self._spare is None:
            with self._guard.final:
                self._make_spare(self._spare_steps or self._next_spare())
        if self._spare is None:
            raise self.full or LostError(self._directory.path, "the directory is gone")

    def _next_spare(
        self, make: Callable[[Directory, bytes, int, int], SpareSteps] = make_spare
    ) -> SpareSteps:
        manifest = self._manifest
        return make(self._directory, manifest.secret, manifest.last + 1, manifest.segment_bytes)

    def _make_spare(self, steps: SpareSteps, appended: int = MAX_SEGMENT_BYTES) -> None:
        """Write the part of the spare that is due after `appended` bytes. By default, write all."""
        self._spare_steps = steps
        self._spare_bytes_due += _SPARE_BYTES_PER_BYTE * appended
        try:
            while self._spare_bytes_due > 0:
                next(steps)
                self._spare_bytes_due -= PIECE_BYTES
                self.sync_count += 1
        except StopIteration as finished:
            self._spare = finished.value
            self._spare_steps = None
            self._spare_bytes_due = 0
            self.full = None
            self.sync_count += 2  # of the last piece, and of the directory
        except NoHandleError as error:
            # Running out of file descriptors is transient, so each batch retries.
            self._spare_steps = self._next_spare()
            self.full = error
        except FullError as error:
            self._spare_steps = None
            self.full = error
        except LostError:
            self._spare_steps = None
            self.full = None

    def _append(self, payload: bytes) -> int:
        """Write a batch after the last one."""
        file = self._file
        assert file is not None  # noqa: S101 - a batch that fits nowhere begins a segment
        image = encode_batch(payload, self.serial, self._salt)
        file.write(self._end, image)
        file.sync()
        self.sync_count += 1
        position = position_of(self._manifest.last, self._end)
        self._end += len(image)
        self.serial += 1
        if self._spare_steps is not None:
            self._make_spare(self._spare_steps, len(image))
        return position

    def _begin_segment(self, payload: bytes, head: bytes) -> int:
        """Write a batch to the spare segment, and start creating the next spare."""
        file = self._spare
        assert file is not None  # noqa: S101 - the callers have made sure of it
        number = self._manifest.last + 1
        salt = salt_of(self._manifest.secret, number)
        header = encode_header(self.owner, number, self._manifest.segment_bytes, self.serial)
        image = header + encode_batch(head + payload, self.serial, salt)
        file.write(0, image)
        self._sync(file)
        self._save(replace(self._manifest, last=number))

        if self._file is not None:
            self._file.close()
        self._file = file
        self._salt = salt
        self._end = len(image)
        self._spare = None
        self.serial += 1
        self._make_spare(self._next_spare(), appended=len(image))
        return position_of(number, SECTOR_BYTES) + len(head)

    def _save(self, manifest: Manifest) -> None:
        self._store.save(manifest.encode())
        self.sync_count += 1
        self._manifest = manifest

    def _sync(self, file: File) -> None:
        file.sync()
        self.sync_count += 1

    def _reader(self, number: int) -> File:
        """Return an open segment. Only the most recently used ones stay open."""
        if number not in self.segments:
            raise MisuseError(f"segment {number} is not part of the log, or was dropped")
        file = self._readers.pop(number, None)
        if file is None:
            if len(self._readers) >= _MAX_OPEN_SEGMENTS:
                least_recently_used = next(iter(self._readers))
                self._readers.pop(least_recently_used).close()
            file = open_segment(self._directory, number, self._manifest.segment_bytes)
        self._readers[number] = file
        return file

    def _close_reader(self, number: int) -> None:
        if number in self._readers:
            self._readers.pop(number).close()

    def _drop(self, number: int) -> None:
        self._close_reader(number)
        self._directory.discard(segment_name(number))


def init(
    directory: str | Path,
    owner: Owner,
    *,
    secret: bytes,
    label: bytes = b"",
    segment_bytes: int = SEGMENT_BYTES,
    manifest_bytes: int = MANIFEST_BYTES,
    disk: Disk | None = None,
) -> None:
    """Create an empty log. Raises the same errors as `durable.init`.

    Args:
        directory: Where to create it. The parent directory must exist.
        owner: The node that the log belongs to.
        secret: 16 random bytes, unique to this log and stored in its directory. They distinguish
            written from free sectors, so keep them from anyone who can choose the contents of
            batches.
        label: The initial label.
        segment_bytes: The size of a segment, a multiple of 512.
        manifest_bytes: A multiple of 4,096, which limits the size of the label.
        disk: The disk to use instead of the real one.
    """
    if segment_bytes % SECTOR_BYTES or not BLOCK_BYTES <= segment_bytes <= MAX_SEGMENT_BYTES:
        raise MisuseError(
            f"a segment must be a multiple of {SECTOR_BYTES} bytes from {BLOCK_BYTES} to"
            f" {MAX_SEGMENT_BYTES}, not {segment_bytes}"
        )
    if len(secret) != SECRET_BYTES:
        raise MisuseError(f"the secret must be {SECRET_BYTES} random bytes, not {len(secret)}")
    initial = Manifest(secret, segment_bytes, label=label).encode()
    durable.init(directory, owner, initial=initial, slot_bytes=manifest_bytes, disk=disk)


def open(  # noqa: A001 - like `durable.open`
    directory: str | Path,
    *,
    cluster: str | None = None,
    node_id: str | None = None,
    replay: Replay = lambda position, payload: None,
    disk: Disk | None = None,
) -> WriteAheadLog:
    """Open and lock a log, and pass each batch to `replay`.

    Raises the same errors as `durable.open`. In that case no segment was modified, and you must
    discard what `replay` received. A log can be opened on a full disk: see `WriteAheadLog.full`.
    """
    opened = Directory(real_disk() if disk is None else disk, Path(directory))
    with ExitStack() as on_failure:
        on_failure.callback(opened.close)
        file, store_content = durable.locked(opened, cluster, node_id)
        manifest = Manifest.decode(opened.path, store_content.state)
        content = _read(opened, store_content.owner, manifest, replay)
        store = durable.settled(opened, file, store_content)
        log = WriteAheadLog(store, opened, manifest, content, file)
        on_failure.pop_all()
    return log


def _read(directory: Directory, owner: Owner, manifest: Manifest, replay: Replay) -> Content:
    """Read all segments in the manifest. The snapshot is only opened, not verified."""
    if manifest.snapshot.number:
        SnapshotReader(directory, owner, manifest.snapshot).close()
    return read_segments(directory, owner, manifest, replay)


def _report(owner: Owner, manifest: Manifest, content: Content, *, locked: bool) -> LogReport:
    return LogReport(
        answer=Answer.SOUND if manifest.last else Answer.FRESH,
        what=content.what,
        locked=locked,
        owner=owner,
        label=manifest.label,
        batches=content.batches,
        segments=manifest.last - manifest.first + 1,
        torn=content.torn,
        bad=content.bad,
    )


def inspect(
    directory: str | Path,
    *,
    replay: Replay = lambda position, payload: None,
    disk: Disk | None = None,
) -> LogReport:
    """Report what a directory contains and whether it is sound, without modifying it.

    This reads everything, including the snapshot, and passes each batch before the first damage to
    `replay`. If another process has the log open, its writes can look like corruption.

    Raises:
        StorageError: The disk failed.
    """
    disk = real_disk() if disk is None else disk
    store_report = durable.inspect(directory, disk=disk)
    owner = store_report.owner
    if store_report.state is None:
        return LogReport(
            store_report.answer, store_report.what, store_report.locked, owner, bad=store_report.bad
        )
    assert owner is not None  # noqa: S101 - a state always has an owner
    try:
        manifest = Manifest.decode(Path(directory), store_report.state)
        with Directory(disk, Path(directory)) as opened:
            content = _read(opened, owner, manifest, replay)
            if manifest.snapshot.number:
                SnapshotReader(opened, owner, manifest.snapshot).check()
            note = note_in(opened)
    except ForeignError as error:
        return LogReport(Answer.FOREIGN, str(error), store_report.locked, owner)
    except CorruptError as error:
        return LogReport(Answer.CORRUPT, str(error), store_report.locked, owner)
    report = _report(owner, manifest, content, locked=store_report.locked)
    return replace(report, note=note)
