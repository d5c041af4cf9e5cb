"""Which changes are known not to match a watched prefix, and whose watchers must wake up.

A search stays open until a change matches it. A change is looked up once for each length of the
open prefixes, so a write does not pay for the watchers that it does not wake.
"""

from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from typing import Final

from paxos._engine.calls.long_poll import Touched
from paxos.objects._machine.sorted_keys import text_of
from paxos.objects._machine.structs import RawChange

MAX_SEARCHES: Final = 32_768
"""How many prefixes are remembered. The watchers of a forgotten one search again."""

MAX_PREFIX_BYTES: Final = 1024
"""Searches for longer names and prefixes are not remembered, which bounds memory."""


def is_remembered(name: str, prefix: bytes) -> bool:
    """Whether a search for this prefix is kept open."""
    return bool(prefix) and len(name) + len(prefix) <= MAX_PREFIX_BYTES


def topic_of(name: str, prefix: bytes) -> str:
    """Return the topic of a prefix's watchers. If it equals a name, that only costs a rerun."""
    return f"{name}\0{prefix.hex()}"


@dataclass(slots=True)
class _OpenPrefixes:
    prefixes: dict[bytes, None] = field(default_factory=dict[bytes, None])
    lengths: Counter[int] = field(default_factory=Counter[int])


class Searches:
    """The searches of one node."""

    def __init__(self, touched: Touched) -> None:
        """Add the topic of each search that ends to `touched`."""
        self.open: dict[str, _OpenPrefixes] = {}
        """By object, the prefixes that no change has matched since they were last searched."""

        self._touched = touched
        self._ranges: OrderedDict[tuple[str, bytes], tuple[int, int | None]] = OrderedDict()
        """The change numbers `(start, end]` without a match. An open search has no end."""

    def searched(self, name: str, prefix: bytes, number: int, last: int) -> int:
        """Return how far the changes after `number` are known not to match the prefix."""
        start, end = self._ranges.get((name, prefix), (number, number))
        end = last if end is None else end
        return end if start <= number <= end else number

    def record(self, name: str, prefix: bytes, number: int) -> None:
        """Record that no change after `number` has matched the prefix so far."""
        if not is_remembered(name, prefix):
            return
        start, end = self._ranges.pop((name, prefix), (number, number))
        if end is not None:
            opened = self.open.setdefault(name, _OpenPrefixes())
            opened.prefixes[prefix] = None
            opened.lengths[len(prefix)] += 1
        is_continued = end is None or number <= end
        self._ranges[name, prefix] = (min(start, number) if is_continued else number, None)
        if len(self._ranges) > MAX_SEARCHES:
            oldest, (_, end) = self._ranges.popitem(last=False)
            if end is None:
                self._close(*oldest)

    def apply(self, change: RawChange) -> None:
        """End the searches that a change matches. Its object must have open ones."""
        opened = self.open[change.name]
        if change.key:
            text = text_of(change.key)
            candidates = dict.fromkeys(text[:length] for length in opened.lengths)
            matches = [prefix for prefix in candidates if prefix in opened.prefixes]
        else:
            matches = list(opened.prefixes)
        for prefix in matches:
            start, _ = self._ranges[change.name, prefix]
            self._ranges[change.name, prefix] = (start, change.number - 1)
            self._close(change.name, prefix)

    def clear(self) -> None:
        """Forget all searches, so that their watchers search again."""
        if self.open:
            self._touched.add_all()
        self.open.clear()
        self._ranges.clear()

    def _close(self, name: str, prefix: bytes) -> None:
        self._touched.add(topic_of(name, prefix))
        opened = self.open[name]
        del opened.prefixes[prefix]
        opened.lengths[len(prefix)] -= 1
        if not opened.lengths[len(prefix)]:
            del opened.lengths[len(prefix)]
        if not opened.prefixes:
            del self.open[name]
