"""Lets an idle leader send fewer heartbeats, which are most of an idle node's work. No I/O.

Followers need not know. Their election timeout counts from the latest heartbeat, so a failover
takes no longer.
"""

from typing import Final

from paxos._engine.pacing.round_trips import RoundTrips
from paxos.log.log_node import LogNode
from paxos.timing import NEVER, Timing

MAX_IDLE_INTERVAL: Final = 0.1
"""In seconds. A longer interval would save little more CPU time."""

MIN_ROUNDS_PER_TIMEOUT: Final = 3
"""With this many, one lost round does not cause an election."""


class HeartbeatPace:
    """Postpones a leader's next round while it has no work, and all members answer promptly."""

    def __init__(self, timing: Timing, round_trips: RoundTrips, *, is_enabled: bool) -> None:
        longest = min(MAX_IDLE_INTERVAL, timing.window / MIN_ROUNDS_PER_TIMEOUT)
        self._idle_interval = min(2 * timing.interval, longest) if is_enabled else 0.0
        self._round_trips = round_trips
        self._started_at = -NEVER
        self._work = (0, 0)
        """When the latest round started, and the leader's work counters at that time."""

        self._is_idle = False
        """Whether the leader was idle between its last two rounds."""

    def round_started(self, leader: LogNode[bytes], now: float) -> None:
        """Record that this node has sent a round of heartbeats."""
        log = leader.log
        peers = [member for member in log.voters if member != leader.node_id]
        is_healthy = self._round_trips.have_answered(peers, self._started_at)
        must_retransmit = log.proposer.next_slot > log.chosen_below or leader.reads.is_open
        work = _work_counters(leader)
        self._is_idle = is_healthy and not must_retransmit and work == self._work
        self._started_at = now
        self._work = work

    def deadline(self, node: LogNode[bytes]) -> float:
        """Return when to tick the node. New work restores the usual interval immediately."""
        heartbeats = node.heartbeats
        is_still_idle = self._is_idle and heartbeats.leads and _work_counters(node) == self._work
        if not is_still_idle:
            return heartbeats.deadline
        round_at = max(heartbeats.round_at, self._started_at + self._idle_interval)
        return min(round_at, heartbeats.waits_until, heartbeats.persist_due)


def _work_counters(leader: LogNode[bytes]) -> tuple[int, int]:
    """Return counters that change whenever the leader proposes an entry or confirms reads."""
    return leader.log.proposer.next_slot, leader.reads.last_round
