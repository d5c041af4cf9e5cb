"""The lower part of the page: all votes, the run as text, the cables and the invariants."""

from __future__ import annotations

from functools import lru_cache
from itertools import combinations
from math import cos, pi, sin

from paxos.lab._html.colors import LEGEND, MARKS, colour
from paxos.lab._html.diagram import short
from paxos.lab._html.log_board import slots_table
from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.outlook import may_vote
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import Candidate
from paxos.messages import ProposalID
from paxos.proof.scenario.commands import Link

LAWS = {
    "agreement": "Only one drink is chosen",
    "validity": "Somebody asked for it",
    "one-value-an-id": "One ballot, one drink",
    "promise-kept": "Promises are kept",
    "promise-tells-all": "A promise reports the vote",
    "learns-what-is-chosen": "Nobody knows what is not so",
    "durable-first": "First saved, then said",
}
"""The invariants in a few words, by their IDs."""

LAWS_OF_A_LOG = {
    "one-value-a-slot": "One entry in each slot",
    "one-value-an-id": "One ballot, one entry",
    "promise-kept": "Promises are kept",
    "in-order": "No slot is skipped",
    "same-state": "Equal logs, equal data",
    "nothing-lost": "What was answered stays",
    "reads-are-fresh": "Reads are fresh",
}

MAX_BALLOTS = 4


def below(run: Recording, at: int, *, is_secret: bool, is_first: bool) -> Html:
    """Return the lower part. A reader's first ballot shows only its votes."""
    tools = [
        _script(run, at, is_secret=is_secret),
        _cables(run.cluster.node_ids, run.beats[at].cut),
        _laws(run, at),
    ]
    parts = [
        slots_table(run, at) if run.is_log else _votes(run, at),
        [] if is_first else tools,
    ]
    return el("section", parts, cls="below", aria_label="More about this step")


def _votes(run: Recording, at: int) -> Html:
    """Return who voted in each ballot, who still may, and what can come of it."""
    begun = [ballot for ballot, first in run.tally.ballots.items() if first <= at]
    rows = [_ballot(run, at, ballot) for ballot in begun[-MAX_BALLOTS:]]
    heading = el("h3", "Votes ", el("small", "seen from above: no computer sees this"))
    table: Child = [el("table", rows), LEGEND] if rows else "No ballot yet."
    return el("section", heading, table, cls="ballots")


def _ballot(run: Recording, at: int, ballot: ProposalID) -> list[Html]:
    """Return the row of a ballot. Without some rule, it may have one for each of two values."""
    tally, may = run.tally, may_vote(run, at, ballot)
    candidates = [each for each, when in tally.proposed.items() if each.id == ballot and when <= at]
    if not candidates:
        return [_ballot_row(run, ballot, [], may, el("td", "asks for a yes"))]
    rows: list[Html] = []
    chosen = {each.value for each, when in tally.chosen.items() if when <= at}
    for candidate in candidates:
        voters = tally.voters_of(candidate, at)
        fate = _fate(run, candidate, voters, may, chosen)
        told = el("td", el("b", short(candidate.value)), fate)
        rows.append(_ballot_row(run, ballot, voters, may, told))
    return rows


def _fate(
    run: Recording, candidate: Candidate, voters: list[str], may: list[str], chosen: set[str]
) -> Html:
    """Say what can come of a proposal, after these values were chosen."""
    ballot, value, _ = candidate
    quorums = run.cluster.real_quorums
    if quorums.has_phase2(voters):
        return el("span", " is chosen", cls="won")
    if not quorums.has_phase2({*voters, *may}):
        verb = "should not" if run.cluster.breaks else "cannot"
        return el("span", f" {verb} be chosen in {ballot}")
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
    return el("tr", el("th", str(ballot)), el("td", dots), told, cls=colour(run, ballot))


def _script(run: Recording, at: int, *, is_secret: bool) -> Html:
    """Return the run as text: the commands of a scenario file. A click leads to a step.

    Those of a log say little, so there the sentence of each step takes their place.
    """
    first = max(0, min(at - 3, run.last - 6))
    lines: list[Html] = []
    for place in range(first, min(first + 7, run.last + 1)):
        command = run.steps_of(place)[0]
        if is_secret:
            command = command.partition(" breaks=")[0]
        text = run.beats[place].caption.text if run.is_log and place else command
        state = "here" if place == at else "later" if place > at else ""
        lines.append(
            el(
                "li",
                el(
                    "button",
                    text,
                    data_do=f"go {place}",
                    title=command if text == command else f"{text} ({command})",
                ),
                cls=state,
            )
        )
    title = "Copy what opens this run for others, without the steps that follow"
    ways = [
        el("button", "Copy as exercise", data_do="cut", title=title),
        " ",
        None if run.is_log else el("button", "Picture", data_do="open picture"),
        " ",
        el("button", "Code", data_do="open code", title="See the code behind this step"),
    ]
    about = "Steps " if run.is_log else "As text "
    return el("section", el("h3", about, ways), el("ol", lines, start=first), cls="script")


@lru_cache(maxsize=64)
def _cables(names: tuple[str, ...], cut: frozenset[Link]) -> Html:
    """Draw the nodes as a ring. A click cuts a cable, or mends it."""
    turn = 2 * pi / len(names)
    ring = {
        name: (70 + 48 * sin(i * turn), 60 - 44 * cos(i * turn)) for i, name in enumerate(names)
    }
    cables = [
        _cable(ring, a, b, is_cut=(a, b) in cut or (b, a) in cut) for a, b in combinations(names, 2)
    ]
    ends = [
        el("g", el("circle", cx=x, cy=y, r=12), el("text", name, x=x, y=y + 4), cls="end")
        for name, (x, y) in ring.items()
    ]
    heading = el("h3", "Cables ", el("small", "click to cut"))
    picture = el("svg", cables, ends, width=140, height=120, role="group", aria_label="Cables")
    return el("section", heading, picture, cls="cables")


def _cable(ring: dict[str, tuple[float, float]], a: str, b: str, *, is_cut: bool) -> Html:
    (x1, y1), (x2, y2) = ring[a], ring[b]
    lines = [el("line", x1=x1, y1=y1, x2=x2, y2=y2, cls=cls) for cls in ("grip", "wire")]
    return el(
        "g",
        lines,
        cls="cable cut" if is_cut else "cable",
        role="button",
        tabindex=0,
        data_key=f"cable-{a}-{b}",
        data_do=f"act {'heal' if is_cut else 'cut'} {a}-{b}",
        aria_label=f"{'Mend' if is_cut else 'Cut'} the cable between {a} and {b}",
    )


def _laws(run: Recording, at: int) -> Html:
    """Return what always holds. A broken law leads to the step that broke it."""
    broken = {name: told for name, told in run.broken.items() if told[0] <= at}
    laws = LAWS_OF_A_LOG if run.is_log else LAWS
    others = {name: name.replace("-", " ").capitalize() for name in broken if name not in laws}
    rows = [
        _broken_law(text, *broken[name]) if name in broken else el("li", f"✓ {text}")
        for name, text in (laws | others).items()
    ]
    seek = None
    if not (run.has_time or run.cluster.breaks):
        title = "Try everything that can follow from here"
        seek = el("button", "Find a failure", data_do="seek", title=title)
    return el("section", el("h3", "Always true ", seek), el("ul", rows), cls="laws")


def _broken_law(text: str, at: int, sentence: str) -> Html:
    return el("li", el("button", f"✕ {text}", data_do=f"go {at}", title=sentence), cls="broken")
