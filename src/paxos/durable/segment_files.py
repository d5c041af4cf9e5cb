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
        fields = _MANIFEST.pack(
            _MAGIC,
            FORMAT_VERSION,
            self.secret,
            self.segment_bytes,
            self.first,
            self.last,
            *self.snapshot,
        )
        return fields + self.label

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


NOTHING_READ = Content("a log without a batch", serial=1, batches=0)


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
        offset = min(file.size, segment_bytes)
        raise CorruptError(file.path, offset, f"the segment should end at byte {segment_bytes}")
    return file


def read_segments(
    directory: Directory, owner: Owner, manifest: Manifest, replay: Replay
) -> Content:
    """Read all segments. Raises `CorruptError` if acknowledged data may be lost."""
    segment_bytes = manifest.segment_bytes
    numbers = range(manifest.first, manifest.last + 1)
    if not numbers:
        return NOTHING_READ

    # Read all headers first: each one says where the segment before it must end.
    first_serials: dict[int, int] = {}
    for number in numbers:
        file = open_segment(directory, number, segment_bytes)
        header = file.read_at(0, SECTOR_BYTES)
        first_serials[number] = decode_header(file.path, header, owner, number, segment_bytes)
        file.close()

    content = NOTHING_READ
    for number in numbers:
        file = open_segment(directory, number, segment_bytes)
        next_first_serial = first_serials.get(number + 1)
        content = _read_segment(
            file, manifest.secret, number, first_serials[number], next_first_serial, replay
        )
        file.close()
    return replace(content, batches=content.serial - first_serials[manifest.first])


def _read_segment(
    file: File,
    secret: bytes,
    number: int,
    first_serial: int,
    next_first_serial: int | None,
    replay: Replay,
) -> Content:
    """Read one segment. `next_first_serial` is that of the next segment, or None for the last."""
    image = file.read_at(0, file.size)
    salt = salt_of(secret, number)
    free = free_sector(secret, number)
    last_batch_offset = SECTOR_BYTES

    def on_batch(offset: int, payload: bytes) -> None:
        nonlocal last_batch_offset
        last_batch_offset = offset
        replay(position_of(number, offset), payload)

    end, serial = read_batches(
        image, SECTOR_BYTES, first_serial, salt, on_batch, until=next_first_serial
    )
    if serial == next_first_serial:
        # `read_segments` fills in `batches`, here and below.
        return Content("more segments follow", serial, batches=0)
    # The manifest lists a segment only once its first batch and all earlier segments are synced.
    # So an earlier segment cannot end early, and the last one cannot be empty.
    if next_first_serial is not None or serial == first_serial:
        raise CorruptError(file.path, end, "an acknowledged batch is damaged")

    # `tail.row` is the recovery rule that matches the sectors after the last complete batch.
    tail = judge_tail(image, end, serial, salt, free)
    if not tail.row.sound:
        raise CorruptError(file.path, min(tail.bad, default=end), tail.row.what)

    # `open` rewrites the last batch, and frees all sectors that a torn batch may have reached.
    torn_batch_end = end + max_batch_bytes(len(image))
    wipe_end = min(max(tail.used, torn_batch_end), len(image))
    free_sectors = free * ((wipe_end - end) // SECTOR_BYTES)
    return Content(
        tail.row.what,
        serial,
        batches=0,
        torn=tail.torn,
        bad=tail.bad,
        end=end,
        settle_at=last_batch_offset,
        settle=image[last_batch_offset:end] + free_sectors,
    )


def make_spare(
    directory: Directory, secret: bytes, number: int, segment_bytes: int, *, at_once: bool = False
) -> SpareSteps:
    """Create a segment of free sectors. It gets its final name once it is synced.

    With `at_once`, it takes a single sync, which is faster on a slow disk.
    """
    directory.refuse_substitute()
    if UNFINISHED in directory.names():
        directory.remove(UNFINISHED)  # never overwrite it: it may be a link to a segment
    file = directory.create(UNFINISHED)
    free = free_sector(secret, number)
    try:
        piece_bytes = segment_bytes if at_once else PIECE_BYTES
        for offset in range(0, segment_bytes, piece_bytes):
            if offset > 0:
                yield  # the caller decides when to write the next piece
            length = min(piece_bytes, segment_bytes - offset)
            file.write(offset, free * (length // SECTOR_BYTES))
            file.sync()  # a file system with delayed allocation reports a full disk only here
    except FullError:
        with suppress(StorageError):
            file.close()
        directory.discard(UNFINISHED)  # frees its space
        raise
    file.close()
    directory.refuse_substitute()  # the pieces may have taken long
    try:
        directory.rename(UNFINISHED, segment_name(number))
    except LostError:  # on a quiet node, the file lasts long enough for a cleanup job to delete it
        return (yield from make_spare(directory, secret, number, segment_bytes, at_once=True))
    directory.sync()
    return directory.open(segment_name(number), writable=True)


def find_spare(directory: Directory, secret: bytes, number: int, segment_bytes: int) -> SpareSteps:
    """Return the existing spare segment if it is complete and unused, or else create one."""
    name = segment_name(number)
    if name in directory.names():
        file = directory.open(name, writable=True)
        unused = free_sector(secret, number) * (segment_bytes // SECTOR_BYTES)
        if file.size == segment_bytes and file.read_at(0, segment_bytes) == unused:
            # Rename it again, because the earlier sync of the directory may have failed.
            directory.rename(name, UNFINISHED)
            directory.rename(UNFINISHED, name)
            directory.sync()
            return file
        file.close()
        directory.remove(name)
    return (yield from make_spare(directory, secret, number, segment_bytes, at_once=True))
