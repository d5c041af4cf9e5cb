"""What a worker compares with the node at its address: the data directory, and the code."""

import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary
from zlib import crc32

from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import StateMachine

Ids: TypeAlias = Mapping[str, float]
"""Checksums by the name of their metric. One is missing if a process lacks it."""

DIRECTORY_ID: Final = "directory_id"
KERNEL_ID: Final = "kernel_id"
CODE_ID: Final = "code_id"

MISSING: Final = -1.0
"""The ID of a directory that does not exist."""

BOOT_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")

_code_ids = WeakKeyDictionary[type, int]()
"""A deploy may replace the files of a running process, so each class is read only once."""


def directory_ids(directory: Path) -> dict[str, float]:
    """Return IDs that are equal for all paths to this directory, but differ for a copy of it."""
    ids: dict[str, float] = {}
    with suppress(OSError):  # a cloned host has the same device and inode numbers
        ids[KERNEL_ID] = float(crc32(BOOT_ID_FILE.read_bytes()))
    try:
        found = directory.stat()
    except PermissionError:  # a forked worker may have changed its user
        return ids
    except OSError:
        ids[DIRECTORY_ID] = MISSING
    else:
        ids[DIRECTORY_ID] = float(crc32(f"{found.st_dev} {found.st_ino}".encode()))
    return ids


def code_ids(machine: StateMachine) -> dict[str, float]:
    """Return the ID of a class. Call this at the start, before a deploy can replace its files."""
    cls = type(own_machine(machine))
    if cls not in _code_ids:
        _code_ids[cls] = _checksum_of_files(cls)
    return {CODE_ID: float(_code_ids[cls])}


def _checksum_of_files(cls: type) -> int:
    """Return a checksum of the files that define a class and its bases, outside this library."""
    checksum = crc32(cls.__qualname__.encode())
    for name in dict.fromkeys(base.__module__ for base in cls.__mro__):
        path = getattr(sys.modules.get(name), "__file__", None)
        if path is not None and not name.startswith("paxos."):
            with suppress(OSError):  # as in a zip file
                checksum = crc32(Path(path).read_bytes(), checksum)
    return checksum


def differ(ours: Ids, theirs: Ids) -> bool:
    """Whether an ID that both sides have is different."""
    return any(ours[name] != theirs[name] for name in ours.keys() & theirs.keys())
