"""Queues, with delayed items, counted attempts, backoff and dead letters. Times are milliseconds.

An item is in exactly one place: ready in `Stored.entries`, waiting for a timer in `Stored.delayed`,
or taken in `LockLease.taken`. Its attempt count moves with it.
"""

from collections import deque
from typing import Final

from msgspec.structs import replace

from paxos.objects._machine.keys import KeyStore
from paxos.objects._machine.locks import QUEUE, LockStore
from paxos.objects._machine.state import (
    BULK_WRITES,
    LARGEST,
    SAFE_DEFAULTS,
    QueueMarks,
    Timer,
)
from paxos.objects._machine.structs import (
    Batch,
    QueuedClaim,
    QueueStats,
    Retry,
    Source,
    Stored,
    Taken,
)
from paxos.state_machine._classes.application import command, query, validates_first
from paxos.state_machine._errors import CommandError

DELAYED: Final = "delayed"

MAX_BACKOFF: Final = 86_400_000
"""The delay between attempts stops doubling at one day."""

FREE_FAILURES: Final = 2
FIRST_DEFAULT_BACKOFF: Final = 1000
MAX_DEFAULT_BACKOFF: Final = 60_000
"""Without retry options, how often an item may fail without a delay, and the range of the delay."""

MAX_BATCH: Final = 100
"""The maximum number of items that one `take_many` takes or skips."""

MAX_BATCH_BYTES: Final = 1 << 16
"""The size limit of a batch, because the client's session has to cache it."""

RETURNED_OFFSET: Final = 10**17
"""The unique number of a returned item is this plus the token of its previous delivery."""


