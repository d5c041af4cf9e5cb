"""`paxos status --watch`: the nodes of a log, looked at again every two seconds."""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Collection, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime
from time import monotonic, sleep, time
from typing import TypeAlias

from rich.live import Live
from rich.table import Table

from paxos.cli.output import FAILED, OK, Answer, Output, encode_json, stop_if_killed, write_line
from paxos.cli.status import (
    Described,
    differing_copies,
    members_besides,
    newest_of,
    problems_in,
    status_as_json,
    unreachable,
)
from paxos.engine.stats import NODE_FIGURES
from paxos.errors import FaultError, MisuseError
from paxos.runtime import Cluster, LogClient, RefusedError
from paxos.runtime._net.log_protocol import LogStatus

EVERY = 2.0
"""Seconds between two looks."""

TIMEOUT = 1.5
"""How many seconds a node may take to answer."""

SOON = 30 * 86400.0
"""How many seconds before its end a certificate is shown."""

Figures: TypeAlias = Mapping[str, float]
"""The answer of a node to `NODE_FIGURES`. Older nodes tell nothing."""


@dataclass(frozen=True)
class Look:
    """The reports of all nodes at one moment."""

    at: float
    """Seconds since 1970."""

    statuses: Mapping[str, Described]
    figures: Mapping[str, Figures]
    measured_at: float
    """Seconds of a clock that nobody sets."""


@dataclass(frozen=True)
class NodeLine:
    """A node, as it is shown."""

    status: Described
    is_member: bool
    lag: int = 0
    """How many chosen slots it has yet to apply."""

    save_seconds: float | None = None
    """How long a save has taken on average since the last look. None if there was none."""

    certificate_end: float | None = None
    """When its first certificate ends (seconds since 1970)."""


@dataclass(frozen=True)
class Comparison:
    """The changes between two looks."""

    at: float
    rows: Mapping[str, NodeLine]
    problems: list[str]
    writes_per_second: float | None
    """None at the first look."""


def watch(cluster: Cluster, options: argparse.Namespace, out: Output) -> Answer:
    """Show the status again and again. The claim is that of the last look."""
    if not cluster.is_log:
        raise MisuseError(f"{options.cluster} describes no log: omit --watch")
    nodes = [cluster.require(options.node)] if options.node else list(cluster.addresses)
    screen = Live(console=out, auto_refresh=False) if out.is_terminal and not out.quiet else None
    last: Look | None = None
    code = OK
    if screen is not None:
        stop_if_killed(screen)
    try:
        with screen or nullcontext():
            while True:
                began = monotonic()
                look = asyncio.run(_look(cluster, nodes, everybody=not options.node))
                view = compare(look, last)
                last, code = look, FAILED if view.problems else OK
                if screen is not None:
                    screen.update(table_of(view), refresh=True)
                elif not _print(view, options, out):
                    return code, None
                sleep(max(0.0, EVERY - (monotonic() - began)))
    except KeyboardInterrupt:
        return code, None


def _print(view: Comparison, options: argparse.Namespace, out: Output) -> bool:
    """Print a line of JSON or a table. Return whether anybody still reads."""
    if options.json:
        return write_line(encode_json(as_json(view)))
    out.print(table_of(view))
    return not out.quiet


async def _look(cluster: Cluster, nodes: list[str], *, everybody: bool) -> Look:
    """Ask these nodes, and also members that have joined without the cluster file."""
    answers = await _ask(cluster, nodes)
    if everybody:
        statuses = {node_id: status for node_id, (status, _) in answers.items()}
        joined = members_besides(cluster, statuses)
        answers |= await _ask(joined, joined.addresses)
    return Look(
        time(),
        {node_id: status for node_id, (status, _) in answers.items()},
        {node_id: figures for node_id, (_, figures) in answers.items()},
        monotonic(),
    )


async def _ask(cluster: Cluster, nodes: Collection[str]) -> dict[str, tuple[Described, Figures]]:
    async def ask(node_id: str) -> tuple[Described, Figures]:
        try:
            async with LogClient(cluster, node_id=node_id, pinned=True) as client:
                status = await client.status(timeout=TIMEOUT)
                try:
                    figures = await client.ask(NODE_FIGURES, stale=True, timeout=TIMEOUT)
                except RefusedError:  # an older node
                    return status, {}
                return status, figures
        except (FaultError, RefusedError) as fault:
            return unreachable(cluster, node_id, fault), {}

    return dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))


def compare(look: Look, last: Look | None) -> Comparison:
    """Tell what is new since the last look."""
    newest = newest_of(look.statuses)
    members = list(look.statuses) if newest is None else [each[0] for each in newest.members]
    shown = [node_id for node_id in members if node_id in look.statuses]
    before: Mapping[str, Figures] = {} if last is None else last.figures
    rows = dict[str, NodeLine]()
    writes: float | None = None
    for node_id, status in look.statuses.items():
        figures, older = look.figures[node_id], before.get(node_id, {})
        if isinstance(status, LogStatus) and newest is not None:
            saves = _growth(figures, older, "saves")
            seconds = _growth(figures, older, "save_seconds")
            rows[node_id] = NodeLine(
                status,
                node_id in members,
                newest.chosen_below - status.applied_below,
                seconds / saves if saves else None,
                figures.get("certificate_end"),
            )
            if older and last is not None:
                rate = _growth(figures, older, "commands") / (look.measured_at - last.measured_at)
                writes = max(writes or 0.0, rate)
        else:
            rows[node_id] = NodeLine(status, node_id in members)
    problems = problems_in(look.statuses, shown, differing_copies(look.statuses))
    return Comparison(look.at, rows, problems, writes)


def _growth(figures: Figures, older: Figures, name: str) -> float:
    """Return how much a figure has grown. It begins at 0 when the node starts."""
    now, before = figures.get(name, 0.0), older.get(name, 0.0)
    return now - before if now >= before else now


def as_json(view: Comparison) -> dict[str, object]:
    """Return a line for programs."""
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
    """Return a table for people, with a row for each node."""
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
    """Say what else matters about a node."""
    remarks = [] if row.is_member else ["not a member"]
    end = row.certificate_end
    if end is not None and end - now < SOON:
        days = (end - now) / 86400
        remarks.append(f"certificate ends in {days:.0f} days" if end > now else "certificate ended")
    return ", ".join(remarks)
