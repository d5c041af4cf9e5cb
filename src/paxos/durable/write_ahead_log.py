"""A write-ahead log: appended batches of bytes come back unchanged after a crash.

A log is a folder with a `paxos.durable.store`, whose state is the *manifest*. It lists the segments
of the log, and has a *label*: bytes that the user of the log may change together with the list. A
segment is a file; `paxos.durable.segments` defines its format, and its meaning after a crash. This
module defines the order of writes:

- Only `init` creates a log. `open` never creates one, and ends with a write, like that of
  `durable`.
- `append` writes a batch behind the last one, syncs once, and returns. A failure is final.
- A segment is created in advance, as the *spare*: filled with free sectors, synced, and only then
  given its name. A batch that no longer fits begins the spare, behind a *head* from its caller,
  which repeats what must not be lost with earlier segments. That is synced before the manifest
  names the segment. So each segment in the manifest has a whole first batch.
- Then the next spare is created, piece by piece. If the disk is full, there is none, and
  the rest of the newest segment, at least half of it, is a reserve: `append` accepts only batches
  that may use it (see `FullError` there).
- A snapshot is written beside all this, and synced. `commit` installs it, changes the label, and
  drops old segments, in one step: the write of the manifest. The dropped files are removed later.

A log knows bytes, not Paxos.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from struct import Struct
from typing import Self
from zlib import crc32

from paxos.durable import store as durable
from paxos.durable.disk import Directory, Disk, File, Guard, real_disk
from paxos.durable.errors import (
    CorruptError,
    DiskError,
    ForeignError,
    FullError,
    LostError,
    NoHandleError,
)
from paxos.durable.segment_files import (
    PIECE_BYTES,
    Content,
    Making,
    Manifest,
    Replay,
    find_spare,
    make_spare,
    most_bytes,
    open_segment,
    read_segments,
)
from paxos.durable.segments import (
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
from paxos.durable.store import Answer
from paxos.errors import MisuseError

__all__ = ["LogReport", "Replay", "Report", "WriteAheadLog", "init", "inspect", "open"]

SEGMENT_BYTES = 16 << 20
"""The default. Larger segments are trimmed later, smaller ones replaced more often."""

MAX_SEGMENT_BYTES = 1 << 30
MANIFEST_BYTES = 32 << 10
"""The default size of a slot of the manifest: room for a label of some 31,000 bytes."""

NOTE_FILE = "peer-disks"
NOTE_BYTES = 64 << 10
"""The size of each of the two places in this file, which are written in turn."""

_NOTE = Struct(">IQI")  # CRC-32 of all that follows, the number of the note, its length

_MAX_OPEN_SEGMENTS = 16


@dataclass(frozen=True, slots=True)
class LogReport:
    """The contents of a folder, before any repair."""

    answer: Answer
    what: str
    """The answer in a sentence."""

    locked: bool = False
    """Whether another process has the log open. Its writes may look like damage."""

    owner: Owner | None = None
    label: bytes | None = None
    batches: int = 0
    segments: int = 0

    torn: bool = False
    """Whether a batch was cut off. It was never acknowledged, and is left out."""

    bad: tuple[int, ...] = ()
    """The offsets of bad sectors behind the last batch, in bytes from the start of its segment."""

    note: bytes = b""
    """See `WriteAheadLog.note`."""


Report = LogReport
"""The name of `LogReport` in 0.1.0."""


class WriteAheadLog:
    """An open log: see `open`. Use it as a context manager to close it.

    It belongs to one thread at a time: while a call is under way, all other calls raise
    `MisuseError`.
    """

    def __init__(
        self, store: durable.Store, folder: Directory, manifest: Manifest, content: Content
    ) -> None:
        self.owner = store.owner
        """The owner of the log."""

        self.report = _report(store.owner, manifest, content, locked=False)
        """The report of `open`."""

        self.capacity = most_bytes(manifest.segment_bytes) // SECTOR_BYTES * PAYLOAD_BYTES
        """The largest batch in bytes, including its head."""

        self.sync_count = 0
        """How many syncs it has asked the disk for since it was opened."""

        self.full: FullError | None = None
        """Why there is no spare segment. Until this is None again, only the reserve is left."""

        self._store = store
        self._folder = folder
        self._manifest = manifest
        self.serial = content.serial
        """The serial of the next batch. It rises with each synced batch, and never falls."""

        self._end = content.end
        self._file: File | None = None
        self._salt = salt_of(manifest.secret, manifest.last)
        self._spare: File | None = None
        self._making: Making | None = None
        self._owed = 0
        """How many bytes of the spare are due. Negative while its creation is ahead."""

        self._readers: dict[int, File] = {}
        self._snapshots = manifest.snapshot.number
        self._has_note = False
        self._guard = Guard("log", folder.path)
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
    def label_capacity(self) -> int:
        """The largest label in bytes."""
        return self._store.capacity - len(replace(self._manifest, label=b"").encode())

    @property
    def is_usable(self) -> bool:
        """Whether it accepts batches: it is open, and nothing has failed."""
        return self._guard.is_usable

    def fits(self, payload: bytes) -> bool:
        """Whether the newest segment has room for this batch. Otherwise a new one begins."""
        room = self._manifest.segment_bytes - self._end if self._file is not None else 0
        return sectors_for(len(payload)) * SECTOR_BYTES <= room

    def append(self, payload: bytes, head: bytes = b"", *, from_reserve: bool = False) -> int:
        """Return when this batch is on stable storage.

        The result is the position of its first byte.

        If the batch begins a new segment, `head` is written before it; the position is still that
        of the payload.

        Raises `FullError` if there is no room for a spare segment, unless the batch may be taken
        `from_reserve` and fits there; raises `MisuseError` if the batch is larger than `capacity`.
        In both cases nothing has happened, and the log can still be used. Raises another
        `StorageError` if the disk fails: nobody knows whether the batch is there, and all further
        calls raise `BrokenError`.
        """
        if len(payload) + len(head) > self.capacity:
            raise MisuseError(
                f"a batch of {len(payload)} bytes and a head of {len(head)}: this log takes"
                f" {self.capacity} together. Append less at a time"
            )
        with self._guard.turn():
            fits = self.fits(payload)
            if not (fits and (from_reserve or self._making)):
                self._require_spare()
            with self._guard.final:
                return self._append(payload) if fits else self._begin_segment(payload, head)

    def read(self, position: int, length: int) -> bytes:
        """Return `length` bytes of a batch, from this position on.

        Raises `CorruptError` if they are damaged.
        """
        number, offset = position >> 32, position & 0xFFFF_FFFF
        with self._guard.turn():
            file = self._reader(number)
            sector, within = divmod(offset, PAYLOAD_BYTES)
            count = sectors_for(within + length)
            sectors = file.read_at(sector * SECTOR_BYTES, count * SECTOR_BYTES)
            piece, bad = piece_of(sectors, salt_of(self._manifest.secret, number), within, length)
        if bad is not None:
            raise CorruptError(file.path, sector * SECTOR_BYTES + bad, "a sector is damaged")
        return piece

    def write_snapshot(self) -> SnapshotWriter:
        """Begin to write a snapshot beside the present one. `commit` installs it.

        A failure here, or of the returned writer, does not affect the log.
        """
        with self._guard.turn():
            self._snapshots += 1
            return SnapshotWriter(self._folder, self.owner, self._snapshots)

    def snapshot(self) -> SnapshotReader | None:
        """Open the log's snapshot, if there is one. The caller closes it."""
        with self._guard.turn():
            if not self._manifest.snapshot.number:
                return None
            return SnapshotReader(self._folder, self.owner, self._manifest.snapshot)

    def commit(
        self, label: bytes, *, first: int | None = None, snapshot: SnapshotWriter | None = None
    ) -> None:
        """Change the label, drop segments before `first`, and install a snapshot: all or nothing.

        Returns when that is on stable storage. The newest segment cannot be dropped.

        Raises `MisuseError` if the label is too long or `first` impossible, and `FullError` if
        there is no room to finish the snapshot; then nothing has happened. Raises another
        `StorageError` if the disk fails, like `append`.
        """
        first = self._manifest.first if first is None else first
        with self._guard.turn():
            if not self._manifest.first <= first <= max(self._manifest.last, 1):
                raise MisuseError(f"the log cannot begin with segment {first}")
            if len(label) > self.label_capacity:
                raise MisuseError(f"a label of {len(label)} bytes: init the log with more room")
            manifest = replace(self._manifest, first=first, label=label)
            if snapshot is not None:
                manifest = replace(manifest, snapshot=self._finished(snapshot))
            old = self._manifest
            with self._guard.final:
                self._save(manifest)
                if 0 < old.snapshot.number < manifest.snapshot.number:
                    self._folder.discard(snapshot_name(old.snapshot.number))
                for number in range(old.first, first):
                    self._drop(number)

    def _finished(self, snapshot: SnapshotWriter) -> SnapshotID:
        """Finish a snapshot. A full disk does not affect the log; any other failure is final."""
        try:
            finished = snapshot.finish()
        except FullError:
            raise
        except BaseException as failure:
            self._guard.failure = failure
            raise
        self.sync_count += snapshot.sync_count
        return finished

    def keep_note(self, note: bytes) -> None:
        """Replace the note that is stored beside the log. The log does not depend on it.

        It takes one sync, because a save may have to wait for it. The first note since opening
        takes two, because it goes to a new file: after a failed sync, the old one may not last.
        """
        if len(note) > NOTE_BYTES - _NOTE.size:
            raise MisuseError(f"a note of {len(note)} bytes: there is room for {NOTE_BYTES}")
        with self._guard.turn():
            is_new = not self._has_note or NOTE_FILE not in self._folder.names()
            name = f"{NOTE_FILE}.new" if is_new else NOTE_FILE
            if is_new:
                self._folder.create(name).close()
            with closing(self._folder.open(name, writable=True)) as file:
                number = _newest_note(file)[0] + 1
                image = _NOTE.pack(0, number, len(note))[4:] + note
                image = crc32(image).to_bytes(4, "big") + image
                file.write((number + 1) % 2 * NOTE_BYTES, image.ljust(NOTE_BYTES, b"\0"))
                file.sync()
            if is_new:
                self._folder.rename(name, NOTE_FILE)
                self._folder.sync()
                self._has_note = True

    def note(self) -> bytes:
        """Return the last note, or an empty one if it is missing or damaged."""
        with self._guard.turn():
            return _note_in(self._folder)

    def close(self) -> None:
        """Close the files and release the lock. A second call does nothing."""
        with self._guard.turn(closes=True):
            self._store.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _settle(self, content: Content) -> None:
        """End opening with a write, because the disk may lack the bytes that were read.

        Each batch was synced before the next one began. So it is enough to write the last one
        again, and free sectors wherever an unfinished one may have left something. They are written
        even if they look free now: if the sync of an earlier opening failed, the disk may still
        hold what that opening wiped.
        """
        if self._manifest.last:
            self._file = open_segment(
                self._folder, self._manifest.last, self._manifest.segment_bytes, writable=True
            )
            self._file.write(content.settle_at, content.settle)
            self._sync(self._file)
        self._remove_leftovers()
        self._make_spare(self._next_spare(find_spare))
        self._folder.sync()

    def _remove_leftovers(self) -> None:
        """Remove the leftovers of a crash. Other files in the folder are not touched."""
        first, newest = self._manifest.first, self._manifest.snapshot.number
        for name in self._folder.names():
            digits = name.removesuffix(".new").rpartition("-")[2]
            number = int(digits) if digits.isdecimal() else 0
            if (
                (name == segment_name(number) and number < first)
                or (name == snapshot_name(number) and number <= newest + 1 and number != newest)
                or name == f"{snapshot_name(number)}.new"
            ):
                self._folder.discard(name)

    def _require_spare(self) -> None:
        """Make sure that there is a spare segment.

        Raises `FullError` if there is no room for one.
        """
        if self._spare is None:
            with self._guard.final:
                self._make_spare(self._making or self._next_spare())
            if self.full is not None:
                raise self.full

    def _next_spare(
        self, make: Callable[[Directory, bytes, int, int], Making] = make_spare
    ) -> Making:
        manifest = self._manifest
        return make(self._folder, manifest.secret, manifest.last + 1, manifest.segment_bytes)

    def _make_spare(self, making: Making, taken: int = MAX_SEGMENT_BYTES) -> None:
        """Continue to create the next spare: two bytes for each that the last batch has taken.

        So it is ready before half of the newest segment is used, and most small batches need no
        second sync. By default, create all of it.
        """
        self._making = making
        self._owed += 2 * taken
        try:
            while self._owed > 0:
                next(making)
                self._owed -= PIECE_BYTES
                self.sync_count += 1
        except StopIteration as made:
            self._making, self._spare, self.full, self._owed = None, made.value, None, 0
            self.sync_count += 2
        except FullError as error:
            # A lack of handles passes, so each batch tries again.
            passes = isinstance(error, NoHandleError)
            self._making, self.full = self._next_spare() if passes else None, error

    def _append(self, payload: bytes) -> int:
        """Write a batch behind the last one."""
        file = self._file
        assert file is not None  # noqa: S101 - a batch that fits nowhere begins a segment
        image = encode_batch(payload, self.serial, self._salt)
        file.write(self._end, image)
        self._sync(file)
        position = position_of(self._manifest.last, self._end)
        self._end += len(image)
        self.serial += 1
        if self._making is not None:
            self._make_spare(self._making, len(image))
        return position

    def _begin_segment(self, payload: bytes, head: bytes) -> int:
        """Begin the spare segment with a batch, and create the next spare."""
        file, number = self._spare, self._manifest.last + 1
        assert file is not None  # noqa: S101 - the callers have made sure of it
        salt, size = salt_of(self._manifest.secret, number), self._manifest.segment_bytes
        header = encode_header(self.owner, number, size, self.serial)
        image = header + encode_batch(head + payload, self.serial, salt)
        file.write(0, image)
        self._sync(file)
        self._save(replace(self._manifest, last=number))
        if self._file is not None:
            self._file.close()
        self._file, self._salt, self._end, self._spare = file, salt, len(image), None
        self.serial += 1
        self._make_spare(self._next_spare(), len(image))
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
            raise MisuseError(f"segment {number} does not belong to the log, or no longer does")
        file = self._readers.pop(number, None)
        if file is None:
            if len(self._readers) >= _MAX_OPEN_SEGMENTS:
                self._readers.pop(next(iter(self._readers))).close()
            file = open_segment(self._folder, number, self._manifest.segment_bytes)
        self._readers[number] = file
        return file

    def _drop(self, number: int) -> None:
        if number in self._readers:
            self._readers.pop(number).close()
        self._folder.discard(segment_name(number))


