"""What a node does while its host cannot accept connections, dial or open files. No I/O.

Heartbeats still flow on the open links, so no election would replace such a leader. Instead, it
asks the other members in turn to take over. One that is just as sick ignores the request, so the
leader stays if no member is healthier.
"""

from typing import Final

from paxos._engine.events import Note, Outputs, ReportedUnreachable
from paxos._engine.leadership.leader_transfer import LeaderTransfer
from paxos._engine.pacing.timeouts import stretched
from paxos.errors import FaultError
from paxos.log.log_node import LogMachine
from paxos.messages import NO_PROPOSAL, ProposalID
from paxos.timing import NEVER

RECOVERY_TIME: Final = 3.0
"""Seconds without a failure after which a host counts as healthy."""

MIN_GRACE: Final = 1.0
MAX_GRACE: Final = 60.0
"""Seconds for which a leader tolerates failures. This doubles with each term that they end, because
the cause may be the load of leading.
"""

GRACE_RESET_TIME: Final = 600.0
"""Seconds without a failure after which earlier terms are forgotten."""

TRANSFER_TIMEOUTS: Final = 3
"""How long each member gets to take over, in election timeouts."""

STALL_TIMEOUTS: Final = 10
"""A sick leader resigns if it can commit nothing for this many election timeouts."""

RESIGNATION_TIMEOUTS: Final = 5
"""How long it then stays out of elections."""

CLIENT_TIME: Final = 4.0
"""Seconds for which a new client shows that a leader is reachable. A peer's check takes less."""

WARNING_INTERVAL: Final = 60.0


class HostHealth:
    """Tracks the failures of this node's host, and moves the leadership away from it."""

    def __init__(self, machine: LogMachine[bytes], transfer: LeaderTransfer, out: Outputs) -> None:
        self._machine = machine
        self._transfer = transfer
        self._out = out
        self._failed_at = -NEVER
        self._warn_at = -NEVER
        self._grace = MIN_GRACE
        self._transfer_at = NEVER
        self._offered: ProposalID = NO_PROPOSAL
        """The last ballot that this node has tried to hand over."""

        self._chosen_below = -1
        self._stalled_since = NEVER
        self._resigned_until = -NEVER
        self._report_delay = MIN_GRACE
        self._next_report_at = -NEVER
        """Until when to ignore the reports that this node is unreachable."""

    def is_sick(self, now: float) -> bool:
        """Whether the host has failed recently, so that this node must not take over."""
        return now < self._failed_at + RECOVERY_TIME

    def has_resigned(self, now: float) -> bool:
        """Whether this node must neither stay the leader nor start a ballot."""
        return now < self._resigned_until

    def record_failure(self, reason: str, now: float, *, leads: bool, has_work: bool) -> None:
        """Handle one failure. `has_work` says whether any command waits to be committed."""
        if now >= self._failed_at + GRACE_RESET_TIME:
            self._grace = MIN_GRACE
        if not self.is_sick(now):
            self._transfer_at = now + self._grace
            self._stalled_since = NEVER
        self._failed_at = now
        self._check_progress(now, is_waiting=leads and has_work)
        if now >= self._transfer_at:
            self._warn(reason, now)
            if leads and self._transfer.hand_over(now):
                self._back_off(now)

    def record_unreachable(self, report: ReportedUnreachable, now: float) -> None:
        """Hand over to the peer that reports this, unless new clients prove it wrong."""
        node = self._machine.node
        client_time = stretched(CLIENT_TIME, node.heartbeats.timing)
        is_reachable = now < report.last_client_at + client_time and not report.drops_large_packets
        if is_reachable or now < self._next_report_at or report.node_id not in node.log.voters:
            return
        if now >= self._next_report_at + GRACE_RESET_TIME:
            self._report_delay = MIN_GRACE
        self._next_report_at = now + self._report_delay
        self._report_delay = min(2 * self._report_delay, MAX_GRACE)
        if report.drops_large_packets:
            self._warn(f"large packets from {report.node_id} get lost. Check its MTU", now)
        else:
            self._warn(
                f"{report.node_id} cannot connect to it. Check its firewall and any proxy", now
            )
        others = [name for name in node.log.voters if name != report.node_id]
        self._transfer.hand_over(now, unfit=others)

    def _check_progress(self, now: float, *, is_waiting: bool) -> None:
        """Resign if stuck. A lagging member cannot take over from a leader that cannot read."""
        node = self._machine.node
        timeout = node.heartbeats.timeout
        if not is_waiting or node.log.chosen_below != self._chosen_below:
            self._chosen_below = node.log.chosen_below
            self._stalled_since = NEVER
            return
        self._stalled_since = min(self._stalled_since, now)
        if now >= self._stalled_since + STALL_TIMEOUTS * timeout + node.heartbeats.disk_lag:
            self._resigned_until = now + RESIGNATION_TIMEOUTS * timeout

    def _back_off(self, now: float) -> None:
        heartbeats = self._machine.node.heartbeats
        if heartbeats.ballot != self._offered:
            self._offered = heartbeats.ballot
            self._grace = min(2 * self._grace, MAX_GRACE)
        self._transfer_at = now + TRANSFER_TIMEOUTS * heartbeats.timeout

    def _warn(self, reason: str, now: float) -> None:
        if now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL
            text = f"leaves the leadership to any healthier member: {reason}"
            self._out.notes.append(Note(text, FaultError(text)))
