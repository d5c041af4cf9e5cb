"""The interface between durable storage and the operating system.

`Disk` is injected: `PosixDisk` is the real disk, and tests and simulators provide their own. Its
methods raise `OSError` and never retry. `Directory` and `File` wrap a disk, and convert every
failure into a `StorageError` that names the operation, the path and the remedy. `Guard` rejects all
calls after a failure.
"""

import errno
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from threading import Lock, Thread
from typing import Protocol, Self

from paxos._forks import close_descriptor, delaying_forks, open_descriptor
from paxos._removed_names import refuse_removed_names
from paxos.durable._freeing import free_in_steps, has_other_users, reopened
from paxos.durable.errors import (
    BrokenError,
    DeniedError,
    DiskError,
    ForeignError,
    FullError,
    LostError,
    NoHandleError,
    ReadOnlyError,
    StorageError,
    UnsupportedError,
)
from paxos.errors import MisuseError

_REMOVED_NAMES = {"make_folder": "make_dir", "open_folder": "open_dir", "sync_folder": "sync_dir"}


class Disk(Protocol):
    """A minimal file system: directories, files, positional reads and writes, and syncs.

    A handle is an integer that identifies an open file or directory until it is closed. Methods
    raise `OSError` on failure, and never retry.
    """

    def __init_subclass__(cls) -> None:
        """Refuse an override that the library would ignore."""
        super().__init_subclass__()
        refuse_removed_names(cls, _REMOVED_NAMES)

    def make_dir(self, path: Path) -> None:
        """Create a directory, unless it already exists. Its parent must exist."""
        ...

    def open_dir(self, path: Path) -> int:
        """Return a handle for `lock` and `sync_dir`. Raises `NotADirectoryError` for a file."""
        ...

    def lock(self, directory: int, *, shared: bool) -> bool:
        """Try to lock a directory until its handle is closed, without blocking.

        Returns:
            Whether the lock was acquired.
        """
        ...

    def sync_dir(self, directory: int) -> None:
        """Block until the directory's entries are on stable storage."""
        ...

    def create_file(self, path: Path) -> int:
        """Create or truncate a file, and open it for writing."""
        ...

    def open_file(self, path: Path, *, writable: bool) -> int:
        """Open an existing file."""
        ...

    def size(self, file: int) -> int:
        """Return the size in bytes."""
        ...

    def read_at(self, file: int, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`. Return fewer only at the end of the file."""
        ...

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        """Make one write call, and return the number of bytes written.

        After a short write, the store makes one more call for the rest. If that is short too, the
        store fails permanently.
        """
        ...

    def sync(self, file: int) -> None:
        """Block until everything written to the file is on stable storage."""
        ...

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file within its directory."""
        ...

    def remove_file(self, path: Path) -> None:
        """Unlink a file. Open handles remain readable."""
        ...

    def names(self, path: Path) -> tuple[str, ...]:
        """Return the sorted names in a directory."""
        ...

    def close(self, handle: int) -> None:
        """Close a handle, and release its lock."""
        ...


LARGE_FILE_BYTES = 64 << 20
"""Files of this size are freed on another thread. A gigabyte can take most of a second."""

LOCK_FILE = "lock"
_LOCKED_BY: dict[int, int] = {}
"""For each locked handle, the ID of the process that has locked it."""

_RESERVED: set[tuple[int, int, int]] = set()
"""The directories with a `Reservation`, as `_reservation_key` identifies them."""


def _reservation_key(directory: os.stat_result) -> tuple[int, int, int]:
    return os.getpid(), directory.st_dev, directory.st_ino


def _lock(handle: int, operation: int) -> None:
    import fcntl  # noqa: PLC0415 - Windows has none, and must be able to import this module

    fcntl.flock(handle, operation)
    _LOCKED_BY[handle] = os.getpid()


def _unlock(handle: int) -> None:
    """Release this process's lock. Closing does not, while a child has a copy of the handle."""
    if _LOCKED_BY.pop(handle, None) == os.getpid():
        import fcntl  # noqa: PLC0415 - as above

        with suppress(OSError):
            fcntl.flock(handle, fcntl.LOCK_UN)


def _should_free_later(handle: int) -> bool:
    """Whether a file is large and unlinked, and the disk has enough room to free it later."""
    with suppress(OSError):
        status = os.fstat(handle)
        if status.st_nlink == 0 and status.st_size >= LARGE_FILE_BYTES:
            space = os.fstatvfs(handle)
            return space.f_bavail * space.f_frsize >= status.st_size
    return False


def _free_in_background(handle: int) -> None:
    """Close an unlinked file. If that frees it, do so on another thread, in steps if possible."""
    free: Callable[[int], None] = close_descriptor
    if (writable := reopened(handle)) is not None:
        with suppress(OSError):  # nobody needs what it has written
            close_descriptor(handle)
        handle = writable
        is_shared = has_other_users(handle)
        if is_shared:  # at once, so that the last user finds itself alone
            close_descriptor(handle)
            return
        if is_shared is False:  # None is unknown, and truncating could then harm a reader
            free = free_in_steps
    try:
        Thread(target=free, args=[handle], name="paxos-free", daemon=True).start()
    except RuntimeError:  # no thread can be started
        close_descriptor(handle)


class PosixDisk:
    """The real disk on Linux and other POSIX systems."""

    def __init_subclass__(cls) -> None:
        """Refuse an override that the library would ignore."""
        super().__init_subclass__()
        refuse_removed_names(cls, _REMOVED_NAMES)

    def __init__(self) -> None:
        self._lock_files: dict[int, int] = {}
        """The handles of lock files, by directory handle."""

    def make_dir(self, path: Path) -> None:
        """Create the directory with mode 0700. An existing one keeps its mode."""
        path.mkdir(0o700, exist_ok=True)

    def open_dir(self, path: Path) -> int:
        """Open with O_DIRECTORY, which rejects regular files."""
        return open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY)

    def lock(self, directory: int, *, shared: bool) -> bool:
        """Lock the directory and a file in it: network file systems propagate only file locks.

        This uses flock(2), whose locks belong to the handle. POSIX record locks belong to the
        process, so closing any other handle of the file would release them.
        """
        import fcntl  # noqa: PLC0415 - Windows has none, and must be able to import this module

        if shared:
            operation = fcntl.LOCK_SH | fcntl.LOCK_NB
            flags = os.O_RDONLY
        else:
            operation = fcntl.LOCK_EX | fcntl.LOCK_NB
            flags = os.O_RDWR | os.O_CREAT
        try:
            _lock(directory, operation)
            if _reservation_key(os.fstat(directory)) in _RESERVED:
                return True  # this process already holds the lock file
            if directory not in self._lock_files:
                # If the lock file cannot be opened, rely on the directory lock alone.
                with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                    file = open_descriptor(LOCK_FILE, flags, directory)
                    self._lock_files[directory] = file
            if directory in self._lock_files:
                _lock(self._lock_files[directory], operation)
        except BlockingIOError, PermissionError:  # the latter on SMB
            return False
        return True

    def sync_dir(self, directory: int) -> None:
        """Sync with fsync(2), which makes directory entries durable on Linux."""
        os.fsync(directory)

    def create_file(self, path: Path) -> int:
        """Create or truncate the file, with mode 0600."""
        return open_descriptor(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)

    def open_file(self, path: Path, *, writable: bool) -> int:
        """Open without O_CREAT, so that a missing file stays missing."""
        return open_descriptor(path, os.O_RDWR if writable else os.O_RDONLY)

    def size(self, file: int) -> int:
        """Return the size, with fstat(2)."""
        return os.fstat(file).st_size

    def read_at(self, file: int, offset: int, length: int) -> bytes:
        """Read with pread(2)."""
        return os.pread(file, length, offset)

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        """Write with pwrite(2)."""
        return os.pwrite(file, data, offset)

    def sync(self, file: int) -> None:
        """Sync with fdatasync(2), which skips timestamps but includes the file size."""
        os.fdatasync(file)

    def rename(self, old: Path, new: Path) -> None:
        """Rename with rename(2), atomically."""
        old.rename(new)

    def remove_file(self, path: Path) -> None:
        """Remove with unlink(2), which rejects directories."""
        with ExitStack() as stack:
            with suppress(OSError):
                if path.stat().st_size >= LARGE_FILE_BYTES:  # let `close` free it
                    stack.callback(self.close, self.open_file(path, writable=False))
            path.unlink()

    def names(self, path: Path) -> tuple[str, ...]:
        """List with readdir(3)."""
        with delaying_forks():
            return tuple(sorted(os.listdir(path)))  # noqa: PTH208 - Path.iterdir would build paths

    def close(self, handle: int) -> None:
        """Close the handle and any lock file that belongs to it, even if one close fails."""
        lock_file = self._lock_files.pop(handle, None)
        try:
            if lock_file is not None:
                self.close(lock_file)
        finally:
            _unlock(handle)
            # gevent's `os.close` defers closing a directory, which would stay locked meanwhile.
            # The module behind `os` has the original function.
            if "gevent.os" in sys.modules:
                close_descriptor(handle, sys.modules[os.name].close)
            elif _should_free_later(handle):
                _free_in_background(handle)
            else:
                close_descriptor(handle)


class Reservation:
    """Keeps other processes out of a directory, while this one opens and closes stores in it.

    It holds the lock file. The lock of the directory itself still separates this process's stores.
    """

    def __init__(self, lock_file: int, key: tuple[int, int, int]) -> None:
        """Use `take` instead."""
        self._lock_file = lock_file
        self._key = key
        _RESERVED.add(key)

    @classmethod
    def take(cls, path: Path) -> Reservation | None:
        """Reserve a directory, or return None if its lock is held. Raises `StorageError`."""
        import fcntl  # noqa: PLC0415 - Windows has none, and must be able to import this module

        key = _reservation_key(_call(path, "open", path.stat))
        lock_path = path / LOCK_FILE
        lock_file = _call(lock_path, "open", open_descriptor, lock_path, os.O_RDWR | os.O_CREAT)

        def try_lock() -> bool:
            try:
                _lock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError, PermissionError:  # the latter on SMB
                return False
            return True

        with ExitStack() as on_failure:
            on_failure.callback(close_descriptor, lock_file)
            if not _call(lock_path, "lock", try_lock):
                return None
            on_failure.pop_all()
        return cls(lock_file, key)

    def close(self) -> None:
        """Release the lock. Call this once."""
        _RESERVED.discard(self._key)
        _unlock(self._lock_file)
        close_descriptor(self._lock_file)


F_FULLFSYNC = 51
"""From <sys/fcntl.h>. Python's own constant exists only on macOS, where type checks do not run."""


class MacDisk(PosixDisk):
    """A disk whose syncs also flush the drive's cache, as macOS requires.

    After Apple's fsync(2), data may still be in the drive's cache, so this class uses F_FULLFSYNC.
    On a volume that does not support it, the store fails: falling back to fsync would not be
    durable.
    """

    def sync_dir(self, directory: int) -> None:
        """Sync with F_FULLFSYNC, which also works on directories."""
        _full_sync(directory)

    def sync(self, file: int) -> None:
        """Sync with F_FULLFSYNC."""
        _full_sync(file)


def _full_sync(handle: int) -> None:
    import fcntl  # noqa: PLC0415 - Windows has none, and must be able to import this module

    fcntl.fcntl(handle, F_FULLFSYNC)


def real_disk(platform: str = sys.platform) -> Disk:
    """Return the disk for this platform. Raises `MisuseError` if it cannot be durable."""
    if platform == "win32" or find_spec("fcntl") is None:
        raise MisuseError(
            "Windows cannot sync a directory, so a node could lose its data in a power cut: run"
            " nodes under WSL 2, or on Linux or macOS"
        )
    if platform == "darwin":
        return MacDisk()
    return PosixDisk()


_BY_ERRNO: dict[int | None, type[StorageError]] = {
    errno.ENOENT: LostError,
    errno.ENOTDIR: ForeignError,  # a file instead of a directory
    errno.EEXIST: ForeignError,
    errno.EISDIR: ForeignError,  # a directory instead of a file
    errno.ENAMETOOLONG: ForeignError,
    errno.ELOOP: ForeignError,
    errno.EACCES: DeniedError,
    errno.EPERM: DeniedError,
    errno.EROFS: ReadOnlyError,
    errno.ENOSPC: FullError,
    errno.EDQUOT: FullError,
    errno.EFBIG: FullError,  # `ulimit -f` exceeded
    errno.EMFILE: NoHandleError,
    errno.ENFILE: NoHandleError,
    errno.ENOLCK: UnsupportedError,  # a network file system mounted without locks
    errno.EINVAL: UnsupportedError,  # a network file system that cannot sync a directory
    errno.ENOSYS: UnsupportedError,
    errno.EOPNOTSUPP: UnsupportedError,
}


def _call[**P, R](
    path: Path, operation: str, method: Callable[P, R], *args: P.args, **kwargs: P.kwargs
) -> R:
    """Call a `Disk` method, and convert an `OSError` into the matching `StorageError`."""
    try:
        return method(*args, **kwargs)
    except OSError as error:
        error_type = _BY_ERRNO.get(error.errno, DiskError)
        cause = error.strerror or repr(error)
        raise error_type(path, f"{operation} failed ({cause})") from error


def _is_replaced(disk: Disk, handle: int, path: Path) -> bool:
    """Whether another file has the name of this open one. Only the real disk can tell."""
    if not isinstance(disk, PosixDisk):
        return False
    with suppress(LostError):
        return not os.path.samestat(os.fstat(handle), _call(path, "stat", path.stat))
    return False


class File:
    """An open file of a store."""

    def __init__(self, disk: Disk, path: Path, handle: int, close: Callable[[int], None]) -> None:
        self.path = path
        self._disk = disk
        self._handle = handle
        self._close = close

    @property
    def size(self) -> int:
        """The size in bytes."""
        return _call(self.path, "size", self._disk.size, self._handle)

    def is_replaced(self) -> bool:
        """Return whether the path leads to another file now, such as a copy."""
        return _is_replaced(self._disk, self._handle, self.path)

    def read(self, limit: int) -> bytes:
        """Return the whole file, or its first `limit` bytes."""
        return self.read_at(0, min(self.size, limit))

    def read_at(self, offset: int, wanted: int) -> bytes:
        """Read exactly `wanted` bytes at `offset`, or raise `DiskError`."""
        data = _call(self.path, "read", self._disk.read_at, self._handle, offset, wanted)
        if len(data) != wanted:
            raise DiskError(self.path, f"read returned {len(data)} of {wanted} bytes")
        return data

    def write(self, offset: int, data: bytes) -> None:
        """Write at this byte offset, without syncing."""
        written = self._write(offset, data)
        if written >= len(data):
            return
        # A nearly full disk makes a short write. Only the next write reports the error.
        rest = data[written:]
        if self._write(offset + written, rest) != len(rest):
            raise DiskError(
                self.path, f"wrote only {written} of {len(data)} bytes at byte {offset}"
            )

    def _write(self, offset: int, data: bytes) -> int:
        return _call(self.path, "write", self._disk.write_at, self._handle, offset, data)

    def sync(self) -> None:
        """Block until everything written is on stable storage."""
        _call(self.path, "sync", self._disk.sync, self._handle)

    def close(self) -> None:
        """Close the file early, without closing its directory. Idempotent."""
        self._close(self._handle)

    def swap(self, other: File) -> None:
        """Exchange handles with another file of the same directory."""
        self._handle, other._handle = other._handle, self._handle


class Directory:
    """An open directory. Closing it also closes the files that were opened in it."""

    def __init__(self, disk: Disk, path: Path) -> None:
        refuse_removed_names(type(disk), _REMOVED_NAMES)  # a disk needs no base class
        self.path = path.absolute()  # the working directory may change
        self._disk = disk
        self._open: dict[int, Path] = {}
        self._handle = _call(self.path, "open", disk.open_dir, self.path)
        self._open[self._handle] = self.path

    @staticmethod
    def make(disk: Disk, path: Path) -> None:
        """Create a directory if needed, and block until its entry is on stable storage."""
        _call(path, "make", disk.make_dir, path)
        # Sync the parent even if the directory existed: its creator may have been killed before
        # syncing. A user who cannot list the parent cannot sync it, but did not create it either.
        with suppress(DeniedError), Directory(disk, path.absolute().parent) as parent:
            parent.sync()

    def _track(self, path: Path, handle: int) -> File:
        """Wrap the handle of a file, and remember to close it with this directory."""
        self._open[handle] = path
        return File(self._disk, path, handle, self._close)

    def _close(self, handle: int) -> None:
        path = self._open.pop(handle, None)
        if path is not None:
            _call(path, "close", self._disk.close, handle)

    def lock(self, *, shared: bool = False) -> bool:
        """Try to lock the directory until it is closed, without blocking."""
        return _call(self.path, "lock", self._disk.lock, self._handle, shared=shared)

    def sync(self) -> None:
        """Block until the directory's entries are on stable storage."""
        _call(self.path, "sync", self._disk.sync_dir, self._handle)

    def create(self, name: str) -> File:
        """Create or truncate a file."""
        path = self.path / name
        handle = _call(path, "create", self._disk.create_file, path)
        return self._track(path, handle)

    def open(self, name: str, *, writable: bool = False) -> File:
        """Open an existing file."""
        path = self.path / name
        handle = _call(path, "open", self._disk.open_file, path, writable=writable)
        return self._track(path, handle)

    def holds(self, name: str) -> bool:
        """Return whether an entry with this name exists."""
        try:
            self.open(name)
        except LostError:
            return False
        return True

    def refuse_substitute(self) -> None:
        """Raise `LostError` if the path leads to another directory now, such as a copy."""
        if _is_replaced(self._disk, self._handle, self.path):
            raise LostError(self.path, "the directory was moved while it was in use")

    def is_in_place(self) -> bool:
        """Return whether the path still leads to this directory, which the caller has locked.

        Raises `LostError` if it leads nowhere, or is known to lead to another one.
        """
        self.refuse_substitute()
        with Directory(self._disk, self.path) as present:
            return not present.lock(shared=True)

    def rename(self, old: str, new: str) -> None:
        """Rename a file."""
        path = self.path / old
        _call(path, "rename", self._disk.rename, path, self.path / new)

    def remove(self, name: str) -> None:
        """Unlink a file."""
        path = self.path / name
        _call(path, "remove", self._disk.remove_file, path)

    def discard(self, name: str) -> None:
        """Unlink an obsolete file, ignoring errors.

        On a network file system, another process may have the file open. The next `open` retries.
        """
        with suppress(StorageError):
            self.remove(name)

    def names(self) -> tuple[str, ...]:
        """Return the sorted names in the directory."""
        return _call(self.path, "list", self._disk.names, self.path)

    def close(self) -> None:
        """Close all handles, newest first, and release the lock, even if one close fails."""
        with ExitStack() as stack:
            for handle in self._open:
                stack.callback(self._close, handle)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Guard:
    """Rejects concurrent calls, and calls after a failure or after closing."""

    def __init__(self, name: str, path: Path) -> None:
        """Guard the store or log at this path. `name` appears in error messages."""
        self.failure: BaseException | None = None
        """The failure after which all calls are rejected."""

        self.final = Final(self)
        """A context manager that makes any failure in its block permanent."""

        self._name = name
        self._path = path
        self._closed = False
        self._lock = Lock()

    def __deepcopy__(self, _: object) -> Guard:
        """Return a guard for a copied store, with a lock of its own."""
        copied = Guard(self._name, self._path)
        copied.failure = self.failure
        copied._closed = self._closed
        return copied

    @property
    def is_usable(self) -> bool:
        """Whether the store is open, and no call has failed."""
        return not self._closed and self.failure is None

    def require_usable(self) -> None:
        """Raise `MisuseError` if the store is closed, or `BrokenError` after a failure."""
        if self._closed:
            raise MisuseError(f"this {self._name} is closed: open it again")
        if self.failure is not None:
            what = f"an earlier save failed ({self.failure!r})"
            raise BrokenError(self._path, what) from self.failure

    def turn(self, *, closes: bool = False) -> Lock:
        """Return the lock to hold during a call. Closing is allowed even after a failure.

        An interrupt cannot leave it locked, because Python runs no signal handler while it acquires
        or releases a lock.
        """
        # Concurrent saves would write to the same place. A close during a sync would let the
        # operating system reuse the handle for another file.
        if self._lock.locked():
            raise MisuseError(f"a call to this {self._name} is in progress: wait until it is done")
        if closes:
            self._closed = True
        elif not self.is_usable:
            self.require_usable()
        return self._lock


class Final:
    """Makes any failure in a block permanent, because even an interrupt can tear a write."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard

    def __enter__(self) -> None:
        self._guard.require_usable()  # check again, in case two threads raced

    def __exit__(self, _: object, failure: BaseException | None, __: object) -> None:
        if failure is not None:
            self._guard.failure = failure
