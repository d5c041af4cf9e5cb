"""Finds the topics of a typed machine's watched queries, which declare none."""

from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from paxos.state_machine._calls.composite import Composite
from paxos.state_machine._classes.application import TypedStateMachine
from paxos.state_machine._typed.versions import OBJECTS_MARK
from paxos.state_machine._watching.paths import EVERYTHING, PathTopic
from paxos.state_machine._watching.tracking import Tracker, tracker_of

R = TypeVar("R")

MAX_AGE: Final = 60.0
"""Seconds after which a renewed poll runs its query in any case. This bounds the delay of a change
that breaks the contract, such as one that is made outside of a command.
"""

MAX_REMEMBERED_BYTES: Final = 16 << 20


def size_of(query: bytes, topics: tuple[PathTopic, ...]) -> int:
    """Estimate the bytes that it takes to keep a query with its topics."""
    return len(query) + 256 * (1 + len(topics))


class _Run(NamedTuple):
    digest: bytes
    topics: tuple[PathTopic, ...]
    generation: int


class LastRuns:
    """Remembers the last run of each tracked query, so that a renewed poll need not repeat it."""

    def __init__(self) -> None:
        self._runs: dict[bytes, _Run] = {}
        self._generation = 0
        """Counts the calls of `touch`."""

        self._touched_in: dict[PathTopic, int] = {}
        """The generation in which each topic of these runs last changed."""

        self._bytes = 0
        self._expires_at: float | None = None

    def add(self, query: bytes, digest: bytes, topics: tuple[PathTopic, ...]) -> None:
        """Remember what a query has just read, and the digest of its result."""
        if self._bytes > MAX_REMEMBERED_BYTES:
            self._clear()
        previous = self._runs.get(query)
        if previous is None or previous.topics != topics:
            self._bytes += size_of(query, topics)
        self._runs[query] = _Run(digest, topics, self._generation)
        for topic in topics:
            self._touched_in.setdefault(topic, 0)

    def touch(self, topics: list[PathTopic]) -> None:
        """Record that these topics have changed."""
        self._generation += 1
        for topic in topics:
            if topic in self._touched_in:
                self._touched_in[topic] = self._generation

    def topics_if_unchanged(self, query: bytes, digest: bytes) -> tuple[PathTopic, ...]:
        """Return the topics of a query that had this result at the last `touch`, or else none."""
        run = self._runs.get(query)
        if run is None or run.digest != digest:
            return ()
        if any(self._touched_in[topic] > run.generation for topic in run.topics):
            return ()
        return run.topics

    def expire(self, now: float) -> None:
        """Forget all runs, once in `MAX_AGE`."""
        if self._expires_at is None:
            self._expires_at = now + MAX_AGE
        elif now >= self._expires_at:
            self._clear()

    def _clear(self) -> None:
        self._runs.clear()
        self._touched_in.clear()
        self._bytes = 0
        self._expires_at = None


class TrackedQueries:
    """Tracks a replica's machine from its first watched query on, also after it is replaced."""

    def __init__(self, machine: Callable[[], object]) -> None:
        self._machine = machine
        self._tracker: Tracker | None = None

    def run(self, query: bytes, ask: Callable[[], R]) -> tuple[R, tuple[PathTopic, ...]]:
        """Call `ask`, which runs this query. Also return its topics, if they are known."""
        machine = None if query.startswith(OBJECTS_MARK) else self._typed_machine()
        if machine is None:
            return ask(), ()
        return self._follow(machine).record(ask)

    def take_touched(self) -> list[PathTopic]:
        """Return the topics that have changed since the previous call."""
        if self._tracker is None:
            return []
        machine = self._typed_machine()
        if machine is None:
            return [EVERYTHING]
        return self._follow(machine).take_touched(machine.active_version)

    def take_notes(self) -> list[str]:
        """Return the new messages for the node's log."""
        if self._tracker is None:
            return []
        notes = self._tracker.notes
        self._tracker.notes = []
        return notes

    def _follow(self, machine: TypedStateMachine) -> Tracker:
        tracker = tracker_of(machine)
        if self._tracker is not None and self._tracker is not tracker:
            tracker.touch_everything()  # a snapshot has replaced the machine
        self._tracker = tracker
        return tracker

    def _typed_machine(self) -> TypedStateMachine | None:
        """Return the application's machine, if only its marked methods use its state."""
        machine = self._machine()
        if isinstance(machine, Composite):
            machine = machine.own
        elif hasattr(machine, "for_log_of"):  # a user's wrapper around one
            machine = getattr(machine, "own", None)
        if not isinstance(machine, TypedStateMachine):
            return None
        cls = type(machine)
        if hasattr(cls, "topics_of"):  # it declares them
            return None
        if cls.apply is not TypedStateMachine.apply or cls.query is not TypedStateMachine.query:
            return None
        return machine
