"""The contents of a diagram, independent of its output format.

A *place* is an index into the run's list of events. An arrow goes from the place where its message
was sent to the place where it arrived.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count, pairwise

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.messages import (
    NO_PROPOSAL,
    Envelope,
    EnvelopeRefused,
    Heartbeat,
    HeartbeatAnswer,
    Message,
    ProposalID,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState
from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.syntax import (
    split_words,
    text_of_durable,
    text_of_message,
    text_of_proposal,
)
from paxos.proof.scenario.trace import (
    Arrived,
    Broke,
    Commanded,
    Crashed,
    Left,
    Lost,
    Restarted,
    SaveBegan,
    SaveEnded,
    SaveFailed,
    StayedDown,
    Told,
    TraceEvent,
)


@dataclass
class ChartStep:
    """One command, and the range of events that it caused."""

    label: str
    """The step's number, or an empty string for a `hang` command, in which no node acts."""

    first: int
    end: int
    """The index after the step's last event."""

    text: str


@dataclass
class Arrow:
    """One transmission of a message."""

    envelope: Envelope[Message[str]]
    left: int
    arrived: int | None = None
    """The index of the event at which the message arrives, or None if it never does."""

    again: bool = False
    """Whether the message is a duplicate of one that has already arrived."""

    lost: int | None = None
    """The index of the event at which the network drops the message, or None."""


@dataclass
class Bar:
    """A disk write."""

    node_id: str
    began: int
    text: str
    """A description of what the write changes."""

    ended: int | None = None
    fate: str = "in progress"
    """How the write ended: `DONE`, or a description of the failure."""


DONE = "done"

_FATES = {SaveEnded: DONE, SaveFailed: "failed", Crashed: "cut short by a crash"}


class Remark(Immutable):
    """An event at one node."""

    place: int
    node_id: str
    text: str
    kind: str
    """The name of a CSS class in `picture.css`."""

    full: str
    detail: str = ""
    """Optional detail that follows the text."""


class Chart:
    """The steps, arrows, disk writes and notes of a run, each sorted by when they start.

    Raises `MisuseError` if the events are not a complete run.
    """

    def __init__(self, cluster: ClusterModel, happenings: Iterable[TraceEvent]) -> None:
        """Build the chart in one pass over the events. A `place` is an event's index."""
        self.cluster = cluster
        self.happenings = tuple(happenings)
        self.columns = cluster.proposers + cluster.members
        """The nodes in drawing order. Proposers that are not members come first."""

        self.steps = _steps(self.happenings)
        self.arrows: list[Arrow] = []
        self.bars: list[Bar] = []
        """The disk writes."""

        self.notes: list[Remark] = []
        self.breaches: list[tuple[int, Broke]] = []
        """The invariant violations, each with the index of its event."""

        self._copies = defaultdict[Envelope[Message[str]], list[Arrow]](list)
        """The transmissions of each message, oldest first."""

        self._persists: dict[str, Bar] = {}
        """The disk write that is in progress at each node."""

        self._disks: dict[str, DurableState[str]] = {}
        """The last known contents of each node's disk."""

        for place, happening in enumerate(self.happenings):
            if isinstance(happening, Broke):
                self.breaches.append((place, happening))
            if isinstance(happening, Left | Arrived | Lost):
                self._read_message(place, happening)
            else:
                self._read_disk(place, happening)
            if note := _note(place, happening):
                self.notes.append(note)
        self.arrows.sort(key=lambda arrow: arrow.left)  # by when they left their senders

    def step_at(self, place: int) -> ChartStep:
        """Return the step that contains the event with this index."""
        return self.steps[bisect_right(self.steps, place, key=lambda step: step.first) - 1]

    def _read_message(self, place: int, event: Left | Arrived | Lost) -> None:
        """Start an arrow, or end the oldest arrow of this message that is still in flight.

        `place` is the event's index. `Left` means that the message has left its sender.
        """
        envelope = event.envelope
        transmissions = self._copies[envelope]
        in_flight = (
            arrow for arrow in transmissions if arrow.arrived is None and arrow.lost is None
        )
        oldest_in_flight = next(in_flight, None)
        if isinstance(event, Left):
            transmissions.append(Arrow(envelope, left=place))
            self.arrows.append(transmissions[-1])
        elif isinstance(event, Lost):
            if oldest_in_flight is not None:
                oldest_in_flight.lost = place
        elif oldest_in_flight is not None:  # from here on, the event is an arrival
            oldest_in_flight.arrived = place
        elif transmissions:  # none is in flight, so this arrival is a duplicate
            self.arrows.append(
                Arrow(envelope, left=transmissions[-1].left, arrived=place, again=True)
            )
        else:
            raise MisuseError(f"{envelope} arrives but was never sent: pass the whole run")

    def _read_disk(self, place: int, event: TraceEvent) -> None:
        if isinstance(event, SaveBegan):
            change = text_of_durable(event.state, self._disks.get(event.node_id))
            self._persists[event.node_id] = Bar(event.node_id, place, change)
            self.bars.append(self._persists[event.node_id])
        elif isinstance(event, SaveEnded | SaveFailed | Crashed):
            if bar := self._persists.pop(event.node_id, None):
                bar.ended = place
                bar.fate = _FATES[type(event)]
            elif isinstance(event, SaveEnded):
                problem = f"a disk write of {event.node_id} finishes but never started"
                raise MisuseError(f"{problem}: pass the whole run")
        if isinstance(event, SaveEnded | Restarted):
            self._disks[event.node_id] = event.state


