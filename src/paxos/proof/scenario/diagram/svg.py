"""Turns the events of a run into a picture, with one step for each command."""

from collections.abc import Iterable, Iterator

from paxos.messages import NO_PROPOSAL, Accepted, Proposal
from paxos.proof.scenario.cluster import FIRST_INCARNATION, ClusterModel
from paxos.proof.scenario.diagram.chart import DONE, Chart, ballot_of, label_of
from paxos.proof.scenario.diagram.picture import (
    Milestone,
    Picture,
    PictureArrow,
    PictureMark,
    shortened,
)
from paxos.proof.scenario.trace import TraceEvent

STEP_WIDTH = 76


def svg(cluster: ClusterModel, happenings: Iterable[TraceEvent], title: str) -> str:
    """Draw a run as a self-contained SVG file. The same events always give the same text.

    Args:
        cluster: The nodes of the run.
        happenings: All its events, in order.
        title: What the run shows, in a few words.

    Returns:
        The text of the file.

    Raises:
        MisuseError: If the events are not a complete run.
    """
    chart = Chart(cluster, happenings)
    step = [n for n, s in enumerate(chart.steps, 1) for _ in range(s.first, s.end)]
    sent = {ballot_of(arrow.envelope.message) for arrow in chart.arrows} - {NO_PROPOSAL}
    ballots = {ballot: place for place, ballot in enumerate(sorted(sent))}
    width = max(720, 120 + STEP_WIDTH * len(chart.steps))
    picture = Picture(chart.columns, ballots, len(chart.steps), width, row=104, font=13)
    picture.non_voters = cluster.proposers
    saved = {(bar.node_id, step[bar.ended or 0]) for bar in chart.bars if bar.fate == DONE}
    down: dict[str, int] = {}  # the index of each outage that has not ended
    for note in chart.notes:
        node = note.node_id
        at = step[note.place]
        saves = (node, at) in saved
        picture.marks.append(PictureMark(node, at, note.text, note.kind, None, saves, note.full))
        if note.kind == "crash" and node not in down:
            down[node] = len(picture.outages)
            picture.outages.append((node, at, None))
        elif note.kind == "restart" and (index := down.pop(node, None)) is not None:
            picture.outages[index] = node, picture.outages[index][1], at
    for number, arrow in enumerate(chart.arrows):
        message = arrow.envelope.message
        to = arrow.envelope.recipient
        label = label_of(message)
        if arrow.again:
            label += ", again"
        end = step[arrow.arrived or arrow.lost or arrow.left]
        ends = arrow.envelope.sender.node_id, to, step[arrow.left], end
        trip = PictureArrow(f"{number}", *ends, "lost" if arrow.lost else "waiting", message, label)
        picture.arrows.append(trip._replace(fate="arrived") if arrow.arrived else trip)
        if arrow.arrived:
            kind = "promise" if trip.phase == 1 else ""
            saves = (to, end) in saved
            picture.marks.append(PictureMark(to, end, label, kind, ballot_of(message), saves))
    marked = {(mark.node_id, mark.step) for mark in picture.marks}
    picture.marks += [PictureMark(*where, "saves", saves=True) for where in sorted(saved - marked)]
    picture.milestones += _decisions(chart, step)
    first = {breach.invariant: step[place] for place, breach in reversed(chart.breaches)}
    for name, at in first.items():
        picture.milestones.append(Milestone(at, f"breaks {name}", name, is_bad=True))
    notes = [
        f"Step {chart.step_at(place).label} breaks {breach.invariant}: {breach.sentence}."
        for place, breach in chart.breaches
    ]
    steps = "; ".join(f"{s.label}. {s.text}".removeprefix(". ") for s in chart.steps)
    about = f"A space-time diagram of the nodes {', '.join(chart.columns)}. The steps: {steps}."
    return picture.document(title, notes, " ".join([about, *notes]))


def _decisions(chart: Chart, step: list[int]) -> Iterator[Milestone]:
    """Yield a milestone for the step at which each value first has a quorum of votes."""
    voters: dict[Proposal[str], set[str]] = {}
    chosen: set[str] = set()
    for arrow in chart.arrows:
        sender = arrow.envelope.sender
        vote = arrow.envelope.message
        if isinstance(vote, Accepted) and sender.incarnation == FIRST_INCARNATION:
            voters.setdefault(vote.proposal, set()).add(sender.node_id)
            value = vote.proposal.value
            if value not in chosen and chart.cluster.real_quorums.has_phase2(voters[vote.proposal]):
                short = shortened(value, 10, 1)
                yield Milestone(step[arrow.left], f"{short} is chosen", short, bool(chosen))
                chosen.add(value)
