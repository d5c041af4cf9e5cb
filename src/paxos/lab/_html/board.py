"""The nodes: each with the messages in front of it, and a card that shows its memory."""

from __future__ import annotations

from paxos.lab._html.colors import colour
from paxos.lab._html.log_board import log_card
from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.ballot_status import asks_again, needs_of
from paxos.lab._model.recording import Letter, Recording
from paxos.messages import Proposal, ProposalID
from paxos.node import Phase
from paxos.proof.scenario.diagram.chart import ballot_of

WIDTH = 534
"""The width of messages and cards beside the picture (pixels)."""

WIDER = 130
"""How much wider the cards of a log are."""

LETTER = 26
"""The height of a message."""

MAX_STAMPS = 6
"""How many older messages a node shows."""

NEXT_LETTER = ".letter .open:enabled"

DRINKS = ("tea", "coffee", "cocoa", "milk", "water", "juice", "soup")


def drink(run: Recording, name: str) -> str:
    """Return what a node wants if nobody says otherwise."""
    names: tuple[str, ...] = run.cluster.node_ids
    return DRINKS[names.index(name) % len(DRINKS)]


def height_of_row(run: Recording) -> int:
    """Return the height of a node's row (pixels), so that up to six fit on a screen."""
    return max(56, min(112, 336 // len(run.cluster.node_ids)))


def _messages_to(run: Recording, at: int, name: str, row: int) -> tuple[list[Letter], list[Letter]]:
    """Return the messages to a node: the older ones as stamps, and the newest in full.

    Of copies, only the first one is shown, which arrives first.
    """
    waiting = [each for each in run.on_their_way(at) if each.ends[1] == name]
    first = {each.envelope: each for each in reversed(waiting)}
    letters = [each for each in waiting if first[each.envelope] is each]
    room = row // LETTER
    full = len(letters) if len(letters) <= room else room - 1
    return letters[: len(letters) - full], letters[len(letters) - full :]


def places_of_letters(run: Recording, at: int, row: int) -> dict[int, int]:
    """Return how far below the top of its node's row each message stands (pixels)."""
    places: dict[int, int] = {}
    for name in run.cluster.node_ids:
        older, newest = _messages_to(run, at, name, row)
        first = LETTER if older else 0
        places |= {each.id: first + i * LETTER + LETTER // 2 for i, each in enumerate(newest)}
    return places


def node(run: Recording, at: int, name: str, row: int, wanted: frozenset[int]) -> Html:
    """Return the row of a node. The messages in `wanted` stand out."""
    view = run.beats[at].nodes[name]
    older, newest = _messages_to(run, at, name, row)
    hidden = len(older) - MAX_STAMPS
    stamps = el(
        "li", [_stamp(run, each, at) for each in older[-MAX_STAMPS:]], f"+{hidden}" * (hidden > 0)
    )
    letters = [_letter(run, each, at, is_wanted=each.id in wanted) for each in newest]
    post = el(
        "ul", stamps if older else None, letters, cls="post", aria_label=f"Messages to {name}"
    )
    facts = log_card(run, at, view, name) if run.is_log else _memory(run, at, name)
    card = _card(facts, name, is_up=view.is_up, knows=view.knows and not run.is_log)
    return el("li", post, card, cls="node" if view.is_up else "node down", data_key=f"node-{name}")


def _said(run: Recording, letter: Letter, at: int) -> str:
    """Return a message in words, with the number of its copies that wait."""
    many = sum(each.envelope == letter.envelope for each in run.on_their_way(at))
    copies = f"{many} \u00d7 " if many > 1 else ""
    return f"{copies}{run.says(letter.envelope.message)}"


def _letter(run: Recording, letter: Letter, at: int, *, is_wanted: bool) -> Html:
    """Return a message that waits: a click lets it arrive, and another button loses it."""
    sender, recipient = letter.ends
    message, line = letter.envelope.message, run.line_of(letter, at)
    said, is_up = _said(run, letter, at), run.beats[at].nodes[recipient].is_up
    opens = el(
        "button",
        el("b", sender),
        f" {said}",
        data_do=f"act {line}",
        data_next=NEXT_LETTER,
        cls="open",
        disabled=not is_up,
        title=f"Let it arrive at {recipient}: {said}"
        if is_up
        else f"{recipient} is down: restart it",
    )
    loses = el(
        "button",
        "✕",
        data_do=f"act lose {line.partition(' ')[2]}",
        data_next=NEXT_LETTER,
        cls="lose",
        aria_label=f"Lose this message from {sender} to {recipient}",
    )
    classes = (
        f"letter {colour(run, ballot_of(message))}{' next' * is_wanted}{' waits' * (not is_up)}"
    )
    return el("li", opens, loses, cls=classes, data_key=f"letter-{letter.id}")


def _stamp(run: Recording, letter: Letter, at: int) -> Html:
    """Return an older message, for which there is little room."""
    said = f"{letter.ends[0]}: {_said(run, letter, at)}"
    return el(
        "button",
        letter.ends[0],
        data_do=f"act {run.line_of(letter, at)}",
        data_key=f"letter-{letter.id}",
        cls=f"stamp {colour(run, ballot_of(letter.envelope.message))}",
        title=said,
        aria_label=said,
    )


def _card(facts: Child, name: str, *, is_up: bool, knows: object) -> Html:
    """Return what one sees of a node, and a button that crashes or restarts it."""
    verb = "crash" if is_up else "restart"
    power = el(
        "button",
        verb.capitalize(),
        data_do=f"act {verb} {name}",
        data_next=".play",
        cls="power",
        aria_label=f"{verb.capitalize()} {name}",
    )
    return el("div", el("h2", name), facts, power, cls="card knows" if knows else "card")


def _memory(run: Recording, at: int, name: str) -> list[Child]:
    """Return what a node remembers. New facts are underlined."""
    view, before = run.beats[at].nodes[name], run.beats[max(at - 1, 0)].nodes[name]
    facts = [
        _fact(run, "promised", view.promised, "", is_new=view.promised != before.promised),
        _fact(run, "voted", view.vote, "{0.value} in {0.id}", is_new=view.vote != before.vote),
        _fact(run, "knows", view.knows, "{0.value} is chosen", is_new=view.knows != before.knows),
    ]
    return [el("dl", facts), _ballot(run, at, name)]


def _fact(
    run: Recording, what: str, fact: Proposal[str] | ProposalID | None, form: str, *, is_new: bool
) -> Html:
    ballot = fact.id if isinstance(fact, Proposal) else fact
    text = form.format(fact) if form and fact else str(ballot) if ballot and ballot.number else "-"
    classes = f"{colour(run, ballot)} {'new' if is_new else ''}" if ballot else ""
    return el("div", el("dt", what), el("dd", text, cls=classes))


def _ballot(run: Recording, at: int, name: str) -> Child:
    """Return the progress of a node's ballot, or a field for its wish."""
    quorums, view = run.cluster.real_quorums, run.beats[at].nodes[name]
    if not view.is_up:
        return el("p", "has stopped" if view.has_stopped else "is down", cls="wish")
    if view.knows:
        return None
    if view.phase is Phase.IDLE or (view.phase is Phase.LEADING and not view.proposes):
        wish = view.wants or drink(run, name)
        field = el("input", value=wish, size=7, maxlength=200, aria_label=f"What {name} wants")
        do = f"act propose {name} VALUE"
        return el(
            "form", field, el("button", "Ask for it", data_next=NEXT_LETTER), data_do=do, cls="wish"
        )
    is_asking = view.phase is Phase.PREPARING
    needed, what = (quorums.phase1, "promises") if is_asking else (quorums.phase2, "votes")
    has = quorums.weight(view.supporters)
    heard = sorted(view.supporters, key=lambda supporter: (supporter != name, supporter))
    dots = [el("i", supporter, cls="full") for supporter in heard]
    dots += [el("i", "?") for _ in range(needed - has)]
    text = f"{has} of {needed} {what}"
    found = None if run.has_time else needs_of(run, at, view.ballot)
    if found is not None and found.is_stuck:
        do = f"act {asks_again(run, at, name)}"
        again = el("button", "Ask again", data_do=do, data_next=NEXT_LETTER, title=text)
        return el("p", dots, " ", again, cls=f"wish {colour(run, view.ballot)}")
    return el("p", dots, " ", text, cls=f"wish {colour(run, view.ballot)}")
