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

# Sizes in pixels.
STEP_WIDTH = 76
_MIN_WIDTH = 720
_MARGINS = 120
_ROW_HEIGHT = 104
_FONT_SIZE = 13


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
    step_of: list[int] = []  # the number of each event's step
    for number, step in enumerate(chart.steps, 1):
        step_of += [number] * (step.end - step.first)
    sent_ballots = {ballot_of(arrow.envelope.message) for arrow in chart.arrows} - {NO_PROPOSAL}
    # A ballot's position among all ballots selects its color.
    ballot_positions = {ballot: index for index, ballot in enumerate(sorted(sent_ballots))}
    step_count = len(chart.steps)
    width = max(_MIN_WIDTH, _MARGINS + STEP_WIDTH * step_count)
    picture = Picture(
        chart.columns, ballot_positions, step_count, width, row=_ROW_HEIGHT, font=_FONT_SIZE
    )
    picture.non_voters = cluster.proposers

    saved_at: set[tuple[str, int]] = set()  # the node and the step of each completed disk write
    for disk_write in chart.bars:
        if disk_write.fate == DONE:
            end_index = disk_write.ended or 0  # never None for a completed write
            saved_at.add((disk_write.node_id, step_of[end_index]))
    _add_notes(picture, chart, step_of, saved_at)
    _add_arrows(picture, chart, step_of, saved_at)
    # A disk write is drawn as part of a mark (a dot), so add one wherever there is none yet.
    marked_at = {(mark.node_id, mark.step) for mark in picture.marks}
    for node_id, step_number in sorted(saved_at - marked_at):
        picture.marks.append(PictureMark(node_id, step_number, "saves", saves=True))

    picture.milestones += _decisions(chart, step_of)
    first_broken_at: dict[str, int] = {}
    # Go backward, so that an earlier violation replaces a later one.
    for event_index, violation in reversed(chart.breaches):
        first_broken_at[violation.invariant] = step_of[event_index]
    for invariant, step_number in first_broken_at.items():
        picture.milestones.append(
            Milestone(step_number, f"breaks {invariant}", short_label=invariant, is_bad=True)
        )

    notes = [
        f"Step {chart.step_at(index).label} breaks {violation.invariant}: {violation.sentence}."
        for index, violation in chart.breaches
    ]
    description = " ".join([_summary(chart), *notes])
    return picture.document(title, notes, description)


def _summary(chart: Chart) -> str:
    """Describe the nodes and the steps in words, for screen readers."""
    nodes = ", ".join(chart.columns)
    steps = [f"{step.label}. {step.text}" if step.label else step.text for step in chart.steps]
    return f"A space-time diagram of the nodes {nodes}. The steps: {'; '.join(steps)}."


def _add_notes(
    picture: Picture, chart: Chart, step_of: list[int], saved_at: set[tuple[str, int]]
) -> None:
    """Add a mark for each note, and an outage from each crash to the next restart.

    `step_of` maps an event's index to its step number. `saved_at` holds the node and the step of
    each completed disk write.
    """
    open_outages: dict[str, int] = {}  # for each node that is down, an index into `outages`
    for note in chart.notes:
        node = note.node_id
        step = step_of[note.place]
        saves = (node, step) in saved_at
        mark = PictureMark(node, step, note.text, note.kind, saves=saves, tooltip=note.full)
        picture.marks.append(mark)
        if note.kind == "crash" and node not in open_outages:
            open_outages[node] = len(picture.outages)
            picture.outages.append((node, step, None))  # None: it has not restarted yet
        elif note.kind == "restart" and node in open_outages:
            index = open_outages.pop(node)
            _, crashed_at, _ = picture.outages[index]
            picture.outages[index] = (node, crashed_at, step)


def _add_arrows(
    picture: Picture, chart: Chart, step_of: list[int], saved_at: set[tuple[str, int]]
) -> None:
    """Add an arrow for each message, and a mark where it arrives.

    `step_of` maps an event's index to its step number. `saved_at` holds the node and the step of
    each completed disk write.
    """
    for number, arrow in enumerate(chart.arrows):
        message = arrow.envelope.message
        sender = arrow.envelope.sender.node_id
        recipient = arrow.envelope.recipient
        label = label_of(message)
        if arrow.again:  # a duplicate delivery
            label += ", again"
        # `left`, `arrived` and `lost` are event indexes. The last two may be None.
        start = step_of[arrow.left]
        # An arrow ends at its arrival or its loss. One that is in flight ends where it started.
        end = step_of[arrow.arrived or arrow.lost or arrow.left]
        drawn = PictureArrow(
            key=f"{number}",
            sender=sender,
            recipient=recipient,
            sent=start,
            end=end,
            fate="waiting",
            message=message,
            label=label,
        )
        if arrow.arrived:
            drawn = drawn._replace(fate="arrived")
            kind = "promise" if drawn.phase == 1 else ""  # the mark's CSS class
            saves = (recipient, end) in saved_at
            picture.marks.append(
                PictureMark(recipient, end, label, kind, ballot=ballot_of(message), saves=saves)
            )
        elif arrow.lost:
            drawn = drawn._replace(fate="lost")
        picture.arrows.append(drawn)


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
                short = shortened(value, room=10, size=1)  # at most 10 ems wide
                is_second_value = bool(chosen)
                label = f"{short} is chosen"
                yield Milestone(step[arrow.left], label, short_label=short, is_bad=is_second_value)
                chosen.add(value)
