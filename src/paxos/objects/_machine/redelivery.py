"""Marks the items that have returned to their queue, and gives each ready item a unique number.

An item's position cannot identify it: one that returns to the front takes over a used position, and
a queue that is created again starts at 0.
"""

from typing import Final

from paxos.objects._machine.jobs import JobStore
from paxos.objects._machine.leases import item_key, line_of
from paxos.objects._machine.state import MARKS_REDELIVERIES, QueueMarks
from paxos.objects.records import Stored, Taken
from paxos.state_machine.application import command, validates_first

RETURNED_OFFSET: Final = 10**17
"""The unique number of a returned item is this plus the token of its previous delivery."""


class RedeliveryStore(JobStore):
    """Adds the marks. They move with their items, so they need no commands of their own."""

    @validates_first(since=5)
    @command
    def append(self, name: str, kind: str, item: bytes) -> None:
        """Add an item to the end of a queue."""
        queue = self._get_or_create(name, kind)
        if self.active_version >= MARKS_REDELIVERIES and queue.end == 0:
            # Each item was a change, so no earlier queue of this name has reached this number.
            self.marks[name] = QueueMarks(offset=self.last)
        self._set(queue, name, item_key(queue.end), item)
        queue.end += 1
        if self.locks.get(line_of(name)):
            self._grant(line_of(name))

    def _unique_number(self, name: str, position: int) -> int:
        """Return the number that identifies a ready item."""
        marks = self.marks.get(name) or QueueMarks()
        if position in marks.ready:
            return RETURNED_OFFSET + marks.ready[position]
        return marks.offset + position

    def _position_of(self, name: str, number: int) -> int | None:
        """Return where the item with this unique number is, provided that it is still ready."""
        marks = self.marks.get(name)
        if marks is None:
            return number
        if number >= RETURNED_OFFSET:
            return marks.positions.get(number - RETURNED_OFFSET)
        position = number - marks.offset
        return None if position < 0 or position in marks.ready else position

    def _mark(self, name: str, number: int, token: int, *, is_delayed: bool = False) -> None:
        if self.active_version < MARKS_REDELIVERIES:
            return
        if name not in self.marks:
            self.marks[name] = QueueMarks()
        marks = self.marks[name]
        if is_delayed:
            marks.delayed[number] = token
        else:
            marks.ready[number] = token
            marks.positions[token] = number

    def _unmark(self, name: str, number: int, *, is_delayed: bool = False) -> int | None:
        """Remove the mark of an item, if it has one, and return its token."""
        marks = self.marks.get(name)
        if marks is None:
            return None
        if is_delayed:
            return marks.delayed.pop(number, None)
        token = marks.ready.pop(number, None)
        if token is not None:
            marks.positions.pop(token, None)
        return token

    # An appended item may go straight to a waiter, so these two mark its place beforehand.

    def _append_again(self, taken: Taken, name: str, delay: int) -> None:
        if delay:
            self._mark(name, self.timers_set, taken.token, is_delayed=True)
        else:
            self._mark(name, self.objects[name].end, taken.token)
        self._enqueue(self.objects[name], name, taken.item, taken.attempts, delay)

    def _end_delay(self, queue: Stored, name: str, key: bytes) -> None:
        token = self._unmark(name, int.from_bytes(key), is_delayed=True)
        if token is not None:
            self._mark(name, queue.end, token)
        item, attempts = queue.delayed.pop(key)
        self._enqueue(queue, name, item, attempts, 0)
