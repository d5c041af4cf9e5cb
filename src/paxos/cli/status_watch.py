"""`paxos status --watch`: poll the nodes of a log every two seconds."""

import argparse
import asyncio
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from time import monotonic, sleep, time
from typing import TypeAlias

from rich.live import Live
from rich.table import Table

from paxos.cli.output import FAILED, OK, Answer, Output, encode_json, stop_if_killed, write_line
from paxos.cli.status import (
    Described,
    ask_each,
    differing_copies,
    members_besides,
    newest_of,
    problems_in,
    status_as_json,
    unreachable,
)
from paxos.engine.stats import NODE_METRICS
from paxos.errors import FaultError, MisuseError
from paxos.runtime import Cluster, LogClient, RefusedError
from paxos.runtime._net.log_protocol import LogStatus

INTERVAL = 2.0
"""Seconds between two samples."""

TIMEOUT = 1.5
"""Seconds to wait for a node's reply."""

EXPIRY_WARNING = 30 * 86400.0
"""A certificate is mentioned if it expires within this many seconds."""

Metrics: TypeAlias = Mapping[str, float]
"""A node's reply to `NODE_METRICS`. Empty for older releases."""


@dataclass(frozen=True)
class Sample:
    """The reports of all nodes at one moment."""

    at: float
    """Unix time."""

    statuses: Mapping[str, Described]
    metrics: Mapping[str, Metrics]
    measured_at: float
    """Monotonic time, in seconds."""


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


@dataclass(frozen=True)
class Comparison:
    """The changes between two samples."""

    at: float
    rows: Mapping[str, NodeLine]
    problems: list[str]
    writes_per_second: float | None
    """None for the first sample."""


def watch(cluster: Cluster, options: argparse.Namespace, out: Output) -> Answer:
    """Show the status until Ctrl-C. The exit code reflects the last sample."""
    if not cluster.is_log:
        raise MisuseError(f"{cluster.source or 'the URL'} does not describe a log: omit --watch")
    nodes = [cluster.require(options.node)] if options.node else list(cluster.addresses)
    screen = Live(console=out, auto_refresh=False) if out.is_terminal and not out.quiet else None
    last: Sample | None = None
    code = OK
    if screen is not None:
        stop_if_killed(screen)
    try:
        with screen or nullcontext():
            while True:
                started = monotonic()
                sample = asyncio.run(_sample(cluster, nodes, all_members=not options.node))
                view = compare(sample, last)
                last, code = sample, FAILED if view.problems else OK
                if screen is not None:
                    screen.update(table_of(view), refresh=True)
                elif not _print(view, options, out):
                    return code, None
                sleep(max(0.0, INTERVAL - (monotonic() - started)))
    except KeyboardInterrupt:
        return code, None


def _print(view: Comparison, options: argparse.Namespace, out: Output) -> bool:
    """Print a line of JSON or a table. Return False if the output has no reader."""
    if options.json:
        return write_line(encode_json(as_json(view)))
    out.print(table_of(view))
    return not out.quiet


async def _sample(cluster: Cluster, nodes: list[str], *, all_members: bool) -> Sample:
    """Query these nodes and, with `all_members`, the members that the cluster file omits."""
    metrics = dict[str, dict[str, float]]()

    async def ask(known: Cluster, node_id: str) -> Described:
        metrics[node_id] = {}
        try:
            async with LogClient(known, node_id=node_id, pinned=True) as client:
                status = await client.status(timeout=TIMEOUT)
                with suppress(RefusedError):  # an older release has no metrics
                    metrics[node_id] = await client.ask(NODE_METRICS, stale=True, timeout=TIMEOUT)
                return status
        except (FaultError, RefusedError) as fault:
            return unreachable(known, node_id, fault)

    statuses = await ask_each(nodes, partial(ask, cluster))
    if all_members:
        joined = members_besides(cluster, statuses)
        statuses |= await ask_each(joined.addresses, partial(ask, joined))
    return Sample(time(), statuses, metrics, monotonic())


def compare(sample: Sample, last: Sample | None) -> Comparison:
    """Compute the rows and rates from this sample and the previous one."""
    newest = newest_of(sample.statuses)
    members = list(sample.statuses) if newest is None else [member[0] for member in newest.members]
    shown = [node_id for node_id in members if node_id in sample.statuses]
    before: Mapping[str, Metrics] = {} if last is None else last.metrics
    rows = dict[str, NodeLine]()
    writes: float | None = None
    for node_id, status in sample.statuses.items():
        metrics, previous = sample.metrics[node_id], before.get(node_id, {})
        if isinstance(status, LogStatus) and newest is not None:
            saves = _growth(metrics, previous, "saves")
            seconds = _growth(metrics, previous, "save_seconds")
            rows[node_id] = NodeLine(
                status,
                node_id in members,
                newest.chosen_below - status.applied_below,
                seconds / saves if saves else None,
                metrics.get("certificate_end"),
            )
            if previous and last is not None:
                elapsed = sample.measured_at - last.measured_at
                writes = max(writes or 0.0, _growth(metrics, previous, "commands") / elapsed)
        else:
            rows[node_id] = NodeLine(status, node_id in members)
    problems = problems_in(sample.statuses, shown, differing_copies(sample.statuses))
    return Comparison(sample.at, rows, problems, writes)


def _growth(metrics: Metrics, previous: Metrics, name: str) -> float:
    """Return the increase of a counter, which resets to 0 when the node restarts."""
    now, before = metrics.get(name, 0.0), previous.get(name, 0.0)
    return now - before if now >= before else now


def as_json(view: Comparison) -> dict[str, object]:
    """Convert a comparison for `--json`."""
    nodes: dict[str, object] = {}
    for node_id, row in view.rows.items():
        if isinstance(row.status, str):
            nodes[node_id] = {"error": row.status}
        else:
            nodes[node_id] = status_as_json(row.status) | {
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
    if view.problems:
        line["error"] = "; ".join(view.problems)
    return line


def table_of(view: Comparison) -> Table:
    """Render a comparison as a table with one row per node."""
    clock = datetime.fromtimestamp(view.at).astimezone().strftime("%H:%M:%S")
    writes = "" if view.writes_per_second is None else f"{view.writes_per_second:,.0f} writes/s"
    table = Table(
        title=f"{clock}  {writes}",
        caption="; ".join(view.problems) or "all members answer and follow a leader",
        title_justify="left",
        caption_justify="left",
        box=None,
    )
    for name in ("node", "role", "lag", "save", ""):
        table.add_column(name, justify="right" if name in {"lag", "save"} else "left")
    for node_id, row in view.rows.items():
        if isinstance(row.status, str):
            table.add_row(node_id, "does not answer", "", "", _remarks(row, view.at))
            continue
        assert isinstance(row.status, LogStatus)  # noqa: S101 - only logs are watched
        role = "leads" if row.status.leads else f"follows {row.status.leader or 'nobody'}"
        save = "" if row.save_seconds is None else f"{row.save_seconds * 1000:.1f} ms"
        table.add_row(node_id, role, f"{row.lag:,} slots", save, _remarks(row, view.at))
    return table


def _remarks(row: NodeLine, now: float) -> str:
    """Return any warnings about a node."""
    remarks = [] if row.is_member else ["not a member"]
    end = row.certificate_end
    if end is not None and end - now < EXPIRY_WARNING:
        days = (end - now) / 86400
        expiry = f"expires in {days:.0f} days" if end > now else "expired"
        remarks.append(f"certificate {expiry}")
    return ", ".join(remarks)
