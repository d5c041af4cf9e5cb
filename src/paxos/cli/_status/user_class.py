"""What `paxos status` says about the user's class."""

from collections.abc import Collection, Mapping

from paxos._wire.rpc import LogStatus
from paxos.cli._status.boundary import boundary_findings
from paxos.cli._status.replies import Described, Details
from paxos.runtime._data_dir.node_ids import CODE_ID
from paxos.runtime._monitors.class_report import (
    describe_frozen_time,
    describe_gap,
    describe_inactive,
    describe_mixed_sqlite,
)
from paxos.state_machine._incidents import describe_drop
from paxos.state_machine._types.versions import parts_of


def checksum_of_class(node: Details) -> str | None:
    """Return that of the files which define a node's class, as they were at its start."""
    checksum = None if node.metrics is None else node.metrics.ids.get(CODE_ID)
    return None if checksum is None or not name_of_class(node) else f"{int(checksum):08x}"


def name_of_class(node: Details) -> str | None:
    """Return None if a node runs only the shared objects, or does not say."""
    return None if node.metrics is None else node.metrics.class_name or None


def describe_class(node: Details) -> str:
    """Return the name and the checksum of a node's class, or else an empty string."""
    checksum = checksum_of_class(node)
    return "" if checksum is None else f"{name_of_class(node)} ({checksum})"


def unreadable_states(
    statuses: Mapping[str, Described], details: Mapping[str, Details], *, leads: bool
) -> list[str]:
    """Say what the code of the leader, or of the followers, cannot read, and the remedy."""
    return [
        f"the code on {name} {node.metrics.unreadable}"
        for name, node in details.items()
        if node.metrics is not None and node.metrics.unreadable and _leads(statuses[name]) == leads
    ]


def _leads(status: Described) -> bool:
    return isinstance(status, LogStatus) and status.leads


def _running_migrations(details: Mapping[str, Details]) -> list[str]:
    return [
        f"{name} has been running migration {running.name} for {running.seconds:.0f} s, and "
        "commands wait for it"
        for name, node in details.items()
        if node.metrics is not None and (running := node.metrics.migration) is not None
    ]


def class_findings(
    members: Collection[str], statuses: Mapping[str, Described], details: Mapping[str, Details]
) -> tuple[list[str], list[str]]:
    """Return the notices, which leave the exit code alone, and the problems."""
    replies = [statuses.get(member) for member in members]
    logs = [reply for reply in replies if isinstance(reply, LogStatus)]
    by_member = {
        name: node.metrics.user_class
        for name, node in details.items()
        if name in members and node.metrics is not None
    }
    reports = list(by_member.values())
    notices, problems = boundary_findings(members, by_member)
    problems += unreadable_states(statuses, details, leads=True)
    notices += unreadable_states(statuses, details, leads=False)
    notices += _running_migrations(details)
    if not logs or not reports:
        return notices, problems

    supported = min(parts_of(status.version)[1] for status in logs)
    active = max(parts_of(status.active_version)[1] for status in logs)
    if len(logs) == len(members) and supported > active:
        notices.append(describe_inactive(supported, active))
    dropped = {name: since for report in reports for name, since in report.dropped.items()}
    for name, since in dropped.items():
        if since > active:
            problems.append(f"the nodes {describe_drop(name, since)}")
        else:
            notices.append(f"what commands did with {name} before version {since} was dropped")
    if failed := max(report.failed_timers for report in reports):
        notices.append(f"failed timers: {failed}. To see and retry them, run `paxos timers`")
    if seconds := max(report.time_ahead_seconds for report in reports):
        notices.append(describe_frozen_time(seconds))
    most_held = max(reports, key=lambda report: report.held_timers)
    if most_held.held_timers:
        problems.append(describe_gap(most_held.gap_seconds, most_held.held_timers))
    if mixed := describe_mixed_sqlite(by_member):
        notices.append(mixed)
    return notices, problems
