"""`paxos status`: show the status of each node."""

import argparse
import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from msgspec import structs, to_builtins

from paxos._engine.decision_service import Status
from paxos._engine.divergence.findings import Findings
from paxos._wire.reports import ClassReport, NodeMetrics
from paxos._wire.rpc import LogStatus
from paxos.cli._cluster.requests import cluster_of
from paxos.cli._shell.output import FAILED, OK, UNKNOWN, Answer, Output
from paxos.cli._shell.progress import ProgressLine
from paxos.cli._status.comparison import (
    Members,
    StalledError,
    can_compare,
    compare,
    differing_pairs,
    doubts_in,
)
from paxos.cli._status.load import describe_load, load_as_json
from paxos.cli._status.replies import (
    Described,
    Details,
    NoStatus,
    access_in,
    details_of,
    differing_copies,
    differing_states,
    findings_in,
    member_ids,
    members_in,
    notices_in,
    problems_in,
    problems_in_details,
    status_as_json,
    survey,
    wait_for_leader,
    with_node_ids,
)
from paxos.cli._status.table import limit_width, print_table, slot_text
from paxos.cli._status.upgrade import upgrade_findings
from paxos.cli._status.user_class import (
    checksum_of_class,
    class_findings,
    describe_class,
    name_of_class,
)
from paxos.cli._status.watch import watch
from paxos.errors import MisuseError
from paxos.runtime import Cluster
from paxos.runtime._capacity.memory_report import describe_memory
from paxos.runtime._sockets.protocol import text
from paxos.state_machine._replica.replica import RESTORED_FROM
from paxos.state_machine._types.versions import version_text


class _Report(NamedTuple):
    """What the nodes have answered."""

    cluster: Cluster
    statuses: dict[str, Described]
    details: dict[str, Details]

    @property
    def members(self) -> list[str]:
        return members_in(self.statuses)

    @property
    def findings(self) -> dict[str, Findings]:
        return findings_in(self.members, self.details)

    @property
    def leader(self) -> str:
        logs = [status for status in self.statuses.values() if isinstance(status, LogStatus)]
        return next((status.node_id for status in logs if status.leads), "")

    def problems(self, differing: Sequence[str] = ()) -> list[str]:
        """`differing` names pairs of nodes whose states are known to differ."""
        pairs: Sequence[str] = ()
        if all(each.divergence is None for each in self.findings.values()):  # that says more
            pairs = differing or differing_copies(self.statuses) or differing_states(self.details)
        problems = problems_in(self.statuses, self.members, pairs)
        return problems + problems_in_details(self.cluster, self.members, self.details)


def status(options: argparse.Namespace, out: Output) -> Answer:
    """Show the status of each node.

    Fails unless all members reply and have a leader, and no replicas have diverged.
    """
    if options.compare and (options.watch or options.node):
        raise MisuseError("--compare needs all members, and runs once: omit --node and --watch")
    cluster = with_node_ids(cluster_of(options))
    if options.watch:
        return watch(cluster, options, out)
    report = asyncio.run(_ask(cluster, options.node))
    if options.compare:
        return _compare(report, out)
    return _show(report, report.problems(), out)


async def _ask(cluster: Cluster, node_id: str | None = None) -> _Report:
    nodes = [node_id] if node_id else list(cluster.addresses)
    cluster, statuses = await survey(cluster, nodes, all_members=not node_id)
    cluster, statuses = await wait_for_leader(cluster, statuses)
    return _Report(cluster, statuses, await details_of(cluster, statuses))


def _compare(before: _Report, out: Output) -> Answer:
    """Compare the members' whole states, and then show the status."""
    if not before.cluster.is_log:
        raise MisuseError("a cluster that decides one value has no states: omit --compare")
    members = before.members
    if problems_in(before.statuses, members, differ=()):
        return _show(before, before.problems(), out)
    if not before.leader or any(before.details[name].findings is None for name in members):
        problem = "a member was busy, or the leader has just changed: try again"
        return _show(before, before.problems() or [problem], out)

    compared: Members = before.findings
    report = before
    if can_compare(compared, before.leader):
        try:
            compared = _compare_with_progress(before, out)
        except StalledError as error:
            report = asyncio.run(_ask(before.cluster))
            return _show(report, [*report.problems(), str(error)], out)
        report = asyncio.run(_ask(before.cluster))
    code, result = _show(report, report.problems(differing_pairs(compared)), out)
    doubts = doubts_in(compared) if len(members) > 1 else []
    if code != OK:
        return code, result
    if doubts:
        return UNKNOWN, result | {"error": "; ".join(doubts)}
    out.print("No difference found")
    return OK, result


def _compare_with_progress(report: _Report, out: Output) -> Members:
    with ProgressLine(out.console) as line:

        def show(progress: str) -> None:
            if out.console.is_terminal:
                line.update(lambda: f"comparing: {progress}")

        return asyncio.run(compare(report.cluster, report.leader, report.findings, show))


