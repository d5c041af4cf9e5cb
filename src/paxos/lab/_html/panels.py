"""The lower part of the page: all votes, the run as text, the links and the invariants."""

from __future__ import annotations

import json
import re
from functools import lru_cache
from itertools import combinations
from math import cos, pi, sin

from paxos.lab._html.colors import LEGEND, MARKS, color
from paxos.lab._html.header import is_secret
from paxos.lab._html.log_board import log_tools, slots_table
from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.outlook import may_vote
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import Candidate
from paxos.lab._text.stories import is_story
from paxos.lab.state import FRESH, PageState
from paxos.messages import ProposalID
from paxos.node import Phase
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.diagram.picture import shortened

INVARIANT_LABELS = {
    "agreement": "Only one value is decided",
    "validity": "Only a proposed value is chosen",
    "one-value-an-id": "One value per ballot",
    "promise-kept": "Promises are kept",
    "promise-tells-all": "A promise reports the vote",
    "learns-what-is-chosen": "Only a chosen value is learned",
    "durable-first": "Saved before sent",
}
"""The invariants in a few words, by their IDs."""

LOG_INVARIANT_LABELS = {
    "one-value-a-slot": "One entry per slot",
    "one-value-an-id": "One entry per slot and ballot",
    "promise-kept": "Promises are kept",
    "in-order": "No slot is skipped",
    "same-state": "Equal logs, equal data",
    "nothing-lost": "Acknowledged writes survive",
    "reads-are-fresh": "Reads are fresh",
}

MAX_BALLOTS = 3


def below(run: Recording, state: PageState) -> Html:
    """Return the lower part. A lecture and a reader's first ballot show only the votes."""
    at = state.at
    is_first = len(run.tally.ballots) < 2 and not run.tally.chosen and state.lesson < 1
    parts: list[Child] = [slots_table(run, at) if run.is_log else _votes(run, at)]
    if not state.lecture and not (is_first and run.text_until(0) == FRESH):
        links = ring(run.visible_nodes, run.beats[at].cut, is_live=True)
        parts += [
            _script(run, at, is_secret=is_secret(run, state)),
            el("section", el("h3", "Links ", el("small", "click to cut")), links, cls="cables"),
            _invariants(run, at),
        ]
    tools = log_tools(run, at) if run.is_log and not is_story(state.name) else None
    return el("section", tools, parts, cls="below", aria_label="More about this step")


def _votes(run: Recording, at: int) -> Html:
    """Return the table of ballots: who has voted, who still may, and the possible outcome."""
    begun = [ballot for ballot, first in run.tally.ballots.items() if first <= at]
    won = {c.value: c.id for c, when in reversed(run.tally.chosen.items()) if when <= at}
    shown = sorted(begun, key=lambda ballot: ballot in won.values())[-MAX_BALLOTS:]
    rows = [_ballot(run, at, ballot) for ballot in begun if ballot in shown]
    heading = el("h3", "Votes ", el("small", "the global view: no node sees this"))
    table: Child = [el("table", rows), LEGEND] if rows else "No ballot yet."
    return el("section", heading, table, cls="ballots")


def _ballot(run: Recording, at: int, ballot: ProposalID) -> list[Html]:
    """Return a ballot's rows. If a rule is removed, a ballot may propose two values."""
    tally, may = run.tally, may_vote(run, at, ballot)
    candidates = [c for c, when in tally.proposed.items() if c.id == ballot and when <= at]
    if not candidates:
        view = run.beats[at].nodes[ballot.node_id]
        is_active = view.ballot == ballot and view.phase is Phase.PREPARING and not view.knows
        told = el("td", "is collecting promises" if is_active else "has proposed nothing")
        return [_ballot_row(run, ballot, [], may, told)]
    rows: list[Html] = []
    chosen = {c.value for c, when in tally.chosen.items() if when <= at}
    for candidate in candidates:
        voters = tally.voters_of(candidate, at)
        fate = _fate(run, candidate, voters, may, chosen)
        told = el("td", el("b", shortened(candidate.value, 9, 1)), fate)
        rows.append(_ballot_row(run, ballot, voters, may, told))
    return rows


def _fate(
    run: Recording, candidate: Candidate, voters: list[str], may: list[str], chosen: set[str]
) -> Html:
    """Describe the possible outcome of a proposal, given the values chosen so far."""
    ballot, value, _ = candidate
    quorums = run.cluster.real_quorums
    if quorums.has_phase2(voters):
        return el("span", " is chosen", cls="won")
    if not quorums.has_phase2({*voters, *may}):
        return el(
            "span", f" {'has no quorum' if run.cluster.breaks else 'cannot be chosen'} in {ballot}"
        )
    if value in chosen:
        return el("span", " again: it stays chosen")
    return el("span", " may be chosen, too" if chosen else " may still be chosen")


