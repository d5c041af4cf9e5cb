"""Snapshot files: a checksummed byte stream that is readable at any offset.

A file has a one-sector header, followed by the stream in checksummed blocks of 64 KiB. It is
written under a temporary name, and renamed once it is synced. It takes effect only when the
manifest records its number, size and digest (see `paxos.durable.write_ahead_log`). So installing a
snapshot is atomic.
"""

import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

from paxos.durable.disk import Directory, File
from paxos.durable.errors import CorruptError, ForeignError, LostError, StorageError
from paxos.durable.state_file import SECTOR_BYTES, Owner, is_good, with_checksum
from paxos.errors import MisuseError

FORMAT_VERSION = 1
BLOCK_BYTES = 64 << 10
DIGEST_BYTES = 32
SYNC_BYTES = 256 << 10
"""How many bytes of a snapshot are synced at a time. A save waits for at most one such sync, which
takes 44 ms even at 6 MB/s. Syncing a whole large snapshot can take a second.
"""

_MAGIC = b"PaxosSnp"
_CHECKSUM = struct.Struct(">I")
_HEADER = struct.Struct(">8sHxxIQ65p65p65p")  # magic, version, block size, number; the owner
_STRIDE = BLOCK_BYTES + _CHECKSUM.size


class SnapshotID(NamedTuple):
    """A snapshot's number, and the size in bytes and BLAKE2b digest of its stream."""

    number: int = 0
    """The snapshot's number, or 0 if there is no snapshot."""

    size: int = 0
    digest: bytes = bytes(DIGEST_BYTES)


NO_SNAPSHOT = SnapshotID()


def snapshot_name(number: int) -> str:
    """Return the name of a snapshot's file."""
    return f"snapshot-{number:08d}"


def digest_of_stream() -> blake2b:
    """Return a new hash object for a snapshot's stream."""
    return blake2b(digest_size=DIGEST_BYTES)


def _header(owner: Owner, number: int) -> bytes:
    fields = _HEADER.pack(_MAGIC, FORMAT_VERSION, BLOCK_BYTES, number, *owner.encoded)
    return with_checksum(fields, SECTOR_BYTES)


def _offset_of(block: int) -> int:
    return SECTOR_BYTES + block * _STRIDE


def _salt(header: bytes, block: int) -> int:
    return crc32(block.to_bytes(8, "big"), crc32(header))


def unchecked_blocks(read_at: Callable[[int, int], bytes], size: int) -> Iterator[bytes]:
    """Yield the stream of a file, ignoring its header and checksums. Verify its digest instead."""
    for block, start in enumerate(range(0, size, BLOCK_BYTES)):
        yield read_at(_offset_of(block) + _CHECKSUM.size, min(BLOCK_BYTES, size - start))


