"""Keeps a job that kills its worker from taking its neighbors to the dead-letter queue.

When a lease ends, nothing says which of its jobs was to blame, so all become suspects. Their
attempts count as usual. But a suspect never runs in the same client as another job's last retry:
whichever of the two comes second is postponed.
"""

from typing import Final, NamedTuple

from paxos.objects._machine.queues import DELAYED, QueueStore, is_spent
from paxos.objects._machine.state import RunningSuspect, digest_of
from paxos.objects._machine.structs import Retry, Taken

MAX_SUSPECTS: Final = 10_000
"""How many suspects are remembered. One that is cancelled or deleted leaves only by this limit."""

HASHED_BYTES: Final = 2048
"""How much of each end of an item identifies it. A mix-up can postpone the wrong one."""

SHORTEST_POSTPONEMENT: Final = 1000
LONGEST_POSTPONEMENT: Final = 60_000
"""Within these milliseconds, a job is postponed by as long as the other one has been running."""


class Suspect(NamedTuple):
    """A waiting item whose previous attempt ended with its worker's lease."""

    digest: bytes
    had_neighbors: bool
    """Whether another job may have been to blame."""


class SuspectStore(QueueStore):
    """Isolates the jobs that were running when their worker died."""

    def _start_or_postpone(self, taken: Taken, lease: int, number: int, retry: Retry) -> bool:
        """Record the start of an attempt, or postpone it and return False."""
        conflicting = self._conflicting_claim(taken, lease, retry)
        if conflicting is not None:
            self._postpone(lease, number, conflicting)
            return False
        self._record_start(taken, lease, number, retry)
        return True

    def _conflicting_claim(self, taken: Taken, lease: int, retry: Retry | None) -> int | None:
        """Return a claim of this lease that must not run at the same time as this item."""
        if retry is None:
            return None
        is_suspect = self._find_suspect(taken) is not None
        is_protected = _is_last_retry(taken, retry)
        running = self.running_suspects.get(lease)
        if running:
            # A suspect on its last retry runs without others, so checking the first is enough.
            number, other = next(iter(running.items()))
            if is_protected or (is_suspect and other.is_last):
                return number
        if is_suspect and lease in self.last_retries:
            return next(iter(self.last_retries[lease]))
        return None

    def _record_start(self, taken: Taken, lease: int, number: int, retry: Retry) -> None:
        is_last = _is_last_retry(taken, retry)
        if is_last:
            self._record_last_retry(lease, number)
        suspect = self._find_suspect(taken)
        if suspect is not None:
            self._forget_suspect(suspect)
            running = self.running_suspects.setdefault(lease, {})
            running[number] = RunningSuspect(is_last, suspect.had_neighbors)

    def _record_last_retry(self, lease: int, number: int) -> None:
        self.last_retries.setdefault(lease, {})[number] = None

    def _find_suspect(self, taken: Taken) -> Suspect | None:
        is_between_attempts = taken.attempts > 0 and taken.retry is None
        if not is_between_attempts or taken.queue is None:
            return None
        digest = _hash_of(taken)
        for had_neighbors in (True, False):
            if (digest, had_neighbors) in self.suspects:
                return Suspect(digest, had_neighbors)
        return None

    def _postpone(self, lease: int, number: int, other: int) -> None:
        """Delay a taken item without counting an attempt, because the claim `other` is running."""
        items = self._taken_by(lease)
        started = self._granted_at(items[other].token)
        running_for = 0 if started is None else self.now - started
        delay = min(max(running_for, SHORTEST_POSTPONEMENT), LONGEST_POSTPONEMENT)
        queue = items[number].queue
        self.return_later(lease, number, delay)
        if queue is not None:
            self._record_successor(queue, lease, other)

    def _record_successor(self, queue: str, lease: int, number: int) -> None:
        """Let the item that has just been delayed wake up when this claim ends."""
        key = next(reversed(self.objects[queue].delayed))
        self.successors.setdefault(lease, {})[number] = DELAYED, queue, key

    def _forget_suspect(self, suspect: Suspect) -> None:
        self.suspects[suspect] -= 1
        if not self.suspects[suspect]:
            del self.suspects[suspect]

    def _suspect_jobs_of(self, lease: int) -> None:
        self.running_suspects.pop(lease, None)  # none of them is cleared
        items = self.leases[lease].taken.values()
        running = [taken for taken in items if taken.retry is not None]
        for taken in running:
            self._suspect(taken, had_neighbors=len(running) > 1)

    def _suspect(self, taken: Taken, *, had_neighbors: bool) -> None:
        """Remember a running item, if it has a last attempt to come."""
        if taken.retry is None or taken.retry.max_attempts is None or is_spent(taken, taken.retry):
            return
        self._remember_suspect(taken, had_neighbors=had_neighbors)

    def _remember_suspect(self, taken: Taken, *, had_neighbors: bool) -> None:
        suspect = _hash_of(taken), had_neighbors
        self.suspects[suspect] = self.suspects.get(suspect, 0) + 1
        if len(self.suspects) > MAX_SUSPECTS:
            del self.suspects[next(iter(self.suspects))]

    def _record_stop(self, lease: int, number: int) -> None:
        """Undo `_record_start`, and wake the job that this claim has postponed."""
        self._record_outcome(lease, number)
        successor = self.successors.get(lease, {}).get(number)
        if successor is not None and self._has_timer(successor):
            self._set_timer(successor, 0)
        _discard(self.successors, lease, number)
        _discard(self.running_suspects, lease, number)
        _discard(self.last_retries, lease, number)


def _discard[T](claims: dict[int, dict[int, T]], lease: int, number: int) -> None:
    if lease in claims:
        claims[lease].pop(number, None)
        if not claims[lease]:
            del claims[lease]


def _is_last_retry(taken: Taken, retry: Retry) -> bool:
    """Whether the next attempt at an item is its last, and not also its first."""
    return taken.attempts > 0 and taken.attempts + 1 == retry.max_attempts


def _hash_of(taken: Taken) -> bytes:
    ends = taken.item[:HASHED_BYTES] + taken.item[-HASHED_BYTES:]
    return digest_of((taken.queue or "").encode() + ends)
