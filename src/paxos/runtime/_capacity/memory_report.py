"""Describes a node's memory and headroom in words."""

from typing import Final

from paxos._engine.capacity.headroom import DISK, MEMORY, Headroom
from paxos._engine.capacity.quota import mebibytes
from paxos._wire.reports import MemoryReport

_RESOURCE_NAMES: Final = {MEMORY: "memory", DISK: "disk space"}

MANY_OBJECTS: Final = 100
"""From this number on, the objects that are too small to be listed may matter together."""


def describe_memory(report: MemoryReport) -> str:
    """Summarize a report in one line."""
    parts = [f"process: {_format_usage(report.used_bytes, report.limit_bytes)}"]
    if report.objects_bytes or report.objects_limit_bytes:
        parts.append(f"objects: {_format_usage(report.objects_bytes, report.objects_limit_bytes)}")
    if report.largest_objects:
        sizes = [f"{name!r} {mebibytes(size)}" for name, size in report.largest_objects.items()]
        parts.append(f"largest: {', '.join(sizes)}")
    unlisted_bytes = report.objects_bytes - sum(report.largest_objects.values())
    if report.objects >= MANY_OBJECTS and unlisted_bytes > report.objects_bytes / 2:
        parts.append(
            f"mostly in {report.objects:,} small objects, of which {report.empty_objects:,} are "
            "empty (`paxos objects` lists and deletes them)"
        )
    return ", ".join(parts)


def describe_shortage(headroom: Headroom) -> str:
    """Say which resources of a node are low."""
    parts: list[str] = []
    for resource in headroom.low:
        room = headroom.room[resource]
        growth = f"{mebibytes(room)} more" if room > 0 else "no more"
        parts.append(f"{_RESOURCE_NAMES[resource]} for {growth}")
    return f"its state takes {mebibytes(headroom.state)}, and it has {', and '.join(parts)}"


def _format_usage(used: int, limit: int) -> str:
    if not limit:
        return mebibytes(used)
    return f"{mebibytes(used)} of {mebibytes(limit)} ({100 * used // limit}%)"
