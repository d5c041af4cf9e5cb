"""What a node remembers across restarts: that it differs from its peers, or from the log."""

from collections.abc import Container, Iterable
from typing import Annotated, Final

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from paxos._engine.divergence.findings import Difference, Divergence, Span, unique
from paxos.messages import Name

RESULTS: Final = "the results"
"""The part of a verdict that is no attribute. It is stored and sent, so it never changes."""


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


class NodeHistory(Struct, frozen=True, omit_defaults=True):
    """How a node is known to differ. Earlier releases have stored more fields."""

    verdict: QuorumVerdict | None = None
    disagreement: QuorumVerdict | None = field(default=None, name="dispute")
    """A difference from fewer members than a quorum, while no quorum has equaled this node."""

    damage: str = ""
    """How its database has given another result than the log records."""

    damage_release: str = ""
    """The release of SQLite that has given it, if that is known."""


def earliest_of(spans: Iterable[Span]) -> Span:
    """Return the span that ends first. Of several, return the shortest."""
    return min(spans, key=lambda span: (span.last, -span.first))
