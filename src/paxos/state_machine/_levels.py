"""Format levels: one number for all that a log, its snapshots and its nodes' messages may contain.

A log starts at level 1. Once every member runs code with a higher one, the leader logs the *switch*
to it (`_engine/cluster/upgrade.py`). Whatever an earlier release would misread, or would apply
differently, must wait for that entry:

    if level_of(replica) >= LEVEL_2:

The entries before the switch keep their effect forever. A level never decreases.
"""

from typing import Final

from paxos.state_machine._types.versions import MAX_BESIDE_OBJECTS, added_of, parts_of, version_of

LEVEL_1: Final = 1
"""What releases up to 0.12.0 read and write."""

LEVEL_2: Final = 2
"""Sessions cache results of up to 1 MiB, and a change can move a key to the start of its map. The
log has the times, callers and names of calls."""

NEWEST_LEVEL: Final = LEVEL_2

_OBJECTS_PER_LEVEL: Final = 100


def with_level(version: int, level: int) -> int | None:
    """Combine a version of the commands with a level, or return None if it is too high for that.

    The result looks like a version of the objects that no code has. So every release that lacks the
    level stops at it, and asks for newer code.
    """
    objects, own = parts_of(version)
    if level > LEVEL_1 and own >= MAX_BESIDE_OBJECTS:
        return None
    objects += (level - LEVEL_1) * _OBJECTS_PER_LEVEL
    return version_of(objects, own) + added_of(version)


def split_level(combined: int) -> tuple[int, int]:
    """Return the version and the level in a result of `with_level`."""
    objects, own = parts_of(combined)
    switches, objects = divmod(objects, _OBJECTS_PER_LEVEL)
    return version_of(objects, own) + added_of(combined), LEVEL_1 + switches


def switch_version(level: int) -> int:
    """Return the version whose activation is the switch to this level."""
    return version_of((level - LEVEL_1) * _OBJECTS_PER_LEVEL, 1)
