"""The only access of durable storage to the operating system.

`Disk` is the interface that comes in from outside: `PosixDisk` is the real disk, and tests and
simulators bring their own. Its methods fail with `OSError`, as the operating system does, and never
retry. `Directory` and `File` wrap a disk, and turn every failure into a `StorageError` that names
the operation, the path and the remedy. `Guard` allows no further call after a failure.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from threading import Lock
from typing import ParamSpec, Protocol, Self, TypeVar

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
from paxos.durable.forks import keep_from_children
from paxos.errors import MisuseError


class Disk(Protocol):
    """Folders and files, with reads and writes at byte offsets, and with syncs.

    A handle is a number that identifies an open file or folder until it is closed.
    """

    def make_folder(self, path: Path) -> None:
        """Make this folder, unless the name exists already. Its parent must exist."""
        ...

    def open_folder(self, path: Path) -> int:
        """Return a handle, for `lock` and `sync_folder`. A file raises NotADirectoryError."""
        ...

    def lock(self, folder: int, *, shared: bool) -> bool:
        """Try to lock a folder until its handle is closed; return at once whether that worked."""
        ...

    def sync_folder(self, folder: int) -> None:
        """Return once the names in the folder are on stable storage."""
        ...

    def create_file(self, path: Path) -> int:
        """Create an empty file, or empty an existing one, and open it for writing."""
        ...

    def open_file(self, path: Path, *, writable: bool) -> int:
        """Open a file that exists."""
        ...

    def size(self, file: int) -> int:
        """Return the size in bytes."""
        ...

    def read_at(self, file: int, offset: int, length: int) -> bytes:
        """Return the bytes there: fewer than `length` only if the file ends earlier."""
        ...

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        """Write once; return how many bytes were written."""
        ...

    def sync(self, file: int) -> None:
        """Return once everything written to the file is on stable storage."""
        ...

    def rename(self, old: Path, new: Path) -> None:
        """Give a file another name in the same folder."""
        ...

    def remove_file(self, path: Path) -> None:
        """Remove a file's name. An open file stays readable."""
        ...

    def names(self, path: Path) -> tuple[str, ...]:
        """Return the names in a folder, sorted."""
        ...

    def close(self, handle: int) -> None:
        """Close a handle, and release its lock."""
        ...


LOCK_FILE = "lock"
_HANDLES: set[int] = set()
"""All handles that the real disks of this process have open."""


def _opened(handle: int) -> int:
    _HANDLES.add(handle)
    return handle


keep_from_children(lambda: _HANDLES)


class PosixDisk:
    """The disk of Linux and similar systems."""

    def __init__(self) -> None:
        self._lock_files: dict[int, int] = {}
        """The lock files, by the handles of their folders."""

    def make_folder(self, path: Path) -> None:
        """Make the folder, with the mode of the umask."""
        path.mkdir(exist_ok=True)

    def open_folder(self, path: Path) -> int:
        """Open the folder with O_DIRECTORY, which refuses a file."""
        return _opened(os.open(path, os.O_RDONLY | os.O_DIRECTORY))

    def lock(self, folder: int, *, shared: bool) -> bool:
        """Lock the folder, and a file in it, because a network share shows others only the latter.

        This is flock(2), which belongs to the handle. POSIX record locks belong to the process:
        closing any other handle of the file drops them.
        """
        import fcntl  # noqa: PLC0415 - Windows has none, and must be able to import this module

        how = (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB
        flags = os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT
        try:
            fcntl.flock(folder, how)
            if folder not in self._lock_files:
                # Without a lock file in reach, the first lock has to do.
                with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                    file = _opened(os.open(LOCK_FILE, flags, 0o600, dir_fd=folder))
                    self._lock_files[folder] = file
            if folder in self._lock_files:
                fcntl.flock(self._lock_files[folder], how)
        except (BlockingIOError, PermissionError):  # the latter on SMB
            return False
        return True

    def sync_folder(self, folder: int) -> None:
        """Sync with fsync(2), which makes names durable on Linux."""
        os.fsync(folder)

    def create_file(self, path: Path) -> int:
        """Create or empty the file. Only its owner may read it."""
        return _opened(os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600))

    def open_file(self, path: Path, *, writable: bool) -> int:
        """Open without O_CREAT, so that a missing file stays missing."""
        return _opened(os.open(path, os.O_RDWR if writable else os.O_RDONLY))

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
        """Sync with fdatasync(2), which skips timestamps, but not a size that readers need."""
        os.fdatasync(file)

    def rename(self, old: Path, new: Path) -> None:
        """Rename with rename(2), atomically."""
        old.rename(new)

    def remove_file(self, path: Path) -> None:
        """Remove with unlink(2), which refuses a folder."""
        path.unlink()

    def names(self, path: Path) -> tuple[str, ...]:
        """List with readdir(3)."""
        return tuple(sorted(os.listdir(path)))  # noqa: PTH208 - Path.iterdir would make paths of them

    def close(self, handle: int) -> None:
        """Close with close(2), together with the lock file of a folder, even if that one fails."""
        lock_file = self._lock_files.pop(handle, None)
        try:
            if lock_file is not None:
                self.close(lock_file)
        finally:
            _HANDLES.discard(handle)
            # gevent's `os.close` defers closing a directory, which would stay locked meanwhile.
            (sys.modules[os.name] if "gevent.os" in sys.modules else os).close(handle)


