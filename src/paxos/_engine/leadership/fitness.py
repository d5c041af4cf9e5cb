"""Moves the leadership away from code that cannot read the stored state, as after a rollback.

Such a leader asks the other members in turn to take over. One whose code is no better ignores the
request, so the leader stays if no member is fit, and the shared objects keep working.

The schema says only what other releases *may* have stored. So a node searches those attributes, in
short steps, when that matters: at its start, after a change of the leader or the schema, after a
failed read, and when the operator asks. Code that fits its schema searches nothing.
"""

from collections.abc import Generator
from typing import Any, Final

from paxos._engine.events import Note, Outputs
from paxos._engine.leadership.leader_transfer import LeaderTransfer
from paxos._engine.pacing.budget import SLICE, Clock
from paxos.errors import FaultError, MisuseError
from paxos.state_machine._evaluation.gaps import doubtful_attributes
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.readability import search
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._replica.replica import Replica
from paxos.timing import NEVER

STEPS: Final = 64
PAUSE: Final = 0.002
"""A search takes up to this many steps, and then pauses for as long plus these seconds."""

REST: Final = 4
"""A search is not repeated until this multiple of its duration has passed."""

CONFLICT_REST: Final = 5.0
"""Seconds after which a class that does not fit the schema is inspected again."""


class Fitness:
    """Knows whether this node's code can read the state."""

    def __init__(
        self, replica: Replica[Any], transfer: LeaderTransfer, out: Outputs, clock: Clock
    ) -> None:
        self.problem = ""
        """What it cannot read, and the remedy, as of the latest search."""

        self.due = NEVER
        """When `advance` must be called."""

        self._replica = replica
        self._transfer = transfer
        self._out = out
        self._clock = clock
        self._search: Generator[None, None, str] | None = None
        self._began_at = 0.0
        self._resumes_at = -NEVER
        self._rests_until = -NEVER
        self._occasion: object = None
        self._version: object = None
        """What the latest search was for, and which state it has seen."""

    def advance(self, now: float, *, leads: bool) -> None:
        """Begin or continue a search, and hand over if it has found something."""
        self._step(now, must_be_current=bool(self.problem))
        if leads and self.problem:
            self._transfer.hand_over(now)

    def review(self, now: float) -> None:
        """Search again if the state has changed. For a small one, `problem` is then up to date."""
        self._step(now, must_be_current=True)

    def is_fit(self, now: float) -> bool:
        """Whether this node should accept the leadership, as far as it can tell at once."""
        self.review(now)
        return not self.problem

    def has_failed_a_read(self) -> bool:
        """Whether a call has met a value, or a schema, that this code cannot read."""
        recorded = recorded_of(self._replica.machine)
        try:
            return recorded is not None and _layout_of(recorded).failed_reads > 0
        except MisuseError:
            return True

    def hurry(self, now: float) -> None:
        """Search again without a rest, because this node has become the leader."""
        if recorded_of(self._replica.machine) is not None:
            self.due = now
            self._rests_until = -NEVER
            self._occasion = None

    def _step(self, now: float, *, must_be_current: bool) -> None:
        recorded = recorded_of(self._replica.machine)
        if self._search is None and recorded is not None and now >= self._rests_until:
            self._begin(recorded, now, must_be_current=must_be_current)
        if self._search is not None and now >= self._resumes_at:
            self._continue(self._search, now)
        self.due = NEVER if self._search is None else self._resumes_at

    def _begin(self, recorded: Recorded, now: float, *, must_be_current: bool) -> None:
        try:
            layout = _layout_of(recorded)
        except MisuseError as error:  # as the leader, this node would stop
            self._rests_until = now + CONFLICT_REST
            self._report(f"does not fit the stored schema: {error}")
            return
        last = recorded.last
        occasion = layout, layout.failed_reads, last.ballot, last.node_id
        is_outdated = must_be_current and last != self._version
        if occasion == self._occasion and not is_outdated:
            return
        self._occasion = occasion
        self._version = last
        self._began_at = now
        self._search = _search_in(recorded, layout)

    def _continue(self, steps: Generator[None, None, str], now: float) -> None:
        start = self._clock()
        try:
            for _ in range(STEPS):
                next(steps)
                if self._clock() >= start + SLICE:  # decoding runs the user's validators
                    break
        except StopIteration as end:
            self._search = None
            self._rests_until = now + REST * (now - self._began_at + self._clock() - start)
            self._report(end.value)
        else:
            self._resumes_at = now + PAUSE + 2 * (self._clock() - start)

    def _report(self, problem: str) -> None:
        if problem and problem != self.problem:
            text = f"leaves the leadership to any member with other code, because its own {problem}"
            self._out.notes.append(Note(text, FaultError()))
        self.problem = problem


def _layout_of(recorded: Recorded) -> Layout:
    return recorded.blueprint.layout(recorded.tree.root)


def _search_in(recorded: Recorded, layout: Layout) -> Generator[None, None, str]:
    own = recorded.blueprint.layout({})
    names = layout.attributes if layout.failed_reads else doubtful_attributes(layout, own)
    shared = recorded.tree.share()
    try:
        return (yield from search(layout, shared.root, names))
    finally:
        shared.release()
