"""Reads and creates the segment files of a write-ahead log.

`paxos.durable.segments` defines their format, and `paxos.durable.write_ahead_log` the order of
writes.
"""

import struct
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self, TypeAlias

from paxos.durable.disk import Directory, File
from paxos.durable.errors import CorruptError, ForeignError, FullError, LostError, StorageError
from paxos.durable.segments import (
    SECRET_BYTES,
    decode_header,
    free_sector,
    judge_tail,
    position_of,
    read_batches,
    salt_of,
    segment_name,
)
from paxos.durable.snapshot_files import NO_SNAPSHOT, SnapshotID
from paxos.durable.state_file import SECTOR_BYTES, Owner

FORMAT_VERSION = 1

MAX_BATCH_BYTES = 8 << 20
"""The maximum size of a batch, in bytes on disk. `open` wipes this many bytes after the last batch,
where a torn one may be.
"""

UNFINISHED = "segment.new"

PIECE_BYTES = 256 << 10
"""How many bytes of a spare segment are written at a time. Writing a whole segment can exceed the
election timeout, and all nodes would do it at the same moment, because they have the same log.
"""

_MAGIC = b"PaxosLog"
_MANIFEST = struct.Struct(f">8sHxx{SECRET_BYTES}sIQQQQ32s")  # magic, version; see `Manifest`

Replay: TypeAlias = Callable[[int, bytes], None]
"""A callback that receives the position and the bytes of each batch, in order."""

SpareSteps: TypeAlias = Generator[None, None, File]
"""A generator that writes one piece of a spare segment per step, and returns the file."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """The files of a log: the segments from `first` to `last`, and an optional snapshot.

    File numbers start at 1; 0 means none.
    """

    secret: bytes = field(repr=False)
    """The seed from which salts and free sectors are derived. It must never leave the store."""

    segment_bytes: int
    first: int = 1
    last: int = 0
    snapshot: SnapshotID = NO_SNAPSHOT
    label: bytes = b""

    def encode(self) -> bytes:
        """Return the manifest as the state of a store."""
        segments = (self.secret, self.segment_bytes, self.first, self.last)
        return _MANIFEST.pack(_MAGIC, FORMAT_VERSION, *segments, *self.snapshot) + self.label

    @classmethod
    def decode(cls, path: Path, data: bytes) -> Self:
        """Decode a manifest. Raises `ForeignError` if these bytes are another kind of state."""
        if len(data) < _MANIFEST.size or not data.startswith(_MAGIC):
            raise ForeignError(path, "this store does not belong to a write-ahead log")
        _, version, secret, segment_bytes, first, last, *snapshot = _MANIFEST.unpack_from(data)
        if version != FORMAT_VERSION:
            raise ForeignError(
                path, f"this log has format {version}, but this release reads {FORMAT_VERSION}"
            )
        label = data[_MANIFEST.size :]
        return cls(secret, segment_bytes, first, last, SnapshotID(*snapshot), label)


@dataclass(frozen=True, slots=True)
class Content:
    """The result of reading the segments of an undamaged log."""

    what: str
    serial: int
    """The serial number of the next batch."""

    batches: int
    torn: bool = False
    bad: tuple[int, ...] = ()

    end: int = 0
    """The end of the last batch in the last segment, in bytes."""

    settle_at: int = 0
    settle: bytes = b""
    """The bytes that `open` rewrites at `settle_at`: the last batch and the free sectors after it.
    """


NOTHING_READ = Content("a log without a batch", 1, 0)


def is_of_a_log(state: bytes) -> bool:
    """Whether a store's state is a log manifest, in any format version."""
    return state.startswith(_MAGIC)


def max_batch_bytes(segment_bytes: int) -> int:
    """Return the maximum size of a batch, in bytes on disk."""
    return min(MAX_BATCH_BYTES, segment_bytes - SECTOR_BYTES)


def open_segment(
    directory: Directory, number: int, segment_bytes: int, *, writable: bool = False
) -> File:
    """Open a segment. Raises `CorruptError` if it is missing."""
    try:
        file = directory.open(segment_name(number), writable=writable)
    except LostError as error:
        what = "this segment of the log is missing"
        raise CorruptError(directory.path / segment_name(number), 0, what) from error
    if file.size != segment_bytes:
        at = min(file.size, segment_bytes)
        raise CorruptError(file.path, at, f"the segment should end at byte {segment_bytes}")
    return file


