"""Job queues: delayed items, counted attempts, backoff and dead letters. Times are milliseconds.

An item is in exactly one place: ready in `Stored.entries`, waiting for a timer in `Stored.delayed`,
or taken in `LockLease.taken`. Its attempt count moves with it.
"""

from typing import Final

from msgspec.structs import replace

from paxos.objects._machine.leases import item_key
from paxos.objects._machine.state import CHECKS_RANGES, LARGEST, RECORDS_LAPSES, Timer, query_since
from paxos.objects._machine.timers import LEASE, TimerStore
from paxos.objects.records import QueueStats, Retry, Stored, Taken
from paxos.state_machine.application import CommandError, command, validates_first

DELAYED: Final = "delayed"

MAX_BACKOFF: Final = 86_400_000
"""The delay between attempts stops doubling at one day."""


class JobStore(TimerStore):
    """Adds delays and retries to queues.

    An attempt fails when its claim ends in any way other than `finish` or `refund`. So a worker
    that crashes needs to send nothing.
    """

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
    @command(since=3)
    def take_job(self, name: str, kind: str, retry: Retry, lease: int, number: int) -> int | None:
        """Check the type of the dead-letter queue, and then `take` an item."""
        self._check_dead_letters(retry, kind)
        return self.take(name, kind, lease, number)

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
        attempts = taken.attempts + 1
        if self.active_version >= CHECKS_RANGES:
            # nothing else checks that the count fits into a snapshot
            attempts = min(attempts, LARGEST)
        items[number] = replace(taken, attempts=attempts, retry=retry)
        return attempts

    @command(since=3)
    def refund(self, lease: int, number: int) -> bool:
        """Return a taken item to the front of its queue, without counting the attempt."""
        self._refund_attempt(lease, number)
        return self.release(lease, number)

    @command(since=4)
    def return_later(self, lease: int, number: int, delay: int) -> bool:
        """Like `refund`, but add the item to the end of its queue after a delay."""
        self._refund_attempt(lease, number)
        taken = self._taken_by(lease).pop(number, None)
        was_found = self.release(lease, number)
        if taken is not None and taken.queue is not None:
            self._append_again(taken, taken.queue, delay)
        return was_found

    @validates_first()
    @query_since(4)
    def ready_queues(self, queues: list[tuple[str, str]]) -> list[int]:
        """Return the indexes of the queues that have a ready item. Each has a name and a type."""
        return [index for index, (name, kind) in enumerate(queues) if self.size(name, kind)]

    @query_since(3)
    def stats(self, name: str, kind: str) -> QueueStats:
        """Count the items of a queue. The cost does not depend on how many are waiting."""
        queue = self._lookup(name, kind) or Stored(kind)
        in_progress = self._takers.count(name, self.leases)
        return QueueStats(len(queue.entries), len(queue.delayed), in_progress)

    def _check_dead_letters(self, retry: Retry, kind: str) -> None:
        if retry.dead_letters is not None:
            self._lookup(retry.dead_letters, kind)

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
                self.append(retry.dead_letters, queue.kind, taken.item)
                return
        doublings = min(taken.attempts - 1, MAX_BACKOFF.bit_length())
        if self.active_version >= CHECKS_RANGES:
            # a `max_attempts` of 0 fails an item before any attempt
            doublings = max(doublings, 0)
        backoff = min(retry.delay << doublings, MAX_BACKOFF)
        self._append_again(taken, name, max(retry.delay, backoff))

    def _enqueue(self, queue: Stored, name: str, item: bytes, attempts: int, delay: int) -> None:
        if delay:
            key = item_key(self.timers_set)  # unique, even if the queue is recreated
            queue.delayed[key] = item, attempts
            self._set_timer((DELAYED, name, key), delay)
            return
        if attempts:
            queue.attempts[item_key(queue.end)] = attempts
        self.append(name, queue.kind, item)

    def _fire(self, timers: list[Timer]) -> None:
        """Handle the timers that are due. Each tick calls this, even with no timers."""
        self._expire_keys(timers)
        expired = [int(name) for kind, name, _ in timers if kind == LEASE]
        if self.active_version >= RECORDS_LAPSES:
            for lease in expired:
                self._record_expiry(lease)  # so that its client can restore its ephemeral keys
        self._end(*expired)
        self._record_grant_time()
        self._end_delays(timers)

    def _end_delays(self, timers: list[Timer]) -> None:
        for kind, name, key in timers:
            queue = self.objects.get(name) if kind == DELAYED else None
            if queue is not None and key in queue.delayed:
                self._end_delay(queue, name, key)


def is_spent(taken: Taken, retry: Retry) -> bool:
    """Whether an item has used up the attempts that `retry` allows."""
    return retry.max_attempts is not None and taken.attempts >= retry.max_attempts