def _show(report: _Report, problems: list[str], out: Output) -> tuple[int, dict[str, object]]:
    """Print the status. It fails with these problems, and those of the class and of access."""
    cluster, statuses, details = report
    _print_nodes(statuses, details, out)
    _print_memory(statuses, details, out)
    _print_shortages(details, out)
    notices, class_problems = class_findings(report.members, statuses, details)
    infos = {node_id: node.info for node_id, node in details.items() if node.has_answered}
    upgrade = upgrade_findings(report.members, infos)
    for notice in [*notices, *upgrade.notices, *notices_in(details)]:
        out.print(notice)
    problems = problems + class_problems + upgrade.problems
    result: dict[str, object] = {"nodes": _nodes_as_json(statuses, details)}
    if upgrade.awaited:
        result["upgrade_awaits"] = upgrade.awaited
    access = access_in(cluster, report.members, details)
    if access is not None:
        out.print(access.text)
        result["access"] = access.state
        if access.problem:
            problems.append(access.problem)
    if problems:
        return FAILED, result | {"error": "; ".join(problems)}
    return OK, result


def _print_nodes(
    statuses: Mapping[str, Described], details: Mapping[str, Details], out: Output
) -> None:
    """Print a line for each node. On a terminal, the nodes of a log that answer get a table."""
    in_table: dict[str, LogStatus] = {}
    if out.console.file.isatty():  # $FORCE_COLOR sets `is_terminal` for a script's pipe too
        in_table = {name: each for name, each in statuses.items() if isinstance(each, LogStatus)}
    if in_table:
        limit_width(out)
        print_table(in_table, details, out)
    members = members_in(statuses)
    for node_id, status in statuses.items():
        if node_id in in_table:
            continue
        if not isinstance(status, NoStatus):
            out.print(f"{node_id}  {_line(status)}{_details_text(details.get(node_id))}")
        elif node_id in members:
            out.print(status.message)
        else:
            out.print(f"{node_id}  is not a member, and does not answer")


def _print_memory(
    statuses: Mapping[str, Described], details: Mapping[str, Details], out: Output
) -> None:
    """Show the memory of the leader, whose limit is the one in effect."""
    for node_id, node in details.items():
        status = statuses[node_id]
        if node.metrics is not None and isinstance(status, LogStatus) and status.leads:
            out.print(f"memory of {node_id}: {describe_memory(node.metrics.memory)}")


def _print_shortages(details: Mapping[str, Details], out: Output) -> None:
    for node_id, node in details.items():
        if node.metrics is not None and node.metrics.shortage:
            out.print(f"{node_id} is running out of room: {node.metrics.shortage}")


def _nodes_as_json(
    statuses: Mapping[str, Described], details: Mapping[str, Details]
) -> dict[str, dict[str, object]]:
    described: dict[str, dict[str, object]] = {}
    for node_id, status in statuses.items():
        if isinstance(status, NoStatus):
            described[node_id] = {"error": status.message}
        else:
            described[node_id] = status_as_json(status)
    for node_id, node_details in details.items():
        fields = described[node_id]
        fields["cluster_id"] = node_details.info.cluster_id or None
        fields["library_version"] = node_details.info.library_version or None
        fields["class"] = name_of_class(node_details)
        fields["class_checksum"] = checksum_of_class(node_details)
        fields["format_level"] = node_details.info.active_level
        fields["supported_format_level"] = node_details.info.level
        fields.update(load_as_json(node_details.load))
        fields.update(_metrics_as_json(node_details.metrics))
        if node_details.findings is not None:
            fields["divergence"] = to_builtins(node_details.findings.divergence)
            fields["replay_difference"] = to_builtins(node_details.findings.replay)
            fields["outage"] = node_details.findings.outage or None
            fields["copy_bytes"] = node_details.findings.copy_bytes
        if node_details.info.access is not None:
            fields["access"] = structs.asdict(node_details.info.access)
    return described


def _metrics_as_json(metrics: NodeMetrics | None) -> dict[str, Any]:
    if metrics is None:
        others = ["memory", "headroom_bytes", "unreadable", "migration"]
        return dict.fromkeys([*ClassReport._fields, *others])
    room = {"memory": metrics.memory._asdict(), "headroom_bytes": metrics.headroom}
    migration = None if metrics.migration is None else metrics.migration._asdict()
    code = {"unreadable": metrics.unreadable or None, "migration": migration}
    return metrics.user_class._asdict() | room | code


def _details_text(details: Details | None) -> str:
    if details is None:
        return ""
    library = details.info.library_version or "unknown"
    cluster_id = details.info.cluster_id or "unknown"
    identity = f", library: {library}, cluster ID: {cluster_id}"
    if user_class := describe_class(details):
        identity = f", class: {user_class}{identity}"
    return identity if details.load is None else f"{identity}, {describe_load(details.load)}"


def _progress(status: LogStatus) -> str:
    chosen = slot_text(status.chosen_below)
    applied = slot_text(status.applied_below)
    if status.chosen_below < RESTORED_FROM:
        return f"slots chosen: {chosen}, applied: {applied}"
    return f"chosen below slot {chosen}, applied below {applied}"  # the number is no count


def _line(status: Status | LogStatus) -> str:
    role = "leads" if status.leads else f"follows {status.leader or 'nobody'}"
    if isinstance(status, LogStatus):
        members = ", ".join(member_ids(status))
        return (
            f"{role}, promised {status.promised}, {_progress(status)}, members: {members}, "
            f"version: {version_text(status.active_version)} (code: {version_text(status.version)})"
        )
    chosen = text(status.chosen.value) if status.chosen else "not known"
    return f"{role}, promised {status.promised}, accepted {status.accepted}, chosen {chosen}"
