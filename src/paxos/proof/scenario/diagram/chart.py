"""The contents of a diagram, independent of its output format.

A *place* is an index into the run's list of events. An arrow goes from the place where its message
was sent to the place where it arrived.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal, TypeAlias

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.messages import (
    NO_PROPOSAL,
    Envelope,
    EnvelopeRefused,
    Event,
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
from paxos.proof.scenario.happenings import (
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
from paxos.proof.scenario.words import (
    split_words,
    text_of_durable,
    text_of_message,
    text_of_proposal,
)

Tone: TypeAlias = Literal["input", "event", "chosen", "trouble", "down", "up"]


@dataclass
class ChartStep:
    """One command, with its consequences."""

    label: str
    """The step's number. Empty for commands that stall a disk, since no node acts."""

    first: int
    end: int
    """The place after its last event."""

    text: str


@dataclass
class Arrow:
    """One copy of a message."""

    envelope: Envelope[Message[str]]
    left: int
    arrived: int | None = None
    """None if it never arrives."""

    again: bool = False
    """Whether another copy had arrived before."""

    lost: int | None = None
    """None unless the network dropped it."""


@dataclass
class Bar:
    """A disk write, or a period in which a node is down."""

    node_id: str
    began: int
    text: str = "down"
    """The change on the disk."""

    ended: int | None = None
    fate: str = "in progress"
    """How it ended: `DONE`, or the failure."""


DONE = "done"


class Remark(Immutable):
    """An event at one node."""

    place: int
    node_id: str
    text: str
    tone: Tone
    full: str
    detail: str = ""
    """Optional detail that follows the text."""


class Chart:
    """The steps, arrows, disk writes, notes and outages of a run, each in order of their start.

    Raises `MisuseError` if the events are not a complete run.
    """

    def __init__(self, cluster: ClusterModel, happenings: Iterable[TraceEvent]) -> None:
        """Build the chart in one pass over the events."""
        self.cluster = cluster
        self.happenings = tuple(happenings)
        self.columns = cluster.proposers + cluster.members
        """The nodes in drawing order. Those that only propose come first."""

        self.steps = _steps(self.happenings)
        self.arrows: list[Arrow] = []
        self.bars: list[Bar] = []
        self.notes: list[Remark] = []
        self.outages: list[Bar] = []
        self._in_flight: defaultdict[Envelope[Message[str]], deque[Arrow]] = defaultdict(deque)
        self._last_left: dict[Envelope[Message[str]], int] = {}
        self._persists: dict[str, Bar] = {}
        self._disks: dict[str, DurableState[str]] = {}
        self._down: dict[str, Bar] = {}
        for place, happening in enumerate(self.happenings):
            self._read(place, happening)
        self.arrows.sort(key=lambda arrow: arrow.left)

    @property
    def breaches(self) -> list[tuple[int, Broke]]:
        """The invariant violations, each with its place."""
        return [(at, event) for at, event in enumerate(self.happenings) if isinstance(event, Broke)]

    def ballots(self) -> list[ProposalID]:
        """Return the ballots of all messages, lowest first."""
        found = {ballot_of(arrow.envelope.message) for arrow in self.arrows}
        return sorted(found - {NO_PROPOSAL})

    def step_at(self, place: int) -> ChartStep:
        """Return the step to which this place belongs."""
        return self.steps[bisect_right(self.steps, place, key=lambda step: step.first) - 1]

    def _read(self, place: int, happening: TraceEvent) -> None:
        match happening:
            case Commanded(command) if type(command) in _INPUTS:
                tone, about = _INPUTS[type(command)]
                verb, node_id, *rest = split_words(str(command))
                self._note(place, node_id, about + " ".join([verb, *rest]), tone, str(command))
            case Left(envelope):
                arrow = Arrow(envelope, place)
                self.arrows.append(arrow)
                self._in_flight[envelope].append(arrow)
                self._last_left[envelope] = place
            case Arrived(envelope):
                self._arrive(place, envelope)
            case Lost(envelope) if self._in_flight[envelope]:
                self._in_flight[envelope].popleft().lost = place  # it may be sent again
            case SaveBegan(node_id, state):
                bar = Bar(node_id, place, text_of_durable(state, self._disks.get(node_id)))
                self.bars.append(bar)
                self._persists[node_id] = bar
            case SaveEnded(node_id, state):
                if node_id not in self._persists:
                    raise MisuseError(
                        f"a disk write of {node_id} finishes but never started: pass the whole run"
                    )
                self._disks[node_id] = state
                self._end_persist(place, node_id, DONE)
            case Told(node_id, event):
                self._note(place, node_id, *_event_text(event), str(event))
            case _:
                self._read_trouble(place, happening)

    def _read_trouble(self, place: int, happening: TraceEvent) -> None:
        """Read a crash, a restart or a disk failure."""
        match happening:
            case SaveFailed(node_id, error):
                self._end_persist(place, node_id, "failed")
                self._note(place, node_id, "disk fails", "trouble", str(error))
            case Crashed(node_id, how):
                self._end_persist(place, node_id, "cut short by a crash")
                if node_id not in self._down:
                    self._down[node_id] = Bar(node_id, place)
                    self.outages.append(self._down[node_id])
                self._note(place, node_id, f"crash: {how}", "down", f"crash: {how}")
            case Restarted(node_id, state):
                self._disks[node_id] = state
                if node_id in self._down:
                    self._down.pop(node_id).ended = place
                found = f"finds {text_of_durable(state)}"
                self._note(place, node_id, "restart", "up", f"restarts and {found}", found)
            case StayedDown(node_id, error):
                self._note(place, node_id, "stays down", "trouble", str(error), str(error))
            case _:
                pass  # already shown by its command or its effects

    def _arrive(self, place: int, envelope: Envelope[Message[str]]) -> None:
        if self._in_flight[envelope]:
            self._in_flight[envelope].popleft().arrived = place
        elif envelope in self._last_left:
            self.arrows.append(Arrow(envelope, self._last_left[envelope], place, again=True))
        else:
            raise MisuseError(f"{envelope} arrives but was never sent: pass the whole run")

    def _end_persist(self, place: int, node_id: str, fate: str) -> None:
        if node_id in self._persists:
            bar = self._persists.pop(node_id)
            bar.ended, bar.fate = place, fate

    def _note(
        self, place: int, node_id: str, text: str, tone: Tone, full: str, detail: str = ""
    ) -> None:
        self.notes.append(Remark(place, node_id, text, tone, full, detail))


