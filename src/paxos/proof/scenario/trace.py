"""The trace events of a run, and the narrator that describes them in transcripts.

Transcripts, invariant checkers and diagrams depend only on these events. So any run can be printed,
checked and drawn, whether the simulator or the explorer found it.
"""

from typing import Any, TypeAlias

from paxos._engine.events import AnyTask, JobDone
from paxos.errors import FaultError
from paxos.immutable import Immutable
from paxos.messages import Envelope, Event, Heartbeat, HeartbeatAnswer, Message
from paxos.node import DurableState
from paxos.proof.scenario.syntax import text_of_durable, text_of_envelope

AnyEnvelope: TypeAlias = Envelope[Any]


class Values[K, V](dict[K, V]):
    """A dict whose keys and values are immutable, so that a deep copy need not copy them."""

    def __deepcopy__(self, _: object) -> Values[K, V]:
        return Values(self)


class TraceEvent(Immutable):
    """An event in the trace of a run."""


class AtNode(TraceEvent):
    """An event at one node."""

    node_id: str


class Commanded(TraceEvent):
    """A command starts. All events up to the next `Commanded` are its consequences."""

    command: object
    """The command, from `paxos.proof.scenario.commands`. `str` formats it as a scenario line."""


class TimePassed(TraceEvent):
    """Simulated time has advanced to `now`."""

    now: float


class Asked(AtNode):
    """An application asks a node to propose this value."""

    value: str


class Ticked(AtNode):
    """A node checks its timers."""

    now: float
    """The time on the node's own clock, in seconds."""


class Left(TraceEvent):
    """A message is sent. From now on, it can arrive any number of times, or never."""

    envelope: Envelope[Message[str]]

    disk: Any | None = None
    """The sender's durable state at that moment, or None if it was not read."""


class Arrived(TraceEvent):
    """A message is delivered to its recipient."""

    envelope: Envelope[Message[str]]


class Lost(TraceEvent):
    """The network drops a message."""

    envelope: Envelope[Message[str]]


class SaveBegan(AtNode):
    """A node starts to persist its state."""

    state: Any


class SaveEnded(AtNode):
    """The state is durable, and the messages that waited for it are sent."""

    state: Any


class SaveFailed(AtNode):
    """The persist has failed, and the node stops."""

    error: FaultError


class JobBegan(AtNode, gc=True):
    """A background job starts, on a node's disk or on a worker thread."""

    job: AnyTask


class JobEnded(AtNode, gc=True):
    """A node receives the result of a job."""

    done: JobDone


class Question[C](Immutable, eq=False):
    """A client call that a node has received. Instances compare by identity."""

    node_id: str
    call: C


class Heard[C](TraceEvent, gc=True):
    """A node receives a client call."""

    question: Question[C]


class Replied[C, R](TraceEvent, gc=True):
    """A node replies to a call."""

    question: Question[C]
    reply: R


class Told(AtNode):
    """A node reports an event to its application."""

    event: Event[str]


class Crashed(AtNode):
    """A node crashes, losing its unsent messages and any state that was not on disk."""

    how: str
    """The kind of crash, as in the command: "kill", "kill unwritten", "power", "power new" or
    "power torn". It is preceded by "opening" and a number if the store was being opened.
    """


class Ended(AtNode, gc=True):
    """A process exits on its own, either with an error or after a request to stop."""

    error: FaultError | None


class Damaged(AtNode):
    """A node's disk is damaged by something other than a crash."""

    how: str
    """The kind of damage, such as "rot" or "wipe"."""


class Restarted(AtNode):
    """A node has restarted from the state on its disk."""

    state: Any


class StayedDown(AtNode):
    """A node fails to start because its store cannot be opened."""

    error: FaultError


class Broke(TraceEvent):
    """An invariant is violated. This event follows the one that caused the violation."""

    invariant: str
    sentence: str