def init(
    folder: str | Path,
    owner: Owner,
    *,
    secret: bytes,
    label: bytes = b"",
    segment_bytes: int = SEGMENT_BYTES,
    manifest_bytes: int = MANIFEST_BYTES,
    disk: Disk | None = None,
) -> None:
    """Create an empty log with this label, and its folder. The folder's parent must exist.

    `secret` is 16 random bytes, drawn for this log alone. It distinguishes written from free
    sectors, so nobody who can choose the contents of batches may know it. It stays in the folder.

    `segment_bytes` is a multiple of 512; `manifest_bytes`, a multiple of 4,096, limits the label.
    `disk` is the real one unless given. Raises the errors of `durable.init`.
    """
    if segment_bytes % SECTOR_BYTES or not BLOCK_BYTES <= segment_bytes <= MAX_SEGMENT_BYTES:
        raise MisuseError(
            f"a segment has a multiple of {SECTOR_BYTES} bytes, {BLOCK_BYTES} to"
            f" {MAX_SEGMENT_BYTES}: not {segment_bytes}"
        )
    if len(secret) != SECRET_BYTES:
        raise MisuseError(f"a secret has {SECRET_BYTES} random bytes: not {len(secret)}")
    initial = Manifest(secret, segment_bytes, label=label).encode()
    durable.init(folder, owner, initial=initial, slot_bytes=manifest_bytes, disk=disk)


