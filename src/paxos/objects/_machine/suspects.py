"""Keeps a job that kills its worker from taking its neighbors to the dead-letter queue.

When a lease ends, nothing says which of its jobs was to blame, so all become suspects. Their
attempts count as usual. But a suspect's last attempt never runs in the same client as another
suspect: whichever of the two comes second is postponed.

If that last attempt fails while the worker lives, the job is not the one that kills workers. It
then gets back the attempt that it had lost in a crash beside other jobs.
"""

from typing import Annotated, Final, NamedTuple  # no future annotations: they slow the import

from msgspec.structs import replace

from paxos.objects._machine.grant_times import GrantTimeStore
from paxos.objects._machine.jobs import JobStore, is_spent
from paxos.objects._machine.store import digest_of
from paxos.objects.records import Retry, Taken
from paxos.state_machine.application import Since, command

MAX_SUSPECTS: Final = 10_000
"""How many suspects are remembered. One that is cancelled or deleted leaves only by this limit."""

HASHED_BYTES: Final = 2048
"""How much of each end of an item identifies it. A mix-up can postpone or add an attempt."""

SHORTEST_POSTPONEMENT: Final = 1000
LONGEST_POSTPONEMENT: Final = 60_000
"""Within these milliseconds, a job is postponed by as long as the other one has been running."""


class Suspect(NamedTuple):
    """A waiting item whose previous attempt ended with its worker's lease."""

    digest: bytes
    had_neighbors: bool
    """Whether another job may have been to blame. False once it has got that attempt back."""


class RunningSuspect(NamedTuple):
    """The attempt of a suspect."""

    is_last: bool
    had_neighbors: bool


class SuspectStore(JobStore, GrantTimeStore):
    """Adds the isolation of jobs that were running when their worker died."""

    suspects: Annotated[dict[tuple[bytes, bool], int], Since(4)]
    """How many waiting items match each `Suspect`, oldest first."""

    running_suspects: Annotated[dict[int, dict[int, RunningSuspect]], Since(4)]
    """The running suspects, by lease and claim number."""

    @command(since=3)
    def attempt(  # pyright: ignore[reportIncompatibleVariableOverride] - `self` is a subclass
        self, lease: int, number: int, retry: Retry
    ) -> int | None:
        """Count an attempt at a taken item. Return None also if the attempt is postponed."""
        taken = self._taken_by(lease).get(number)
        suspect = None if taken is None else self._find_suspect(taken)
        if taken is not None and suspect is not None:
            is_last_attempt = taken.attempts + 1 == retry.max_attempts
            for other_number, other in self.running_suspects.get(lease, {}).items():
                if is_last_attempt or other.is_last:
                    self._postpone(lease, number, other_number)
                    return None
            self._forget_suspect(suspect)
            running = self.running_suspects.setdefault(lease, {})
            running[number] = RunningSuspect(is_last_attempt, suspect.had_neighbors)
        return super().attempt(lease, number, retry)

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
        self.return_later(lease, number, delay)

    def _forget_suspect(self, suspect: Suspect) -> None:
        self.suspects[suspect] -= 1
        if not self.suspects[suspect]:
            del self.suspects[suspect]

    def _end(self, *leases: int) -> None:
        if self.active_version >= 4:
            for lease in leases:
                self.running_suspects.pop(lease, None)  # none of them is cleared
                items = self.leases[lease].taken.values()
                running = [taken for taken in items if taken.retry is not None]
                for taken in running:
                    self._suspect(taken, had_neighbors=len(running) > 1)
        super()._end(*leases)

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

    def _refund_attempt(self, lease: int, number: int) -> None:
        running = self.running_suspects.get(lease, {}).get(number)
        taken = self._taken_by(lease).get(number)
        if running is not None and taken is not None:  # a refunded attempt proves nothing
            self._remember_suspect(taken, had_neighbors=running.had_neighbors)
        super()._refund_attempt(lease, number)

    def _drop(self, claims: dict[int, list[int]]) -> None:
        for lease, numbers in claims.items():
            running = self.running_suspects.get(lease, {})
            for number in numbers:
                if running.get(number) == RunningSuspect(is_last=True, had_neighbors=True):
                    self._restore_attempt(lease, number)
        super()._drop(claims)

    def _restore_attempt(self, lease: int, number: int) -> None:
        """Give a failing suspect its lost attempt back. That one runs apart from suspects too."""
        items = self._taken_by(lease)
        taken = items.get(number)
        if taken is not None and taken.retry is not None:  # neither finished nor refunded
            items[number] = replace(taken, attempts=taken.attempts - 1)
            self._suspect(items[number], had_neighbors=False)

    def _dequeue(self, lease: int, number: int) -> str:
        running = self.running_suspects.get(lease)
        if running is not None:
            running.pop(number, None)
            if not running:
                del self.running_suspects[lease]
        return super()._dequeue(lease, number)


def _hash_of(taken: Taken) -> bytes:
    ends = taken.item[:HASHED_BYTES] + taken.item[-HASHED_BYTES:]
    return digest_of((taken.queue or "").encode() + ends)