def real_disk(platform: str = sys.platform) -> Disk:
    """Return this computer's disk. Raises `MisuseError` where nothing can be made durable."""
    if platform == "win32" or find_spec("fcntl") is None:
        raise MisuseError(
            "Windows cannot sync a folder, so a store could vanish after a power cut. Run this"
            " node on Linux or macOS, for instance under WSL 2; a simulated disk works anywhere."
        )
    if platform == "darwin":
        from paxos.durable.disk_macos import MacDisk  # noqa: PLC0415 - only a Mac needs it

        return MacDisk()
    return PosixDisk()


_BY_ERRNO: dict[int | None, type[StorageError]] = {
    errno.ENOENT: LostError,
    errno.ENOTDIR: ForeignError,  # a file instead of the folder ...
    errno.EEXIST: ForeignError,
    errno.EISDIR: ForeignError,  # ... or a folder instead of the file
    errno.ENAMETOOLONG: ForeignError,
    errno.ELOOP: ForeignError,
    errno.EACCES: DeniedError,
    errno.EPERM: DeniedError,
    errno.EROFS: ReadOnlyError,
    errno.ENOSPC: FullError,
    errno.EDQUOT: FullError,
    errno.EFBIG: FullError,  # of `ulimit -f`
    errno.EMFILE: NoHandleError,
    errno.ENFILE: NoHandleError,
    errno.ENOLCK: UnsupportedError,  # of a share that is mounted without locks
    errno.EINVAL: UnsupportedError,  # of a share that cannot sync a directory
    errno.ENOSYS: UnsupportedError,
    errno.EOPNOTSUPP: UnsupportedError,
}

P = ParamSpec("P")
R = TypeVar("R")


