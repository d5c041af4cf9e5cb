"""Listing, canceling and moving the items of queues."""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from paxos.objects._machine.queues import DELAYED, QueueStore, item_key
from paxos.objects._machine.state import digest_of, size_of
from paxos.objects._machine.structs import Stored
from paxos.state_machine._classes.application import command, query

CHECKSUM_BYTES: Final = 4

MAX_SCANNED: Final = 10_000
"""How many delayed items, or numbers that they may have, one page examines."""


class WaitingItem(NamedTuple):
    """A ready or delayed item of a queue."""

    number: int
    item: bytes
    attempts: int
    delay: int
    """The milliseconds until it is ready."""


class HeldItem(NamedTuple):
    """The claim that holds an item of a queue."""

    token: int
    lease: int
    number: int
    attempts: int
    held_for: int
    """In milliseconds."""

    process: tuple[str, int] | None


class HeldCursor(NamedTuple):
    """Where the list of held items continues: at the first `leases` leases, backward."""

    leases: int
    lease: int
    """The ID of the last of them, unless leases have ended since."""

    items: int
    """How many of its items are left."""


class QueueAdminStore(QueueStore):
    """What operators need of queues."""

    @command(since=4)
    def cancel(self, name: str, kind: str, is_delayed: bool, number: int, checksum: bytes) -> bool:
        """Remove a waiting item, and return whether it was there.

        `number` comes from its `WaitingItem`. A queue without marks reuses numbers, so the checksum
        must match too.
        """
        queue = self._lookup(name, kind) or Stored(kind)
        position = number if is_delayed else self._position_of(name, number)
        if position is None:
            return False
        key = item_key(position)
        if is_delayed:
            item, _ = queue.delayed.get(key, (None, 0))
        else:
            item = queue.entries.get(key)
        if item is None or checksum_of(item) != checksum:
            return False
        self._forget_failures(name, self._unmark(name, position, is_delayed=is_delayed))
        if is_delayed:
            del queue.delayed[key]
            self.sizes.replace(name, key, item, None)
            self._cancel_timer((DELAYED, name, key))
            return True
        self._set(queue, name, key, None)
        queue.attempts.pop(key, None)
        self._add_gap(name, position)
        self._skip_gap(queue, name)
        return True

    @command(since=4)
    def move(self, name: str, kind: str, target: str, count: int) -> int:
        """Move up to `count` items to the end of another queue, and reset their attempts.

        Return how many were moved, which is at most one batch.
        """
        self._lookup(target, kind)
        queue = self._lookup(name, kind) or Stored(kind)
        moved = 0
        room = self.page_bytes
        while moved < min(count, self.max_removed) and room > 0 and queue.first < queue.end:
            item, _ = self._pop(queue, name)
            self.append(target, kind, item)
            moved += 1
            room -= len(item)
        return moved

    @command(since=5)
    def move_to_end(self, name: str, kind: str, digest: bytes) -> bool:
        """Move the first item to the end if it has this hash, and return whether it did."""
        item = self.first_item(name, kind)
        if item is None or digest_of(item) != digest:
            return False
        taken = self._next_delivery(name)
        self.token = taken.token
        self._pop(self.objects[name], name)
        self._append_again(taken, name, 0)
        return True

    @query
    def first_item(self, name: str, kind: str) -> bytes | None:
        """Return the item that `pop_first` would remove."""
        queue = self._lookup(name, kind)
        return None if queue is None else queue.entries.get(item_key(queue.first))

    @command(since=5)
    def delete_if_empty(self, name: str, kind: str) -> bool:
        """Delete a queue unless it has an item in any state. Return whether it is gone."""
        queue = self._lookup(name, kind)
        if queue is None:
            return True
        if queue.entries or queue.delayed:
            return False
        for lease in self.leases.values():
            if any(taken.queue == name for taken in lease.taken.values()):
                return False
        self._delete(queue, name)
        return True

    # Each page comes with the cursor for the next call. Pages run backward, from None to 0 or None.

    @query
    def ready_page(self, name: str, kind: str, end: int | None) -> tuple[int, list[WaitingItem]]:
        """Return a page of the ready items whose positions are below `end`."""
        queue = self._lookup(name, kind) or Stored(kind)
        end = queue.end if end is None else min(end, queue.end)
        numbers = [*islice(self._numbers_below(queue, name, end), self.page_items)]
        items = (self._ready_item(queue, name, number) for number in numbers)
        page = self._page((_size_of_item(waiting), waiting) for waiting in items)
        cursor = numbers[len(page) - 1] if page else 0
        return cursor, [waiting for waiting in page if waiting is not None]

    @query
    def delayed_page(self, name: str, kind: str, end: int | None) -> tuple[int, list[WaitingItem]]:
        """Return a page of the delayed items whose numbers are below `end`. It may be empty."""
        queue = self._lookup(name, kind)
        if queue is None or not queue.delayed:
            return 0, []
        if end is None:
            end = int.from_bytes(next(reversed(queue.delayed))) + 1
        searched_from, found = _delayed_numbers_below(queue, end)
        numbers = list(islice(found, self.page_items))
        items = (self._delayed_item(queue, name, item_key(number)) for number in numbers)
        page = self._page((_size_of_item(waiting), waiting) for waiting in items)
        is_full = len(page) == self.page_items or len(page) < len(numbers)
        return page[-1].number if is_full else searched_from, page

    @query
    def held_page(
        self, name: str, kind: str, end: HeldCursor | None
    ) -> tuple[HeldCursor | None, list[HeldItem]]:
        """Return a page of the claims that hold items of a queue. It may be empty."""
        self._lookup(name, kind)
        page: list[HeldItem] = []
        for examined, (cursor, number) in enumerate(self._claims_before(end)):
            if examined == self.page_items:
                return cursor, page
            if number is not None and self.leases[cursor.lease].taken[number].queue == name:
                page.append(self._held_item(cursor.lease, number))
        return None, page

    def _claims_before(self, end: HeldCursor | None) -> Iterator[tuple[HeldCursor, int | None]]:
        """Yield the number of each claim that has an item, with the cursor that resumes at it.

        Also yield None after each lease, so that leases without items count as work too.
        """
        # Walk backward through the leases and their items, skipping those after the cursor.
        leases_left = len(self.leases) if end is None else min(end.leases, len(self.leases))
        for lease in islice(reversed(self.leases), len(self.leases) - leases_left, None):
            taken = self.leases[lease].taken
            items_left = len(taken)
            if end is not None and lease == end.lease:
                items_left = min(end.items, items_left)
            for number in islice(reversed(taken), len(taken) - items_left, None):
                yield HeldCursor(leases_left, lease, items_left), number
                items_left -= 1
            yield HeldCursor(leases_left, lease, 0), None
            leases_left -= 1

    def _numbers_below(self, queue: Stored, name: str, end: int) -> Iterator[int]:
        """Yield a queue's numbers in reverse. Gaps are skipped, unless `end` is inside one."""
        gaps = self.gaps.get(name, {})
        number = end - 1
        while number >= queue.first:
            yield number
            number = min(number, gaps.get(number, number)) - 1

    def _ready_item(self, queue: Stored, name: str, position: int) -> WaitingItem | None:
        key = item_key(position)
        item = queue.entries.get(key)
        if item is None:
            return None
        return WaitingItem(self._unique_number(name, position), item, queue.attempts.get(key, 0), 0)

    def _delayed_item(self, queue: Stored, name: str, key: bytes) -> WaitingItem:
        item, attempts = queue.delayed[key]
        delay = self._time_left((DELAYED, name, key)) or 0
        return WaitingItem(int.from_bytes(key), item, attempts, delay)

    def _held_item(self, lease: int, number: int) -> HeldItem:
        found = self.leases[lease]
        taken = found.taken[number]
        held_for = self._held_for(taken.token)
        return HeldItem(taken.token, lease, number, taken.attempts, held_for, found.process)


def checksum_of(item: bytes) -> bytes:
    """Return the short hash that `cancel` compares."""
    return digest_of(item)[:CHECKSUM_BYTES]


def _size_of_item(waiting: WaitingItem | None) -> int:
    return size_of("", None, None if waiting is None else waiting.item)


def _delayed_numbers_below(queue: Stored, end: int) -> tuple[int, Iterator[int]]:
    """Search the delayed items below `end`, backward. Also return where the search stops.

    The items are in the order of their numbers, but a dict cannot start in the middle. So the
    numbers of a long queue are tried one by one.
    """
    if len(queue.delayed) <= MAX_SCANNED:
        numbers = map(int.from_bytes, reversed(queue.delayed))
        return 0, (number for number in numbers if number < end)
    first = int.from_bytes(next(iter(queue.delayed)))
    start = max(first, end - MAX_SCANNED)
    found = (number for number in reversed(range(start, end)) if item_key(number) in queue.delayed)
    return 0 if start == first else start, found
