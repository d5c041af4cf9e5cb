"""The nodes: each has an inbox of messages in flight, and a card that shows its state."""

from __future__ import annotations

from paxos.lab._html.colors import color
from paxos.lab._html.log_board import log_card
from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.ballot_status import needs_of, retry_command
from paxos.lab._model.recording import Letter, Recording
from paxos.lab._model.tally import missing
from paxos.lab._text.glossary import message_text
from paxos.lab.state import PageState
from paxos.node import Phase
from paxos.proof.scenario.diagram.chart import ballot_of

LETTER = 25
"""The height of a message in an inbox (pixels)."""

MAX_STAMPS = 7
"""How many older messages an inbox shows, abbreviated to their senders."""

NEXT_LETTER = ".letter .open:enabled"

DRINKS = ("tea", "coffee", "cocoa", "milk", "water", "juice", "soup")


def drink(run: Recording, name: str) -> str:
    """Return the value that a node proposes by default."""
    names: tuple[str, ...] = run.cluster.node_ids
    return DRINKS[names.index(name) % len(DRINKS)]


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
    groups = sorted(copies.values(), key=lambda group: len(copies) > room and group[0].id in wanted)
    older = groups[: 1 - room or None] if len(groups) > room else []
    stamps = [_letter(run, state, group, "stamp") for group in older[-MAX_STAMPS:]]
    more = f"+{len(older) - MAX_STAMPS}" * (len(older) > MAX_STAMPS)
    letters = [
        _letter(run, state, group, "letter next" if group[0].id in wanted else "letter")
        for group in groups[len(older) :]
    ]
    first = el("li", stamps, more, cls="older") if older else None
    return el("ul", first, letters, cls="post", aria_label=f"Messages to {name}")


def _letter(run: Recording, state: PageState, copies: list[Letter], kind: str) -> Html:
    """Return a message in flight: one button delivers it, and another drops it."""
    letter = copies[0]
    (sender, recipient), message = letter.ends, letter.envelope.message
    line, is_up = run.line_of(letter, state.at), run.beats[state.at].nodes[recipient].is_up
    said = f"{len(copies)} \u00d7 " * (len(copies) > 1) + message_text(
        run, message, paper=state.paper
    )
    title = f"Deliver to {recipient}: {said}" if is_up else f"{recipient} is down: restart it"
    css, key = f"{kind} {color(run, ballot_of(message))}", f"letter-{letter.id}"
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
    view = run.beats[at].nodes[name]
    verb = "Crash" if view.is_up else "Restart"
    power = el("button", verb, cls="power", data_do=f"act {verb.lower()} {name}",
               data_next=".play", aria_label=f"{verb} {name}")  # fmt: skip
    facts = (
        log_card(run, at, view, name)
        if run.is_log
        else [_memory(run, state, name), _ballot(run, at, name)]
    )
    css = "card" + " knows" * bool(view.knows and not run.is_log) + " down" * (not view.is_up)
    return el("div", el("h2", name), facts, power, cls=css)


def _memory(run: Recording, state: PageState, name: str) -> Html:
    """Return a node's promise and vote. A fact that has just changed is highlighted."""
    view, before = run.beats[state.at].nodes[name], run.beats[max(state.at - 1, 0)].nodes[name]
    vote = view.vote and f"{view.vote.value} in {view.vote.id}"
    facts = [
        ("promised", view.promised.number and f"{view.promised}", view.promised, before.promised),
        (
            "accepted" if state.paper else "voted",
            vote,
            view.vote and view.vote.id,
            before.vote and before.vote.id,
        ),
    ]
    rows = [
        el("div", el("dt", what), el("dd", text or "\u2013", title=text or None,
           data_key=f"{what}-{now}", cls=f"{color(run, now)}{' new' * (now != then)}"))
        for what, text, now, then in facts
    ]  # fmt: skip
    return el("dl", rows)


def _ballot(run: Recording, at: int, name: str) -> Child:
    """Return what a node knows, the progress of its ballot, or a field for a proposal."""
    quorums, view = run.cluster.real_quorums, run.beats[at].nodes[name]
    if not view.is_up:
        return el("p", "has halted" if view.has_stopped else "is down", cls="wish")
    if view.knows:
        return el("p", f"knows: {view.knows.value} is chosen", cls="wish")
    if view.phase is Phase.IDLE or (view.phase is Phase.LEADING and not view.proposes):
        wish = view.wants or drink(run, name)
        field = el(
            "input", name="value", value=wish, maxlength=200, aria_label=f"What {name} wants"
        )
        button = el("button", "Propose", data_next=NEXT_LETTER)
        return el("form", field, button, data_do=f"act propose {name} VALUE", cls="wish")
    is_asking = view.phase is Phase.PREPARING
    more = missing(quorums, view.supporters, is_phase1=is_asking)
    heard = sorted(view.supporters, key=lambda supporter: (supporter != name, supporter))
    dots = [el("i", supporter, cls="voted") for supporter in heard] + [el("i", "?")] * more
    text: Child = f"{len(heard)} of {len(dots)} {'promises' if is_asking else 'votes'}"
    found = None if run.has_time else needs_of(run, at, view.ballot)
    if found is not None and found.is_stuck:
        do = f"act {retry_command(run, at, name)}"
        text = el("button", "Retry", data_do=do, data_next=NEXT_LETTER, title=str(text))
    return el(
        "p", dots if len(dots) < 4 else None, " ", text, cls=f"wish {color(run, view.ballot)}"
    )
