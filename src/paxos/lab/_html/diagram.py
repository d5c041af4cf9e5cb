"""Turns a recording into a picture, with one step for each beat."""

from __future__ import annotations

from collections.abc import Iterator

from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import in_paper_terms, message_text
from paxos.log.messages import ChosenBelow
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.diagram.picture import (
    Milestone,
    Picture,
    PictureArrow,
    PictureMark,
    shortened,
)

MIN_STEPS = 7
"""A shorter run leaves room for this many steps."""

MAX_STEPS = 60
"""How many steps are drawn in full. Earlier ones are compressed."""

KINDS = {
    "promises": "promise",
    "votes": "vote",
    "must": "vote",
    "knows": "knows",
    "crashes": "crash",
    "stops": "crash",
    "restarts": "restart",
    "breaks": "trouble",
}
"""The kind of a mark, by the first word of its label."""


def picture_of(
    run: Recording, at: int, width: int, row: int, font: int, *, paper: bool = False
) -> Picture:
    """Return the picture of a run up to this beat, with space for the beats that follow."""
    steps = max(MIN_STEPS, run.last if run.last <= MAX_STEPS else max(at, MAX_STEPS))
    first = max(1, steps - MAX_STEPS + 1)
    picture = Picture(run.visible_nodes, run.tally.places, steps, width, row, font, at, first)
    picture.non_voters = () if run.is_log else run.cluster.proposers
    picture.arrows += {(a.sender, a.recipient, a.sent, a.end, a.fate, a.phase): a
                       for a in _arrows(run, at, first, paper=paper)}.values()  # fmt: skip
    picture.milestones += _decisions(run, at, first)
    for name in picture.node_ids:
        crash: int | None = None
        for step, beat in enumerate(run.beats[: at + 1]):
            view = beat.nodes[name]
            if view.is_up == (crash is not None):
                picture.outages += [] if crash is None else [(name, crash, step)]
                crash = None if view.is_up else step
            is_sampled = step >= first or step % (first // 100 + 1) == 0
            if step and is_sampled and (name in beat.marks or name in beat.saved):
                label = beat.marks.get(name, "").replace("for slot", "slot")
                kind, saves = KINDS.get(label.partition(" ")[0], ""), name in beat.saved
                is_proposer = paper and kind == "vote" and not run.is_log and view.proposes
                if is_proposer and view.proposes != run.beats[step - 1].nodes[name].proposes:
                    label = f"proposes {view.proposes.value}"  # or its own vote hides the Accept
                label = in_paper_terms(label) if paper and step >= first else label
                ballot = max(view.promised, view.ballot)
                picture.marks.append(PictureMark(name, step, label, kind, ballot, saves))
        picture.outages += [] if crash is None else [(name, crash, None)]
    marked = {(mark.node_id, mark.step) for mark in picture.marks}
    arrivals = {
        (a.recipient, a.end): a
        for a in picture.arrows
        if a.fate == "arrived" and a.sender != a.recipient
    }
    picture.marks += [
        PictureMark(*end, "", "silent", ballot_of(arrow.message), tooltip=arrow.label)
        for end, arrow in arrivals.items()
        if end not in marked
    ]
    return picture


def _arrows(run: Recording, at: int, first: int, *, paper: bool) -> Iterator[PictureArrow]:
    """Yield each arrival and each loss of a message, and the messages in flight."""
    visible = {*run.visible_nodes}
    for letter in run.letters:
        lost = () if letter.lost is None else (letter.lost,)
        if letter.sent > at or max((letter.sent, *letter.arrived, *lost)) < first - 1:
            continue
        if not {*letter.ends} <= visible:
            continue
        (sender, recipient), message = letter.ends, letter.envelope.message
        label = message_text(run, message, paper=paper)
        ends = sender, recipient, letter.sent
        for step in letter.arrived:
            is_known = isinstance(message, ChosenBelow) and recipient not in run.beats[step].marks
            if first <= step <= at and not is_known:
                again = f"act {run.line_of(letter, at)}"
                yield PictureArrow(
                    f"{letter.id}-{step}", *ends, step, "arrived", message, label, again
                )
        if lost and first <= lost[0] <= at:
            yield PictureArrow(f"{letter.id}", *ends, lost[0], "lost", message, label)
        elif letter.is_in_flight(at):
            yield PictureArrow(f"{letter.id}", *ends, letter.sent, "waiting", message, label)


def _decisions(run: Recording, at: int, first: int) -> Iterator[Milestone]:
    """Yield the beat at which each value is first chosen. A second value in a slot is bad."""
    values: dict[int, list[str]] = {}
    for (_, value, slot), step in run.tally.chosen.items():
        earlier = values.setdefault(slot, [])
        if value not in earlier and step <= at and (step >= first - 1 or not run.is_log):
            what = f"slot {slot}" if run.is_log else shortened(value, 7, 1)
            yield Milestone(
                step, f"{what} is chosen{', too!' * bool(earlier)}", what, bool(earlier)
            )
        earlier.append(value)
