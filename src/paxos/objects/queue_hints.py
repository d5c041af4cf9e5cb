"""What a client remembers about queues between calls. Correctness does not depend on it."""

from dataclasses import dataclass
from typing import Final

from paxos.heartbeat import NEVER

MAX_REMEMBERED: Final = 10_000
"""How many queues a client remembers."""


@dataclass(slots=True)
class QueueHint:
    """What a client has seen of one queue. Times are those of its event loop."""

    busy_until: float = -NEVER
    """Until this time, a receiver assumes that the queue has items, and skips the check."""

    has_undecodable: bool = False
    """Whether to look for an item that this client can decode before taking one."""

    last_reported: int | None = None
    """The hash of the undecodable item that was logged last."""


class QueueHints:
    """The hints of the queues that a client has used most recently."""

    def __init__(self) -> None:
        self.supports_batches = False
        """Whether the log is known to have activated the version that batches need."""

        self.try_batches_at = -NEVER
        """When to try a batch again, after the log has refused one as unsupported."""

        self._hints: dict[str, QueueHint] = {}

    def of(self, queue: str) -> QueueHint:
        """Return the hint of a queue, to read or to change."""
        hint = self._hints.pop(queue, None) or QueueHint()
        self._hints[queue] = hint
        if len(self._hints) > MAX_REMEMBERED:
            del self._hints[next(iter(self._hints))]
        return hint
