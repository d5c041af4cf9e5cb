"""The events of a run, in order, as a stage reports them to its watchers, and lines about them.

The printer of transcripts, the judge of the invariants and the diagrams all use these and nothing
else. So every run can be printed, judged and drawn, whether a simulator or an explorer found it.
"""

from __future__ import annotations

from typing import Any, Generic, TypeAlias, TypeVar

from paxos.engine.events import AnyJob, JobDone
from paxos.errors import FaultError
from paxos.immutable import Immutable
from paxos.messages import Envelope, Event, Heartbeat, HeartbeatAnswer, Message
from paxos.node import DurableState
from paxos.proof.scenario.words import text_of_durable, text_of_envelope

AnyEnvelope: TypeAlias = Envelope[Any]
AnyState: TypeAlias = Any
"""The state on a disk: a `DurableState`, or a `LogState`."""

C = TypeVar("C")
K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")


class Values(dict[K, V]):
    """A dict of immutable values. A deep copy of it holds the same ones."""

    def __deepcopy__(self, _: object) -> Values[K, V]:
        return Values(self)


class TraceEvent(Immutable):
    """An event of a run."""


class AtNode(TraceEvent):
    """An event at one node."""

    node_id: str


class Commanded(TraceEvent):
    """A command begins. The happenings up to the next one are its consequences."""

    command: object
    """A primitive command of `paxos.proof.scenario.commands`; `str` returns its line."""


class TimePassed(TraceEvent):
    """Virtual time has reached this instant."""

    now: float


class Asked(AtNode):
    """An application asks a node to propose this value."""

    value: str


class Ticked(AtNode):
    """A node gets a tick."""

    now: float
    """The time on the node's own clock (seconds)."""


class Left(TraceEvent):
    """A message leaves its sender. From now on, it can arrive any number of times, or never."""

    envelope: Envelope[Message[str]]

    disk: AnyState | None = None
    """The contents of its sender's stable storage at that instant. None if they were not read."""


class Arrived(TraceEvent):
    """A message is handled by its recipient."""

    envelope: Envelope[Message[str]]


class Lost(TraceEvent):
    """The network drops a message that has left."""

    envelope: Envelope[Message[str]]


class SaveBegan(AtNode):
    """A node's state is on its way to the disk."""

    state: AnyState


class SaveEnded(AtNode):
    """The state is on stable storage, and the messages that waited for it leave."""

    state: AnyState


class SaveFailed(AtNode):
    """The persist has failed, and the node stops."""

    error: FaultError


class JobBegan(AtNode, gc=True):
    """A node's disk begins a job, or a thread beside it."""

    job: AnyJob


class JobEnded(AtNode, gc=True):
    """A node learns the result of a job."""

    done: JobDone


class Question(Immutable, Generic[C], eq=False):
    """A call that a node has received. It equals no other one."""

    node_id: str
    call: C


class Heard(TraceEvent, Generic[C], gc=True):
    """A node receives a call."""

    question: Question[C]


class Replied(TraceEvent, Generic[C, R], gc=True):
    """A node replies to a call."""

    question: Question[C]
    reply: R


class Told(AtNode):
    """A node reports an event to its application."""

    event: Event[str]


class Crashed(AtNode):
    """A node is down. Messages that had not left, and state that was not on its disk, are lost."""

    how: str
    """As in the command: "kill", "kill unwritten", "power", "power new", "power torn"; with
    "opening" and a number before it, if the store was being opened."""


class Ended(AtNode, gc=True):
    """A process has ended by itself: with an error, or because it was told to stop."""

    error: FaultError | None


class Damaged(AtNode):
    """A node's disk was damaged in a way that no crash explains."""

    how: str
    """As in the command: "rot" or "wipe"."""


class Restarted(AtNode):
    """A node is up again, with the state on its disk."""

    state: AnyState


