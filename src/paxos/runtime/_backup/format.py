"""The backup file format: the replicated state without client sessions.

| part | bytes |
|---|---|
| the name of the format, and the log's format level | 16 |
| the state: an ordinary snapshot stream that contains only the state machine | `LogBackup.size` |
| a `LogBackup` in msgpack | n |
| n, as a big-endian number | 4 |
| the BLAKE2b digest of the first part and the last two | 32 |

A backup is written under a temporary name, verified, and then renamed, so a file with the final
name is always complete. Writing and reading each take one pass, so a backup can be piped.
"""

import errno
import os
import struct
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import IO, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError, MisuseError
from paxos.runtime._backup.keep import keep_earlier
from paxos.runtime._backup.metadata import LogBackup
from paxos.runtime._backup.padding import Padding
from paxos.runtime._backup.scratch import exclusive, scratch_dir
from paxos.runtime._process.large_files import sync_periodically
from paxos.runtime._process.private_files import for_owner_only
from paxos.state_machine._levels import LEVEL_1, NEWEST_LEVEL, split_level
from paxos.state_machine._replica.snapshots import (
    CHUNK_BYTES,
    DIGEST_BYTES,
    Digest,
    PartKind,
    chunks_of,
)

_MAGIC: Final = b"Paxos backup\0\0"
_HEAD: Final = struct.Struct(f">{len(_MAGIC)}sH")
_LENGTH: Final = struct.Struct(">I")
_PART: Final = struct.Struct(">BI")
"""The kind and the length of a part, before its bytes: see `chunks_of`."""

_MAX_END_BYTES: Final = 1 << 16
"""The maximum size of the trailer that follows the state."""

_CANNOT_OPEN_DIRECTORY: Final = {errno.EACCES, errno.EPERM, errno.EISDIR}
"""Windows opens no directory, and elsewhere a user may be allowed to write one but not list it."""

_CANNOT_SYNC_DIRECTORY: Final = {
    errno.EBADF,
    errno.EINVAL,
    errno.ENOSYS,
    errno.ENOTSUP,
    errno.EOPNOTSUPP,
}
"""How platforms and file systems report that they never sync directories."""

File: TypeAlias = Path | str | IO[bytes]
"""The path of a backup, or an open binary stream."""

IMPORTED_CLUSTER = "sqlite-file"
"""The cluster in a backup that was made from an SQLite file."""


class BackupError(FaultError):
    """A backup cannot be written or read, or is damaged or incomplete."""


class BackupChunks:
    """The state in a backup, in chunks. They can be read more than once."""

    def __init__(self, path: Path, size: int) -> None:
        self._path = path
        self._size = size

    def __iter__(self) -> Iterator[bytes]:
        with self._path.open("rb") as file:
            file.seek(_HEAD.size)
            for start in range(0, self._size, CHUNK_BYTES):
                yield file.read(min(CHUNK_BYTES, self._size - start))


def without_sessions(snapshot: Iterable[bytes]) -> Iterator[bytes]:
    """Strip the leading session parts from a snapshot stream.

    The rest is passed through unbuffered, because a single part may hold the entire state.
    """
    chunks = iter(snapshot)
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        while len(buffer) >= _PART.size:
            kind, length = _PART.unpack_from(buffer)
            if kind != PartKind.SESSIONS.value:
                yield bytes(buffer)
                yield from chunks
                return
            if len(buffer) < _PART.size + length:
                break  # wait for the rest of this session part
            del buffer[: _PART.size + length]


def regular_path(file: File) -> Path | None:
    """Return the path of a file, or None for a stream, a pipe or a device."""
    if not isinstance(file, str | os.PathLike):
        return None
    path = Path(file)
    with suppress(OSError):  # opening it reports the error
        if path.is_fifo() or path.is_char_device():
            return None
    return path


def write_backup(target: File, about: LogBackup, state: Iterable[bytes]) -> LogBackup:
    """Write a backup with the chunks that a machine's `snapshot` yields: see `write_stream`."""
    parts = ((PartKind.MACHINE, part) for part in state)
    return write_stream(target, about, chunks_of(parts))