def _steps(happenings: tuple[TraceEvent, ...]) -> list[ChartStep]:
    """Return the steps of a run. Consecutive commands that stall disks form one step."""
    starts = [at for at, event in enumerate(happenings) if at == 0 or isinstance(event, Commanded)]
    steps: list[ChartStep] = []
    counted = 0
    for first, end in pairwise([*starts, len(happenings)]):
        opening = happenings[first]
        command = opening.command if isinstance(opening, Commanded) else None
        text = "all nodes start" if command is None else str(command)
        if command is not None and not isinstance(command, commands.Hang):
            counted += 1
            steps.append(ChartStep(f"{counted}", first, end, text))
        elif steps and not steps[-1].label:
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
    """Return the contents of a message in a few words, for an arrow."""
    match message:
        case Heartbeat(leading):
            return f"heartbeat {leading}" if leading.number else "may I lead?"
        case HeartbeatAnswer(follows):
            return f"follows {follows}" if follows.number else "sees no leader"
        case _:
            return text_of_message(message)


def _event_text(event: Event[str]) -> tuple[str, Tone]:
    if isinstance(event, ValueChosen):
        return f"chosen {text_of_proposal(event.proposal)}", "chosen"
    is_trouble = isinstance(event, EnvelopeRefused | Stopped)
    return str(event).partition(":")[0], "trouble" if is_trouble else "event"


_INPUTS: dict[type, tuple[Tone, str]] = {
    commands.ProposeValue: ("input", ""),
    commands.Timeout: ("input", ""),
    commands.Timer: ("input", ""),
    commands.TickNode: ("input", ""),
    commands.SetClock: ("input", ""),
    commands.Hang: ("trouble", "disk: "),
    commands.Free: ("input", "disk: "),
    commands.Fail: ("trouble", "disk: "),
    commands.Rot: ("trouble", "disk: "),
    commands.Wipe: ("trouble", "disk: "),
}
"""The commands that get a note of their own, each with its tone and a prefix."""
