"""What this release needs only to run beside 0.12.0. The next one can delete this module."""

from typing import Final

from paxos.state_machine._levels import LEVEL_1
from paxos.state_machine._types.versions import added_of, parts_of, version_of

_OBJECTS: Final = 9
"""The newest version of the shared objects in 0.12.0."""

_MAX_LEVEL: Final = 255


def usable_version(version: int, level: int) -> int:
    """Lower a version to the shared objects that a log at this level may activate."""
    objects, own = parts_of(version)
    if level > LEVEL_1 or objects <= _OBJECTS:
        return version
    return version_of(_OBJECTS, own) + added_of(version)


def level_as_time(level: int) -> float:
    """Disguise a `LevelReport` as the time of a `ClockReport`.

    0.12.0 closes the connection at an unknown message or field, but ignores a negative time.
    """
    return -float(level)


def level_in_time(unix_time: float) -> int | None:
    """Undo `level_as_time`. Return None for any other time."""
    is_level = -_MAX_LEVEL <= unix_time < -LEVEL_1 and unix_time.is_integer()
    return int(-unix_time) if is_level else None
