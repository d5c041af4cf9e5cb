"""What `paxos restore` says about the TTLs, delays and timers that are due in a backup."""

import time
from collections.abc import Iterable
from datetime import timedelta

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queues import DELAYED
from paxos.objects._machine.timers import CALL, KEY
from paxos.objects._node.combined import MARK
from paxos.runtime._backup.metadata import LogBackup
from paxos.state_machine._replica.snapshots import machine_parts
from paxos.state_machine._types.versions import parts_of


def describe_overdue(
    backup: LogBackup, chunks: Iterable[bytes]
) -> tuple[list[str], dict[str, object]]:
    """Return the lines and the JSON for a cluster that starts now, from this backup."""
    objects = Objects()
    version, _ = parts_of(backup.active_version)
    if 0 < version <= Objects.version:
        parts = machine_parts(chunks)
        objects.restore(part[len(MARK) :] for part in parts if part.startswith(MARK))
    now = int(time.time() * 1000)
    kinds, gap = objects.count_overdue((now, now))
    counts = {"keys": kinds[KEY], "jobs": kinds[DELAYED], "timers": kinds[CALL]}
    result: dict[str, object] = {**counts, "needs_confirmation": bool(gap)}
    if not objects.timers_of and not objects.calls:
        return [], result
    if not objects.epochs:
        return ["This backup has no recorded time: nothing expires or fires for its age"], result
    summary = (
        f"Keys that will expire at the start: {kinds[KEY]}. Timers that will fire: {kinds[CALL]}. "
        f"Delayed jobs that will be ready: {kinds[DELAYED]}"
    )
    lines = [summary]
    if gap:
        lines.append(
            f"The backup is {timedelta(seconds=gap // 1000)} old, so those keys are only hidden, "
            "and nothing fires, until you run `paxos timers --confirm-gap`"
        )
    return lines, result
