"""A client process with a long session, which is idle except for an occasional lock.

Busy processes with short leases hide a release that was lost: their next renewal drops the claim,
or their lease soon expires. Nothing but the release frees the lock of this process.
"""

from dataclasses import replace

from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall, Refusal
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.locks import LockChecker
from paxos.proof.sim.log.plan import Sharing
from paxos.proof.sim.log.programs import Program

LOCK = "idle lock"

SESSION = 600.0
"""The lease duration in seconds, which is longer than any run."""


class IdleClient(Program):
    """Holds a lock a few times, and then does nothing for the rest of the run."""

    def __init__(self, sharing: Sharing, calls: Calls, checker: LockChecker) -> None:
        own = replace(sharing, length=SESSION, rates=(*sharing.rates, 1.0))
        super().__init__(len(sharing.rates), own, calls, checker, ())
        self._blocks_left = self._rng.randint(1, 4)

    def act(self) -> None:
        """Take one step. Like the asyncio driver, it does not poll a holder that is idle."""
        self._time.put_in(RETRY_DELAY, self.act)
        if self._blocks_left and not (self._blocks or self.is_stopped):
            self._blocks_left -= 1
            self.want(LOCK, self._rng.uniform(0.0, 2.0) / SESSION)
        if self._blocks or not self.holder.is_idle:
            self._turn()

    def send(self, order: PendingCall, unless: bytes | None = None) -> None:
        """Send a call. A short run has few outages, so there some calls fail without one."""
        if self._plan.is_short and not self.is_stopped and self._rng.random() < 0.4:
            order.refuse(Refusal.TEMPORARY, self.clock.reading(self._time.now))
        else:
            super().send(order, unless)

    def has_claim(self, objects: Objects) -> bool:
        """Whether the log still has a claim of this process."""
        return LOCK in objects.locks
