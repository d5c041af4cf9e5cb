"""Draws a run with one step for each beat, alone or above the same steps with all rules."""

from collections.abc import Iterable, Iterator

from paxos.lab._html.markup import Child, Html, button, el
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import up_to
from paxos.lab._text.glossary import in_paper_terms
from paxos.lab._text.log_words import message_text, say_call, say_reply
from paxos.lab.state import PageState
from paxos.log.messages import ChosenBelow
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.diagram.picture import (
    CLIENTS,
    Milestone,
    Picture,
    PictureArrow,
    PictureMark,
    shortened,
)
from paxos.proof.scenario.diagram.svg import STEP_WIDTH

MIN_STEPS = 7
"""A shorter run leaves room for this many steps."""

MAX_STEPS = 60
"""How many steps are drawn in full. Earlier ones are compressed."""

MIN_FIGURE_WIDTH = 960

MAX_OLD_STEPS = 100
"""How many of the compressed steps are sampled for marks."""

KINDS = {
    "promises": "promise",
    "votes": "vote",
    "must": "vote",
    "knows": "knows",
    "crashes": "crash",
    "stops": "crash",
    "halts": "crash",
    "restarts": "restart",
    "breaks": "trouble",
    "reuses": "trouble",
    "forgets": "trouble",
}
"""The kind of a mark, by the first word of its label."""


def picture_of(
    run: Recording, at: int, width: int, row: int, font: int, *, paper: bool = False
) -> Picture:
    """Return the picture of a run up to this beat, with space for the beats that follow."""
    steps = max(MIN_STEPS, run.last if run.last <= MAX_STEPS else max(at, MAX_STEPS))
    first = max(1, steps - MAX_STEPS + 1)
    picture = Picture(run.visible_nodes, run.tally.places, steps, width, row, font, at, first)
    picture.non_voters = getattr(run.cluster, "proposers", ())
    picture.arrows += _without_overlaps(_arrows(run, at, first, paper=paper))
    picture.milestones += _decisions(run, at, first)
    for name in picture.node_ids:
        picture.outages += _outages(run, at, name)
        picture.marks += _marks(run, at, first, name, paper=paper)
    picture.marks += _silent_marks(picture)
    if run.is_log:
        _add_clients(picture, run)
    return picture


def figure_of(run: Recording, title: str) -> str:
    """Return a whole run as an SVG file, with the captions of the steps that it draws in full."""
    width = max(MIN_FIGURE_WIDTH, STEP_WIDTH * min(run.last, MAX_STEPS))
    picture = picture_of(run, run.last, width, row=92, font=14)
    steps = range(picture.first, run.last + 1)
    captions = [f"{step}. {run.beats[step].caption.text}" for step in steps]
    return picture.document(title, captions, description=" ".join(captions))


def _add_clients(picture: Picture, run: Recording) -> None:
    """Add a line for the clients, with an arrow and a label for each request and each answer."""
    picture.has_clients = True
    labels: dict[int, list[str]] = {}
    for number, (question, asked, answered, reply) in enumerate(run.exchanges.values()):
        node = question.node_id
        trips = [(asked, CLIENTS, node, say_call(question.call))]
        if answered is not None:
            trips.append((answered, node, CLIENTS, f"“{say_reply(question.call, reply)}”"))
        for step, sender, recipient, label in trips:
            if picture.first <= step <= picture.current and node in picture.node_ids:
                key = f"client-{number}-{sender}"
                arrow = PictureArrow(key, sender, recipient, step, step, "arrived", None, label)
                picture.arrows.append(arrow)
                labels.setdefault(step, []).append(label)
    for step, texts in labels.items():
        picture.marks.append(PictureMark(CLIENTS, step, " ".join(dict.fromkeys(texts)), "client"))


def _without_overlaps(arrows: Iterable[PictureArrow]) -> list[PictureArrow]:
    """Keep one of the arrows that would be drawn on top of each other."""
    by_position: dict[object, PictureArrow] = {}
    for arrow in arrows:
        position = arrow.sender, arrow.recipient, arrow.sent, arrow.end, arrow.fate, arrow.phase
        by_position[position] = arrow
    return list(by_position.values())


def _outages(run: Recording, at: int, name: str) -> Iterator[tuple[str, int, int | None]]:
    """Yield the node with the beats of each crash and restart. None means it is still down."""
    down_since: int | None = None
    for step, beat in enumerate(run.beats[: at + 1]):
        is_up = beat.nodes[name].is_up
        if down_since is None and not is_up:
            down_since = step
        elif down_since is not None and is_up:
            yield name, down_since, step
            down_since = None
    if down_since is not None:
        yield name, down_since, None


