"""When leases expire. Every node runs this countdown, and the leader acts on it.

A node starts a lease's countdown when it first sees the lease's current serial number. That is
after the holder sent the renewal, so no lease expires early unless the node's clock runs fast.
Followers count too, so a leader change does not restart the countdown. It pauses while there is no
leader, because holders cannot renew then. A node notices that only after a delay, so every lease
also gets a short grace period under a new leader.
"""

from collections.abc import Mapping

from paxos_etcd.commands import Revoke
from paxos_etcd.machine import Lease

GRACE = 2.0
"""After a leader change, every lease has at least this many seconds left."""


class LeaseClock:
    """One node's countdowns. Times are seconds on its monotonic clock."""

    def __init__(self) -> None:
        self._elapsed = 0.0
        self._last_tick = 0.0
        self._leader = ""
        self._deadlines: dict[int, float] = {}
        """By serial number, in elapsed time."""

    def tick(self, leases: Mapping[int, Lease], now: float, leader: str) -> list[Revoke]:
        """Advance the clock, and return the commands that end the expired leases.

        `leader` is the ID of the leader, or empty if there is none.
        """
        # Time counts only if there was a leader at both ends of the interval.
        if leader and self._leader:
            self._elapsed += now - self._last_tick
        earliest_deadline = self._elapsed + GRACE if leader != self._leader else 0.0
        self._last_tick = now
        self._leader = leader
        self._deadlines = {
            lease.serial: max(self._deadline(lease), earliest_deadline) for lease in leases.values()
        }
        return [
            Revoke(lease_id, lease.serial)
            for lease_id, lease in leases.items()
            if self.left(lease) <= 0
        ]

    def left(self, lease: Lease) -> float:
        """Return the seconds that this lease had left at the last tick."""
        return self._deadline(lease) - self._elapsed

    def _deadline(self, lease: Lease) -> float:
        return self._deadlines.get(lease.serial, self._elapsed + lease.ttl)
