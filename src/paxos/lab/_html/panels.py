"""The lower part of the page: all votes, the run as text, the links and the invariants."""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import combinations
from math import cos, pi, sin

from paxos.lab._html.board import abbreviated, color, slots_at
from paxos.lab._html.header import is_secret
from paxos.lab._html.markup import Child, Html, button, buttons, classes, el
from paxos.lab._model.ballot_status import may_vote
from paxos.lab._model.explored import ExploredPlayer
from paxos.lab._model.recording import Recording
from paxos.lab._model.search import can_search
from paxos.lab._model.tally import Candidate, up_to
from paxos.lab._text.stories import is_story
from paxos.lab._text.typed import readable
from paxos.lab.state import PageState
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
    "one-value-an-id": "Only safe entries are proposed",
    "promise-kept": "Promises are kept",
    "in-order": "No slot is skipped",
    "same-state": "Equal logs, equal data",
    "nothing-lost": "Disks keep what was saved",
    "reads-are-fresh": "Reads are fresh",
}

MARKS = {"voted": "voted", "may": "may still vote", "never": "promised higher, or lost its disk"}
MAX_BALLOTS = 4
MAX_STEPS = 4
MAX_TOOLTIP = 200
MAX_SNAPSHOT_INTERVAL = 20
"""With more entries between snapshots, the page does not offer to write until the next one."""

RING_CENTER = (170, 150)
RING_RADII = (128, 110)
"""Horizontal and vertical, in the coordinates of the ring's view box."""


def below(run: Recording, state: PageState) -> Html:
    """Return the lower part. A lecture shows only the votes."""
    at = state.at
    parts: list[Child] = [_slots(run, at) if run.is_log else _votes(run, at)]
    if not state.lecture:
        links = ring(run.visible_nodes, run.beats[at].cut, is_live=not run.is_explored)
        advice = None if run.is_explored else el("small", "click to cut")
        parts += [
            _script(run, at, is_secret=is_secret(run, state)),
            el("section", el("h2", "Links ", advice), links, cls="cables"),
            _invariants(run, at),
        ]
    tools = _log_tools(run, at) if run.is_log and not is_story(state.name) else None
    return el(
        "section", tools, parts, cls="below", data_key="below", aria_label="More about this step"
    )


def _votes(run: Recording, at: int) -> Html:
    """Return the table of ballots: who has voted, who still may, and the possible outcome."""
    begun = up_to(at, run.tally.ballots)
    won = {c.value: c.id for c in reversed(up_to(at, run.tally.chosen))}
    shown = sorted(begun, key=lambda ballot: ballot in won.values())[-MAX_BALLOTS:]
    rows = [_ballot(run, at, ballot) for ballot in begun if ballot in shown]
    heading = el("h2", "Votes ", el("small", "the global view: no node sees this"))
    key: list[Child] = []
    for mark, text in MARKS.items():
        sample = "A" if mark == "never" else ""
        key += [el("i", sample, cls=mark), f" {text} "]
    table: Child = [el("table", rows), el("p", key, cls="legend")] if rows else "No ballot yet."
    return el("section", heading, table, cls="ballots")


def _ballot(run: Recording, at: int, ballot: ProposalID) -> Iterator[Html]:
    """Yield a ballot's rows. If a rule is removed, a ballot may propose two values."""
    quorums = run.cluster.real_quorums
    possible_voters = may_vote(run, at, ballot)

    def row(voters: list[str], *outcome: Child) -> Html:
        dots = el("td", _dots(quorums.members, voters, possible_voters))
        return el("tr", el("th", str(ballot)), dots, el("td", outcome), cls=color(run, ballot))

    proposed = up_to(at, run.tally.proposed)
    candidates = [candidate for candidate in proposed if candidate.id == ballot]
    if not candidates:
        view = run.beats[at].nodes[ballot.node_id]
        is_active = view.ballot == ballot and view.phase is Phase.PREPARING and not view.knows
        yield row([], "is collecting promises" if is_active else "has proposed nothing")
    chosen_values = {candidate.value for candidate in up_to(at, run.tally.chosen)}
    for candidate in candidates:
        voters = run.tally.voters_of(candidate, at)
        css = ""
        if quorums.has_phase2(voters):  # they are a quorum of votes
            fate = " is chosen"
            css = "won"
        elif not quorums.has_phase2({*voters, *possible_voters}):
            # If a rule is removed, a node may vote despite its promise, so claim less.
            failure = "has no quorum" if run.cluster.breaks else "cannot be chosen"
            fate = f" {failure} in {ballot}"
        elif candidate.value in chosen_values:
            fate = " again: it stays chosen"
        else:
            fate = " may be chosen, too" if chosen_values else " may still be chosen"
        value = el("b", shortened(candidate.value, room=9, size=1))  # at most 9 em wide
        yield row(voters, value, el("span", fate, cls=css))