def _marks(run: Recording, at: int, first: int, name: str, *, paper: bool) -> Iterator[PictureMark]:
    """Yield a dot for each beat up to `at` in which a node acts or saves.

    Beats before `first` are old: they are drawn compressed, and only sampled. With `paper`, the
    labels use the terms of the Paxos paper.
    """
    sample_interval = first // MAX_OLD_STEPS + 1
    for step, beat in enumerate(run.beats[1 : at + 1], start=1):
        is_old = step < first
        if is_old and step % sample_interval != 0:
            continue
        saves = name in beat.saved
        if name not in beat.marks and not saves:
            continue
        view = beat.nodes[name]
        label = beat.marks.get(name, "").replace("for slot", "slot")  # shorter, to save space
        first_word, _, _ = label.partition(" ")
        kind = KINDS.get(first_word, "")
        shows_proposal = paper and kind == "vote" and not run.is_log and view.proposes
        if shows_proposal and view.proposes != run.beats[step - 1].nodes[name].proposes:
            # The proposer has proposed and voted in one beat. Show the proposal, not the vote.
            label = f"proposes {view.proposes.value}"
        if paper and not is_old:
            label = in_paper_terms(label)
        ballot = max(view.promised, view.ballot)
        yield PictureMark(name, step, label, kind, ballot, saves)


def _silent_marks(picture: Picture) -> list[PictureMark]:
    """Return a dot for each arrival that causes no visible action."""
    marked = {(mark.node_id, mark.step) for mark in picture.marks}
    silent: dict[tuple[str, int], PictureMark] = {}
    for arrow in picture.arrows:
        if arrow.fate != "arrived" or arrow.sender == arrow.recipient:
            continue
        place = arrow.recipient, arrow.end
        if place not in marked:
            ballot = ballot_of(arrow.message)
            silent[place] = PictureMark(*place, "", "silent", ballot, tooltip=arrow.label)
    return list(silent.values())


def _arrows(run: Recording, at: int, first: int, *, paper: bool) -> Iterator[PictureArrow]:
    """Yield each arrival and each loss of a message, and the messages in flight.

    Only beats `first` through `at` are covered. With `paper`, labels use the Paxos paper's terms.
    """
    visible = {*run.visible_nodes}
    for letter in run.letters:
        last_beat = max(letter.sent, *letter.arrived, letter.lost or 0)  # `lost` may be None
        is_old = last_beat < first - 1
        if letter.sent > at or is_old or not visible.issuperset(letter.ends):
            continue
        message = letter.message
        sender, recipient = letter.ends
        origin = (sender, recipient, letter.sent)
        label = message_text(message, paper=paper)
        for step in letter.arrived:
            has_effect = recipient in run.beats[step].marks
            is_redundant_notice = isinstance(message, ChosenBelow) and not has_effect
            if first <= step <= at and not is_redundant_notice:
                key = f"{letter.id}-{step}"
                redeliver = f"act {run.line_of(letter, at)}"  # a click delivers it again
                yield PictureArrow(key, *origin, step, "arrived", message, label, redeliver)
        if letter.lost is not None and first <= letter.lost <= at:
            yield PictureArrow(str(letter.id), *origin, letter.lost, "lost", message, label)
        elif letter.is_in_flight(at):
            yield PictureArrow(str(letter.id), *origin, letter.sent, "waiting", message, label)


def _decisions(run: Recording, at: int, first: int) -> Iterator[Milestone]:
    """Yield the beat at which each value is first chosen. A second value in a slot is bad."""
    values: dict[int, list[str]] = {}
    for (_, value, slot), step in run.tally.chosen.items():
        earlier = values.setdefault(slot, [])
        if value not in earlier and step <= at and (step >= first or not run.is_log):
            what = f"slot {slot}" if run.is_log else shortened(value, 7, 1)
            is_bad = bool(earlier)
            again = " twice!" if run.is_log else ", too!"
            text = f"{what} is chosen{again}" if is_bad else f"{what} is chosen"
            yield Milestone(step, text, what, is_bad)
        earlier.append(value)


ROOM = 290
LOG_ROOM = 270
"""The combined height of the node rows of both pictures (pixels)."""

MIN_ROW = 40
MAX_ROW = 64
FONT = 13
"""The height of a node's row and the font size in these pictures (pixels)."""