class SnapshotWriter:
    """A snapshot that is being written. It has no effect yet, and can be abandoned at any time."""

    def __init__(self, directory: Directory, owner: Owner, number: int) -> None:
        self.number = number
        self.size = 0
        """The number of bytes added so far."""

        self.sync_count = 0
        """The number of syncs so far."""

        self._directory = directory
        self._owner = owner
        self._name = f"{snapshot_name(number)}.new"
        self._file: File | None = directory.create(self._name)
        self._header = _header(owner, number)
        self._digest = digest_of_stream()
        self._buffer = bytearray()
        self._unsynced = 0

    def add(self, data: bytes) -> None:
        """Append to the stream. Raises `FullError` if the disk is full.

        After any `StorageError`, only `abandon` may be called.
        """
        file = self._require_open()
        self._digest.update(data)
        self.size += len(data)
        self._buffer += data
        while len(self._buffer) >= BLOCK_BYTES:
            block = (self.size - len(self._buffer)) // BLOCK_BYTES
            self._write(file, block, bytes(self._buffer[:BLOCK_BYTES]))
            del self._buffer[:BLOCK_BYTES]
            self._unsynced += BLOCK_BYTES
            if self._unsynced >= SYNC_BYTES:
                self._sync(file)

    def reader(self) -> SnapshotReader:
        """Open the stream for reading before it is installed. Do not call `add` afterward."""
        self._write_ends(self._require_open())
        written = SnapshotID(self.number, self.size, self.digest())
        return SnapshotReader(self._directory, self._owner, written, self._name)

    def finish(self) -> SnapshotID:
        """Block until the whole file is on stable storage under its final name."""
        file = self._require_open()
        self._write_ends(file)
        self._sync(file)
        file.close()
        self._directory.rename(self._name, snapshot_name(self.number))
        self._file = None
        self._directory.sync()
        self.sync_count += 1
        return SnapshotID(self.number, self.size, self._digest.digest())

    def digest(self) -> bytes:
        """Return the digest of the stream so far."""
        return self._digest.digest()

    def abandon(self) -> None:
        """Remove the file, ignoring errors. Idempotent."""
        if self._file is not None:
            with suppress(StorageError):
                self._file.close()
            self._directory.discard(self._name)
            self._file = None

    def _write_ends(self, file: File) -> None:
        """Write the missing parts: the last block and the header."""
        if self._buffer:
            self._write(file, self.size // BLOCK_BYTES, bytes(self._buffer))
        file.write(0, self._header)

    def _write(self, file: File, block: int, data: bytes) -> None:
        checksum = _CHECKSUM.pack(crc32(data, _salt(self._header, block)))
        file.write(_offset_of(block), checksum + data)

    def _sync(self, file: File) -> None:
        file.sync()
        self.sync_count += 1
        self._unsynced = 0

    def _require_open(self) -> File:
        if self._file is None:
            raise MisuseError("this snapshot is finished or abandoned: start a new one")
        return self._file


class SnapshotReader:
    """A snapshot on disk. Until closed, it stays readable even if a newer one replaces it."""

    def __init__(
        self, directory: Directory, owner: Owner, snapshot: SnapshotID, name: str | None = None
    ) -> None:
        """Open the snapshot. Raises `CorruptError` if it is missing or differs from the manifest.

        `name` is its temporary name, while it has one.
        """
        self.size = snapshot.size
        self.digest = snapshot.digest
        name = name or snapshot_name(snapshot.number)
        try:
            self._file = directory.open(name)
        except LostError as error:
            raise CorruptError(directory.path / name, 0, "this snapshot is missing") from error
        self._header = _header(owner, snapshot.number)
        blocks = (self.size + BLOCK_BYTES - 1) // BLOCK_BYTES
        end = SECTOR_BYTES + self.size + blocks * _CHECKSUM.size
        try:
            self._check_file(end)
        except StorageError:
            self._file.close()
            raise

    def read(self, offset: int, length: int) -> bytes:
        """Read a part of the stream. The result is shorter only at the end of the stream.

        Raises `CorruptError` for a damaged block.
        """
        end = min(offset + length, self.size)
        if offset < 0 or offset >= end:
            return b""
        first_block = offset // BLOCK_BYTES
        last_block = (end - 1) // BLOCK_BYTES
        blocks = [self._read_block(block) for block in range(first_block, last_block + 1)]
        data = b"".join(blocks)
        data_offset = first_block * BLOCK_BYTES
        return data[offset - data_offset : end - data_offset]

    def chunks(self, length: int = BLOCK_BYTES) -> Iterator[bytes]:
        """Yield the stream in pieces of `length` bytes. Raises `CorruptError` at a damaged block.

        If you cannot use a part of a damaged snapshot, call `check` first.
        """
        for offset in range(0, self.size, length):
            yield self.read(offset, length)

    def check(self) -> None:
        """Read the whole stream. Raises `CorruptError` if it is damaged."""
        digest = digest_of_stream()
        for chunk in self.chunks():
            digest.update(chunk)
        if digest.digest() != self.digest:
            raise CorruptError(self._file.path, 0, "the snapshot does not match its digest")

    def close(self) -> None:
        """Close the file. Idempotent."""
        self._file.close()

    def _check_file(self, end: int) -> None:
        size = self._file.size
        if size != end:
            what = f"the snapshot should end at byte {end}"
            raise CorruptError(self._file.path, min(size, end), what)
        header = self._file.read_at(0, SECTOR_BYTES)
        if header != self._header:
            if is_good(header):
                raise ForeignError(self._file.path, "this file holds another snapshot")
            raise CorruptError(self._file.path, 0, "the header is corrupt")

    def _read_block(self, block: int) -> bytes:
        offset = _offset_of(block)
        length = min(BLOCK_BYTES, self.size - block * BLOCK_BYTES)
        data = self._file.read_at(offset, _CHECKSUM.size + length)
        (checksum,) = _CHECKSUM.unpack_from(data)
        body = data[_CHECKSUM.size :]
        if checksum != crc32(body, _salt(self._header, block)):
            raise CorruptError(self._file.path, offset, "a block of the snapshot is damaged")
        return body
