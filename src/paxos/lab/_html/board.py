"""The nodes: each has an inbox of messages in flight, and a card that shows its state."""

from __future__ import annotations

import re

from paxos.lab._html.markup import Child, Html, button, classes, el
from paxos.lab._model.ballot_status import needs_of, retry_command
from paxos.lab._model.recording import Letter, Recording
from paxos.lab._model.tally import missing, up_to
from paxos.lab._model.view import LogView, SlotView
from paxos.lab._text.log_words import message_text
from paxos.lab.state import PageState
from paxos.messages import ProposalID
from paxos.node import Phase
from paxos.proof.scenario.diagram.picture import COLORS

LETTER = 25
"""The height of a message in an inbox (pixels)."""

MAX_STAMPS = 7
"""How many older messages an inbox shows, abbreviated to their senders."""

MAX_DOTS = 3
"""The largest quorum for which a card has room to show each member."""

NEXT_LETTER = ".letter .open:enabled"


def inbox(
    run: Recording,
    state: PageState,
    name: str,
    waiting: list[Letter],
    room: int,
    wanted: frozenset[int],
) -> Html:
    """Return the messages to a node. Copies appear once, and those in `wanted` stand out."""
    copies: dict[object, list[Letter]] = {}
    for letter in waiting:
        if letter.ends[1] == name:
            copies.setdefault(letter.envelope, []).append(letter)
    groups = list(copies.values())
    older: list[list[Letter]] = []
    if len(groups) > room:
        groups.sort(key=lambda group: group[0].id in wanted)  # so that these stay visible
        full_rows = room - 1  # the first row holds the stamps
        older = groups[: len(groups) - full_rows]
    stamps = [_letter(run, state, group, "stamp") for group in older[-MAX_STAMPS:]]
    hidden = len(older) - MAX_STAMPS
    more = f"+{hidden}" if hidden > 0 else ""
    letters = [
        _letter(run, state, group, "letter next" if group[0].id in wanted else "letter")
        for group in groups[len(older) :]
    ]
    first = el("li", stamps, more, cls="older") if older else None
    return el("ul", first, letters, cls="post", aria_label=f"Messages to {name}")


def _letter(run: Recording, state: PageState, copies: list[Letter], kind: str) -> Html:
    """Return a message in flight: one button delivers it, and another drops it."""
    letter = copies[0]
    sender, recipient = letter.ends
    line = run.line_of(letter, state.at)
    is_up = run.beats[state.at].nodes[recipient].is_up
    count = f"{len(copies)} \u00d7 " if len(copies) > 1 else ""
    said = count + message_text(letter.message, paper=state.paper)
    title = f"Deliver to {recipient}: {said}" if is_up else f"{recipient} is down: restart it"
    css = f"{kind} {color(run, letter.ballot)}"
    key = f"letter-{letter.id}"
    if kind == "stamp":
        return el("button", sender, cls=css, data_do=f"act {line}", data_key=key, title=title,
                  aria_label=f"From {sender}. {title}", disabled=not is_up)  # fmt: skip
    return el(
        "li",
        el("button", el("b", f"{sender}\u2192{recipient}"), f" {said}", cls="open",
           data_do=f"act {line}", data_next=NEXT_LETTER, disabled=not is_up, title=title),
        el("button", "✕", cls="lose", data_do=f"act lose {line.partition(' ')[2]}",
           data_next=NEXT_LETTER, title="Drop this message",
           aria_label=f"Drop this message from {sender} to {recipient}"),
        cls=css, data_key=key, data_from=sender, data_sent=letter.sent,
    )  # fmt: skip


def card(run: Recording, state: PageState, name: str) -> Html:
    """Return the state of a node, with a button that crashes or restarts it."""
    at = state.at
    view = run.beats[state.at].nodes[name]
    verb = "Crash" if view.is_up else "Restart"
    do = f"act {verb.lower()} {name}"
    label = f"{verb} {name}"
    power = button(verb, do, cls="power", data_next=".play", aria_label=label)
    if run.is_log:
        facts = log_card(run, at, view, name)
        knows = False
    else:
        facts = [_memory(run, state, name), _ballot(run, at, name)]
        knows = bool(view.knows)
    css = classes("card", knows=knows, down=not view.is_up)
    return el("div", el("h2", name), facts, power, cls=css)


def _memory(run: Recording, state: PageState, name: str) -> Html:
    """Return a node's promise and vote. A fact that has just changed is highlighted."""

    def row(what: str, text: str | None, now: ProposalID | None, then: ProposalID | None) -> Html:
        css = classes(color(run, now), new=now != then)
        fact = el("dd", text or "\u2013", title=text, data_key=f"{what}-{now}", cls=css)
        return el("div", el("dt", what), fact)

    view = run.beats[state.at].nodes[name]
    old = run.beats[max(state.at - 1, 0)].nodes[name]
    promised = view.promised
    vote = view.vote
    verb = "accepted" if state.paper else "voted"
    promise = row("promised", str(promised) if promised.number else None, promised, old.promised)
    text = vote and f"{vote.value} in {vote.id}"
    return el("dl", promise, row(verb, text, vote and vote.id, old.vote and old.vote.id))