def parting(run: Recording, right: Recording) -> int | None:
    """Return the first beat at which the runs differ or an invariant is violated, or None."""
    violations = {at for at, _ in run.broken.values()}
    for at, (one, other) in enumerate(zip(run.beats, right.beats, strict=True)):
        if at in violations or one.nodes != other.nodes or run.sent_in(at) != right.sent_in(at):
            return at
    return None


def side_by_side(run: Recording, state: PageState, width: int) -> Html:
    """Draw a run that lacks a rule above the same steps with all rules, up to the current beat."""
    correct = run.with_all_rules()
    at = state.at
    diverges_at = parting(run, correct)
    # With `own_code`, the run uses the reader's classes instead of lacking a rule.
    reference = "our code" if run.own_code else "the rule"
    row_count = 2 * len(run.visible_nodes)
    room = LOG_ROOM if run.is_log else ROOM
    row_height = max(MIN_ROW, min(MAX_ROW, room // row_count))
    above = picture_of(run, at, width, row_height, FONT, paper=state.paper)
    below = picture_of(correct, at, width, row_height, FONT, paper=state.paper)
    below.arrows = [arrow._replace(action="") for arrow in below.arrows]  # not clickable
    has_diverged = diverges_at is not None and diverges_at <= at
    above.parting = diverges_at if has_diverged else None  # drawn as a vertical line
    below.parting = above.parting
    caption = correct.beats[at].caption.text or "Nothing has happened yet."
    return el(
        "main",
        el("div", Html(above.inline())),
        el("p", el("b", f"With {reference}: "), caption, cls="other", aria_live="polite"),
        el("div", Html(below.inline())),
        el("p", _comparison(run, correct, at, diverges_at), cls="hint"),
        cls="beside",
        data_key="beside",
    )


def _comparison(run: Recording, right: Recording, at: int, parts_at: int | None) -> Child:
    """Describe how the runs differ up to this beat."""
    if parts_at is None:
        return "Both runs are the same in all steps: this run does not depend on the rule."
    if at < parts_at:
        return ["So far, both are the same. ", button(f"Go to step {parts_at}", f"go {parts_at}")]
    if at == parts_at and not run.is_log:
        return "Here the runs diverge."
    go_on = button("Continue with all rules", "restore")
    if run.is_log:
        slots = _slots_to_compare(run, at)
        above = [el("b", "Above: "), _log_outcome(run, at, slots)]
        below = [el("b", "Below: "), _log_outcome(right, at, slots)]
        return above, el("br"), below, " ", go_on
    return f"Chosen above: {_chosen(run, at)}. Chosen below: {_chosen(right, at)}. ", go_on


def _chosen(run: Recording, at: int) -> str:
    """List the distinct values that are chosen up to this beat."""
    values = dict.fromkeys(candidate.value for candidate in up_to(at, run.tally.chosen))
    return " and ".join(values) or "nothing"


def _slots_to_compare(run: Recording, at: int) -> list[int]:
    """Return the last two slots that were reused, or else the last two that are chosen."""
    proposed = up_to(at, run.tally.proposed)
    reused = {candidate.slot for candidate in proposed if run.tally.rivals_of(candidate)}
    chosen = {candidate.slot for candidate in up_to(at, run.tally.chosen)}
    return sorted(reused or chosen)[-2:]


def _log_outcome(run: Recording, at: int, slots: list[int]) -> str:
    """Say what these slots hold, what the newest proposer has, and the last client's answer."""
    chosen = up_to(at, run.tally.chosen)
    facts: list[str] = []
    for slot in slots:
        values = dict.fromkeys(candidate.value for candidate in chosen if candidate.slot == slot)
        facts.append(f"Slot {slot}: {' and '.join(values) or 'open'}.")
    for candidate in up_to(at, run.tally.proposed):
        is_pending = candidate.slot in slots and candidate not in chosen
        if is_pending and run.tally.rivals_of(candidate):
            facts.append(f"{candidate.id.node_id} proposes {candidate.value} there, too.")
    name, view = max(run.beats[at].nodes.items(), key=lambda node: node[1].ballot)
    if not view.leads:
        facts.append(f"{name} does not lead.")
    elif view.holds:
        facts.append(f"{name} has {view.holds}.")
    exchanges = [exchange for exchange in run.exchanges.values() if exchange.asked <= at]
    if exchanges:
        question, _, answered, reply = exchanges[-1]
        answer = "no answer so far"
        if answered is not None and answered <= at:
            answer = f"“{say_reply(question.call, reply)}”"
        facts.append(f"“{say_call(question.call)}” gets {answer}.")
    return " ".join(facts)