class Narrator:
    """Turns the events of a single-decree cluster into transcript lines."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._on_disk: dict[str, DurableState[str]] = {}
        self._saves_in_progress: dict[str, str] = {}
        """A description of each node's in-flight persist."""

        self._noted: list[TraceEvent] = []
        self._latest: list[TraceEvent] = []
        self._seen: set[tuple[type, object]] = set()

    def __call__(self, event: TraceEvent) -> None:
        """Record an event."""
        self._noted.append(event)
        if isinstance(event, SaveBegan | SaveEnded | SaveFailed):
            self._lines.append(self._line_of_persist(event))
        elif line := self._line(event):
            self._lines.append(line)

    def take(self) -> list[str]:
        """Return the new lines since the last call."""
        lines, self._lines = self._lines, []
        self._latest, self._noted = self._noted, []
        return lines

    def is_notable(self) -> bool:
        """Whether the last `take` covered any event other than heartbeats and duplicate messages.

        An event counts as a duplicate only if an earlier call of this method saw it.
        """
        keys = [key for event in self._latest if (key := _duplicate_key(event))]
        is_new = not self._seen.issuperset(keys)
        self._seen.update(keys)
        return is_new

    def _line_of_persist(self, event: SaveBegan | SaveEnded | SaveFailed) -> str:
        """Describe a persist: in one line if it completes immediately, otherwise in two."""
        node_id = event.node_id
        if isinstance(event, SaveBegan):
            what = text_of_durable(event.state, self._on_disk.get(node_id))
            self._saves_in_progress[node_id] = what
            return f"{node_id} begins to save: {what}"
        what = self._saves_in_progress.pop(node_id)
        ends_at_once = self._lines[-1:] == [f"{node_id} begins to save: {what}"]
        if ends_at_once:
            self._lines.pop()
        if isinstance(event, SaveFailed):
            return f"{node_id} fails to save: {what}"
        self._on_disk[node_id] = event.state
        return f"{node_id} {'saves' if ends_at_once else 'has saved'}: {what}"

    def _line(self, event: TraceEvent) -> str | None:  # noqa: C901 - a case for each event
        """Return the line that describes an event, or None if it has none."""
        match event:
            case Left(envelope):  # a message has left its sender
                return text_of_envelope(envelope)
            case Lost(envelope):
                return f"{text_of_envelope(envelope)} is lost"
            case Told(node_id, reported):  # a node has reported an event to its application
                return text_of_event(node_id, reported)
            case Crashed(node_id, how) if how.startswith("opening "):
                return f"{node_id} is down again, amid opening its store"
            case Crashed(node_id):
                unsaved = self._saves_in_progress.pop(node_id, None)
                detail = f", amid saving: {unsaved}" if unsaved else ""
                return f"{node_id} is down{detail}"
            case Damaged(node_id, "rot"):
                return f"the newest state on the disk of {node_id} rots"
            case Damaged(node_id):  # the disk was wiped
                self._on_disk.pop(node_id, None)
                return f"the disk of {node_id} is lost, and a new one is made"
            case Restarted(node_id, state):
                self._on_disk[node_id] = state
                return f"{node_id} is up again; its disk held: {text_of_durable(state)}"
            case StayedDown(node_id, error):
                return f"{node_id} does not start: {error}"
            case Broke(invariant, sentence):
                return f"BROKEN {invariant}: {sentence}"
            case _:
                return None


def text_of_event(node_id: str, event: object) -> str:
    """Describe a node's event, in the wording that existing scenario files have recorded."""
    text = str(event).replace("stopped leading ballot", "leads no longer with ballot")
    text = text.replace("election timeouts", "liveness windows")
    return f"{node_id} {'hears no leader' if text == 'has no leader' else text}"


def _duplicate_key(event: TraceEvent) -> tuple[type, object] | None:
    """Return the key by which duplicates of an event are recognized, or None for routine events."""
    match event:
        case Left(envelope) | Arrived(envelope) | Lost(envelope):
            is_heartbeat = isinstance(envelope.message, Heartbeat | HeartbeatAnswer)
            return None if is_heartbeat else (type(event), envelope)
        case Commanded() | Ticked():
            return None
        case _:
            return type(event), object()
