"""Lets a member that is up to date win the election, rather than one that lags. No I/O.

Any member can win, but it serves nobody until it has fetched every chosen entry that it lacks. On
a slow link, that takes far longer than the election.
"""

from typing import Final

from paxos._engine.reports.readiness import LeaderReports
from paxos.log.log_node import LogMachine

HEAD_START_TIMEOUTS: Final = 2
"""For how many election timeouts a lagging node waits. The others may lag too, or be down."""


class Candidacy:
    """Decides whether a node leaves an election to the others."""

    def __init__(self, machine: LogMachine[bytes], reports: LeaderReports) -> None:
        self.yields_if_behind = False
        """A server sets this. Saved scenarios need the elections that they have recorded."""

        self._machine = machine
        self._reports = reports

    def must_wait(self, leaderless_since: float, now: float) -> bool:
        """Whether this node must not start a ballot yet, because it knows that it lags."""
        node = self._machine.node
        if node.heartbeats.leads or not self.yields_if_behind:
            return False
        is_behind: bool = node.log.chosen_below < self._reports.chosen_below
        return is_behind and now < leaderless_since + HEAD_START_TIMEOUTS * node.heartbeats.timeout