def _note(place: int, happening: TraceEvent) -> Remark | None:
    """Return the note for an event, or None if the diagram shows the event in another way.

    `place` is the event's index. A note's `kind` is its CSS class, and `full` is its tooltip.
    """
    match happening:
        case Commanded(command) if isinstance(command, _COMMANDS_WITH_NOTES):
            verb, node_id, *arguments = split_words(str(command))
            text = " ".join([verb, *arguments])
            is_fault = isinstance(command, _DISK_FAULTS)
            # `free` is not a fault, but it also concerns the disk.
            if is_fault or isinstance(command, commands.Free):
                text = f"disk: {text}"
            kind = "trouble" if is_fault else ""
            return Remark(place, node_id, text, kind, full=str(command))
        case Told(node_id, ValueChosen(chosen) as event):
            text = f"chosen {text_of_proposal(chosen)}"
            return Remark(place, node_id, text, kind="knows", full=str(event))
        case Told(node_id, event):  # any other event that a node reports to its application
            kind = "trouble" if isinstance(event, EnvelopeRefused | Stopped) else ""
            summary, _, _ = str(event).partition(":")
            return Remark(place, node_id, summary, kind, full=str(event))
        case SaveFailed(node_id, error):
            return Remark(place, node_id, "disk fails", kind="trouble", full=str(error))
        case Crashed(node_id, cause):
            text = f"crash: {cause}"
            return Remark(place, node_id, text, kind="crash", full=text)
        case Restarted(node_id, state):
            disk_summary = f"finds {text_of_durable(state)}"
            return Remark(
                place,
                node_id,
                "restart",
                kind="restart",
                full=f"restarts and {disk_summary}",
                detail=disk_summary,
            )
        case StayedDown(node_id, error):
            return Remark(
                place, node_id, "stays down", kind="trouble", full=str(error), detail=str(error)
            )
        case _:
            return None


def _steps(happenings: tuple[TraceEvent, ...]) -> list[ChartStep]:
    """Split a run into steps, each of which is a command and the events that it caused.

    The startup of the nodes and `hang` commands (which stall a disk) get no number. Consecutive
    steps without a number are merged.
    """
    starts = [
        index
        for index, event in enumerate(happenings)
        if index == 0 or isinstance(event, Commanded)
    ]
    steps = list[ChartStep]()
    numbers = count(1)
    for first, end in pairwise([*starts, len(happenings)]):
        first_event = happenings[first]
        command = first_event.command if isinstance(first_event, Commanded) else None
        text = "all nodes start" if command is None else str(command)
        is_numbered = command is not None and not isinstance(command, commands.Hang)
        if is_numbered:
            label = str(next(numbers))
            steps.append(ChartStep(label, first, end, text))
        elif steps and not steps[-1].label:  # merge consecutive steps that have no number
            steps[-1].end = end
            steps[-1].text += f"; {text}"
        else:
            steps.append(ChartStep("", first, end, text))
    return steps


def ballot_of(message: object) -> ProposalID:
    """Return the ballot of any message, or `NO_PROPOSAL` if it has none."""
    if isinstance(message, Heartbeat | HeartbeatAnswer):
        return message.leading if isinstance(message, Heartbeat) else message.follows
    about = getattr(message, "proposal", message)
    return getattr(about, "id", NO_PROPOSAL)


def label_of(message: Message[str]) -> str:
    """Return a short label for the arrow of a message."""
    if isinstance(message, Heartbeat):
        return f"heartbeat {message.leading}" if message.leading.number else "may I lead?"
    if isinstance(message, HeartbeatAnswer):
        return f"follows {message.follows}" if message.follows.number else "sees no leader"
    return text_of_message(message)


_INPUTS = (commands.ProposeValue, commands.Timeout, commands.Timer, commands.TickNode)
_DISK_FAULTS = (commands.Hang, commands.Fail, commands.Rot, commands.Wipe)
_COMMANDS_WITH_NOTES = (*_INPUTS, commands.SetClock, *_DISK_FAULTS, commands.Free)
"""The commands that get a note of their own."""
