"""No node ever reports more room than `docs/internals/headroom.md` allows.

This checks each measurement of each seed, however far the node is from a limit. It trusts what the
node has read from the kernel, and the size of the objects: `capacity.py` checks those.
"""

from unittest.mock import patch

from operations.swarm.kernel import AMPLE_BYTES, RESIDENT_BYTES
from paxos._engine.capacity import footprint
from paxos._engine.capacity.snapshot_schedule import SnapshotSchedule

WAL_BYTES = 64 << 20
SPARE_SEGMENTS = 4

_headroom_with = SnapshotSchedule.headroom_with


def _database_bytes(schedule):
    """With records, a node measures its last commit, and measures again after the next."""
    upkeep = schedule._taking.storage
    return upkeep.receipts.space().used if upkeep and upkeep.is_active else 0


def _most_disk_room(free, usage, database):
    volume = free.disk + free.own_files + free.storage_files
    snapshot = database + usage.cached
    log = footprint.MIN_LOG_BYTES + (WAL_BYTES if database else 0)
    return (volume - 2 * snapshot - max(snapshot, log) - SPARE_SEGMENTS * free.segment) / 3


def _most_memory_room(free, usage, members):
    state = usage.data + min(usage.history, usage.data) + usage.cached
    copy = state if members > 1 else state // 2
    return (free.pages - copy - state // 2) / 2.5


def checking_room(site, *, returns_memory):
    """With `returns_memory`, a process shrinks with its objects, so only free pages are room."""

    def headroom_with(schedule, free):
        usage = schedule._quota.usage()
        bounds = {}
        if free.disk is not None:
            bounds["disk"] = _most_disk_room(free, usage, _database_bytes(schedule))
        if returns_memory:
            pages = AMPLE_BYTES if free.pages is None else free.pages
            free = free._replace(pages=pages, resident=RESIDENT_BYTES + usage.data)
            members = len(schedule._machine.node.log.voters)
            bounds["memory"] = _most_memory_room(free, usage, members)
        headroom = _headroom_with(schedule, free)
        for resource, room in (headroom.measured or headroom).room.items():
            excess = int(room - bounds.get(resource, room))
            if excess > 0:
                claim = f"{site.current_node()} reports {excess} bytes of {resource} that it lacks"
                site.report(AssertionError(f"wrong answer: {claim}"))
        return headroom

    return patch.object(SnapshotSchedule, "headroom_with", headroom_with)
