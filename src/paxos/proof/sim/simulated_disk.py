"""An in-memory disk with fault injection.

    disk = SimulatedDisk()
    with disk.recorded() as record:
        store.save(b"new")
    for state in crash_states(record.moments):
        ...  # SimulatedDisk(state) is the disk that the next process finds

It returns the same results and errors as a real disk. `paxos.proof.sim.disk_state` defines the
effects of a crash.
"""

import errno
import os
from collections.abc import Callable, Collection, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeAlias

from paxos.errors import MisuseError
from paxos.proof.sim.disk_state import DIRECTORY, SECTOR_BYTES, DiskState, SimulatedFile, Survivor

CallFault: TypeAlias = Callable[[str], int | None]
"""A hook called with the method name before each disk call. It returns an errno to fail the call,
or None.
"""

OPENING = ("open_folder", "create_file", "open_file", "names")
"""The methods that need a new file handle."""


@dataclass
class FailingCall:
    """Fails the `nth` call (from 0) of the given methods, or of any method if none is given."""

    nth: int
    error: int
    methods: Collection[str] = ()

    def __call__(self, called: str) -> int | None:
        """Count a call, and return its errno if it is the one that fails."""
        if self.methods and called not in self.methods:
            return None
        self.nth -= 1
        return self.error if self.nth == -1 else None


class DiskCall(NamedTuple):
    """One recorded call of a disk method."""

    method: str
    path: Path

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


@dataclass
class Record:
    """A recording of a disk's calls and states."""

    moments: list[DiskState]
    """Every state of the disk during the recording, including those in the middle of a write."""

    calls: list[DiskCall] = field(default_factory=list[DiskCall])
    """The calls in order, including failed ones."""

    after: list[int] = field(default_factory=lambda: [0])
    """For each of `moments`, the number of calls that had started by then."""

    @property
    def methods(self) -> list[str]:
        """The names of the methods that were called, in order."""
        return [call.method for call in self.calls]


class _Handle(NamedTuple):
    path: Path
    target: int
    writable: bool

    def is_same_target(self, other: _Handle) -> bool:
        """Whether both handles refer to the same file or directory."""
        return self.target == other.target and (self.target != DIRECTORY or self.path == other.path)