def _slots(run: Recording, at: int) -> Html:
    """Return the votes in each slot: a row for each ballot, then a row of the chosen entries."""
    slots = slots_at(run, at)
    proposed = up_to(at, run.tally.proposed)
    shown = [candidate for candidate in proposed if candidate.slot in slots]
    ballots = sorted({candidate.id for candidate in shown})  # a candidate's ID is its ballot
    slot_headings = [el("th", f"slot {slot}") for slot in slots]
    rows = [el("tr", el("th", "ballot"), slot_headings)]
    for ballot in ballots[-MAX_BALLOTS:]:
        candidates = [candidate for candidate in shown if candidate.id == ballot]
        rows.append(_slot_row(run, at, ballot, candidates))

    chosen_cells = [_chosen_cell(run, at, slot) for slot in slots]
    rows.append(el("tr", el("th", "chosen"), chosen_cells))
    heading = el("h2", "The log ", el("small", "who voted where: no node sees this"))
    legend = "In a node's log, an outlined slot is a vote, and a filled one is known to be chosen."
    return el("section", heading, el("table", rows), el("p", legend, cls="legend"), cls="slots")


def _chosen_cell(run: Recording, at: int, slot: int) -> Html:
    """Return the entry that is chosen in a slot. If a rule is removed, there may be two."""
    values = dict.fromkeys(it.value for it in up_to(at, run.tally.chosen) if it.slot == slot)
    css = "conflict" if len(values) > 1 else "won"
    return el("td", " and ".join(map(abbreviated, values)), cls=css)


def _slot_row(run: Recording, at: int, ballot: ProposalID, candidates: list[Candidate]) -> Html:
    """Return the votes for one ballot's candidates, with a cell for each slot."""
    nodes = run.beats[at].nodes
    possible_voters = [name for name, view in nodes.items() if view.promised <= ballot]
    cells = [el("th", str(ballot), cls=color(run, ballot))]
    for slot in slots_at(run, at):
        in_slot = [candidate for candidate in candidates if candidate.slot == slot]
        dots: list[Html] = []
        for candidate in in_slot:
            members = run.tally.quorums_of(candidate).members
            dots += _dots(members, run.tally.voters_of(candidate, at), possible_voters)
        title = ", ".join(candidate.value for candidate in in_slot)
        css = color(run, ballot) if in_slot else ""
        cells.append(el("td", dots, cls=css, title=title))
    return el("tr", cells)


def _dots(members: Iterable[str], voters: list[str], may: list[str]) -> Iterator[Html]:
    """Yield a mark for each member: it has voted, it still may, or it never will."""
    for name in members:
        if name in voters:
            mark = "voted"
        elif name in may:
            mark = "may"
        else:
            mark = "never"
        yield el("i", name, cls=mark, title=f"{name} {MARKS[mark]}")


def _script(run: Recording, at: int, *, is_secret: bool) -> Html:
    """Return the run as scenario commands. Clicking one jumps to its step.

    A log's commands are hard to read, so its captions are shown instead. `is_secret` hides the
    name of the removed rule, which the reader has to guess.
    """
    # Start two steps before the current one, or earlier if too few steps follow it.
    start = max(0, min(at - 2, len(run.beats) - MAX_STEPS))
    end = min(start + MAX_STEPS, len(run.beats))
    lines: list[Html] = []
    for beat_index in range(start, end):
        first_step = run.steps_of(beat_index)[0]
        # The opening line names the removed rule after " breaks=". Splitting at a newline instead
        # keeps the whole line.
        separator = " breaks=" if is_secret and beat_index == 0 else "\n"
        command, _, _ = readable(first_step).partition(separator)
        shows_caption = run.is_log and beat_index > 0
        text = run.beats[beat_index].caption.text if shows_caption else command
        jump = button(text, f"go {beat_index}", title=command[:MAX_TOOLTIP])
        lines.append(el("li", jump, cls=classes(here=beat_index == at)))
    actions = [
        button("Share", "open share", title="Copy this run as an exercise"),
        button("Picture", "open picture"),
        button("Code", "open code", title="See the code behind this step"),
    ]
    example = "ask A get tea" if run.is_log else "crash A"
    if run.is_explored:
        example = "A begins a ballot"
    field = el("input", name="line", placeholder=f"Type a command: {example}", aria_label="Command")
    form = el("form", field, data_do="type")
    heading = el("h2", "Steps ", actions)
    return el("section", heading, el("ol", lines), form, cls="script", data_key="script")


