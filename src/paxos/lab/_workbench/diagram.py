"""Draws a recording as the lab's space-time diagram.

The workbench cannot recognize ballots. Instead, all messages that follow from one request or
timeout share a color.
"""

from typing import Literal, NamedTuple

from paxos.lab._html.diagram import MAX_STEPS, MIN_STEPS
from paxos.messages import ProposalID
from paxos.proof.scenario.diagram.picture import Milestone, Picture, PictureArrow, PictureMark
from paxos.workbench._cluster import MessageID, RunStep
from paxos.workbench._recording import Recording

_ROWS_HEIGHT = 180


class _Colored(NamedTuple):
    """Stands in for a message. A picture takes an arrow's color from this ID."""

    id: ProposalID


class Diagram:
    """The picture of a recording up to one frame."""

    def __init__(self, recording: Recording, at: int, width: int) -> None:
        self._frames = recording.frames[: at + 1]
        self._sent_at: dict[MessageID, int] = {}
        self.colors: dict[MessageID, int] = {}
        self._trace_causes()
        names = list(self._frames[0].nodes)
        steps = max(MIN_STEPS, min(recording.last, MAX_STEPS), at)
        first = max(1, steps - MAX_STEPS + 1)
        ballots = {self._ballot(id): color for id, color in self.colors.items()}
        row = _ROWS_HEIGHT // len(names)
        self.picture = Picture(names, ballots, steps, width, row, 13, at, first)
        for number, frame in enumerate(self._frames):
            if frame.step is not None:
                self._add_step(number, frame.step)
        waiting = {(id.route, id.cause): id for id in self._frames[at].in_flight}
        for id in waiting.values():
            self._add_arrow(id, self._sent_at[id], "waiting")
        if recording.run.heals and at > recording.healed_at:
            self.picture.parting = recording.healed_at + 1
        is_marked = any(milestone.is_bad for milestone in self.picture.milestones)
        if recording.failure is not None and at == recording.last and not is_marked:
            problem = recording.failure.problem
            self.picture.milestones.append(Milestone(at, f"fails: {problem}", problem, is_bad=True))

    def _trace_causes(self) -> None:
        next_color = 0
        for number, frame in enumerate(self._frames):
            received = None if frame.step is None else frame.step.message
            color = next_color if received is None else self.colors.get(received, next_color)
            # If a class is not deterministic, the sending of a message may have no frame.
            for id in frame.in_flight if received is None else (received, *frame.in_flight):
                if id not in self.colors:
                    self.colors[id] = color
                    self._sent_at[id] = number
                    next_color = max(next_color, color + 1)

    def _ballot(self, id: MessageID) -> ProposalID:
        return ProposalID(self.colors[id] + 1, "A")

    def _add_arrow(
        self, id: MessageID, end: int, fate: Literal["arrived", "lost", "waiting"]
    ) -> None:
        if end >= self.picture.first:
            origin = id.sender, id.recipient, self._sent_at[id]
            message = _Colored(self._ballot(id))
            arrow = PictureArrow(f"{id}-{end}", *origin, end, fate, message, id.kind)
            self.picture.arrows.append(arrow)

    def _add_step(self, number: int, step: RunStep) -> None:
        frame = self._frames[number]
        before = self._frames[number - 1]
        if step.verb in ("drop", "drop all"):
            for id in before.in_flight if step.message is None else [step.message]:
                self._add_arrow(id, number, "lost")
            return
        saves = frame.nodes[step.node].disk != before.nodes[step.node].disk
        label = step.value or "timeout"
        mark = PictureMark(step.node, number, label, saves=saves, tooltip=frame.caption)
        if step.message is not None:
            self._add_arrow(step.message, number, "arrived")
            mark = mark._replace(label=step.message.kind, ballot=self._ballot(step.message))
        elif step.verb in ("crash", "restart"):
            mark = mark._replace(label=step.verb, kind=step.verb)
        if step.verb == "crash":
            later = range(number, len(self._frames))
            restarts = (at for at in later if self._frames[at].nodes[step.node].is_running)
            self.picture.outages.append((step.node, number, next(restarts, None)))
        for node, slot, value in frame.decisions:
            mark = mark._replace(kind="knows")
            if all(view.decided.get(slot) != value for view in before.nodes.values()):
                is_bad = any(slot in view.decided for view in before.nodes.values())
                label = f"{node}: {value} in slot {slot}"
                self.picture.milestones.append(Milestone(number, label, value, is_bad))
        self.picture.marks.append(mark)