def write_stream(target: File, about: LogBackup, stream: Iterable[bytes]) -> LogBackup:
    """Write a backup, and return its metadata with the size and digest filled in.

    `stream` is a snapshot without sessions. A regular file is verified before it is renamed into
    place, and an earlier backup that it does not supersede is kept. Raises `MisuseError` if the
    target is a terminal or an existing file that is not a backup, and `BackupError` if the disk
    fails. Errors from a stream propagate.
    """
    if not isinstance(target, str | os.PathLike):
        return _write(target, about, stream)
    try:
        path = regular_path(target)
        if path is not None:
            return _replace(path, about, stream)
        with Path(target).open("wb") as pipe:
            return _write(pipe, about, stream)
    except OSError as error:
        raise BackupError(f"cannot write {target}: {error.strerror}") from error


def _replace(path: Path, metadata: LogBackup, stream: Iterable[bytes]) -> LogBackup:
    _check_replaceable(path)
    real = Path(os.path.realpath(path))  # keep a symlink, and replace the file behind it
    with scratch_dir(real.parent) as scratch:
        unfinished = scratch / real.name
        with open(unfinished, "xb", opener=for_owner_only) as file:
            sync = partial(os.fsync, file.fileno())
            written = _write(file, metadata, sync_periodically(stream, sync))
            sync()
        if read_backup(unfinished) != written:
            raise BackupError(f"{path} failed verification after writing: check the disk")
        with exclusive(real):  # a scheduled backup may finish at the same time
            kept = keep_earlier(real, written, read_if_sound, scratch)
            if kept is not None:
                sync_directory(real.parent)
            unfinished.replace(real)
    sync_directory(real.parent)
    if kept is not None:
        kept.warn(real, written)
    return written


def read_if_sound(path: Path) -> LogBackup | None:
    """Verify a backup. Return None if it is damaged, unreadable or not a regular file."""
    with suppress(BackupError):
        if path.is_file():
            return read_backup(path)
    return None


def read_backup(path: File, *, copy_to: IO[bytes] | None = None) -> LogBackup:
    """Read and verify a backup.

    Args:
        path: A file, a pipe, or an open binary stream.
        copy_to: A stream that receives all bytes that are read.

    Returns:
        The backup's metadata.

    Raises:
        BackupError: The file is damaged, unreadable, or not a backup.
    """
    if not isinstance(path, str | os.PathLike):
        return _read(getattr(path, "name", "the stream"), path, copy_to)
    try:
        with Path(path).open("rb") as file:
            return _read(path, file, copy_to)
    except OSError as error:
        verb = "read" if copy_to is None else "copy"
        raise BackupError(f"cannot {verb} {path}: {error.strerror}") from error


@contextmanager
def on_disk(file: File, near: Path) -> Generator[Path]:
    """Yield the path of a backup. A stream is first saved on the disk that holds `near`."""
    path = regular_path(file)
    if path is not None:
        yield path
        return
    try:
        # `near` may not exist yet, so use its closest ancestor that does.
        candidates = [near, *near.absolute().parents]
        existing_dir = next(directory for directory in candidates if directory.is_dir())
        with scratch_dir(existing_dir) as scratch:
            saved = scratch / "backup"
            with open(saved, "xb", opener=for_owner_only) as copy:
                read_backup(file, copy_to=copy)
            yield saved
    except OSError as error:
        raise BackupError(f"cannot copy the backup to {near}: {error.strerror}") from error


def is_backup(path: Path) -> bool:
    """Return whether the file starts with the backup signature, in any format version."""
    with suppress(OSError), path.open("rb") as file:
        return file.read(len(_MAGIC)) == _MAGIC
    return False


def _write(file: IO[bytes], metadata: LogBackup, stream: Iterable[bytes]) -> LogBackup:
    if file.isatty():
        raise MisuseError("cannot write a backup to a terminal: name a file, or use a pipe")
    digest = Digest()
    head = _HEAD.pack(_MAGIC, metadata.format_level)
    _write_all(file, head)
    for chunk in stream:
        digest.add(chunk)
        _write_all(file, chunk)
    written = replace(metadata, size=digest.size, digest=digest.value())
    encoded = msgspec.msgpack.encode(written)
    trailer = encoded + _LENGTH.pack(len(encoded))
    _write_all(file, trailer + _checksum(head, trailer))
    file.flush()
    return written


