"""The nodes: each has an inbox of messages in flight, and a card that shows its state."""

import re

from paxos.lab._html.markup import Child, Html, button, classes, el
from paxos.lab._model.ballot_status import needs_of, retry_command
from paxos.lab._model.letter import Letter
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import missing, up_to
from paxos.lab._model.view import LogView, SlotView
from paxos.lab._text.log_captions import is_skipped
from paxos.lab._text.log_words import message_text
from paxos.lab._text.stories import is_story
from paxos.lab.state import PageState
from paxos.messages import ProposalID
from paxos.node import Phase
from paxos.proof.scenario.diagram.picture import COLORS
from paxos.proof.sim.log.commands import words_of_call
from paxos.state_machine._calls.sessions import Verdict

LETTER = 25
"""The height of a message in an inbox (pixels)."""

MAX_STAMPS = 7
"""How many older messages an inbox shows, abbreviated to their senders."""

MAX_DOTS = 3
"""The largest quorum for which a card has room to show each member."""

NEXT_LETTER = ".letter .open:enabled"
"""Selects a deliverable message. As `data_next`, it gets the focus if the element disappears."""


def inbox(
    run: Recording,
    state: PageState,
    name: str,
    waiting: list[Letter],
    room: int,
    wanted: frozenset[int],
) -> Html:
    """Return the messages to a node. Identical copies share a row.

    `waiting` has the messages in flight to all nodes, and `wanted` the IDs of those to highlight.
    If they need more than `room` rows, the older ones shrink to stamps that show only the sender.
    """
    copies: dict[object, list[Letter]] = {}
    for letter in waiting:
        _, recipient = letter.ends
        if recipient == name:
            copies.setdefault(letter.envelope, []).append(letter)
    groups = list(copies.values())
    older: list[list[Letter]] = []
    if len(groups) > room:
        groups.sort(key=lambda group: group[0].id in wanted)  # wanted ones go last, to be shown
        full_rows = room - 1  # the first row holds the stamps
        older = groups[: len(groups) - full_rows]
    stamps = [_letter(run, state, group, "stamp") for group in older[-MAX_STAMPS:]]
    hidden_count = len(older) - MAX_STAMPS
    hidden_label = f"+{hidden_count}" if hidden_count > 0 else ""
    rows: list[Html] = []
    if older:
        rows.append(el("li", stamps, hidden_label, cls="older"))
    for group in groups[len(older) :]:
        kind = classes("letter", next=group[0].id in wanted)
        rows.append(_letter(run, state, group, kind))
    return el("ul", rows, cls="post", aria_label=f"Messages to {name}")


def _letter(run: Recording, state: PageState, copies: list[Letter], kind: str) -> Html:
    """Return a message in flight: one button delivers it, and another drops it.

    `kind` is its CSS class. A "stamp" is the short form: a deliver button that names the sender.
    """
    letter = copies[0]
    sender, recipient = letter.ends
    deliver_command = run.line_of(letter, state.at)
    obstacle = run.obstacle(letter, state.at)
    count_prefix = f"{len(copies)} \u00d7 " if len(copies) > 1 else ""
    text = count_prefix + message_text(letter.message, paper=state.paper)
    title = obstacle or f"Deliver to {recipient}: {text}"
    css = f"{kind} {color(run, letter.ballot)}"
    key = f"letter-{letter.id}"
    if kind == "stamp":
        return button(
            sender,
            f"act {deliver_command}",
            cls=css,
            data_key=key,
            title=title,
            aria_label=f"From {sender}. {title}",
            disabled=bool(obstacle),
        )
    deliver = button(
        [el("b", f"{sender}\u2192{recipient}"), f" {text}"],
        f"act {deliver_command}",
        cls="open",
        data_next=NEXT_LETTER,
        disabled=bool(obstacle),
        title=title,
    )
    # The `lose` command identifies a message with the same arguments as the delivery command.
    _verb, _, message_arguments = deliver_command.partition(" ")
    drop = button(
        "✕",
        f"act lose {message_arguments}",
        cls="lose",
        data_next=NEXT_LETTER,
        title="Drop this message",
        aria_label=f"Drop this message from {sender} to {recipient}",
    )
    actions = [deliver] if run.is_explored else [deliver, drop]  # the explorer only delays
    return el("li", actions, cls=css, data_key=key, data_from=sender, data_sent=letter.sent)


def card(run: Recording, state: PageState, name: str) -> Html:
    """Return the state of a node, with a button that crashes or restarts it."""
    at = state.at
    view = run.beats[state.at].nodes[name]
    verb = "Crash" if view.is_up else "Restart"
    action = f"act {verb.lower()} {name}"
    label = f"{verb} {name}"
    power_button = button(verb, action, cls="power", data_next=".play", aria_label=label)
    is_absent = run.is_log and bool(absence_of(run, at, name))
    if run.is_log:
        facts = log_card(run, state, view, name)
        knows_decision = False
    else:
        facts = [_memory(run, state, name), _ballot(run, at, name)]
        knows_decision = bool(view.knows)
    css = classes("card", knows=knows_decision, down=not view.is_up, absent=is_absent)
    controls: Child = power_button
    if run.is_explored:  # its bounds decide what can happen: see `panels`
        controls = None
    elif run.is_log and view.is_up:
        controls = el("span", _read_button(run, at, name), " ", power_button)
    return el("div", el("h2", name), facts, controls, cls=css)


