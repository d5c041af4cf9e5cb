"""`paxos status --watch`: poll the nodes of a log every two seconds."""

import argparse
import asyncio
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime
from time import monotonic, sleep, time

from rich.live import Live
from rich.table import Table

from paxos._engine.pacing.timeouts import NetworkTimeout
from paxos._printable import one_line
from paxos._wire.reports import Load, NodeMetrics
from paxos._wire.rpc import LogStatus
from paxos.cli._shell.output import (
    FAILED,
    OK,
    Answer,
    Output,
    encode_json,
    stop_if_killed,
    write_line,
)
from paxos.cli._status.access import AccessSummary
from paxos.cli._status.load import describe_round_trips, duration, load_as_json
from paxos.cli._status.replies import (
    Described,
    NoStatus,
    access_in,
    details_of,
    differing_copies,
    members_in,
    newest_of,
    problems_in,
    problems_in_details,
    status_as_json,
    survey,
)
from paxos.cli._status.user_class import unreadable_states
from paxos.errors import MisuseError
from paxos.runtime import Cluster
from paxos.runtime._sockets.dial import CONNECT_TIMEOUT

INTERVAL = 2.0
"""Seconds between two samples."""

TIMEOUT = NetworkTimeout(1.5)
"""Seconds to wait for a node's reply."""

EXPIRY_WARNING = 30 * 86400.0
"""A certificate is mentioned if it expires within this many seconds."""

NUMERIC_COLUMNS = ("lag", "save", "queue", "refusals", "timeout")
COLUMNS = ("node", "role", *NUMERIC_COLUMNS, "round trips", "")
"""The last column has remarks."""


@dataclass(frozen=True)
class Sample:
    """The reports of all nodes at one moment."""

    at: float
    """Unix time."""

    statuses: Mapping[str, Described]
    metrics: Mapping[str, NodeMetrics]
    measured_at: float
    """Monotonic time, in seconds."""

    access: AccessSummary | None = None
    problems: tuple[str, ...] = ()
    """The problems that the statuses do not show."""


@dataclass(frozen=True)
class NodeLine:
    """One row of the table."""

    status: Described
    is_member: bool
    lag: int = 0
    """The number of chosen slots that the node has not applied yet."""

    save_seconds: float | None = None
    """The mean duration of a save since the previous sample. None if there were no saves."""

    certificate_end: float | None = None
    """When the first of the node's certificates expires, in Unix time."""

    load: Load | None = None
    refusals_per_second: float | None = None
    """Since the previous sample. None for the first one."""


@dataclass(frozen=True)
class Comparison:
    """The changes between two samples."""

    at: float
    rows: Mapping[str, NodeLine]
    problems: list[str]
    writes_per_second: float | None
    """None for the first sample."""

    access: AccessSummary | None = None


def watch(cluster: Cluster, options: argparse.Namespace, out: Output) -> Answer:
    """Show the status until Ctrl-C. The exit code reflects the last sample."""
    if not cluster.is_log:
        raise MisuseError(f"{cluster.source or 'the URL'} does not describe a log: omit --watch")
    nodes = [cluster.require(options.node)] if options.node else list(cluster.addresses)
    last: Sample | None = None
    code = OK
    screen = None
    if out.console.is_terminal and not out.quiet:
        screen = Live(console=out.console, auto_refresh=False)
        stop_if_killed(screen)
    try:
        with screen or nullcontext():
            while True:
                started = monotonic()
                sample = asyncio.run(_sample(cluster, nodes, all_members=not options.node))
                view = compare(sample, last)
                last = sample
                code = FAILED if view.problems else OK
                if screen is not None:
                    screen.update(table_of(view), refresh=True)
                elif not _print(view, options, out):
                    return code, None
                elapsed = monotonic() - started
                sleep(max(0.0, INTERVAL - elapsed))
    except KeyboardInterrupt:
        return code, None


def _print(view: Comparison, options: argparse.Namespace, out: Output) -> bool:
    """Print a line of JSON or a table. Return False if the output has no reader."""
    if options.json:
        return write_line(encode_json(as_json(view)))
    out.print(table_of(view))
    return not out.console.quiet


async def _sample(cluster: Cluster, nodes: list[str], *, all_members: bool) -> Sample:
    """Query these nodes and, with `all_members`, the members that the cluster file omits."""
    has_tls = cluster.load_client_tls() is not None
    seconds = CONNECT_TIMEOUT if has_tls else TIMEOUT  # TLS takes another round trip
    cluster, statuses = await survey(cluster, nodes, all_members=all_members, seconds=seconds)
    details = await details_of(cluster, statuses, seconds, with_checksums=False)
    members = members_in(statuses)
    unreadable = unreadable_states(statuses, details, leads=True)
    return Sample(
        at=time(),
        statuses=statuses,
        metrics={node_id: node.metrics for node_id, node in details.items() if node.metrics},
        measured_at=monotonic(),
        access=access_in(cluster, members, details),
        problems=(*problems_in_details(cluster, members, details), *unreadable),
    )


