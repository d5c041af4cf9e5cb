"""The log of each node, and a table of the votes in each slot."""

from __future__ import annotations

import re
from collections.abc import Mapping

from paxos.lab._html.colors import MARKS, color
from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import Candidate
from paxos.lab._model.view import LogView, SlotView

MAX_SLOTS = 6
MAX_BALLOTS = 3


def slots_at(run: Recording, at: int) -> range:
    """Return the slots that the page shows: the newest ones that any node has."""
    nodes = run.beats[at].nodes.values()
    ends = [cell.slot + 1 for view in nodes for cell in view.cells]
    end = max([MAX_SLOTS, *ends, *(view.below for view in nodes)])
    return range(end - MAX_SLOTS, end)


def log_card(run: Recording, at: int, view: LogView, name: str) -> list[Child]:
    """Return the log of a node, a box for each slot, and a field for its client."""
    known = {c.slot: c.value for c, when in run.tally.chosen.items() if when <= at}
    top = max(node.below for node in run.beats[at].nodes.values())
    cells = {cell.slot: cell for cell in view.cells}
    boxes = [
        _box(run, view, slot, cells.get(slot) or _forgotten(run, view, name, slot, known), top)
        for slot in slots_at(run, at)
    ]
    if view.is_up and view.leads:
        written = [c.value for c, first in run.tally.proposed.items() if first <= at]
        wish = "tea = cold" if written[-1:] == ["tea = hot"] else "tea = hot"
        field = el("input", name="value", value=wish, maxlength=200, aria_label=f"Write at {name}")
        do = f"act ask {name} put KEY"
        last = el("form", field, el("button", "Write"), data_do=do, cls="wish")
    else:
        data = f"data: {view.holds or 'none'}" if view.is_up else ""
        last = el("p", data, cls="wish", title=data)
    snapshot = f" \u00b7 snapshot up to slot {view.snapshot_below - 1}" * bool(view.snapshot_below)
    return [el("p", _leadership(view), snapshot, cls="stance"), el("ol", boxes, cls="log"), last]


def _leadership(view: LogView) -> str:
    if not view.is_up:
        return "is down"
    if view.leads:
        return f"leads with {view.ballot}"
    return f"promised {view.promised}" if view.promised.number else "waits for a leader"


def _forgotten(
    run: Recording, view: LogView, name: str, slot: int, known: Mapping[int, str]
) -> SlotView | None:
    """Return a slot that a node has applied, and whose vote it has discarded."""
    id = run.learned.get((name, slot))
    if id is None or slot >= view.below or slot not in known:
        return None
    return SlotView(slot, known[slot], id, is_known=True)


def _box(run: Recording, view: LogView, slot: int, cell: SlotView | None, top: int) -> Html:
    """Return a slot as one node sees it."""
    if cell is not None:
        classes = f"{color(run, cell.id)} {'known' if cell.is_known else 'voted'}"
        said = f"slot {slot}: {cell.value}, {'chosen' if cell.is_known else 'a vote'} in {cell.id}"
        return el("li", _short(cell.value), cls=classes, title=said)
    if slot < view.below:
        return el("li", "in snap\u00adshot", cls="kept", title=f"slot {slot} came in a snapshot")
    if slot < top:
        return el("li", "missing", cls="hole", title=f"others know slot {slot}")
    return el("li", slot, cls="free", title=f"slot {slot} is empty")


def _short(value: str) -> str:
    """Abbreviate a command to fit a slot's box."""
    text = re.sub(r" \(no\. \d+\)", "", value.replace(" = ", " ", 1).removeprefix("a "))
    text = re.sub(r"^members (.*)", lambda found: "nodes " + found[1].replace(" ", ""), text)
    return text if len(text) <= 15 else f"{text[:14]}\u2026"


def slots_table(run: Recording, at: int) -> Html:
    """Return the votes in each slot: a row for each ballot, then a row of the chosen entries."""
    slots, tally = slots_at(run, at), run.tally
    shown = [c for c, first in tally.proposed.items() if first <= at and c.slot in slots]
    ballots = list(dict.fromkeys(proposal.id for proposal in sorted(shown)))[-MAX_BALLOTS:]
    heads = [el("th", f"slot {slot}") for slot in slots]
    rows: list[Html] = []
    for ballot in ballots:
        of_it = [c for c in shown if c.id == ballot]
        cells = [_votes(run, at, [c for c in of_it if c.slot == slot]) for slot in slots]
        rows.append(el("tr", el("th", str(ballot), cls=color(run, ballot)), cells))
    chosen = {c.slot: c.value for c, when in tally.chosen.items() if when <= at}
    last = [el("td", _short(chosen[slot]) if slot in chosen else "", cls="won") for slot in slots]
    rows.append(el("tr", el("th", "chosen"), last))
    heading = el("h3", "The log ", el("small", "who voted where: no node sees this"))
    table = el("table", el("tr", el("th", "ballot"), heads), rows)
    boxes = "In a node's log, an outlined slot is a vote, and a filled one is known to be chosen."
    return el("section", heading, table, el("p", boxes, cls="legend"), cls="slots")


def log_tools(run: Recording, at: int) -> Html:
    """Return buttons for a read, a membership change and a snapshot."""
    nodes = run.beats[at].nodes
    leaders = [name for name, view in nodes.items() if view.is_up and view.leads]
    leader = max(leaders, key=lambda name: nodes[name].ballot, default="")
    members = run.tally.quorums_at(
        max(view.below for view in nodes.values()) + run.cluster.window
    ).members
    tools = {
        f"Read key tea at {name}": f"act ask {name} get tea"
        for name in members[:3]
        if nodes[name].is_up
    }
    if leader:
        for name in [name for name in nodes if name not in members][:1]:
            tools[f"Add node {name}"] = (
                f"join {name} ask {leader} members {' '.join(members)} {name}"
            )
        for name in [name for name in members if name != leader][-1:]:
            others = " ".join(member for member in members if member != name)
            tools[f"Remove node {name}"] = f"act ask {leader} members {others}"
        if run.cluster.snapshot <= 20:
            tools["Write until a snapshot"] = f"snapshot {leader}"
    return el("p", [el("button", text, data_do=do) for text, do in tools.items()], cls="tools")


def _votes(run: Recording, at: int, candidates: list[Candidate]) -> Html:
    """Return the table cell with the voters of one ballot in one slot."""
    marks: list[Html] = []
    for candidate in candidates:
        voters = run.tally.voters_of(candidate, at)
        for name in run.tally.quorums_at(candidate.slot).members:
            promised = run.beats[at].nodes[name].promised
            mark = "voted" if name in voters else "may" if promised <= candidate.id else "never"
            marks.append(el("i", name, cls=mark, title=f"{name} {MARKS[mark]}"))
    classes = color(run, candidates[0].id) if candidates else ""
    return el("td", marks, cls=classes, title=", ".join(c.value for c in candidates))
