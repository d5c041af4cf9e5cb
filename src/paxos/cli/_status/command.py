"""`paxos status`: show the status of each node."""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Mapping

from msgspec import structs, to_builtins

from paxos.cli._status.load import load_as_json
from paxos.cli._status.table import limit_width, print_table
from paxos.cli._status.user_class import class_findings
from paxos.cli._status.watch import watch
from paxos.cli.output import FAILED, OK, Answer, Output
from paxos.cli.status import (
    Described,
    Details,
    NoStatus,
    access_in,
    cluster_of,
    details_of,
    differing_copies,
    differing_states,
    member_ids,
    members_in,
    problems_in,
    problems_in_details,
    status_as_json,
    survey,
    unchecked_edits,
    wait_for_leader,
    with_node_ids,
)
from paxos.runtime import protocol
from paxos.runtime._capacity.memory_report import describe_shortage, headroom_in, memory_in
from paxos.runtime._monitors.class_report import ClassReport
from paxos.runtime._net.log_protocol import LogStatus
from paxos.runtime.protocol import text
from paxos.state_machine._typed.versions import version_text


def status(options: argparse.Namespace, out: Output) -> Answer:
    """Show the status of each node.

    Fails unless all members reply and have a leader, and no replicas have diverged.
    """
    cluster = with_node_ids(cluster_of(options))
    if options.watch:
        return watch(cluster, options, out)
    nodes = [options.node] if options.node else list(cluster.addresses)
    cluster, statuses = asyncio.run(survey(cluster, nodes, all_members=not options.node))
    cluster, statuses = asyncio.run(wait_for_leader(cluster, statuses))
    members = members_in(statuses)
    details = asyncio.run(details_of(cluster, statuses))
    _print_nodes(statuses, details, out)
    _print_memory(statuses, details, out)
    _print_shortages(details, out)

    problems = problems_in(statuses, members, _diverged_pairs(statuses, details))
    problems += problems_in_details(cluster, members, details)
    notices, class_problems = class_findings(members, statuses, details)
    for notice in [*notices, *unchecked_edits(details)]:
        out.print(notice)
    problems += class_problems
    result: dict[str, object] = {"nodes": _nodes_as_json(statuses, details)}
    access = access_in(cluster, members, details)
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
    if out.file.isatty():  # not `is_terminal`, which $FORCE_COLOR also sets for a script's pipe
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
        memory = memory_in(node.metrics)
        if memory is not None and isinstance(status, LogStatus) and status.leads:
            out.print(f"memory of {node_id}: {memory}")


def _print_shortages(details: Mapping[str, Details], out: Output) -> None:
    for node_id, node in details.items():
        headroom = headroom_in(node.metrics)
        if headroom is not None and headroom.low:
            out.print(f"{node_id} is running out of room: {describe_shortage(headroom)}")


def _diverged_pairs(statuses: Mapping[str, Described], details: Mapping[str, Details]) -> list[str]:
    """Name the pairs of nodes that have applied different commands, or have different states."""
    for node_id in members_in(statuses):
        findings = details[node_id].findings if node_id in details else None
        if findings is not None and findings.divergence is not None:
            return []  # the node's own report says more
    return differing_copies(statuses) or differing_states(details)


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
        fields.update(load_as_json(node_details.load))
        fields.update(ClassReport.from_metrics(node_details.metrics)._asdict())
        memory = memory_in(node_details.metrics)
        fields["memory"] = None if memory is None else memory._asdict()
        headroom = headroom_in(node_details.metrics)
        fields["headroom_bytes"] = None if headroom is None else headroom.room
        if node_details.findings is not None:
            fields["divergence"] = to_builtins(node_details.findings.divergence)
            fields["replay_difference"] = to_builtins(node_details.findings.replay)
            fields["overwritten"] = to_builtins(node_details.findings.overwritten)
            fields["unchecked_replay"] = to_builtins(node_details.findings.unchecked)
        if node_details.info.access is not None:
            fields["access"] = structs.asdict(node_details.info.access)
    return described


def _details_text(details: Details | None) -> str:
    if details is None:
        return ""
    library = details.info.library_version or "unknown"
    cluster_id = details.info.cluster_id or "unknown"
    identity = f", library: {library}, cluster ID: {cluster_id}"
    return identity if details.load is None else f"{identity}, {details.load}"


def _line(status: protocol.Status | LogStatus) -> str:
    role = "leads" if status.leads else f"follows {status.leader or 'nobody'}"
    if isinstance(status, LogStatus):
        members = ", ".join(member_ids(status))
        return (
            f"{role}, promised {status.promised}, slots chosen: {status.chosen_below}, applied: "
            f"{status.applied_below}, members: {members}, version: "
            f"{version_text(status.active_version)} (code: {version_text(status.version)})"
        )
    chosen = text(status.chosen.value) if status.chosen else "not known"
    return f"{role}, promised {status.promised}, accepted {status.accepted}, chosen {chosen}"
