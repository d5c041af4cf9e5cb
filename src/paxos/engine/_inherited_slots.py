"""Remembers which slots a node has taken over from earlier leaders.

Clients may have an earlier leader's results for them, even if this node has proposed them again.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

MAX_RANGES: Final = 64


class InheritedSlots:
    """A bounded list of ranges. It may gain slots that were not inherited, but loses none."""

    def __init__(self) -> None:
        self._ranges: deque[range] = deque()

    def __iter__(self) -> Iterator[range]:
        return iter(self._ranges)

    def add(self, slots: range) -> None:
        """Record slots that an earlier leader has left open."""
        if slots and slots not in self._ranges:
            self._ranges.append(slots)
        if len(self._ranges) > MAX_RANGES:
            self._merge_oldest()

    def _merge_oldest(self) -> None:
        one = self._ranges.popleft()
        other = self._ranges.popleft()
        self._ranges.appendleft(range(min(one.start, other.start), max(one.stop, other.stop)))
