"""What a worker compares with the node at its address: the data directory, and the code."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeAlias
from zlib import crc32

from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._fingerprints.command_code import code_id_of, queries_id_of

Ids: TypeAlias = Mapping[str, float]
"""Checksums by the name of their metric. One is missing if a process lacks it."""

DIRECTORY_ID: Final = "directory_id"
KERNEL_ID: Final = "kernel_id"
CODE_ID: Final = "code_id"
QUERIES_ID: Final = "queries_id"

MISSING: Final = -1.0
"""The ID of a directory that does not exist."""

BOOT_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")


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
    """Return the IDs of a class. Call this at the start, before a deploy can replace its files."""
    return {CODE_ID: float(code_id_of(machine)), QUERIES_ID: float(queries_id_of(machine))}


def differ(ours: Ids, theirs: Ids) -> bool:
    """Whether an ID that both sides have is different."""
    return any(ours[name] != theirs[name] for name in ours.keys() & theirs.keys())
