"""A node's memory figures, and their form in the reply to `NODE_METRICS`."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from paxos.engine._quota import mebibytes

_TOTALS: Final = ("used_bytes", "limit_bytes", "objects_bytes", "objects_limit_bytes")
_TOTAL_PREFIX: Final = "memory:"
_OBJECT_PREFIX: Final = "object_bytes:"


class MemoryReport(NamedTuple):
    """The memory of a process and of its objects. 0 means unknown, or no limit."""

    used_bytes: int
    limit_bytes: int
    objects_bytes: int
    objects_limit_bytes: int
    largest_objects: dict[str, int]

    def as_metrics(self) -> dict[str, float]:
        """Flatten the report. `memory_in` reverses this."""
        metrics: dict[str, float] = {_TOTAL_PREFIX + name: getattr(self, name) for name in _TOTALS}
        for name, size in self.largest_objects.items():
            metrics[_OBJECT_PREFIX + name] = size
        return metrics

    def __str__(self) -> str:
        parts = [f"process: {_format_usage(self.used_bytes, self.limit_bytes)}"]
        if self.objects_bytes or self.objects_limit_bytes:
            parts.append(f"objects: {_format_usage(self.objects_bytes, self.objects_limit_bytes)}")
        if self.largest_objects:
            sizes = [f"{name!r} {mebibytes(size)}" for name, size in self.largest_objects.items()]
            parts.append(f"largest: {', '.join(sizes)}")
        return ", ".join(parts)


def memory_in(metrics: Mapping[str, float]) -> MemoryReport | None:
    """Extract the report from a node's metrics. Return None if its release has none."""
    largest = {
        name.removeprefix(_OBJECT_PREFIX): int(size)
        for name, size in metrics.items()
        if name.startswith(_OBJECT_PREFIX)
    }
    try:
        totals = {name: int(metrics[_TOTAL_PREFIX + name]) for name in _TOTALS}
    except KeyError:
        return None
    return MemoryReport(**totals, largest_objects=largest)


def _format_usage(used: int, limit: int) -> str:
    if not limit:
        return mebibytes(used)
    return f"{mebibytes(used)} of {mebibytes(limit)} ({100 * used // limit}%)"