def _ballot_row(
    run: Recording, ballot: ProposalID, voters: list[str], may: list[str], told: Html
) -> Html:
    marks = {
        name: "voted" if name in voters else "may" if name in may else "never"
        for name in run.cluster.real_quorums.members
    }
    dots = [el("i", name, cls=mark, title=f"{name} {MARKS[mark]}") for name, mark in marks.items()]
    return el("tr", el("th", str(ballot)), el("td", dots), told, cls=color(run, ballot))


def _script(run: Recording, at: int, *, is_secret: bool) -> Html:
    """Return the run as scenario commands. Clicking one jumps to its step.

    A log's commands are hard to read, so its captions are shown instead.
    """
    first = max(0, min(at - 2, run.last - 3))
    lines: list[Html] = []
    for place in range(first, min(first + 4, run.last + 1)):
        command = run.steps_of(place)[0].partition(" breaks=" if is_secret else "\n")[0]
        text = run.beats[place].caption.text if run.is_log and place else _unescaped(command)
        button = el("button", text, data_do=f"go {place}", title=command[:200])
        lines.append(el("li", button, cls="here" * (place == at)))
    ways = [
        el("button", "Share", data_do="open share", title="Copy this run as an exercise"),
        el("button", "Picture", data_do="open picture"),
        el("button", "Code", data_do="open code", title="See the code behind this step"),
    ]
    example = "ask A get tea" if run.is_log else "crash A"
    field = el("input", name="line", placeholder=f"Type a command: {example}", aria_label="Command")
    form = el("form", field, data_do="type", data_key=f"command-{run.last}")
    return el("section", el("h3", "Steps ", ways), el("ol", lines), form, cls="script")


def _unescaped(command: str) -> str:
    """Decode the Unicode escapes of a scenario file."""
    return re.sub(r"(?:\\u[0-9a-f]{4})+", lambda found: json.loads(f'"{found[0]}"'), command)


@lru_cache(maxsize=64)
def ring(names: tuple[str, ...], cut: frozenset[Link], *, is_live: bool) -> Html:
    """Draw the nodes as a ring, on which messages travel. If it is live, a click cuts a link."""
    turn, drop = 2 * pi / len(names), 22 * (len(names) == 3)
    places = {
        name: (170 + 128 * sin(i * turn), 150 + drop - 110 * cos(i * turn))
        for i, name in enumerate(names)
    }
    links: list[Html] = []
    for a, b in combinations(names, 2):
        (x1, y1), (x2, y2), is_cut = places[a], places[b], (a, b) in cut or (b, a) in cut
        lines = [el("line", x1=x1, y1=y1, x2=x2, y2=y2, cls=css) for css in ("grip", "wire")]
        button = el(
            "g", lines, cls="cable cut" if is_cut else "cable", role="button", tabindex=0,
            data_key=f"cable-{a}-{b}", data_do=f"act {'heal' if is_cut else 'cut'} {a}-{b}",
            aria_label=f"{'Restore' if is_cut else 'Cut'} the link between {a} and {b}",
        )  # fmt: skip
        links.append(button if is_live else lines[1])
    ends = [
        el("g", el("circle", r=34), el("text", name, y=12),
           el("text", y=58 if y > 99 else -44, cls="status"),
           cls="end", data_node=name, transform=f"translate({x:.0f} {y:.0f})")
        for name, (x, y) in places.items()
    ]  # fmt: skip
    box = "0 0 340 300" if is_live else "-20 -6 380 306"
    return el("svg", links, ends, viewBox=box, cls="ring", role="group", aria_label="Network")


def _invariants(run: Recording, at: int) -> Html:
    """Return the list of invariants. A violated one links to the step that violated it."""
    broken = {name: told for name, told in run.broken.items() if told[0] <= at}
    laws = LOG_INVARIANT_LABELS if run.is_log else INVARIANT_LABELS
    others = {name: name.replace("-", " ").capitalize() for name in broken if name not in laws}
    rows = [
        _violation(text, *broken[name]) if name in broken else el("li", f"✓ {text}")
        for name, text in (laws | others).items()
    ]
    seek = None
    if not (run.has_time or run.cluster.breaks):
        title = "Try everything that can follow from here"
        seek = el("button", "Find a failure", data_do="seek", title=title)
    return el("section", el("h3", "Invariants ", seek), el("ul", rows), cls="laws")


def _violation(text: str, at: int, sentence: str) -> Html:
    return el("li", el("button", f"✕ {text}", data_do=f"go {at}", title=sentence), cls="broken")