def _read_button(run: Recording, at: int, name: str) -> Html:
    """Return a button that reads the key that was written last."""
    key = "tea"
    for exchange in reversed(run.exchanges.values()):
        verb, *arguments = words_of_call(exchange.question.call)
        if exchange.asked <= at and verb in ("put", "append"):
            key = arguments[0]
            break
    label = f"Read {key} at {name}"
    return button("Read", f"act ask {name} get {key}", cls="power", title=label, aria_label=label)


def last_arrival(run: Recording, state: PageState) -> Html | None:
    """Quote the message that caused this step. In a log's picture, it would cover the labels."""
    acting = run.beats[state.at].marks
    for letter in run.letters:
        sender, recipient = letter.ends
        if state.at in letter.arrived and recipient in acting and not letter.is_own:
            text = message_text(letter.message, paper=state.paper)
            css = f"bubble {color(run, letter.ballot)}"
            return el("li", el("b", f"{sender}\u2192{recipient} "), text, cls=css)
    return None


def _memory(run: Recording, state: PageState, name: str) -> Html:
    """Return a node's promise and vote. A fact that has just changed is highlighted."""

    def row(label: str, text: str | None, ballot: ProposalID | None, *, is_new: bool) -> Html:
        css = classes(color(run, ballot), new=is_new)
        fact = el("dd", text or "\u2013", title=text, data_key=f"{label}-{ballot}", cls=css)
        return el("div", el("dt", label), fact)

    view = run.beats[state.at].nodes[name]
    before = run.beats[max(state.at - 1, 0)].nodes[name]

    promised = view.promised
    promise_text = str(promised) if promised.number else None  # ballot 0 means no promise
    promise_row = row("promised", promise_text, promised, is_new=promised != before.promised)

    voted_in = view.vote.id if view.vote else None
    voted_in_before = before.vote.id if before.vote else None
    vote_text = f"{view.vote.value} in {voted_in}" if view.vote else None
    verb = "accepted" if state.paper else "voted"
    vote_row = row(verb, vote_text, voted_in, is_new=voted_in != voted_in_before)
    return el("dl", promise_row, vote_row)


def _ballot(run: Recording, at: int, name: str) -> Child:
    """Return what a node knows, the progress of its ballot, or a field for a proposal."""
    view = run.beats[at].nodes[name]
    if not view.is_up:
        return el("p", "has halted" if view.has_stopped else "is down", cls="wish")
    if view.is_saving and at == run.last and name in run.hung_disks:
        free = button("Free its disk", f"act free {name}", data_next=NEXT_LETTER)
        return el("p", free, cls="wish", title=f"{name} waits for a disk that hangs")
    if view.knows:
        return el("p", f"knows: {view.knows.value} is chosen", cls="wish")
    if view.phase is Phase.IDLE or (view.phase is Phase.LEADING and not view.proposes):
        wish = view.wants or run.drink(name)
        return _form(wish, f"What {name} wants", "Propose", f"propose {name}")
    return _progress(run, at, name)


def _progress(run: Recording, at: int, name: str) -> Html:
    """Show the replies that a node's ballot has and lacks. If it is stuck, offer a retry."""
    view = run.beats[at].nodes[name]
    is_phase1 = view.phase is Phase.PREPARING
    missing_count = missing(run.cluster.real_quorums, view.supporters, is_phase1=is_phase1)
    # The node itself comes first.
    supporters = sorted(view.supporters, key=lambda supporter: (supporter != name, supporter))
    dots = [el("i", supporter, cls="voted") for supporter in supporters]
    dots += [el("i", "?")] * missing_count
    replies = "promises" if is_phase1 else "votes"
    count = f"{len(supporters)} of {len(dots)} {replies}"
    text: Child = count
    # Nodes with timers retry by themselves.
    needs = None if run.has_time else needs_of(run, at, view.ballot)
    if needs is not None and needs.is_stuck:
        action = f"act {retry_command(run, at, name)}"
        text = button("Retry", action, data_next=NEXT_LETTER, title=count)
    if len(dots) > MAX_DOTS:
        dots = []
    return el("p", dots, " ", text, cls=f"wish {color(run, view.ballot)}")


def _form(value: str, label: str, verb: str, action: str) -> Html:
    field = el("input", name="value", value=value, aria_label=label, data_next=NEXT_LETTER)
    submit = el("button", verb, data_next=NEXT_LETTER)
    return el("form", field, submit, data_do=action, cls="wish")


