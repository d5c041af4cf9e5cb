"""The load that a node reports, as `paxos status` shows it."""

from typing import Any

from paxos._wire.reports import Load


def describe_load(load: Load) -> str:
    """Summarize a node's load in one line."""
    return (
        f"queue delay: {duration(load.queue_delay_seconds)}, refusals: {load.refusals}, "
        f"election timeout: {duration(load.election_timeout_seconds)}, "
        f"round trips: {describe_round_trips(load) or 'none'}"
    )


def describe_round_trips(load: Load) -> str:
    """List the round trips, as in "B 0.4 ms, C 81.0 ms"."""
    round_trips = sorted(load.round_trip_seconds.items())
    return ", ".join(f"{peer} {duration(seconds)}" for peer, seconds in round_trips)


def load_as_json(load: Load | None) -> dict[str, Any]:
    """Convert a node's load for `--json`. If it is unknown, each field is null."""
    return dict.fromkeys(Load._fields) if load is None else load._asdict()


def duration(seconds: float) -> str:
    """Format a duration in milliseconds."""
    milliseconds = seconds * 1000
    return f"{milliseconds:.1f} ms" if milliseconds < 100 else f"{milliseconds:.0f} ms"
