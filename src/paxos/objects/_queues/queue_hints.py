"""What a client remembers about queues between calls. Correctness does not depend on it."""

from dataclasses import dataclass
from typing import Final

from paxos.objects._leases.lease_requests import LockRequest
from paxos.objects._machine.queues import MAX_BATCH_BYTES
from paxos.timing import NEVER

MAX_REMEMBERED: Final = 10_000
"""How many queues a client remembers."""

MIN_READY_STREAK: Final = 3
"""After this many ready items in a row, `take` expects another. A wrong guess costs a write."""


@dataclass(slots=True)
class QueueHint:
    """What a client has seen of one queue. Times are those of its event loop."""

    busy_until: float = -NEVER
    """Until this time, a receiver assumes that the queue has items, and skips the check."""

    has_undecodable: bool = False
    """Whether to look for an item that this client can decode before taking one."""

    last_reported: int | None = None
    """The hash of the undecodable item that was logged last."""

    ready_streak: int = 0
    """How many consecutive claims found an item that was ready, and small enough for a batch."""

    @property
    def is_usually_ready(self) -> bool:
        """Whether `take` should try a batch before it makes a claim."""
        return self.ready_streak >= MIN_READY_STREAK

    def record_claim(self, request: LockRequest, item: bytes) -> None:
        """Record that `take` received this item through a claim."""
        if request.has_waited or len(item) > MAX_BATCH_BYTES:
            self.ready_streak = 0
        else:
            self.ready_streak += 1


class QueueHints:
    """The hints of the queues that a client has used most recently."""

    def __init__(self) -> None:
        self._hints: dict[str, QueueHint] = {}

    def of(self, queue: str) -> QueueHint:
        """Return the hint of a queue, to read or to change."""
        hint = self._hints.pop(queue, None) or QueueHint()
        self._hints[queue] = hint
        if len(self._hints) > MAX_REMEMBERED:
            del self._hints[next(iter(self._hints))]
        return hint