@lru_cache(maxsize=64)
def ring(names: tuple[str, ...], cut: frozenset[Link], *, is_live: bool) -> Html:
    """Draw the nodes as a ring, on which messages travel. If it is live, a click cuts a link.

    `cut` has the links that are already cut, as (sender, recipient) pairs.
    """
    places = _places_on_ring(names)
    links: list[Html] = []
    for a, b in combinations(names, 2):
        x1, y1 = places[a]
        x2, y2 = places[b]
        wire = el("line", x1=x1, y1=y1, x2=x2, y2=y2, cls="wire")
        if is_live:
            grip = el("line", x1=x1, y1=y1, x2=x2, y2=y2, cls="grip")  # wider, for clicks
            is_cut = (a, b) in cut or (b, a) in cut
            links.append(_cable(a, b, [grip, wire], is_cut=is_cut))
        else:
            links.append(wire)
    nodes = [_ring_node(name, x, y) for name, (x, y) in places.items()]
    # The SVG's visible area: left, top, width and height. The demo's ring has wider margins.
    view_box = "0 0 340 300" if is_live else "-20 -6 380 306"
    return el("svg", links, nodes, viewBox=view_box, cls="ring", role="group", aria_label="Network")


def _places_on_ring(names: tuple[str, ...]) -> dict[str, tuple[float, float]]:
    """Spread the nodes evenly over an ellipse, clockwise from the top."""
    center_x, center_y = RING_CENTER
    radius_x, radius_y = RING_RADII
    if len(names) == 3:
        center_y += 22  # to center a triangle
    turn = 2 * pi / len(names)
    places: dict[str, tuple[float, float]] = {}
    for index, name in enumerate(names):
        angle = index * turn
        places[name] = center_x + radius_x * sin(angle), center_y - radius_y * cos(angle)
    return places


def _cable(a: str, b: str, lines: list[Html], *, is_cut: bool) -> Html:
    """Make the lines between two nodes a button that cuts or restores their link."""
    command = "heal" if is_cut else "cut"
    verb = "Restore" if is_cut else "Cut"
    return el(
        "g",
        lines,
        cls=classes("cable", cut=is_cut),
        role="button",
        tabindex=0,
        data_key=f"cable-{a}-{b}",
        data_do=f"act {command} {a}-{b}",
        aria_label=f"{verb} the link between {a} and {b}",
    )


def _ring_node(name: str, x: float, y: float) -> Html:
    """Draw a node, with room for a status: above it near the top of the ring, else below it."""
    is_near_top = y <= 99
    return el(
        "g",
        el("circle", r=34),
        el("text", name, y=12),
        el("text", y=-44 if is_near_top else 58, cls="status"),
        cls="end",
        data_node=name,
        transform=f"translate({x:.0f} {y:.0f})",
    )


def _invariants(run: Recording, at: int) -> Html:
    """Return the list of invariants. A violated one links to the step that violated it."""
    labels = LOG_INVARIANT_LABELS if run.is_log else INVARIANT_LABELS
    rows = {name: el("li", f"✓ {text}") for name, text in labels.items()}
    if run.is_explored:  # such a run checks only the invariant that it violates
        labels = labels | {"agreement": labels["one-value-a-slot"]}
        rows = {}
    for name, (step, sentence) in run.broken.items():
        if step <= at:
            text = labels.get(name, name.replace("-", " ").capitalize())
            rows[name] = el("li", button(f"✕ {text}", f"go {step}", title=sentence), cls="broken")
    seek = button("Find a failure", "seek", title="Try every order of events")
    heading = el("h2", "Invariants ", seek if can_search(run) and not run.cluster.breaks else None)
    return el("section", heading, el("ul", rows.values()), cls="laws")


def _log_tools(run: Recording, at: int) -> Html:
    """Return buttons for a membership change and a snapshot, or for the explorer's choices."""
    if isinstance(run.player, ExploredPlayer):
        lines = run.player.choices if at == run.last else []
        return el("p", [button(line, f"act {line}") for line in lines], cls="tools")
    nodes = run.beats[at].nodes
    leader = run.leader_at(at)
    next_slot = max(view.below for view in nodes.values())  # the first that no node has learned
    # A membership change takes effect one window after its slot.
    members = run.tally.quorums_at(next_slot + run.cluster.window).members
    # Map each button's label to its action. "ask A ..." sends a client request to node A.
    tools: dict[str, str] = {}
    if leader:
        spares = [name for name in nodes if name not in members]
        if spares:
            added = spares[0]
            with_added = " ".join([*members, added])
            tools[f"Add node {added}"] = f"join {added} ask {leader} members {with_added}"
        followers = [name for name in members if name != leader]
        if followers:
            removed = followers[-1]
            without_removed = " ".join(member for member in members if member != removed)
            tools[f"Remove node {removed}"] = f"act ask {leader} members {without_removed}"
        snapshot_interval = run.cluster.snapshot
        if snapshot_interval <= MAX_SNAPSHOT_INTERVAL:
            tools["Write until a snapshot"] = f"snapshot {leader}"
    return el("p", buttons(tools), cls="tools")
