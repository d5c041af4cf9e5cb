"""The messages about entries that wait while a replica is behind."""

from collections import deque
from typing import Final

from paxos.log.entries import Limits
from paxos.log.messages import AcceptIn, Decisions, LogMessage
from paxos.messages import Envelope

MAX_DEFERRED_BYTES: Final = 8 << 20
"""Twice what a leader has in flight, so a follower that the leader waits for loses nothing."""


class DeferredMessages:
    """A queue that is bounded in messages and in bytes. It drops the oldest, as a network may."""

    def __init__(self, max_count: int, limits: Limits[bytes]) -> None:
        self._max_count = max_count
        self._limits = limits
        self.envelopes: deque[Envelope[LogMessage[bytes]]] = deque()
        """Only `append` and `popleft` may change this."""

        self._bytes = 0

    def append(self, envelope: Envelope[LogMessage[bytes]]) -> None:
        """Add the newest message."""
        self.envelopes.append(envelope)
        self._bytes += size_of(envelope.message, self._limits)
        while len(self.envelopes) > self._max_count or self._bytes > MAX_DEFERRED_BYTES:
            self.popleft()

    def popleft(self) -> Envelope[LogMessage[bytes]]:
        """Remove and return the oldest message."""
        envelope = self.envelopes.popleft()
        self._bytes -= size_of(envelope.message, self._limits)
        return envelope


def size_of(message: LogMessage[bytes], limits: Limits[bytes]) -> int:
    """Return the bytes of the entries that a message adds to its recipient's log."""
    if isinstance(message, AcceptIn):
        return limits.weight(message.proposal.value)
    if isinstance(message, Decisions):
        return sum(limits.weight(proposal.value) for proposal in message.proposals)
    return 0