class QueueStore(KeyStore, LockStore):
    """Stores items as keys, and delivers them to the claims on a pseudo-lock.

    An attempt fails when its claim ends in any way other than `finish` or `refund`. So a worker
    that crashes needs to send nothing.
    """

    @validates_first(since=5)
    @command
    def append(self, name: str, kind: str, item: bytes) -> None:
        """Add an item to the end of a queue."""
        queue = self._get_or_create(name, kind)
        if queue.end == 0:
            self._start_marks(name)
        self._set(queue, name, item_key(queue.end), item)
        queue.end += 1
        if self.locks.get(line_of(name)):
            self._grant(line_of(name))

    @validates_first(since=5)
    @command(since=3)
    def append_later(self, name: str, kind: str, item: bytes, delay: int) -> None:
        """Add an item to the end of a queue after a delay."""
        self._enqueue(self._get_or_create(name, kind), name, item, 0, delay)

    @command(since=4)
    def append_attempted(
        self, name: str, kind: str, item: bytes, attempts: int, delay: int
    ) -> None:
        """Like `append_later`, for an item that has already been attempted."""
        if attempts < 0:  # its backoff would fail the tick that expires its worker's lease
            raise CommandError(f"`attempts` must not be negative, but it is {attempts}")
        self._enqueue(self._get_or_create(name, kind), name, item, attempts, delay)

    @validates_first(since=5)
    @command
    def pop_first(self, name: str, kind: str) -> bytes | None:
        """Remove the first item of a queue, and return it."""
        queue = self._lookup(name, kind)
        if queue is None or queue.first == queue.end:
            return None
        return self._pop(queue, name)[0]

    @validates_first(since=5)
    @command(since=2)
    def take(self, name: str, kind: str, lease: int, number: int) -> int | None:
        """Take the first item of a queue, or wait for one. Return a token, as `claim` does.

        The item returns to the queue when the claim ends, unless `finish` was called. A missing
        queue exists while clients wait for it.
        """
        self._get_or_create(name, kind)
        token = self.claim(line_of(name), lease, number, "")
        if token is None:
            self._delete_if_unused(name)
        return token

    @validates_first(since=5)
    @command(since=3)
    def take_job(self, name: str, kind: str, retry: Retry, lease: int, number: int) -> int | None:
        """Check the type of the dead-letter queue, and then `take` an item."""
        self._check_dead_letters(retry, kind)
        token = self.take(name, kind, lease, number)
        if token is not None and self.active_version >= SAFE_DEFAULTS:
            self.leases[lease].with_options[number] = None
        return token

    @validates_first(since=5)
    @command(since=5)
    def take_many(
        self, sources: list[Source], is_ordered: bool, limit: int, lease: int, first: int
    ) -> Batch | None:
        """Take up to `limit` items, and count their attempts. Return None if the lease has ended.

        The claims are numbered from `first` on. The queues take turns, unless `is_ordered`. This
        never waits, and stops at an item that is too large for a batch: use `take` for that one.
        """
        if not self._is_live(lease):
            return None
        if first > LARGEST:
            raise CommandError(f"the claim numbers from {first} on would exceed 64 bits")
        self._check_types(sources)
        turns = deque(sources)
        items: list[Taken] = []
        room = MAX_BATCH_BYTES
        for _ in range(MAX_BATCH):
            while turns and not self._has_ready_item(turns[0]):
                turns.popleft()
            if not turns or len(items) >= limit:
                break
            source = turns[0]
            upcoming = self._next_delivery(source.name)
            if len(upcoming.item) > room:
                break
            if items and self._conflicting_claim(upcoming, lease, source.retry) is not None:
                break  # instead of postponing it, because the conflict may end with this batch
            taken = self._take_first(source, lease, first + len(items))
            if taken is not None:
                items.append(taken)
                room -= len(taken.item)
            if not is_ordered:
                turns.rotate(-1)
        ready = [source.name for source in sources if self._has_ready_item(source)]
        return Batch(items, ready)

    @validates_first(since=5)
    @command(since=3)
    def attempt(self, lease: int, number: int, retry: Retry) -> int | None:
        """Count an attempt at a taken item, and return its number. This is idempotent.

        Return None if the claim has no item, or if the attempt is postponed. If the item has used
        up the attempts that `retry` allows, dead-letter it and also return None.
        """
        items = self._taken_by(lease)
        taken = items.get(number)
        if taken is None:
            return None
        if taken.retry is None and not self._start_or_postpone(taken, lease, number, retry):
            return None
        if not self._is_live(lease):
            return None
        if taken.retry is not None:  # it has been counted already
            return taken.attempts
        if is_spent(taken, retry):
            # Releasing a spent item applies its `retry`, which dead-letters it.
            items[number] = replace(taken, retry=retry)
            self.release(lease, number)
            return None
        attempts = self._next_attempt(taken)
        items[number] = replace(taken, attempts=attempts, retry=retry)
        return attempts

    @validates_first(since=5)
    @command(since=2)
    def finish(self, lease: int, number: int) -> bool:
        """Acknowledge a taken item. Return False if the claim no longer has it."""
        taken = self._pop_taken(lease, number)
        if taken is None:
            return False
        self._forget_failures(taken.queue, taken.token)
        self._drop({lease: [number]})
        return True

    @validates_first()
    @command(since=BULK_WRITES)
    def finish_many(self, lease: int, numbers: list[int]) -> list[bool]:
        """Acknowledge taken items, and return the result of `finish` for each."""
        finished: list[int] = []
        results: list[bool] = []
        for number in numbers:
            taken = self._pop_taken(lease, number)
            results.append(taken is not None)
            if taken is not None:
                self._forget_failures(taken.queue, taken.token)
                finished.append(number)
        self._drop({lease: finished})
        return results

    @command(since=3)
    def refund(self, lease: int, number: int) -> bool:
        """Return a taken item to the front of its queue, without counting the attempt."""
        self._refund_attempt(lease, number)
        taken = self._pop_taken(lease, number)
        if taken is not None:  # `release` would count a failure, and might delay it
            self._put_back(taken)
        return self.release(lease, number)

    @command(since=4)
    def return_later(self, lease: int, number: int, delay: int) -> bool:
        """Like `refund`, but add the item to the end of its queue after a delay."""
        self._refund_attempt(lease, number)
        taken = self._pop_taken(lease, number)
        was_found = self.release(lease, number)
        if taken is not None and taken.queue is not None:
            self._append_again(taken, taken.queue, delay)
        return was_found

    @validates_first()
    @query
    def item(self, lease: int, number: int) -> bytes | None:
        """Return the item that a claim has taken from a queue, or None if it has none."""
        taken = self._taken_by(lease).get(number)
        return None if taken is None else taken.item

    @validates_first()
    @query
    def delivery(self, lease: int, number: int) -> Taken | None:
        """Like `item`, but return the whole struct."""
        return self._taken_by(lease).get(number)

    @validates_first()
    @query
    def ready_queues(self, queues: list[tuple[str, str]]) -> list[int]:
        """Return the indexes of the queues that have a ready item. Each has a name and a type."""
        return [index for index, (name, kind) in enumerate(queues) if self.size(name, kind)]

    @query
    def stats(self, name: str, kind: str) -> QueueStats:
        """Count the items of a queue. The cost does not depend on how many are waiting."""
        queue = self._lookup(name, kind) or Stored(kind)
        in_progress = self._takers.count(name, self.leases)
        return QueueStats(len(queue.entries), len(queue.delayed), in_progress)

    # Delivering items.

    def _check_types(self, sources: list[Source]) -> None:
        for source in sources:
            self._lookup(source.name, source.kind)
            if source.retry is not None:
                self._check_dead_letters(source.retry, source.kind)

    def _check_dead_letters(self, retry: Retry, kind: str) -> None:
        if retry.dead_letters is not None:
            self._lookup(retry.dead_letters, kind)

    def _has_ready_item(self, source: Source) -> bool:
        queue = self._lookup(source.name, source.kind)
        return queue is not None and queue.first < queue.end

    def _take_first(self, source: Source, lease: int, number: int) -> Taken | None:
        """Take the first item of a queue. Return None if it is postponed or dead-lettered."""
        claims = self.leases[lease].claims
        if number in claims:
            raise CommandError(f"the claim number {number} is in use")
        claims[number] = line_of(source.name)
        self._hand_over(source.name, lease, number)
        if source.retry is not None:
            self.attempt(lease, number, source.retry)
        return self._taken_by(lease).get(number)

    def _deliver(self, name: str, line: list[QueuedClaim]) -> None:
        """Give the first items of a queue to its waiters."""
        queue = self.objects.get(name)
        while line and queue is not None and queue.first < queue.end:
            claim = line.pop(0)
            self._hand_over(name, claim.lease, claim.number)
        if line:
            self._touched.add(line[0].lease)  # it is next in line
        else:
            del self.locks[line_of(name)]

    def _hand_over(self, name: str, lease: int, number: int) -> None:
        """Move the first item of a queue to a claim."""
        taken = self._next_delivery(name)
        self.token = taken.token
        failures = self._failures_of_first(name)
        self._pop(self.objects[name], name)
        if failures:
            self.marks[name].failures[taken.token] = failures
        self.leases[lease].taken[number] = taken
        self.sizes.take(taken)
        self._takers.add(name, lease)
        self._touched.add(lease)

    def _pop_taken(self, lease: int, number: int) -> Taken | None:
        """Remove and return the item of a claim, if it has one."""
        taken = self._taken_by(lease).pop(number, None)
        if taken is not None:
            self.sizes.release(taken)
        return taken

    def _next_delivery(self, name: str) -> Taken:
        """Return the first item of a queue as the next claim would get it."""
        queue = self.objects[name]
        key = item_key(queue.first)
        item = queue.entries[key]
        attempts = queue.attempts.get(key, 0)
        is_redelivery = name in self.marks and queue.first in self.marks[name].ready
        return Taken(self.token + 1, name, item, attempts, is_redelivery=is_redelivery)

    def _pop(self, queue: Stored, name: str) -> tuple[bytes, int]:
        """Remove the first item, and return it with its attempt count."""
        self._forget_failures(name, self._unmark(name, queue.first))
        place = item_key(queue.first)
        item = queue.entries[place]
        self._set(queue, name, place, None)
        queue.first += 1
        self._skip_gap(queue, name)
        return item, queue.attempts.pop(place, 0)

    def _delete_if_unused(self, name: str) -> None:
        """Delete a queue that never had an item, unless a client is waiting for one."""
        queue = self.objects.get(name)
        if queue is None or line_of(name) in self.locks:
            return
        is_queue = queue.kind.startswith("queue")  # the name may have been reused
        if is_queue and not (queue.end or queue.entries or queue.delayed):
            self._delete(queue, name)

    # Returning and delaying items.

    def _put_back(self, taken: Taken) -> None:
        """Return an item to the front of its queue, unless the queue has been deleted."""
        if taken.queue in self.objects:
            queue = self.objects[taken.queue]
            queue.first -= 1
            self._set(queue, taken.queue, item_key(queue.first), taken.item)
            if taken.attempts:
                queue.attempts[item_key(queue.first)] = taken.attempts
            self._mark(taken.queue, queue.first, taken.token)

    def _return_unfinished(self, taken: Taken) -> None:
        """Return an item whose claim has ended without an acknowledgment or retry options."""
        if taken.queue not in self.objects:
            return
        marks = self.marks.get(taken.queue)
        delay = 0 if marks is None else default_backoff(marks.failures.get(taken.token, 0))
        if delay:
            self._append_again(taken, taken.queue, delay)
        else:
            self._put_back(taken)

    def _record_outcome(self, lease: int, number: int) -> None:
        """Count a failure if a claim without retry options ends while it has an item."""
        found = self.leases[lease]
        taken = found.taken.get(number)
        if number in found.with_options:
            del found.with_options[number]
        elif taken is not None and taken.queue is not None and taken.retry is None:
            self._count_failure(taken, taken.queue)

    def _count_failure(self, taken: Taken, name: str) -> int:
        """Record that a delivery has failed, and return how many have in all."""
        if name not in self.marks:
            self.marks[name] = QueueMarks()
        failures = self.marks[name].failures
        failures[taken.token] = failures.get(taken.token, 0) + 1
        return failures[taken.token]

    def _failures_of_first(self, name: str) -> int:
        marks = self.marks.get(name)
        if marks is None or not marks.failures:
            return 0
        return marks.failures.get(marks.ready.get(self.objects[name].first, 0), 0)

    def _forget_failures(self, name: str | None, token: int | None) -> None:
        """Drop the count of an item that leaves its queue, or gets a new token."""
        if token is not None and name in self.marks and token in self.marks[name].failures:
            del self.marks[name].failures[token]

    def _next_attempt(self, taken: Taken) -> int:
        return min(taken.attempts + 1, LARGEST)  # nothing else checks that it fits into a snapshot

    def _refund_attempt(self, lease: int, number: int) -> None:
        """Undo `attempt`, if it was called for this claim."""
        items = self._taken_by(lease)
        taken = items.get(number)
        running = self.running_suspects.get(lease, {}).get(number)
        if taken is not None and running is not None:  # a refunded attempt proves nothing
            self._remember_suspect(taken, had_neighbors=running.had_neighbors)
        if taken is not None and taken.retry is not None:
            items[number] = replace(taken, attempts=taken.attempts - 1, retry=None)

    def _fail(self, taken: Taken, name: str, retry: Retry) -> None:
        """Dead-letter an item, or schedule its next attempt.

        If the dead-letter queue now has another type, the item is retried instead.
        """
        queue = self.objects[name]
        if is_spent(taken, retry) and retry.dead_letters is not None:
            dead_letters = self.objects.get(retry.dead_letters)
            if dead_letters is None or dead_letters.kind == queue.kind:
                self._forget_failures(name, taken.token)
                self.append(retry.dead_letters, queue.kind, taken.item)
                return
        if retry == default_retry(name):
            self._append_again(taken, name, default_backoff(self._count_failure(taken, name)))
            return
        backoff = min(retry.delay << self._doublings(taken), MAX_BACKOFF)
        self._append_again(taken, name, max(retry.delay, backoff))

    def _doublings(self, taken: Taken) -> int:
        """Return how often the delay doubles. A `max_attempts` of 0 fails an item unattempted."""
        return min(max(taken.attempts - 1, 0), MAX_BACKOFF.bit_length())

    def _enqueue(self, queue: Stored, name: str, item: bytes, attempts: int, delay: int) -> None:
        if delay:
            key = item_key(self.timers_set)  # unique, even if the queue is recreated
            queue.delayed[key] = item, attempts
            self.sizes.replace(name, key, None, item)
            self._set_timer((DELAYED, name, key), delay)
            return
        if attempts:
            queue.attempts[item_key(queue.end)] = attempts
        self.append(name, queue.kind, item)

    def _end_delays(self, timers: list[Timer]) -> None:
        for kind, name, key in timers:
            queue = self.objects.get(name) if kind == DELAYED else None
            if queue is not None and key in queue.delayed:
                self._end_delay(queue, name, key)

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
        self.sizes.replace(name, key, item, None)
        self._enqueue(queue, name, item, attempts, 0)

    # Marks give each ready item a unique number. Its position cannot identify it: one that returns
    # to the front takes over a used position, and a queue that is created again starts at 0.

    def _start_marks(self, name: str) -> None:
        # Each item was a change, so no earlier queue of this name has reached this number.
        self.marks[name] = QueueMarks(offset=self.last)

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

    # A canceled item leaves a gap in the positions of its queue. `Stored.first` is never in a gap.

    def _add_gap(self, name: str, number: int) -> None:
        """Make a number a gap, and merge it with the gaps next to it."""
        gaps = self.gaps.setdefault(name, {})
        low = gaps.pop(number - 1, number)
        high = gaps.pop(number + 1, number)
        gaps[low] = high
        gaps[high] = low

    def _skip_gap(self, queue: Stored, name: str) -> None:
        gaps = self.gaps.get(name)
        if gaps is not None and queue.first in gaps:
            last = gaps.pop(queue.first)
            gaps.pop(last, None)
            queue.first = last + 1
            if not gaps:
                del self.gaps[name]


def line_of(queue: str) -> str:
    """Return the name of the pseudo-lock on which clients wait for the items of a queue."""
    return QUEUE + queue


def item_key(number: int) -> bytes:
    """Return the key of a queue's item."""
    return number.to_bytes(8, "big")


def default_retry(queue: str) -> Retry:
    """Return what counts attempts without options. No options can name the queue itself."""
    return Retry(dead_letters=queue)


def default_backoff(failures: int) -> int:
    """Return how long an item waits after this many failures, without retry options."""
    if failures <= FREE_FAILURES:
        return 0
    doublings = min(failures - FREE_FAILURES - 1, MAX_DEFAULT_BACKOFF.bit_length())
    return min(FIRST_DEFAULT_BACKOFF << doublings, MAX_DEFAULT_BACKOFF)


def is_spent(taken: Taken, retry: Retry) -> bool:
    """Whether an item has used up the attempts that `retry` allows."""
    return retry.max_attempts is not None and taken.attempts >= retry.max_attempts