def _call(path: Path, what: str, method: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Call a disk's method. Turn an `OSError` into the `StorageError` for it."""
    try:
        return method(*args, **kwargs)
    except OSError as error:
        named = _BY_ERRNO.get(error.errno, DiskError)
        raise named(path, f"{what} failed ({error.strerror or repr(error)})") from error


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

    def read(self, limit: int) -> bytes:
        """Return the whole file, or its first `limit` bytes."""
        return self.read_at(0, min(self.size, limit))

    def read_at(self, offset: int, wanted: int) -> bytes:
        """Return exactly this many bytes from this offset on. They must exist."""
        data = _call(self.path, "read", self._disk.read_at, self._handle, offset, wanted)
        if len(data) != wanted:
            raise DiskError(self.path, f"read gave {len(data)} of {wanted} bytes")
        return data

    def write(self, offset: int, data: bytes) -> None:
        """Write at this offset (bytes). It is not yet on stable storage."""
        taken = self._write(offset, data)
        # A disk that fills up writes what fits. Only the next write reports the reason.
        if taken < len(data) and taken + self._write(offset + taken, data[taken:]) != len(data):
            raise DiskError(self.path, f"write took {taken} of {len(data)} bytes at byte {offset}")

    def _write(self, offset: int, data: bytes) -> int:
        return _call(self.path, "write", self._disk.write_at, self._handle, offset, data)

    def sync(self) -> None:
        """Return once everything written is on stable storage."""
        _call(self.path, "sync", self._disk.sync, self._handle)

    def close(self) -> None:
        """Close the file before its folder is closed. A second call does nothing."""
        self._close(self._handle)


class Directory:
    """An open folder. Closing it also closes the files that were opened in it."""

    def __init__(self, disk: Disk, path: Path) -> None:
        self.path = path = path.absolute()  # the program may change its working directory
        self._disk = disk
        self._open: dict[int, Path] = {}
        self._handle = self._hold(path, _call(path, "open", disk.open_folder, path))

    @staticmethod
    def make(disk: Disk, path: Path) -> None:
        """Make a folder, unless it exists, and return once its name is on stable storage."""
        _call(path, "make", disk.make_folder, path)
        # Sync the parent even if the folder existed: whoever made it may have been killed before
        # its sync. A user who may not list the parent cannot sync it, but did not make it either.
        with suppress(DeniedError), Directory(disk, path.absolute().parent) as parent:
            parent.sync()

    def _hold(self, path: Path, handle: int) -> int:
        self._open[handle] = path
        return handle

    def _close(self, handle: int) -> None:
        path = self._open.pop(handle, None)
        if path is not None:
            _call(path, "close", self._disk.close, handle)

    def lock(self, *, shared: bool = False) -> bool:
        """Try to lock the folder until it is closed; return at once whether that worked."""
        return _call(self.path, "lock", self._disk.lock, self._handle, shared=shared)

    def sync(self) -> None:
        """Return once the names in the folder are on stable storage."""
        _call(self.path, "sync", self._disk.sync_folder, self._handle)

    def create(self, name: str) -> File:
        """Create an empty file, or empty an existing one."""
        path = self.path / name
        handle = _call(path, "create", self._disk.create_file, path)
        return File(self._disk, path, self._hold(path, handle), self._close)

    def open(self, name: str, *, writable: bool = False) -> File:
        """Open a file that exists."""
        path = self.path / name
        handle = _call(path, "open", self._disk.open_file, path, writable=writable)
        return File(self._disk, path, self._hold(path, handle), self._close)

    def holds(self, name: str) -> bool:
        """Return whether a file, or anything else, has this name."""
        try:
            self.open(name)
        except LostError:
            return False
        return True

    def rename(self, old: str, new: str) -> None:
        """Give a file another name."""
        path = self.path / old
        _call(path, "rename", self._disk.rename, path, self.path / new)

    def remove(self, name: str) -> None:
        """Remove a file's name."""
        path = self.path / name
        _call(path, "remove", self._disk.remove_file, path)

    def discard(self, name: str) -> None:
        """Remove the name of a file that no longer counts, if possible.

        On a share, another program may hold the file. The next opening tries again.
        """
        with suppress(StorageError):
            self.remove(name)

    def names(self) -> tuple[str, ...]:
        """Return the names in the folder, sorted."""
        return _call(self.path, "list", self._disk.names, self.path)

    def close(self) -> None:
        """Close everything, the newest first, and drop the lock.

        One failure does not stop the rest.
        """
        with ExitStack() as all_of_them:
            for handle in self._open:
                all_of_them.callback(self._close, handle)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Guard:
    """Allows one call at a time, or raises the reason for refusing it."""

    def __init__(self, name: str, path: Path) -> None:
        """Guard the store or log at this path. Errors call it `name`."""
        self.failure: BaseException | None = None
        """The failure after which all calls are refused."""

        self.final = Final(self)
        """`with guard.final: ...` makes every failure final."""

        self._name = name
        self._path = path
        self._closed = False
        self._lock = Lock()

    def __deepcopy__(self, _: object) -> Guard:
        """Return a guard for a copied store, with a lock of its own."""
        copied = Guard(self._name, self._path)
        copied.failure, copied._closed = self.failure, self._closed
        return copied

    @property
    def is_usable(self) -> bool:
        """Whether it is open, and no call has failed."""
        return not self._closed and self.failure is None

    def require_usable(self) -> None:
        """Raise `MisuseError` once it is closed, `BrokenError` after a failure."""
        if self._closed:
            raise MisuseError(f"this {self._name} is closed: open it again")
        if self.failure is not None:
            what = f"an earlier save failed ({self.failure!r})"
            raise BrokenError(self._path, what) from self.failure

    def turn(self, *, closes: bool = False) -> Lock:
        """Return the lock to hold during a call. One that closes is allowed after a failure, too.

        No interrupt leaves it locked, because Python handles none while it takes or frees a lock.
        """
        # Two saves at once would write to one place. A close during a sync would let the system
        # give the file's handle to another file.
        if self._lock.locked():
            what = f"a call to this {self._name} is under way"
            raise MisuseError(f"{what}: wait until it is done")
        if closes:
            self._closed = True
        elif not self.is_usable:
            self.require_usable()
        return self._lock


class Final:
    """Makes every failure of a block final, because even an interrupt may leave half a write."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard

    def __enter__(self) -> None:
        self._guard.require_usable()  # again, in case two threads came at the same instant

    def __exit__(self, _: object, failure: BaseException | None, __: object) -> None:
        if failure is not None:
            self._guard.failure = failure
