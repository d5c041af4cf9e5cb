# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one rule of job queues.

The Markdown file of the same name has the rules.
"""

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queues import QueueStore
from paxos.objects._machine.state import BULK_WRITES
from paxos.objects._machine.structs import Retry, Stored, Taken
from paxos.state_machine._classes.application import command


class IgnoresDelays(Objects):
    """Makes every item ready immediately."""

    def _enqueue(self, queue: Stored, name: str, item: bytes, attempts: int, delay: int) -> None:
        super()._enqueue(queue, name, item, attempts, 0)


class ForgetsAttempts(Objects):
    """Does not keep the attempt count of an item that goes back to its queue."""

    def _enqueue(self, queue: Stored, name: str, item: bytes, attempts: int, delay: int) -> None:
        super()._enqueue(queue, name, item, 0, delay)


class DropsDeadLetters(Objects):
    """Discards an item after its last attempt."""

    def _fail(self, taken: Taken, name: str, retry: Retry) -> None:
        if taken.attempts != retry.max_attempts:
            super()._fail(taken, name, retry)


class FinishesWholeLease(Objects):
    """Finishes every item of a lease that acknowledges several at once."""

    @command(since=BULK_WRITES)
    def finish_many(self: QueueStore, lease: int, numbers: list[int]) -> list[bool]:
        results = QueueStore.finish_many.function(self, lease, numbers)
        QueueStore.finish_many.function(self, lease, list(self._taken_by(lease)))
        return results