def open(  # noqa: A001 - like `durable.open`
    folder: str | Path,
    *,
    cluster: str | None = None,
    node_id: str | None = None,
    replay: Replay = lambda position, payload: None,
    disk: Disk | None = None,
) -> WriteAheadLog:
    """Open the log in this folder, for this process alone, and pass each batch to `replay`.

    Raises the errors of `durable.open`. Then everything that `replay` got is void, and no segment
    was changed. A log can be opened on a full disk: see `WriteAheadLog.full`.
    """
    opened = Directory(real_disk() if disk is None else disk, Path(folder))
    with ExitStack() as on_failure:
        on_failure.callback(opened.close)
        file, found = durable.locked(opened, cluster, node_id)
        manifest = Manifest.decode(opened.path, found.state)
        content = _read(opened, found.owner, manifest, replay)
        store = durable.settled(opened, file, found)
        log = WriteAheadLog(store, opened, manifest, content)
        on_failure.pop_all()
    return log


def _read(folder: Directory, owner: Owner, manifest: Manifest, replay: Replay) -> Content:
    """Read everything that the manifest names. A snapshot is only opened: see its `check`."""
    if manifest.snapshot.number:
        SnapshotReader(folder, owner, manifest.snapshot).close()
    return read_segments(folder, owner, manifest, replay)


