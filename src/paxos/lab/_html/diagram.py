"""Draws a run with one step for each beat."""

from collections.abc import Iterable, Iterator

from paxos.lab._html.board import absence_of
from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import in_paper_terms
from paxos.lab._text.log_words import message_text, say_call, say_reply
from paxos.log.messages import ChosenBelow
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.diagram.picture import (
    CLIENTS,
    Absence,
    Milestone,
    Outage,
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
    "applies": "knows",
    "skips": "knows",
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
        for name in picture.node_ids:
            picture.absences += _absences(run, at, name)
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


def _periods(flags: Iterable[bool]) -> Iterator[tuple[int, int | None]]:
    """Yield the beats at which a flag is set and cleared. None means that it is still set."""
    since: int | None = None
    for step, flag in enumerate(flags):
        if since is None and flag:
            since = step
        elif since is not None and not flag:
            yield since, step
            since = None
    if since is not None:
        yield since, None


def _outages(run: Recording, at: int, name: str) -> Iterator[Outage]:
    """Yield the periods in which a node is down."""
    for start, end in _periods(not beat.nodes[name].is_up for beat in run.beats[: at + 1]):
        yield name, start, end


def _absences(run: Recording, at: int, name: str) -> Iterator[Absence]:
    """Yield the periods in which a running node of a log is paused, or is not a member."""
    reasons = [absence_of(run, step, name) for step in range(at + 1)]
    for reason in dict.fromkeys(filter(None, reasons)):
        for start, end in _periods(each == reason for each in reasons):
            yield Absence(name, start, end, reason)


def _marks(run: Recording, at: int, first: int, name: str, *, paper: bool) -> Iterator[PictureMark]:
    """Yield a dot for each beat up to `at` in which a node acts or saves.

    Beats before `first` are old: they are drawn compressed, and only sampled. With `paper`, the
    labels use the terms of the Paxos paper.
    """
    sample_interval = first // MAX_OLD_STEPS + 1
    values = run.values if paper else set[str]()
    for step, beat in enumerate(run.beats[1 : at + 1], start=1):
        is_old = step < first
        if is_old and step % sample_interval != 0:
            continue
        saves = name in beat.saved
        if name not in beat.marks and not saves:
            continue
        view = beat.nodes[name]
        label = beat.marks.get(name, "")
        if run.is_log:
            label = label.replace("for slot", "slot")  # shorter, to save space
        first_word, _, _ = label.partition(" ")
        kind = KINDS.get(first_word, "")
        shows_proposal = paper and kind == "vote" and not run.is_log and view.proposes
        if shows_proposal and view.proposes != run.beats[step - 1].nodes[name].proposes:
            # The proposer has proposed and voted in one beat. Show the proposal, not the vote.
            label = f"proposes {view.proposes.value}"
        if paper and not is_old:
            label = in_paper_terms(label, values)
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
                obstacle = run.obstacle(letter, at)
                redeliver = "" if obstacle else f"act {run.line_of(letter, at)}"  # for a click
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