class SimulatedDisk:
    """An in-memory `paxos.durable.disk.Disk` for crash tests.

    Its contents survive simulated crashes. Inject faults by setting `fault` or `taken_by_a_write`,
    or by calling `kill`, `power_cut` or `rot`. You can read or replace `state` at any time.

    Args:
        state: The initial contents. By default, the disk is empty.
    """

    def __init__(self, state: DiskState | None = None) -> None:
        self.state = DiskState() if state is None else state

        self.fault: CallFault | None = None
        """A hook that takes a method name and returns an errno to fail that call, or None."""

        self.taken_by_a_write: int | None = None
        """The maximum number of bytes that one write stores, or None for no limit."""

        self.taken_by_a_failing_write = 0
        """How many bytes a write stores before it fails with the errno of `fault`."""

        self.given_by_a_read: int | None = None
        """The maximum number of bytes that one read returns, or None for no limit."""

        self.capacity: int | None = None
        """The limit on `used`, beyond which writes fail with ENOSPC, or None for no limit."""

        self.refused: int | None = None
        """If not None, every open fails with EMFILE and increments this counter."""

        self.newest: tuple[int, tuple[int, ...]] | None = None
        """The file number and the sectors of the most recent file sync."""

        self._record: Record | None = None  # the recording in progress
        self._handles: dict[int, _Handle] = {}
        self._locks: dict[int, bool] = {}  # for each handle with a lock, whether it is shared
        self._next_handle = 0

    @contextmanager
    def recorded(self) -> Generator[Record]:
        """Record the disk's calls and states for the duration of a `with` block.

        Raises:
            MisuseError: The disk is already being recorded.
        """
        if self._record is not None:
            raise MisuseError("this disk is already being recorded: recordings cannot be nested")
        self._record = record = Record([self.state])
        try:
            yield record
        finally:
            self._record = None

    def moments_of(self, action: Callable[[], object]) -> list[DiskState]:
        """Call `action`, and return every state of the disk from before the call to after it."""
        with self.recorded() as record:
            action()
        return record.moments

    @property
    def open_handles(self) -> int:
        """The number of open files and directories."""
        return len(self._handles)

    @property
    def used(self) -> int:
        """The bytes of all files that have a name or are open."""
        named = {cell.cached for _, cell in self.state.names}
        targets = named | {handle.target for handle in self._handles.values()}
        files = enumerate(self.state.files)
        return sum(file.size.cached for number, file in files if number in targets)

    def kill(self) -> None:
        """Simulate a process kill: release all handles and locks, but keep unsynced data."""
        self._handles.clear()
        self._locks.clear()

    def power_cut(self, survivor: Survivor) -> None:
        """Simulate a power cut: kill the process, and drop the page cache.

        Args:
            survivor: Picks the surviving contents of each unsynced sector, file size and directory
                entry.
        """
        self.kill()
        self.state = self.state.power_cut(survivor)

    def rot(self, nth: int = 0) -> None:
        """Corrupt a sector that the most recent sync wrote.

        Args:
            nth: Which of those sectors to corrupt, counted from 0. Larger values wrap around.

        Raises:
            MisuseError: Nothing was ever synced, or a crash has discarded those sectors.
        """
        if self.newest is None:
            raise MisuseError("nothing was ever synced on this disk: save something first")
        file_number, synced_sectors = self.newest
        file = (
            self.state.files[file_number]
            if file_number < len(self.state.files)
            else SimulatedFile()  # the file is gone, so no sector survives
        )
        surviving_sectors = [sector for sector in synced_sectors if sector < len(file.sectors)]
        if not surviving_sectors:
            raise MisuseError("a crash discarded the last synced data: save something first")
        sector = surviving_sectors[nth % len(surviving_sectors)]
        first_byte = file.sectors[sector].cached[0]
        flipped = bytes([first_byte ^ 0xFF])
        damaged = file.damage(sector * SECTOR_BYTES, flipped)
        self._set_state(self.state.with_file(file_number, damaged))

    def make_dir(self, path: Path) -> None:
        """Create a directory, unless it exists."""
        self._call("make_folder", path)
        self._require_directory(path.parent)
        target = self.state.lookup(path)
        if target is None:
            self._set_state(self.state.point(path, DIRECTORY))
        elif target != DIRECTORY:
            raise _os_error(errno.EEXIST)

    def open_dir(self, path: Path) -> int:
        """Open a directory, and return its handle."""
        self._call("open_folder", path)
        self._require_directory(path)
        return self._hold(_Handle(path, DIRECTORY, writable=False))

    def lock(self, directory: int, *, shared: bool) -> bool:
        """Try to lock an open directory without blocking, and return whether it succeeded."""
        handle = self._held(directory)
        self._call("lock", handle.path)
        self._locks.pop(directory, None)  # like flock(2), release the old lock first
        for holder, is_shared in self._locks.items():
            if self._held(holder).is_same_target(handle) and not (shared and is_shared):
                return False
        self._locks[directory] = shared
        return True

    def sync_dir(self, directory: int) -> None:
        """Make the entries of an open directory durable."""
        self._sync("sync_folder", self._held(directory))

    def create_file(self, path: Path) -> int:
        """Create or truncate a file, and return a writable handle."""
        self._call("create_file", path)
        self._require_directory(path.parent)
        target = self.state.lookup(path)
        if target == DIRECTORY:
            raise _os_error(errno.EISDIR)
        if target is None:
            target = len(self.state.files)
            self._set_state(self.state.with_file(target, SimulatedFile()).point(path, target))
        else:
            self._set_state(self.state.with_file(target, self.state.files[target].truncate()))
        return self._hold(_Handle(path, target, writable=True))

    def open_file(self, path: Path, *, writable: bool) -> int:
        """Open an existing file, and return its handle."""
        self._call("open_file", path)
        self._require_directory(path.parent)
        target = self._require(path)
        if target == DIRECTORY and writable:
            raise _os_error(errno.EISDIR)
        return self._hold(_Handle(path, target, writable))

    def size(self, file: int) -> int:
        """Return the size of an open file, in bytes."""
        handle = self._held(file)
        self._call("size", handle.path)
        return self._file(handle).size.cached

    def read_at(self, file: int, offset: int, length: int) -> bytes:
        """Read up to `length` bytes at an offset."""
        handle = self._held(file)
        self._call("read_at", handle.path)
        return self._file(handle).read(offset, length)[: self.given_by_a_read]

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        """Write at an offset, and return the number of bytes written."""
        handle = self._held(file)
        try:
            self._call("write_at", handle.path)
        except OSError:
            self._write(handle, offset, data[: self.taken_by_a_failing_write])
            raise
        if not handle.writable:
            raise _os_error(errno.EBADF)
        data = data[: self.taken_by_a_write]
        if self.capacity is not None:
            growth = offset + len(data) - self._file(handle).size.cached
            if growth > max(self.capacity - self.used, 0):
                raise _os_error(errno.ENOSPC)
        self._write(handle, offset, data)
        return len(data)

    def sync(self, file: int) -> None:
        """Make the contents of an open file durable."""
        self._sync("sync", self._held(file))

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file within its directory, replacing any file with the new name."""
        self._call("rename", old)
        target = self._require(old)
        if target == DIRECTORY or old.parent != new.parent:
            raise MisuseError(f"cannot rename {old} to {new}: expected a file in one directory")
        if self.state.lookup(new) == DIRECTORY:
            raise _os_error(errno.EISDIR)
        if old != new:
            self._set_state(self.state.point(new, target).point(old, None))

    def remove_file(self, path: Path) -> None:
        """Delete a file."""
        self._call("remove_file", path)
        if self._require(path) == DIRECTORY:
            raise _os_error(errno.EISDIR)
        self._set_state(self.state.point(path, None))

    def names(self, path: Path) -> tuple[str, ...]:
        """Return the names in a directory, sorted."""
        self._call("names", path)
        self._require_directory(path)
        return self.state.names_in(path)

    def close(self, handle: int) -> None:
        """Close a handle, and release its lock."""
        path = self._held(handle).path
        del self._handles[handle]
        self._locks.pop(handle, None)
        self._call("close", path)

    def _call(self, method: str, path: Path) -> None:
        if self._record is not None:
            self._record.calls.append(DiskCall(method, path))
        if self.refused is not None and method in OPENING:
            self.refused += 1
            raise _os_error(errno.EMFILE)
        if self.fault is not None and (error := self.fault(method)) is not None:
            raise _os_error(error)

    def _set_state(self, state: DiskState) -> None:
        self.state = state
        if self._record is not None:
            self._record.moments.append(state)
            self._record.after.append(len(self._record.calls))

    def _write(self, handle: _Handle, offset: int, data: bytes) -> None:
        before = self.state.files[handle.target]
        ends = [len(data)]
        if self._record is not None:  # a kill can occur between any two sectors
            ends[:0] = range(SECTOR_BYTES - offset % SECTOR_BYTES, len(data), SECTOR_BYTES)
        for end in ends:
            self._set_state(self.state.with_file(handle.target, before.write(offset, data[:end])))

    def _sync(self, method: str, handle: _Handle) -> None:
        try:
            self._call(method, handle.path)
        except OSError:
            self._set_state(self._synced(handle, fails=True))
            raise
        if handle.target != DIRECTORY:
            written = tuple(sorted(self.state.files[handle.target].dirty))
            if written:
                self.newest = handle.target, written
        self._set_state(self._synced(handle, fails=False))

    def _synced(self, handle: _Handle, *, fails: bool) -> DiskState:
        if handle.target == DIRECTORY:
            return self.state.sync_names(handle.path, fails=fails)
        synced = self.state.files[handle.target].sync(fails=fails)
        return self.state.with_file(handle.target, synced)

    def _require(self, path: Path) -> int:
        target = self.state.lookup(path)
        if target is None:
            above = [self.state.lookup(parent) for parent in path.parents]
            is_below_a_file = any(parent not in {None, DIRECTORY} for parent in above)
            raise _os_error(errno.ENOTDIR if is_below_a_file else errno.ENOENT)
        return target

    def _require_directory(self, path: Path) -> None:
        if self._require(path) != DIRECTORY:
            raise _os_error(errno.ENOTDIR)

    def _hold(self, handle: _Handle) -> int:
        self._next_handle += 1
        self._handles[self._next_handle] = handle
        return self._next_handle

    def _held(self, handle: int) -> _Handle:
        if handle not in self._handles:
            raise _os_error(errno.EBADF)
        return self._handles[handle]

    def _file(self, handle: _Handle) -> SimulatedFile:
        if handle.target == DIRECTORY:
            raise _os_error(errno.EISDIR)
        return self.state.files[handle.target]


def _os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