MAX_SLOTS = 6


def slots_at(run: Recording, at: int) -> range:
    """Return the slots that the page shows: the newest ones that any node has."""
    nodes = run.beats[at].nodes.values()
    ends = [cell.slot + 1 for view in nodes for cell in view.cells]
    end = max([MAX_SLOTS, *ends, *(view.below for view in nodes)])
    return range(end - MAX_SLOTS, end)


def log_card(run: Recording, state: PageState, view: LogView, name: str) -> list[Child]:
    """Return the log of a node, a box for each slot, and a field for its client."""
    at = state.at
    cells: dict[int, SlotView] = {}
    # A node's `below` is the first slot that it has not learned. It may have discarded the slots
    # before that one, so their values come from the global tally.
    for ballot, value, slot in up_to(at, run.tally.proposed):
        if view.snapshot_below <= slot < view.below and run.learned.get((name, slot)) == ballot:
            cells[slot] = SlotView(slot, value, ballot, is_known=True)
    for cell in view.cells:
        if cell.slot >= view.snapshot_below:
            cells[cell.slot] = cell
    # Each slot before this one has been learned by some node.
    known_below = max(node.below for node in run.beats[at].nodes.values())
    boxes = [_box(run, view, slot, cells.get(slot), known_below) for slot in slots_at(run, at)]

    facts = [absence_of(run, at, name), _leadership(view)]
    if view.is_up and not view.leads and name in getattr(run.cluster, "proposers", ()):
        facts = ["a proposer without a vote"]
    if view.snapshot_below:
        facts.append(f"snapshot up to slot {view.snapshot_below - 1}")
    elif _takes_writes(state, view):  # the footer has no room for its data
        facts.append(view.holds)
    facts.append(_session(run, view))
    text = " \u00b7 ".join(filter(None, facts))
    status = el("p", text, cls="stance", title=text)
    return [status, el("ol", boxes, cls="log"), _log_footer(run, state, view, name)]


def absence_of(run: Recording, at: int, name: str) -> str:
    """Say why a running node of a log does not fully take part. Empty if it does."""
    view = run.beats[at].nodes[name]
    if run.is_explored or not view.is_up:
        return ""
    if not run.quorums_at(at).is_member(name):
        return "not a member"
    return "clock paused" if view.is_paused else ""


def _session(run: Recording, view: LogView) -> str:
    """Say what a node has recorded in the session that was used last."""
    if not view.is_up:
        return ""
    for slot in reversed(range(view.below)):
        for outcome in reversed(run.outcomes.get(slot, ())):
            if outcome.verdict is Verdict.OPENED:
                return "session: nothing done"
            if outcome.verdict is Verdict.CLOSED:
                return ""
            if outcome.verdict is Verdict.ANSWERED and outcome.session is not None:
                return f"session: no. {outcome.sequence} done"
    return ""


def _takes_writes(state: PageState, view: LogView) -> bool:
    """Whether a card has a field for a write. A story shows the leader's data there."""
    return view.is_up and view.leads and not is_story(state.name)


def _log_footer(run: Recording, state: PageState, view: LogView, name: str) -> Html:
    """Return a field for a write if the node leads, or else its data."""
    if run.is_explored:
        return el("p", cls="wish")
    if _takes_writes(state, view):
        proposed = up_to(state.at, run.tally.proposed)
        is_hot = bool(proposed) and proposed[-1].value == "tea = hot"
        suggestion = "tea = cold" if is_hot else "tea = hot"
        return _form(suggestion, f"Write at {name}", "Write", f"write {name}")
    data = f"data: {view.holds or 'none'}" if view.is_up else ""
    return el("p", data, cls="wish", title=data)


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
        if cell.is_known and is_skipped(run.outcomes.get(slot, ())):
            return el("li", "retry: skipped", cls=css, title=said)
        return el("li", abbreviated(cell.value), cls=css, title=said)
    if slot < view.below:
        return el("li", "in snap\u00adshot", cls="kept", title=f"slot {slot} is in a snapshot")
    if slot < top:
        return el("li", "missing", cls="hole", title=f"others know slot {slot}")
    return el("li", slot, cls="free", title=f"slot {slot} is empty")


def abbreviated(value: str) -> str:
    """Abbreviate a command to fit a slot's box."""
    text = re.sub(r" \(no\. \d+\)(?=$| \+ )", "", value)  # its number in a session
    if " = " in text:
        text = text.replace(" = ", " ", 1)
    else:
        text = text.removeprefix("a ")
        text = re.sub(r"^members (.*)", lambda found: "nodes " + found[1].replace(" ", ""), text)
    return text if len(text) <= 15 else f"{text[:14]}\u2026"


def color(run: Recording, ballot: ProposalID | None) -> str:
    """Return the CSS class of a ballot, or an empty string."""
    place = None if ballot is None else run.tally.places.get(ballot)
    return "" if place is None else f"b{place % COLORS}"
