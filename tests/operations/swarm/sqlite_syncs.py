"""Reports the syncs of the real SQLite to `Disks`, so that a power cut loses all its other writes.

SQLite syncs in C, where a patch of `os.fsync` does not reach. So this replaces `xSync` in each file
that its default VFS opens: see https://sqlite.org/c3ref/io_methods.html.
"""

import _sqlite3
import os
import sqlite3
from contextlib import contextmanager, suppress
from ctypes import CDLL, CFUNCTYPE, POINTER, Structure, addressof, c_int, c_void_p, cast, string_at
from functools import cache
from pathlib import Path

from operations.disks import DISKS

OPEN_CREATE = 0x4
OPEN_JOURNAL_OR_WAL = 0x800 | 0x80000

Open = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p, c_int, c_void_p)
Sync = CFUNCTYPE(c_int, c_void_p, c_int)


class VFS(Structure):
    """The start of `sqlite3_vfs`."""

    _fields_ = (("numbers", c_int * 3), ("pointers", c_void_p * 3), ("open", c_void_p))


class Methods(Structure):
    """Version 3 of `sqlite3_io_methods`."""

    _fields_ = (
        ("version", c_int),
        ("earlier", c_void_p * 4),
        ("sync", Sync),
        ("later", c_void_p * 13),
    )


_library = CDLL(getattr(_sqlite3, "__file__", None))

CAN_OBSERVE = hasattr(_library, "sqlite3_vfs_find")
"""False for a Python that links SQLite statically, and hides its symbols."""

_paths = {}
"""What the next sync of each open file makes durable, by the address of its `sqlite3_file`."""


def sync_paths(paths):
    for path in paths:
        with suppress(FileNotFoundError):
            DISKS.get().sync_path(path)


@Sync
def _sync(file, _flags):
    paths = _paths.get(file, [])
    sync_paths(paths)
    del paths[1:]
    return sqlite3.SQLITE_OK


@cache  # a file may be closed at any later time, and needs its methods until then
def _observed_methods(address):
    methods = Methods.from_buffer_copy(Methods.from_address(address))
    methods.sync = _sync
    return methods


@contextmanager
def observed_syncs():
    """Observe the files that SQLite opens during the block."""
    _library.sqlite3_vfs_find.restype = POINTER(VFS)
    vfs = _library.sqlite3_vfs_find(None).contents
    real_open = vfs.open

    @Open
    def observed_open(own_vfs, name, file, flags, out_flags):
        status = Open(real_open)(own_vfs, name, file, flags, out_flags)
        if status == sqlite3.SQLITE_OK and name:
            path = Path(os.fsdecode(string_at(name)))
            # The first sync of a new journal also syncs its directory.
            is_new_journal = flags & OPEN_CREATE and flags & OPEN_JOURNAL_OR_WAL
            _paths[file] = [path, path.parent] if is_new_journal else [path]
            methods = c_void_p.from_address(file)
            methods.value = addressof(_observed_methods(methods.value))
        return status

    vfs.open = cast(observed_open, c_void_p)
    try:
        yield
    finally:
        vfs.open = real_open
        _paths.clear()
