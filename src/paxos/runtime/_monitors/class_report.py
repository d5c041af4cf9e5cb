"""What needs attention in a user's class, as a node logs it and `paxos status` shows it."""

from collections.abc import Mapping
from datetime import timedelta

from paxos._wire.reports import ClassReport
from paxos.state_machine._database.scripted import NEW_INDEX_RELEASE


def describe_inactive(supported: int, active: int) -> str:
    """Say that nobody has activated a version."""
    return (
        f"all members support version {supported} of the class, but only version {active} is "
        f"active: when the deploy is complete, run `paxos activate {supported}`"
    )


def describe_mixed_sqlite(reports: Mapping[str, ClassReport]) -> str:
    """Say which members are on which side of SQLite 3.44, or return "" if all are on one."""
    releases = {name: report.index_sqlite for name, report in sorted(reports.items())}
    earlier = [name for name, release in releases.items() if 0 < release < NEW_INDEX_RELEASE]
    later = [name for name, release in releases.items() if release >= NEW_INDEX_RELEASE]
    if not earlier or not later:
        return ""
    return (
        f"SQLite is older than 3.44 on {', '.join(earlier)}, but not on {', '.join(later)}. "
        "Upgrade the older SQLite, which must optimize each full-text index that it receives from "
        "a newer one"
    )


def describe_frozen_time(seconds: float) -> str:
    """Say that the recorded time is this far ahead."""
    return (
        f"now() is frozen, because the time in the log is {timedelta(seconds=int(seconds))} "
        "ahead of the members' clocks: correct all clocks, and run `paxos timers --reset-clock`"
    )


def describe_gap(seconds: float, timers: int) -> str:
    """Say that a gap waits for its confirmation."""
    return (
        f"the clocks are {timedelta(seconds=int(seconds))} ahead of the log, so TTLs, delays and "
        f"timers are on hold: {timers}. Their keys are hidden. If the clocks are wrong, correct "
        "them. If that much time has passed, run `paxos timers --confirm-gap`"
    )