def compare(sample: Sample, last: Sample | None) -> Comparison:
    """Compute the rows and rates from this sample and the previous one."""
    newest = newest_of(sample.statuses)
    members = members_in(sample.statuses)
    sampled_members = [node_id for node_id in members if node_id in sample.statuses]
    rows: dict[str, NodeLine] = {}
    for node_id, status in sample.statuses.items():
        metrics = sample.metrics.get(node_id)
        previous = None if last is None else last.metrics.get(node_id)
        if isinstance(status, LogStatus) and newest is not None:
            rows[node_id] = NodeLine(
                status,
                is_member=node_id in members,
                lag=newest.chosen_below - status.applied_below,
                save_seconds=None if metrics is None else _mean_save(metrics, previous),
                certificate_end=None if metrics is None else metrics.certificate_end,
                load=None if metrics is None else metrics.load,
                refusals_per_second=_rate(sample, last, node_id, lambda it: it.load.refusals),
            )
        else:
            rows[node_id] = NodeLine(status, is_member=node_id in members)
    problems = problems_in(sample.statuses, sampled_members, differing_copies(sample.statuses))
    problems += sample.problems
    if sample.access is not None and sample.access.problem:
        problems.append(sample.access.problem)
    rates = [_rate(sample, last, node_id, lambda it: it.commands) for node_id in sample.statuses]
    known_rates = [rate for rate in rates if rate is not None]
    # Every node counts the same chosen commands, so the rates must not be added up.
    writes_per_second = max(known_rates, default=None)
    return Comparison(sample.at, rows, problems, writes_per_second, sample.access)


def _mean_save(metrics: NodeMetrics, previous: NodeMetrics | None) -> float | None:
    """Return the mean duration of the saves since the previous metrics, or None without any."""
    saves: float = metrics.saves
    seconds = metrics.save_seconds
    if previous is not None:
        saves = _growth(saves, previous.saves)
        seconds = _growth(seconds, previous.save_seconds)
    return seconds / saves if saves else None


def _rate(
    sample: Sample, last: Sample | None, node_id: str, counter: Callable[[NodeMetrics], int]
) -> float | None:
    """Return the increase of a node's counter per second, or None unless both samples have it."""
    if last is None or node_id not in sample.metrics or node_id not in last.metrics:
        return None
    growth = _growth(counter(sample.metrics[node_id]), counter(last.metrics[node_id]))
    return growth / (sample.measured_at - last.measured_at)


def _growth(now: float, before: float) -> float:
    """Return the increase of a counter, which resets to 0 when the node restarts."""
    return now - before if now >= before else now


def as_json(view: Comparison) -> dict[str, object]:
    """Convert a comparison for `--json`."""
    nodes: dict[str, object] = {}
    for node_id, row in view.rows.items():
        if isinstance(row.status, NoStatus):
            nodes[node_id] = {"error": row.status.message}
        else:
            nodes[node_id] = status_as_json(row.status) | {
                **load_as_json(row.load),
                "refusals_per_second": row.refusals_per_second,
                "lag": row.lag,
                "save_seconds": row.save_seconds,
                "certificate_end": row.certificate_end,
            }
    line: dict[str, object] = {
        "ok": not view.problems,
        "time": view.at,
        "nodes": nodes,
        "writes_per_second": view.writes_per_second,
    }
    if view.access is not None:
        line["access"] = view.access.state
    if view.problems:
        line["error"] = "; ".join(view.problems)
    return line


def table_of(view: Comparison) -> Table:
    """Render a comparison as a table with one row per node."""
    clock = datetime.fromtimestamp(view.at).astimezone().strftime("%H:%M:%S")
    writes = ""
    if view.writes_per_second is not None:
        writes = f"{view.writes_per_second:,.0f} writes/s"
    caption = one_line("; ".join(view.problems)) or "all members answer and follow a leader"
    if view.access is not None:
        caption += f"\n{view.access.text}"
    table = Table(
        title=f"{clock}  {writes}",
        caption=caption,
        title_justify="left",
        caption_justify="left",
        box=None,
    )
    for name in COLUMNS:
        table.add_column(name, justify="right" if name in NUMERIC_COLUMNS else "left")
    for node_id, row in view.rows.items():
        # The column of remarks has an empty heading.
        cells = {"node": node_id, "": _remarks(row, view.at)} | _cells(row)
        table.add_row(*(one_line(cells.get(name, "")) for name in COLUMNS))
    return table


def _cells(row: NodeLine) -> dict[str, str]:
    """Return the cells that a node has reported, by column."""
    status = row.status
    if isinstance(status, NoStatus):
        return {"role": "does not answer" if status.is_silent else "has no status"}
    cells = {
        "role": "leads" if status.leads else f"follows {status.leader or 'nobody'}",
        "lag": f"{row.lag:,} slots",
    }
    if row.save_seconds is not None:
        cells["save"] = duration(row.save_seconds)
    if row.refusals_per_second is not None:
        cells["refusals"] = f"{row.refusals_per_second:,.0f}/s"
    if row.load is not None:
        cells["queue"] = duration(row.load.queue_delay_seconds)
        cells["timeout"] = duration(row.load.election_timeout_seconds)
        cells["round trips"] = describe_round_trips(row.load)
    return cells


def _remarks(row: NodeLine, now: float) -> str:
    """Return any warnings about a node."""
    remarks = [] if row.is_member else ["not a member"]
    end = row.certificate_end
    if end is not None and end - now < EXPIRY_WARNING:
        days = (end - now) / 86400
        expiry = f"expires in {days:.0f} days" if end > now else "expired"
        remarks.append(f"certificate {expiry}")
    return ", ".join(remarks)
