"""The readiness check of a log node.

A node is ready if the leader counts its votes, and it has applied everything that was chosen one
election timeout ago.
"""

from collections import deque
from typing import Any

from paxos.log.log_node import LogNode
from paxos.timing import NEVER

SAMPLES = 8
"""The number of reports kept per election timeout."""


class LeaderReports:
    """Tracks the leader's reported `chosen_below`, now and one election timeout ago."""

    def __init__(self, window: float) -> None:
        """`window` is the election timeout in seconds."""
        self.chosen_below = 0
        """All slots below this one are chosen, according to the newest report."""

        self._election_timeout = window
        self._reported_at = -NEVER
        self._reports: deque[tuple[float, int]] = deque()
        """Timestamped samples from the last election timeout, plus the newest one before it."""

    def record(self, chosen_below: int, now: float) -> None:
        """Record a report, which the leader sends with each round of heartbeats."""
        if not self.is_fresh(now):
            self._reports.clear()  # more may have been chosen during the gap
        self._reported_at = now
        self.chosen_below = chosen_below
        if not self._reports or now >= self._reports[-1][0] + self._election_timeout / SAMPLES:
            self._reports.append((now, chosen_below))
        self._forget(now)

    def is_fresh(self, now: float) -> bool:
        """Return whether the leader has reported within the election timeout."""
        return now < self._reported_at + self._election_timeout

    def is_settled(self, now: float) -> bool:
        """Return whether the reports show which slots were chosen one election timeout ago."""
        self._forget(now)
        return self.is_fresh(now) and self._reports[0][0] <= now - self._election_timeout

    @property
    def settled_below(self) -> int:
        """All slots below this one were chosen one election timeout ago, if `is_settled`."""
        return self._reports[0][1]

    def _forget(self, now: float) -> None:
        while len(self._reports) > 1 and self._reports[1][0] <= now - self._election_timeout:
            self._reports.popleft()


def not_ready_reason(
    node: LogNode[Any], leader: str, reports: LeaderReports, applied_below: int, now: float
) -> str:
    """Return why this node is not ready, or an empty string.

    `leader` is the leader that receives this node's messages, if there is one.
    """
    if not node.log.is_member:
        return "the node is not a member"
    if now >= node.heartbeats.persist_due:
        return "the node's disk is hung"
    if not leader:
        return "the node is not following a leader that receives its votes"
    if not reports.is_settled(now):
        return "the node has not yet learned the leader's log position"
    missing = reports.settled_below - applied_below
    if missing <= 0:
        return ""
    slots = "slot" if missing == 1 else "slots"
    return f"the node has yet to apply {missing} {slots}"