def _write_all(file: IO[bytes], data: bytes) -> None:
    """Write all data. An unbuffered stream (stdout under `python -u`) may write only a part."""
    while data:
        written = file.write(data)
        data = data[written:]


def _checksum(head: bytes, trailer: bytes) -> bytes:
    return blake2b(head + trailer, digest_size=DIGEST_BYTES).digest()


def _check_head(path: object, head: bytes) -> None:
    if not head.startswith(_MAGIC):
        raise BackupError(f"{path} is not a backup: pass a file created by `paxos backup`")
    level = int.from_bytes(head[len(_MAGIC) :], "big")
    if not LEVEL_1 <= level <= NEWEST_LEVEL:
        raise BackupError(
            f"{path} is a backup of format {level}, but this library reads formats 1 to "
            f"{NEWEST_LEVEL}: install the version of the library that wrote it, or a newer one"
        )


def _read(path: object, file: IO[bytes], copy: IO[bytes] | None) -> LogBackup:
    """Verify a backup in one pass. `path` is only for messages."""
    head = file.read(_HEAD.size)
    _check_head(path, head)
    if copy is not None:
        copy.write(head)

    # Only the trailer says where the state ends, so the last bytes are kept out of the digest.
    digest = Digest()
    padding = Padding(head)  # `etcdctl snapshot save` needs padding after the trailer
    tail = b""
    while piece := file.read(_MAX_END_BYTES):
        if copy is not None:
            copy.write(piece)
        padding.add(piece)
        tail += piece
        digest.add(tail[:-_MAX_END_BYTES])
        tail = tail[-_MAX_END_BYTES:]
    rest_of_state, metadata = _split_tail(path, head, padding.strip(tail))
    digest.add(rest_of_state)

    if digest.size != metadata.size or digest.value() != metadata.digest:
        raise BackupError(
            f"{path} is damaged: its state does not match its digest. Use another backup"
        )
    return metadata


def _split_tail(path: object, head: bytes, tail: bytes) -> tuple[bytes, LogBackup]:
    """Split the last bytes of a backup into the rest of its state, and its verified metadata."""
    checksum = tail[-DIGEST_BYTES:]
    tail = tail[:-DIGEST_BYTES]
    metadata_bytes = int.from_bytes(tail[-_LENGTH.size :], "big")
    trailer_bytes = metadata_bytes + _LENGTH.size
    trailer = tail[-trailer_bytes:]
    if _checksum(head, trailer) != checksum:
        raise BackupError(f"{path} is damaged or incomplete: use another backup")
    try:
        metadata = msgpack_decoder(LogBackup).decode(trailer[: -_LENGTH.size])
    except UNREADABLE as error:
        raise BackupError(f"{path} has invalid metadata: {error}") from error
    version, level = split_level(metadata.active_version)
    if level > LEVEL_1:  # a client of 0.12.0 has copied this number from a later snapshot
        metadata = replace(metadata, active_version=version, format_level=level)
    return tail[:-trailer_bytes], metadata


def _check_replaceable(path: Path) -> None:
    """Refuse to overwrite anything but a backup, in case the path is a mistake."""
    if path.is_dir():
        raise MisuseError(f"{path} is a directory: name a file in it")
    is_empty = path.is_file() and not path.stat().st_size
    if path.exists() and not is_empty and not is_backup(path):
        raise MisuseError(f"{path} exists and is not a backup: name another file")


def sync_directory(directory: Path) -> None:
    """Make the entries of this directory durable, if the platform can. Raises `OSError`."""
    try:
        handle = os.open(directory, os.O_RDONLY)
    except OSError as error:
        if error.errno in _CANNOT_OPEN_DIRECTORY:
            return
        raise
    try:
        os.fsync(handle)
    except OSError as error:
        if error.errno not in _CANNOT_SYNC_DIRECTORY:
            raise
    finally:
        os.close(handle)
