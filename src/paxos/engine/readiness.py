"""Whether a node of a log is ready to serve clients.

It is ready if the leader counts its votes, and if it has applied what was chosen a window ago.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from paxos.heartbeat import NEVER
from paxos.log.log_node import LogNode

SAMPLES = 8
"""How many reports of a window are kept."""


class LeaderReports:
    """The leader's reports: up to which slot the log is chosen, now and a window ago."""

    def __init__(self, window: float) -> None:
        """Take the liveness window (seconds)."""
        self.chosen_below = 0
        """All slots below this one are chosen, by the newest report."""

        self._window = window
        self._heard_at = -NEVER
        self._reports: deque[tuple[float, int]] = deque()
        """Some reports of the last window and the newest one before it, each with its time."""

    def hear(self, chosen_below: int, now: float) -> None:
        """Note a report of the leader. It sends one in each round of heartbeats."""
        if not self.is_fresh(now):
            self._reports.clear()  # nobody knows what was chosen meanwhile
        self._heard_at, self.chosen_below = now, chosen_below
        if not self._reports or now >= self._reports[-1][0] + self._window / SAMPLES:
            self._reports.append((now, chosen_below))
        self._forget(now)

    def is_fresh(self, now: float) -> bool:
        """Whether the leader has reported within the last window."""
        return now < self._heard_at + self._window

    def is_settled(self, now: float) -> bool:
        """Whether it is known what was chosen a window ago."""
        self._forget(now)
        return self.is_fresh(now) and self._reports[0][0] <= now - self._window

    @property
    def settled_below(self) -> int:
        """All slots below this one were chosen a window ago, if `is_settled`."""
        return self._reports[0][1]

    def _forget(self, now: float) -> None:
        while len(self._reports) > 1 and self._reports[1][0] <= now - self._window:
            self._reports.popleft()


def not_ready_reason(
    node: LogNode[Any], leader: str, reports: LeaderReports, applied_below: int, now: float
) -> str:
    """Return why this node is not ready, or an empty text.

    `leader` is the node that leads and hears this one. This one has applied all slots below
    `applied_below`.
    """
    if not node.log.is_member:
        return "it is not a member"
    if now >= node.heartbeats.persist_due:
        return "its disk hangs"
    if not leader:
        return "no leader counts its votes"
    if not reports.is_settled(now):
        return "it does not know yet how far the log is"
    missing = reports.settled_below - applied_below
    return f"it has yet to apply {missing} slots" if missing > 0 else ""
