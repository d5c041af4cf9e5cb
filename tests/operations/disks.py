"""Slow disks that lose unsynced data in a power cut.

The files are real, because backups and restores do not go through `Disk`. Each `fsync` is replaced
by a record of what it made durable. `paxos.proof.sim.disk_state` then decides what a power cut
leaves of each unsynced sector, file size and directory entry.
"""

import os
import stat
from contextvars import ContextVar
from dataclasses import dataclass
from types import SimpleNamespace

from paxos.proof.sim.disk_state import file_of, settled
from paxos.testing._virtual_threads import SYNC_SECONDS, VirtualDiskThread

DISKS = ContextVar("DISKS")

_open = os.open
"""These handles are not a node's, so they must work when a test makes `os.open` fail."""


@dataclass(eq=False)
class Inode:
    """A file or a directory."""

    synced: bytes | dict
    """The contents at the last sync. Those of a directory map names to inodes."""

    handle: int | None
    """Keeps the inode's number from being reused. It is None once the inode is forgotten."""

    def current(self):
        return os.pread(self.handle, os.fstat(self.handle).st_size, 0)


class Disks:
    """Knows which part of each file and directory is durable."""

    def __init__(self):
        self.before_sync = lambda: None
        self._inodes = {}

    def sync(self, handle):
        """Take the place of `os.fsync`."""
        self.before_sync()
        known = self._inodes.get(os.fstat(handle).st_ino)
        self._make_durable(known or self._inode(f"/dev/fd/{handle}"))

    def sync_path(self, path):
        """Make a file durable, or the entries of a directory."""
        self.before_sync()
        self._make_durable(self._inode(path))

    def flush(self, path):
        """Make a directory durable with all that it holds, as `sync` does."""
        for inode in self._walk(self._inode(path)):
            self._make_durable(inode)

    def copy(self, source, target):
        """Copy a directory as a kill leaves it: what was not synced can still be lost."""
        self._copy(self._inode(source), target)

    def copy_after_power_cut(self, source, target, survivor):
        """Copy a directory as a power cut leaves it. `survivor` decides about unsynced data."""
        self.write_after_power_cut(source, target, survivor)
        self.flush(target)

    def write_after_power_cut(self, source, target, survivor):
        """Like `copy_after_power_cut`, but the copy is not tracked, so it may only be read."""
        self._write_survivors(self._inode(source), target, survivor)

    def forget(self, path):
        """Release the handles of a directory that is no longer used, and of all deleted files."""
        unused = set(self._walk(self._inode(path)))
        for number, inode in list(self._inodes.items()):
            if inode in unused or not os.fstat(inode.handle).st_nlink:
                self._release(number)

    def close(self):
        for number in list(self._inodes):
            self._release(number)

    def _release(self, number):
        inode = self._inodes.pop(number)
        os.close(inode.handle)
        inode.handle = None

    def _inode(self, path, directory=None):
        status = os.stat(path, dir_fd=directory)
        if status.st_ino not in self._inodes:
            empty = {} if stat.S_ISDIR(status.st_mode) else b""
            handle = _open(path, os.O_RDONLY, dir_fd=directory)
            self._inodes[status.st_ino] = Inode(empty, handle)
        return self._inodes[status.st_ino]

    def _contents(self, inode):
        """Return what a process reads now."""
        if inode.handle is None:
            return inode.synced
        if isinstance(inode.synced, bytes):
            return inode.current()
        return {name: self._inode(name, inode.handle) for name in os.listdir(inode.handle)}  # noqa: PTH208 - a handle

    def _make_durable(self, inode):
        inode.synced = self._contents(inode)

    def _walk(self, inode):
        """Yield an inode, and its current descendants."""
        yield inode
        if isinstance(inode.synced, dict):
            for child in self._contents(inode).values():
                yield from self._walk(child)

    def _copy(self, inode, target):
        contents = self._contents(inode)
        synced = inode.synced
        if isinstance(contents, bytes):
            target.write_bytes(contents)
        else:
            target.mkdir()
            copies = {child: self._copy(child, target / name) for name, child in contents.items()}
            synced = {name: copies.get(child, child) for name, child in synced.items()}
        copy = self._inode(target)
        copy.synced = synced
        return copy

    def _write_survivors(self, inode, target, survivor):
        contents = self._contents(inode)
        if isinstance(contents, bytes):
            target.write_bytes(_surviving_bytes(inode.synced, contents, survivor))
            return
        target.mkdir()
        for name in sorted(inode.synced.keys() | contents.keys()):
            entry = settled(inode.synced.get(name)).write(contents.get(name))
            child = entry.after(survivor).cached
            if child is not None:
                self._write_survivors(child, target / name, survivor)


def _surviving_bytes(synced, current, survivor):
    if current == synced:
        return synced
    file = file_of(synced)
    if len(current) < len(synced):
        file = file.truncate()
    return file.write(0, current).power_cut(survivor).content


class QuickDiskThread(VirtualDiskThread):
    """A disk so fast that the event loop waits for each save, in the real `perform_soon`."""

    def __init__(self, close, data_dir):
        super().__init__(close, data_dir)
        self._tasks = SimpleNamespace(put=self._run_at_once)
        self._pending = 0
        self._start_sample()

    @property
    def is_quick(self):
        return not self._pending and self._loop.time() > self._free_at + SYNC_SECONDS

    def _run_at_once(self, task):
        task.run()
        task.seconds = 0.0
        task.ended.release()


def slow_disk_thread(rng, seconds):
    """Return a `worker` for `serve_log`, whose tasks take up to this much longer than usual."""

    class SlowDiskThread(VirtualDiskThread):
        def perform(self, work, done):
            self._free_at = max(self._loop.time(), self._free_at) + rng.uniform(0, seconds)
            super().perform(work, done)

    return SlowDiskThread