def read_segments(
    directory: Directory, owner: Owner, manifest: Manifest, replay: Replay
) -> Content:
    """Read all segments. Raises `CorruptError` if acknowledged data may be lost."""
    size, content = manifest.segment_bytes, NOTHING_READ
    first_serials: list[int] = []
    for number in range(manifest.first, manifest.last + 1):
        file = open_segment(directory, number, size)
        header = file.read_at(0, SECTOR_BYTES)
        first_serials.append(decode_header(file.path, header, owner, number, size))
        file.close()
    for index, serial in enumerate(first_serials):
        file = open_segment(directory, manifest.first + index, size)
        until = first_serials[index + 1] if index + 1 < len(first_serials) else None
        number = manifest.first + index
        content = _read_segment(file, manifest.secret, number, serial, until, replay)
        file.close()
    return replace(content, batches=content.serial - first_serials[0]) if first_serials else content


def _read_segment(
    file: File, secret: bytes, number: int, first: int, until: int | None, replay: Replay
) -> Content:
    """Read one segment. `until` is the first serial number of the next segment, if there is one."""
    image = file.read_at(0, file.size)
    salt, free = salt_of(secret, number), free_sector(secret, number)
    newest = [SECTOR_BYTES]

    def on_batch(at: int, payload: bytes) -> None:
        newest[0] = at
        replay(position_of(number, at), payload)

    at, serial = read_batches(image, SECTOR_BYTES, first, salt, on_batch, until=until)
    if until is not None or serial == first:
        if serial != until:
            raise CorruptError(file.path, at, "an acknowledged batch is damaged")
        return Content("more segments follow", serial, 0)
    tail = judge_tail(image, at, serial, salt, free)
    if not tail.row.sound:
        raise CorruptError(file.path, min(tail.bad, default=at), tail.row.what)
    wiped = min(max(tail.used, at + max_batch_bytes(len(image))), len(image))
    settle = image[newest[0] : at] + free * ((wiped - at) // SECTOR_BYTES)
    return Content(tail.row.what, serial, 0, tail.torn, tail.bad, at, newest[0], settle)


def make_spare(
    directory: Directory, secret: bytes, number: int, segment_bytes: int, *, at_once: bool = False
) -> SpareSteps:
    """Create a segment of free sectors. It gets its final name once it is synced.

    With `at_once`, it takes a single sync, which is faster on a slow disk.
    """
    if UNFINISHED in directory.names():
        directory.remove(UNFINISHED)  # never overwrite it: it may be a link to a segment
    file, free = directory.create(UNFINISHED), free_sector(secret, number)
    try:
        piece_bytes = segment_bytes if at_once else PIECE_BYTES
        for at in range(0, segment_bytes, piece_bytes):
            if at:
                yield
            piece = min(piece_bytes, segment_bytes - at)
            file.write(at, free * (piece // SECTOR_BYTES))
            file.sync()  # a file system with delayed allocation reports a full disk only here
    except FullError:
        with suppress(StorageError):
            file.close()
        directory.discard(UNFINISHED)  # frees its space
        raise
    file.close()
    directory.rename(UNFINISHED, segment_name(number))
    directory.sync()
    return directory.open(segment_name(number), writable=True)


def find_spare(directory: Directory, secret: bytes, number: int, segment_bytes: int) -> SpareSteps:
    """Return the existing spare segment if it is complete and unused, or else create one."""
    if segment_name(number) in directory.names():
        file = directory.open(segment_name(number), writable=True)
        whole = free_sector(secret, number) * (segment_bytes // SECTOR_BYTES)
        if file.size == segment_bytes and file.read_at(0, segment_bytes) == whole:
            # Rename it again, because the earlier sync of the directory may have failed.
            directory.rename(segment_name(number), UNFINISHED)
            directory.rename(UNFINISHED, segment_name(number))
            directory.sync()
            return file
        file.close()
        directory.remove(segment_name(number))
    return (yield from make_spare(directory, secret, number, segment_bytes, at_once=True))