def _ballot(run: Recording, at: int, name: str) -> Child:
    """Return what a node knows, the progress of its ballot, or a field for a proposal."""
    quorums = run.cluster.real_quorums
    view = run.beats[at].nodes[name]
    if not view.is_up:
        return el("p", "has halted" if view.has_stopped else "is down", cls="wish")
    if view.knows:
        return el("p", f"knows: {view.knows.value} is chosen", cls="wish")
    if view.phase is Phase.IDLE or (view.phase is Phase.LEADING and not view.proposes):
        submit = el("button", "Propose", data_next=NEXT_LETTER)
        wish = view.wants or run.drink(name)
        return _form(wish, f"What {name} wants", submit, f"act propose {name} VALUE")
    is_asking = view.phase is Phase.PREPARING
    more = missing(quorums, view.supporters, is_phase1=is_asking)
    heard = sorted(view.supporters, key=lambda supporter: (supporter != name, supporter))
    dots = [el("i", supporter, cls="voted") for supporter in heard] + [el("i", "?")] * more
    text: Child = f"{len(heard)} of {len(dots)} {'promises' if is_asking else 'votes'}"
    found = None if run.has_time else needs_of(run, at, view.ballot)
    if found is not None and found.is_stuck:
        do = f"act {retry_command(run, at, name)}"
        text = button("Retry", do, data_next=NEXT_LETTER, title=str(text))
    if len(dots) > MAX_DOTS:
        dots = []
    return el("p", dots, " ", text, cls=f"wish {color(run, view.ballot)}")


def _form(value: str, label: str, submit: Html, action: str) -> Html:
    field = el("input", name="value", value=value, maxlength=200, aria_label=label)
    return el("form", field, submit, data_do=action, cls="wish")


MAX_SLOTS = 6


def slots_at(run: Recording, at: int) -> range:
    """Return the slots that the page shows: the newest ones that any node has."""
    nodes = run.beats[at].nodes.values()
    ends = [cell.slot + 1 for view in nodes for cell in view.cells]
    end = max([MAX_SLOTS, *ends, *(view.below for view in nodes)])
    return range(end - MAX_SLOTS, end)


def log_card(run: Recording, at: int, view: LogView, name: str) -> list[Child]:
    """Return the log of a node, a box for each slot, and a field for its client."""
    top = max(node.below for node in run.beats[at].nodes.values())
    cells = {  # the slots that the node has applied, and whose votes it has discarded
        slot: SlotView(slot, value, run.learned[name, slot], is_known=True)
        for _, value, slot in up_to(at, run.tally.chosen)
        if slot < view.below and (name, slot) in run.learned
    }
    cells |= {cell.slot: cell for cell in view.cells}
    boxes = [_box(run, view, slot, cells.get(slot), top) for slot in slots_at(run, at)]
    if view.is_up and view.leads:
        written = [c.value for c in up_to(at, run.tally.proposed)]
        wish = "tea = cold" if written[-1:] == ["tea = hot"] else "tea = hot"
        last = _form(wish, f"Write at {name}", el("button", "Write"), f"act ask {name} put KEY")
    else:
        data = f"data: {view.holds or 'none'}" if view.is_up else ""
        last = el("p", data, cls="wish", title=data)
    snapshot = ""
    if view.snapshot_below:
        snapshot = f" \u00b7 snapshot up to slot {view.snapshot_below - 1}"
    return [el("p", _leadership(view), snapshot, cls="stance"), el("ol", boxes, cls="log"), last]


def _leadership(view: LogView) -> str:
    if not view.is_up:
        return "is down"
    if view.leads:
        return f"leads with {view.ballot}"
    return f"promised {view.promised}" if view.promised.number else "waits for a leader"


def _box(run: Recording, view: LogView, slot: int, cell: SlotView | None, top: int) -> Html:
    """Return a slot as one node sees it."""
    if cell is not None:
        css = f"{color(run, cell.id)} {'known' if cell.is_known else 'voted'}"
        said = f"slot {slot}: {cell.value}, {'chosen' if cell.is_known else 'a vote'} in {cell.id}"
        return el("li", abbreviated(cell.value), cls=css, title=said)
    if slot < view.below:
        return el("li", "in snap\u00adshot", cls="kept", title=f"slot {slot} came in a snapshot")
    if slot < top:
        return el("li", "missing", cls="hole", title=f"others know slot {slot}")
    return el("li", slot, cls="free", title=f"slot {slot} is empty")


def abbreviated(value: str) -> str:
    """Abbreviate a command to fit a slot's box."""
    text = re.sub(r" \(no\. \d+\)", "", value.replace(" = ", " ", 1).removeprefix("a "))
    text = re.sub(r"^members (.*)", lambda found: "nodes " + found[1].replace(" ", ""), text)
    return text if len(text) <= 15 else f"{text[:14]}\u2026"


def color(run: Recording, ballot: ProposalID | None) -> str:
    """Return the CSS class of a ballot, or an empty string."""
    place = None if ballot is None else run.tally.places.get(ballot)
    return "" if place is None else f"b{place % COLORS}"
