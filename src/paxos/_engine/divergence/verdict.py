"""What a node remembers across restarts: that a quorum has outvoted it, and when it ran and led."""

from collections.abc import Container, Iterable
from itertools import zip_longest
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType, field
from msgspec.structs import replace

from paxos._engine.divergence.answers import NO_ANSWERS, Answers
from paxos._engine.divergence.findings import Difference, Divergence, Overwritten, Span, unique
from paxos.messages import MAX_NUMBER, Name, Number

RESULTS: Final = "the results"
"""The part of a verdict that is no attribute. It is stored and sent, so it never changes."""

MAX_RUNS: Final = 64


class QuorumVerdict(Struct, frozen=True, omit_defaults=True):
    """A quorum has agreed on other results, or on another state, than this node."""

    own_side: tuple[Name, ...]
    quorum: tuple[Name, ...]
    parts: Annotated[dict[str, Span], Meta(min_length=1)]
    """For `RESULTS` and each attribute that differs, the slots that contain the cause."""

    was_state_equal: bool = False
    """Whether the whole state has equaled that of the quorum, after the results had differed."""

    @property
    def attributes(self) -> tuple[str, ...]:
        """The parts of the state that differ."""
        return tuple(name for name in self.parts if name != RESULTS)

    @property
    def is_about_state(self) -> bool:
        """Whether the state is known to differ. Results alone may just be reworded."""
        return bool(self.attributes)

    @property
    def distrusts_state(self) -> bool:
        """Whether the state differs, or has not been compared since the results did."""
        return self.is_about_state or not self.was_state_equal

    @property
    def cause(self) -> Span:
        """The slots that contain the earliest cause."""
        return earliest_of(self.parts.values())

    @property
    def divergence(self) -> Divergence:
        """The description for the operator."""
        first, last = self.cause
        in_results = RESULTS in self.parts
        difference = Difference(first, last, in_results, attributes=self.attributes)
        return Divergence(self.own_side, self.quorum, difference)

    def added_to(self, present: Divergence | None) -> Divergence:
        """Complete what the present comparisons show. A restart has erased the earlier ones."""
        if present is None:
            return self.divergence
        attributes = unique([*present.difference.attributes, *self.attributes])
        return replace(present, difference=replace(present.difference, attributes=attributes))

    def merge(self, earlier: QuorumVerdict | None) -> QuorumVerdict:
        """Add what an earlier verdict knew."""
        if earlier is None:
            return self
        parts = dict(earlier.parts)
        for name, span in self.parts.items():
            parts[name] = earliest_of([span, parts.get(name, span)])
        return replace(self, parts=parts, was_state_equal=earlier.was_state_equal)

    def without(self, resolved: Container[str]) -> QuorumVerdict | None:
        """Return the verdict on the other parts, if there are any."""
        parts = {name: span for name, span in self.parts.items() if name not in resolved}
        return replace(self, parts=parts) if parts else None


class Run(Struct, frozen=True):
    """One process of a node with a database. It ran the entries from `start` to the next run."""

    start: Number
    new_from: Number | None = None
    """It was running before this slot and all later ones were chosen."""


class NodeHistory(Struct, frozen=True, omit_defaults=True):
    """A node's verdict, the latest runs that have built its database, and its answers."""

    verdict: QuorumVerdict | None = None
    runs: tuple[Run, ...] = ()
    answers: Answers = NO_ANSWERS
    overwritten: Overwritten | None = None
    disagreement: QuorumVerdict | None = field(default=None, name="dispute")
    """A difference from fewer members than a quorum. It only matters before a peer's snapshot."""

    late: Span | UnsetType | None = UNSET
    """See `sources.LateSlots`. It is not set after a repair, or by a release before 0.11.0."""

    wants_marker: bool = False
    """Whether the node has started with edited commands, and has not been compared since."""

    uncompared: Span | None = None
    """The slots that it may have answered while a peer had other code.

    A comparison with all members clears them. While the node leads, the span has no end.
    """

    def with_run(self, run: Run) -> NodeHistory:
        """Add or update the present run. Runs that have left no entry are dropped."""
        earlier = [each for each in self.runs if each.start < run.start]
        return replace(self, runs=(*earlier, run)[-MAX_RUNS:])

    def first_runs(self) -> tuple[Span, ...]:
        """Return the slots that the database ran when they were new."""
        spans: list[Span] = []
        for run, following in zip_longest(self.runs, self.runs[1:]):
            last = MAX_NUMBER if following is None else following.start - 1
            first = run.new_from
            if first is None or first > last:
                continue
            if spans and spans[-1].last + 1 == first:
                first = spans.pop().first
            spans.append(Span(first, last))
        return tuple(spans)

    def in_last_run(self, slots: Span) -> Span:
        """Return those of these slots that ran in the same process as the last one."""
        starts = [run.start for run in self.runs if run.start <= slots.last]
        return Span(max([slots.first, *starts]), slots.last)


def is_within(slots: Span, spans: Iterable[Span]) -> bool:
    """Whether one of these spans contains all these slots."""
    return any(first <= slots.first and slots.last <= last for first, last in spans)


def earliest_of(spans: Iterable[Span]) -> Span:
    """Return the span that ends first. Of several, return the shortest."""
    return min(spans, key=lambda span: (span.last, -span.first))
