"""The load that a node reports, as `paxos status` shows it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import TypeAlias

Metrics: TypeAlias = Mapping[str, float]
"""A node's reply to `NODE_METRICS`. An older release reports fewer metrics, or none."""

ROUND_TRIP_PREFIX = "round_trip:"
"""Precedes the ID of a peer in the name of a metric."""


@dataclass(frozen=True)
class Load:
    """How busy a node and its links are. The fields are also those of `--json`."""

    queue_delay_seconds: float
    refusals: int
    """The calls that the node has refused because of overload, since it started."""

    election_timeout_seconds: float
    round_trip_seconds: dict[str, float]
    """By the ID of each connected peer."""

    def __str__(self) -> str:
        return (
            f"queue delay: {duration(self.queue_delay_seconds)}, refusals: {self.refusals}, "
            f"election timeout: {duration(self.election_timeout_seconds)}, "
            f"round trips: {self.round_trips_text() or 'none'}"
        )

    def round_trips_text(self) -> str:
        """List the round trips, as in "B 0.4 ms, C 81.0 ms"."""
        round_trips = sorted(self.round_trip_seconds.items())
        return ", ".join(f"{peer} {duration(seconds)}" for peer, seconds in round_trips)


def load_in(metrics: Metrics) -> Load | None:
    """Extract the load from a node's metrics. Return None if its release does not report it."""
    round_trips = {
        name.removeprefix(ROUND_TRIP_PREFIX): seconds
        for name, seconds in metrics.items()
        if name.startswith(ROUND_TRIP_PREFIX)
    }
    try:
        return Load(
            queue_delay_seconds=metrics["queue_delay"],
            refusals=int(metrics["refusals"]),
            election_timeout_seconds=metrics["election_timeout"],
            round_trip_seconds=round_trips,
        )
    except KeyError:
        return None


def load_as_json(load: Load | None) -> dict[str, object]:
    """Convert a node's load for `--json`. If it is unknown, each field is null."""
    if load is None:
        return {field.name: None for field in fields(Load)}
    return asdict(load)


def duration(seconds: float) -> str:
    """Format a duration in milliseconds."""
    milliseconds = seconds * 1000
    return f"{milliseconds:.1f} ms" if milliseconds < 100 else f"{milliseconds:.0f} ms"
