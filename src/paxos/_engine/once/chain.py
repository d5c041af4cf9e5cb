"""A leader's records that are not applied yet, each of which builds on the one before."""

from collections import deque
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from paxos._engine.once.evaluate import Conditions, Evaluate, Task
from paxos._engine.once.evaluate_on_rows import EvaluateOnRows
from paxos.state_machine._calls.sessions import RecordPart, StepID
from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._once.records import (
    PART_BYTES,
    EffectRecord,
    Migration,
    RecordStep,
    encode_record,
)

MAX_PROPOSED_BYTES: Final = 4 * PART_BYTES
"""Further parts wait outside the log, so that a large record does not delay the shared objects."""

MAX_FORK_BYTES: Final = 16 << 20
"""A chain ends after this many bytes of changes, because its fork holds a second copy of them."""

_changes_of: Final = attrgetter("changes")


class Proposed(Struct, frozen=True):
    """A record that is on its way through the log."""

    first: StepID
    last: StepID
    tasks: list[Task]
    steps: list[RecordStep]


class Chain:
    """Owns a fork of the state, which is ahead by these records."""

    def __init__(self, recorded: Recorded, part_bytes: int) -> None:
        self.recorded = recorded
        self.records = deque[Proposed]()
        """Oldest first."""

        self.unsent = deque[bytes]()
        """Their parts that wait for `take_commands`."""

        self.is_closed = False
        """Whether the fork is too large, has migrated, or is lost. Its records still apply."""

        self._fork = recorded.tree.fork()
        rows = recorded.rows
        self._rows = None if rows is None else rows.fork()
        self._fork_bytes = 0
        self._evaluator = Evaluator(recorded.blueprint)
        self._last = recorded.last
        self._clock = 0
        self._clocks = deque[int]()
        """The leader's clock at the latest job, and in each of `records`."""

        self._part_bytes = part_bytes
        self._sent_sizes = deque[int]()
        self._sent_bytes = 0

    @property
    def may_grow(self) -> bool:
        """Whether to run more commands now."""
        return not self.unsent and not self.is_closed

    @property
    def has_work(self) -> bool:
        """Whether there is something to do besides calls."""
        if self.unsent or self.is_closed:
            return True
        return self.recorded.is_preparing or self.recorded.host.has_due_timers()

    def new_job(self, tasks: list[Task], conditions: Conditions) -> Evaluate:
        """Return the job that runs these tasks after all earlier ones.

        `conditions` has the leader's clock. The record stores that, and not the later time that
        the tasks may see, because it would otherwise undo a reset of the log's time.
        """
        self._clock = conditions.unix_time
        unix_time = self.recorded.time_at(max([self._clock, *self._clocks]))
        if unix_time != self._clock:
            conditions = replace(conditions, unix_time=unix_time)
        if self._rows is None:
            return Evaluate(self._fork, self._evaluator, tasks, conditions)
        return EvaluateOnRows(self._fork, self._evaluator, tasks, conditions, self._rows)

    def close(self) -> None:
        """Run no more commands, and interrupt the statement that is running, if any."""
        self.is_closed = True
        if self._rows is not None:
            self._rows.abandon()

    def add(self, proposed: Proposed) -> None:
        """Append the steps of the latest job."""
        record = EffectRecord(self._last, self._clock, proposed.steps)
        self.unsent += encode_record(proposed.first, record, self._part_bytes)
        self._last = proposed.last
        self.records.append(proposed)
        self._clocks.append(self._clock)
        self._fork_bytes += sum(map(len, map(_changes_of, proposed.steps)))
        first = proposed.tasks[0]
        has_migrated = first.migration_seconds or isinstance(first.cause, Migration)
        if has_migrated or self._fork_bytes >= MAX_FORK_BYTES:
            self.is_closed = True

    def take_commands(self) -> list[bytes]:
        """Return the parts to append to the log now."""
        commands: list[bytes] = []
        while self.unsent and self._sent_bytes < MAX_PROPOSED_BYTES:
            command = self.unsent.popleft()
            self._sent_sizes.append(len(command))
            self._sent_bytes += len(command)
            commands.append(command)
        return commands

    def applied(self, part: RecordPart) -> Proposed | None:
        """Take note of a part that was applied. Return the oldest record, if that has ended it."""
        if not self._sent_sizes or part.first != self.records[0].first:
            return None
        self._sent_bytes -= self._sent_sizes.popleft()
        if part.index < part.count - 1:
            return None
        self._clocks.popleft()
        return self.records.popleft()