class StayedDown(AtNode):
    """A node's store is not sound, so it does not start."""

    error: FaultError


class Broke(TraceEvent):
    """An invariant no longer holds. The judge reports this after its cause."""

    invariant: str
    sentence: str


class Narrator:
    """Describes the events of a cluster in short lines: the output in transcripts."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._on_disk: dict[str, DurableState[str]] = {}
        self._begun: dict[str, str] = {}
        """The state on its way to each node's disk, in words."""

        self._noted: list[TraceEvent] = []
        self._latest: list[TraceEvent] = []
        self._old_news: set[tuple[type, object]] = set()

    def __call__(self, happening: TraceEvent) -> None:
        """Note an event."""
        self._noted.append(happening)
        if isinstance(happening, SaveBegan | SaveEnded | SaveFailed):
            line: str | None = self._line_of_persist(happening)
        else:
            line = self._line(happening)
        if line is not None:
            self._lines.append(line)

    def take(self) -> list[str]:
        """Return the new lines since the last call."""
        lines, self._lines = self._lines, []
        self._latest, self._noted = self._noted, []
        return lines

    def has_news(self) -> bool:
        """Whether the latest events were more than heartbeats and repeated messages.

        Only events about which this was asked are old news later.
        """
        news = [each for happening in self._latest if (each := _news(happening))]
        is_new = not self._old_news.issuperset(news)
        self._old_news.update(news)
        return is_new

    def _line_of_persist(self, happening: SaveBegan | SaveEnded | SaveFailed) -> str:
        """Describe a persist: in one line if it ends at once, otherwise in two."""
        node_id = happening.node_id
        if isinstance(happening, SaveBegan):
            what = text_of_durable(happening.state, self._on_disk.get(node_id))
            self._begun[node_id] = what
            return f"{node_id} begins to save: {what}"
        what = self._begun.pop(node_id)
        ends_at_once = self._lines[-1:] == [f"{node_id} begins to save: {what}"]
        if ends_at_once:
            self._lines.pop()
        if isinstance(happening, SaveFailed):
            return f"{node_id} fails to save: {what}"
        self._on_disk[node_id] = happening.state
        return f"{node_id} {'saves' if ends_at_once else 'has saved'}: {what}"

    def _line(self, happening: TraceEvent) -> str | None:
        match happening:
            case Left(envelope):
                return text_of_envelope(envelope)
            case Lost(envelope):
                return f"{text_of_envelope(envelope)} is lost"
            case Told(node_id, event):
                return f"{node_id} {event}"
            case Crashed(node_id, how) if how.startswith("opening "):
                return f"{node_id} is down again, amid opening its store"
            case Crashed(node_id):
                what = self._begun.pop(node_id, None)
                return f"{node_id} is down" + (f", amid saving: {what}" if what else "")
            case Damaged(node_id, how):
                return self._damaged(node_id, how)
            case Restarted(node_id, state):
                self._on_disk[node_id] = state
                return f"{node_id} is up again; its disk held: {text_of_durable(state)}"
            case StayedDown(node_id, error):
                return f"{node_id} does not start: {error}"
            case Broke(invariant, sentence):
                return f"BROKEN {invariant}: {sentence}"
            case _:
                return None

    def _damaged(self, node_id: str, how: str) -> str:
        if how == "rot":
            return f"the newest state on the disk of {node_id} rots"
        self._on_disk.pop(node_id, None)
        return f"the disk of {node_id} is lost, and a new one is made"


def _news(happening: TraceEvent) -> tuple[type, object] | None:
    """Return the part of an event that is new the first time. None if it is never news."""
    match happening:
        case Left(envelope) | Arrived(envelope) | Lost(envelope):
            is_heartbeat = isinstance(envelope.message, Heartbeat | HeartbeatAnswer)
            return None if is_heartbeat else (type(happening), envelope)
        case Commanded() | Ticked():
            return None
        case _:
            return type(happening), object()
