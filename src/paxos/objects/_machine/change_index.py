"""An index of the change history by object, so that a watcher pays only for its own object.

The index is local to a node, and is not replicated. Only queries depend on it. What it has
forgotten, or never knew because the node loaded a snapshot, makes a watcher reread its object.
"""

from bisect import bisect
from collections import OrderedDict, defaultdict
from typing import Final

from paxos._engine.calls.long_poll import Touched
from paxos.objects._machine.searches import Searches
from paxos.objects._machine.sorted_keys import KeyIndexes
from paxos.objects._machine.structs import RawChange

MAX_NAMES: Final = 16_384
"""For how many objects the index remembers the latest change that has left the history."""


class ChangeIndex:
    """The numbers of the changes in the history, and of the latest dropped ones, by object."""

    def __init__(self) -> None:
        self.last = 0
        """The number of the latest change that has been indexed or dropped."""

        self.newest: RawChange | None = None
        """The latest change. Its number cannot identify it, because an undo reuses numbers."""

        self.count = 0
        """The number of indexed changes in the history."""

        self._numbers = defaultdict[str, list[int]](list)
        """The numbers of the changes of each object, in ascending order."""

        self._dropped: OrderedDict[str, int] = OrderedDict()
        """For each object, a number above which none of its changes has been dropped."""

        self._horizon = 0
        """Like a value of `_dropped`, but shared by all objects that are not listed there."""

        self.touched = Touched()
        """The topics of the watched prefixes that changes have matched."""

        self.touched.take()  # nothing is watched yet
        self.searches = Searches(self.touched)
        self.sorted_keys = KeyIndexes()

    @property
    def has_followers(self) -> bool:
        """Whether a search or a sorted index must see each change before it is dropped."""
        return bool(self.searches.open or self.sorted_keys.by_name)

    def extend(self, changes: list[RawChange]) -> None:
        """Record the next changes."""
        searched = self.searches.open
        sorted_objects = self.sorted_keys.by_name
        for change in changes:
            self._numbers[change.name].append(change.number)
            if change.name in searched:
                self.searches.apply(change)
            if change.name in sorted_objects:
                self.sorted_keys.apply(change)
        self.last += len(changes)
        self.count += len(changes)
        if changes:
            self.newest = changes[-1]

    def drop_through(self, name: str, number: int) -> None:
        """Record that an object's changes up to and including this one have left the history."""
        numbers = self._numbers[name]
        count = bisect(numbers, number)
        del numbers[:count]
        self.count -= count
        if not numbers:
            del self._numbers[name]
        self._set_dropped(name, number)
        if number >= self.last:  # the history now starts after all indexed changes
            self.last = number
            self.newest = None

    def rebuild(self, history: list[RawChange], last: int) -> None:
        """Index a history that has changed without `extend` and `drop_through`."""
        dropped = last - len(history)
        if dropped > self.last - self.count:  # the index has not seen all the dropped changes
            self._dropped.clear()
            self._horizon = dropped
        self.last = dropped
        self.newest = None
        self.count = 0
        self._numbers.clear()
        self.searches.clear()
        self.sorted_keys.by_name.clear()
        self.extend(history)

    def numbers_after(self, name: str, number: int) -> list[int]:
        """Return the numbers of an object's changes in the history that come after this one."""
        numbers = self._numbers.get(name, [])
        start = bisect(numbers, number)
        return numbers[start:]

    # Dropped changes. The replicated state knows them only since an object was last created.

    def dropped(self, name: str) -> int:
        """Return a number above which no change under this name has been dropped."""
        return self._dropped.get(name, self._horizon)

    def record_deletion(self, name: str, dropped: int) -> None:
        """Keep the `Stored.dropped` of a deleted object, unless the index knows better."""
        self._set_dropped(name, min(dropped, self.dropped(name)))

    def _set_dropped(self, name: str, number: int) -> None:
        self._dropped[name] = number
        self._dropped.move_to_end(name)
        if len(self._dropped) > MAX_NAMES:
            _, forgotten = self._dropped.popitem(last=False)
            self._horizon = max(self._horizon, forgotten)

    def should_advance(self, number: int) -> bool:
        """Whether the watcher of a missing object should advance, to stay above the horizon."""
        margin = MAX_NAMES // 2
        may_forget_soon = len(self._dropped) > margin
        is_far_behind = number < self.last - margin
        return may_forget_soon and is_far_behind

    # Searches for a prefix.

    def searched(self, name: str, prefix: bytes, number: int) -> int:
        """Return how far the changes after `number` are known not to match the prefix."""
        return self.searches.searched(name, prefix, number, self.last)
