"""Tells a new leader when it has applied all that earlier leaders have left in the log."""

from typing import Any

from paxos.log.log_node import LogMachine
from paxos.state_machine._replica.replica import Replica


class Backlog:
    """The slots that were in use when this leader first knew the end of the log."""

    def __init__(self, machine: LogMachine[bytes], replica: Replica[Any]) -> None:
        self._machine = machine
        self._replica = replica
        self._ends: int | None = None

    def reset(self) -> None:
        """Look for the end again, as in a new term."""
        self._ends = None

    def is_applied(self) -> bool:
        """Whether the replica has applied these slots. Call this only while the node leads."""
        log = self._machine.node.log
        if self._ends is None and log.proposer.has_all_reports(log.slots):
            self._ends = max(log.slots.end, log.proposer.next_slot)
        return self._ends is not None and self._replica.applied_below >= self._ends
