"""The nodes of a log, as `paxos status` shows them on a terminal."""

from collections.abc import Mapping
from typing import Final

from rich.table import Table

from paxos._wire.rpc import LogStatus
from paxos.cli._shell.output import Output
from paxos.cli._status.load import duration
from paxos.cli._status.replies import Details, member_ids
from paxos.cli._status.user_class import describe_class
from paxos.state_machine._replica.replica import RESTORED_FROM
from paxos.state_machine._types.versions import version_text

MAX_WIDTH: Final = 100

NUMERIC_COLUMNS: Final = ("chosen", "applied", "queue", "refusals", "timeout", "max RTT")
COLUMNS: Final = ("node", "role", "promised", *NUMERIC_COLUMNS)


def slot_text(slot: int) -> str:
    """Return a slot, or its last digits if a restore has made it start at a huge number."""
    return str(slot) if slot < RESTORED_FROM else f"...{str(slot)[-6:]}"


def limit_width(out: Output) -> None:
    """Wrap all further output, so that no line is wider than the table may be."""
    out.console.width = min(out.console.width, MAX_WIDTH)
    out.console.soft_wrap = False


def print_table(logs: Mapping[str, LogStatus], details: Mapping[str, Details], out: Output) -> None:
    """Print a row for each node, and then what the nodes should have in common."""
    table = Table(box=None, pad_edge=False)
    for name in COLUMNS:
        table.add_column(
            name, justify="right" if name in NUMERIC_COLUMNS else "left", overflow="fold"
        )
    nodes_by_fact: dict[str, dict[str, list[str]]] = {}
    for node_id, status in logs.items():
        node = details.get(node_id, Details())
        table.add_row(node_id, *_cells(status, node))
        for name, value in _facts(status, node).items():
            nodes_by_value = nodes_by_fact.setdefault(name, {})
            nodes_by_value.setdefault(value, []).append(node_id)

    out.print(table)
    out.print()
    for name, nodes_by_value in nodes_by_fact.items():
        for value, nodes in nodes_by_value.items():
            label = name if len(nodes_by_value) == 1 else f"{name} on {', '.join(nodes)}"
            out.print(f"{label}: {value}")


def _cells(status: LogStatus, node: Details) -> list[str]:
    role = "leads" if status.leads else f"follows {status.leader or 'nobody'}"
    slots = [slot_text(status.chosen_below), slot_text(status.applied_below)]
    cells = [role, str(status.promised), *slots]
    load = node.load
    if load is None:  # it has stopped answering
        return cells
    longest_round_trip = max(load.round_trip_seconds.values(), default=None)
    return [
        *cells,
        duration(load.queue_delay_seconds),
        str(load.refusals),
        duration(load.election_timeout_seconds),
        "" if longest_round_trip is None else duration(longest_round_trip),
    ]


def _facts(status: LogStatus, node: Details) -> dict[str, str]:
    """Return the values that are usually the same on all nodes."""
    facts = {
        "members": ", ".join(member_ids(status)),
        "version": f"{version_text(status.active_version)} (code: {version_text(status.version)})",
        "library": node.info.library_version or "unknown",
        "cluster ID": node.info.cluster_id or "unknown",
    }
    if user_class := describe_class(node):
        facts["class"] = user_class
    return facts
