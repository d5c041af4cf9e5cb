"""Keeps a job that kills its worker from taking its neighbors to the dead-letter queue.

When a lease ends, nothing says which of its jobs was to blame, so all become suspects. Their
attempts count as usual. But a suspect's last attempt never runs in the same client as another
suspect: whichever of the two comes second is postponed.
"""

from typing import Annotated, Final  # no future annotations: evaluating strings slows the import

from paxos.objects._machine.grant_times import GrantTimeStore
from paxos.objects._machine.jobs import JobStore, is_spent
from paxos.objects._machine.store import digest_of
from paxos.objects.records import Retry, Taken
from paxos.state_machine.application import Since, command

MAX_SUSPECTS: Final = 10_000
"""How many suspects are remembered. One that is cancelled or deleted leaves only by this limit."""

HASHED_BYTES: Final = 2048
"""How much of each end of an item identifies it. A mix-up can only postpone an attempt."""

SHORTEST_POSTPONEMENT: Final = 1000
LONGEST_POSTPONEMENT: Final = 60_000
"""Within these milliseconds, a job is postponed by as long as the other one has been running."""


class SuspectStore(JobStore, GrantTimeStore):
    """Adds the isolation of jobs that were running when their worker died."""

    suspects: Annotated[dict[bytes, int], Since(4)]
    """How many waiting suspects have each hash, oldest first."""

    running_suspects: Annotated[dict[int, dict[int, bool]], Since(4)]
    """Whether each running suspect is in its last attempt, by lease and claim number."""

    @command(since=3)
    def attempt(  # pyright: ignore[reportIncompatibleVariableOverride] - `self` is a subclass
        self, lease: int, number: int, retry: Retry
    ) -> int | None:
        """Count an attempt at a taken item. Return None also if the attempt is postponed."""
        taken = self._taken_by(lease).get(number)
        if taken is not None and self._is_waiting_suspect(taken):
            is_last = taken.attempts + 1 == retry.max_attempts
            for other, is_other_last in self.running_suspects.get(lease, {}).items():
                if is_last or is_other_last:
                    self._postpone(lease, number, other)
                    return None
            self._forget_suspect(_hash_of(taken))
            self.running_suspects.setdefault(lease, {})[number] = is_last
        return super().attempt(lease, number, retry)

    def _is_waiting_suspect(self, taken: Taken) -> bool:
        is_between_attempts = taken.attempts > 0 and taken.retry is None
        return is_between_attempts and taken.queue is not None and _hash_of(taken) in self.suspects

    def _postpone(self, lease: int, number: int, other: int) -> None:
        """Delay a taken item without counting an attempt, because the claim `other` is running."""
        items = self._taken_by(lease)
        started = self._granted_at(items[other].token)
        running_for = 0 if started is None else self.now - started
        delay = min(max(running_for, SHORTEST_POSTPONEMENT), LONGEST_POSTPONEMENT)
        self.return_later(lease, number, delay)

    def _forget_suspect(self, suspect: bytes) -> None:
        self.suspects[suspect] -= 1
        if not self.suspects[suspect]:
            del self.suspects[suspect]

    def _end(self, *leases: int) -> None:
        if self.active_version >= 4:
            for lease in leases:
                for taken in self.leases[lease].taken.values():
                    self._suspect(taken)
        super()._end(*leases)

    def _suspect(self, taken: Taken) -> None:
        """Remember an item of an ended lease, if it was running and has a last attempt to come."""
        if taken.retry is None or taken.retry.max_attempts is None or is_spent(taken, taken.retry):
            return
        suspect = _hash_of(taken)
        self.suspects[suspect] = self.suspects.get(suspect, 0) + 1
        if len(self.suspects) > MAX_SUSPECTS:
            del self.suspects[next(iter(self.suspects))]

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