def _note_in(folder: Directory) -> bytes:
    with suppress(LostError), closing(folder.open(NOTE_FILE)) as file:
        return _newest_note(file)[1]
    return b""


def _newest_note(file: File) -> tuple[int, bytes]:
    """Return the number and the text of the last whole note, or 0 and nothing."""
    data, found = b"", [(0, b"")]
    with suppress(DiskError):  # the next note repairs a sector that cannot be read
        data = file.read(2 * NOTE_BYTES)
    for start in range(0, len(data) - _NOTE.size, NOTE_BYTES):
        checksum, number, length = _NOTE.unpack_from(data, start)
        end = start + _NOTE.size + length
        if crc32(data[start + 4 : end]) == checksum:
            found.append((number, data[start + _NOTE.size : end]))
    return max(found)


def _report(owner: Owner, manifest: Manifest, content: Content, *, locked: bool) -> LogReport:
    return LogReport(
        Answer.SOUND if manifest.last else Answer.FRESH,
        content.what,
        locked,
        owner,
        manifest.label,
        content.batches,
        manifest.last - manifest.first + 1,
        content.torn,
        content.bad,
    )


def inspect(
    folder: str | Path,
    *,
    replay: Replay = lambda position, payload: None,
    disk: Disk | None = None,
) -> LogReport:
    """Report what the folder holds, and whether it is sound. Changes no byte.

    It reads everything, including a snapshot. `replay` gets each batch before the first damage.

    If another process has the log open, its writes may look like damage. Raises `StorageError` if
    the disk fails. `disk` is the real one unless given.
    """
    disk = real_disk() if disk is None else disk
    found = durable.inspect(folder, disk=disk)
    if found.state is None:
        return LogReport(found.answer, found.what, found.locked, found.owner, bad=found.bad)
    assert found.owner is not None  # noqa: S101 - a state always has an owner
    try:
        manifest = Manifest.decode(Path(folder), found.state)
        with Directory(disk, Path(folder)) as opened:
            content = _read(opened, found.owner, manifest, replay)
            if manifest.snapshot.number:
                SnapshotReader(opened, found.owner, manifest.snapshot).check()
            note = _note_in(opened)
    except (ForeignError, CorruptError) as error:
        answer = Answer.CORRUPT if isinstance(error, CorruptError) else Answer.FOREIGN
        return LogReport(answer, str(error), found.locked, found.owner)
    return replace(_report(found.owner, manifest, content, locked=found.locked), note=note)
