"""Draws a run with one step for each beat, alone or above the same steps with all rules."""

from collections.abc import Iterator

from paxos.lab._html.markup import Child, Html, button, el
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import up_to
from paxos.lab._text.glossary import in_paper_terms
from paxos.lab._text.log_words import message_text
from paxos.lab.state import PageState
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
    arrived = [a for a in picture.arrows if a.fate == "arrived" and a.sender != a.recipient]
    for end, arrow in {(a.recipient, a.end): a for a in arrived}.items():
        if end not in marked:
            ballot = ballot_of(arrow.message)
            picture.marks.append(PictureMark(*end, "", "silent", ballot, tooltip=arrow.label))
    return picture


def _arrows(run: Recording, at: int, first: int, *, paper: bool) -> Iterator[PictureArrow]:
    """Yield each arrival and each loss of a message, and the messages in flight."""
    visible = {*run.visible_nodes}
    for letter in run.letters:
        lost = () if letter.lost is None else (letter.lost,)
        is_old = max((letter.sent, *letter.arrived, *lost)) < first - 1
        if letter.sent > at or is_old or not {*letter.ends} <= visible:
            continue
        message, recipient, ends = letter.message, letter.ends[1], (*letter.ends, letter.sent)
        label = message_text(message, paper=paper)
        for step in letter.arrived:
            is_known = isinstance(message, ChosenBelow) and recipient not in run.beats[step].marks
            if first <= step <= at and not is_known:
                key, again = f"{letter.id}-{step}", f"act {run.line_of(letter, at)}"
                yield PictureArrow(key, *ends, step, "arrived", message, label, again)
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
            is_bad = bool(earlier)
            yield Milestone(step, f"{what} is chosen{', too!' * is_bad}", what, is_bad)
        earlier.append(value)


ROOM = 290
"""The combined height of the node rows of both pictures (pixels)."""


def parting(run: Recording, right: Recording) -> int | None:
    """Return the first beat at which the runs differ or an invariant is violated, or None."""
    violations = {at for at, _ in run.broken.values()}
    for at, (one, other) in enumerate(zip(run.beats, right.beats, strict=True)):
        if at in violations or one.nodes != other.nodes or run.sent_in(at) != right.sent_in(at):
            return at
    return None


def side_by_side(run: Recording, state: PageState, width: int) -> Html:
    """Draw both runs up to this beat, one above the other."""
    right, at = run.with_all_rules(), state.at
    parts_at, rule = parting(run, right), "our code" if run.own_code else "the rule"
    row = max(40, min(64, ROOM // (2 * len(run.visible_nodes))))
    above = picture_of(run, at, width, row, 13, paper=state.paper)
    below = picture_of(right, at, width, row, 13, paper=state.paper)
    below.arrows = [arrow._replace(action="") for arrow in below.arrows]
    above.parting = below.parting = parts_at if parts_at is not None and parts_at <= at else None
    caption = right.beats[at].caption.text or "Nothing has happened yet."
    return el(
        "main",
        el("div", Html(above.inline())),
        el("p", el("b", f"With {rule}: "), caption, cls="other", aria_live="polite"),
        el("div", Html(below.inline())),
        el("p", _comparison(run, right, at, parts_at), cls="hint"),
        cls="beside",
        data_key="beside",
    )


def _comparison(run: Recording, right: Recording, at: int, parts_at: int | None) -> Child:
    """Describe how the runs differ up to this beat."""
    if parts_at is None:
        return "Both runs are the same in all steps: this run does not depend on the rule."
    if at < parts_at:
        return ["So far, both are the same. ", button(f"Go to step {parts_at}", f"go {parts_at}")]
    if at == parts_at:
        return "Here the runs diverge."
    ends = [
        " and ".join(dict.fromkeys(c.value for c in up_to(at, side.tally.chosen)))
        for side in (run, right)
    ]
    go_on = button("Continue with all rules", "restore")
    return f"Chosen above: {ends[0] or 'nothing'}. Chosen below: {ends[1] or 'nothing'}. ", go_on
