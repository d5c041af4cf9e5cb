"""Tracks the reads of watched queries and the writes of commands, while a machine is watched."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

from paxos.state_machine._encoding.schemas import holds_mutable_heap
from paxos.state_machine._typed.shapes import Shape
from paxos.state_machine._typed.undo import Changes, Journal, State
from paxos.state_machine._watching.analysis import Analysis
from paxos.state_machine._watching.known_code import Behavior
from paxos.state_machine._watching.paths import EVERYTHING, Path, PathTopic, topics_of_write
from paxos.state_machine._watching.reads import ReadSet, stand_in_for
from paxos.state_machine._watching.writes import WriteSet

R = TypeVar("R")

MAX_UNTAKEN: Final = 4096
"""Tracking pauses after this many commands and writes without `take_touched`, because then probably
nobody watches anymore. It also bounds the work for one large command.
"""


class Tracker:
    """The reads and writes of one machine. It does not keep the machine's state alive."""

    def __init__(self, machine: Any) -> None:
        self.is_recording = False
        """Whether the running query is watched."""

        self.notes: list[str] = []
        """Messages for the node's log, at most one for each command."""

        self._explained: set[str] = set()
        self._topics_read: tuple[PathTopic, ...] = ()
        self._attributes: Mapping[str, Shape] = machine._attributes
        self._may_share_values = _may_share_values(machine)
        self._version: int = machine.active_version
        self._queries: dict[Analysis, None] = {}
        """The analyses on which the topics of watched queries rely."""

        self._command = Behavior.UNKNOWN
        self._touched: dict[PathTopic, None] = {}
        self._untaken = 0

    def record(self, ask: Callable[[], R]) -> tuple[R, tuple[PathTopic, ...]]:
        """Call `ask`, which runs a query. Also return its topics, or none if they are unknown."""
        self._topics_read = ()
        self.is_recording = True
        try:
            reply = ask()
        finally:
            self.is_recording = False
        return reply, self._topics_read

    def run_query(self, machine: object, analysis: Analysis, run: Callable[[Any], R]) -> R:
        """Call `run(machine)`, and record its reads if they can be tracked."""
        self.is_recording = False  # a nested query is part of this one
        behavior = analysis.behavior()
        if Behavior.READS_OUTSIDE in behavior or self._may_share_values:
            return run(machine)
        changes: Changes = vars(machine)[Changes.KEY]
        journal = changes.journal
        reads = ReadSet(self._attributes, tracks_keys=Behavior.READS_RAW_DICTS not in behavior)
        journal.reads = reads
        try:
            result = run(stand_in_for(machine))
            reads.read_result(result, has_changed_state=bool(journal.undo))
        finally:
            journal.reads = None
            reads.close()
        self._queries[analysis] = None
        expected = analysis.names | {"__class__", "__dict__"}  # binding a method reads these two
        if reads.names <= expected:
            self._topics_read = tuple(reads.topics)
        return result

    @property
    def is_needed(self) -> bool:
        """Whether a watched query may be waiting for the writes of further commands."""
        return bool(self._queries) and EVERYTHING not in self._touched

    def begin_command(self, name: str, analysis: Analysis) -> None:
        """Declare what the next command may do. Otherwise, it counts as changing everything."""
        self._command = analysis.behavior()
        if self._command is Behavior.UNKNOWN and name not in self._explained:
            self._explained.add(name)
            self.notes.append(
                f"reruns all watched queries after each call of {name}, because that command uses "
                f"{analysis.cause}. If that is too slow, move it to the caller"
            )

    def end_command(self, journal: Journal, before: State, state: State) -> None:
        """Record the writes of a command that has been settled or undone."""
        behavior = self._command
        self._command = Behavior.UNKNOWN
        if not self.is_needed:
            return
        self._untaken += 1 + len(journal.undo) + len(journal.records)
        if Behavior.CHANGES_RAW_STATE in behavior or self._untaken > MAX_UNTAKEN:
            self.touch_everything()
            return
        try:
            writes = WriteSet(journal, before)
            self._touch(writes.paths(self._attributes, state))
            if Behavior.CHANGES_RAW_LISTS in behavior:
                self._touch(writes.reached_lists())
        except Exception:  # noqa: BLE001 - the command must not fail only on nodes with watchers
            self.touch_everything()

    def touch_everything(self) -> None:
        """Record that any part of the state may have changed."""
        self._touched = {EVERYTHING: None}

    def take_touched(self, active_version: int) -> list[PathTopic]:
        """Return the topics that have changed since the previous call."""
        if active_version != self._version:
            self._version = active_version
            self.touch_everything()
        if any(analysis.behavior() is Behavior.UNKNOWN for analysis in self._queries):
            self.touch_everything()
        if EVERYTHING in self._touched:
            self._queries.clear()  # those that are still watched are about to run again
        touched = [*self._touched]
        self._touched = {}
        self._untaken = 0
        return touched

    def _touch(self, paths: Iterable[Path]) -> None:
        for path in paths:
            for topic in topics_of_write(path):
                self._touched[topic] = None


def _may_share_values(machine: Any) -> bool:
    """Whether a mutable value can have two paths, because `heapq` adds it without making a copy."""
    shapes = machine._attributes.values()
    if not any(holds_mutable_heap(shape.codec.annotation) for shape in shapes):
        return False
    behaviors = (command._analysis_for(machine).behavior() for command in machine._commands)
    return any(Behavior.CHANGES_RAW_LISTS in behavior for behavior in behaviors)


def tracker_of(machine: object) -> Tracker:
    """Return the tracker of a typed machine, which has none until this is first called."""
    changes: Changes = vars(machine)[Changes.KEY]
    if changes.tracker is None:
        changes.tracker = Tracker(machine)
    tracker: Tracker = changes.tracker
    return tracker
