"""How many changes the earlier versions of the shared objects have kept for watches."""

from typing import Final

from paxos.objects._machine.state import ObjectState

TRIMS_IN_BATCHES: Final = 4
"""The version from which the change history has its current limits."""


def history_limits(objects: ObjectState) -> tuple[int, int]:
    """Return the most changes and bytes that the history keeps before `TRIMS_IN_BATCHES`."""
    growth = 16 if objects.active_version >= 3 else 1
    return objects.max_changes, objects.max_change_bytes * growth
