"""The activity for semaphores and read-write locks."""

import math

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import READ, WRITE, semaphore_of
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.programs import Program

SHARED = (WRITE, READ, READ, *[semaphore_of(2)] * 3)
"""The lock modes that `SharedLocks` chooses from. Each lock is named after its kind."""


class SharedLocks(Activity):
    """Competes for a semaphore and a read-write lock, which `LockChecker` checks like any lock."""

    claim = "locks-come-free"

    _last_round_ends = math.inf

    def act(self, program: Program) -> None:
        """Request permits and locks for several tasks at once, because runs are short."""
        if self.rng.random() < 0.25:
            for terms in self.rng.choices(SHARED, k=3):
                program.want(terms.kind, self.rng.uniform(0.5, 2.0), terms)

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Request each lock once more after the last fault, and check that all are released."""
        if self._last_round_ends == math.inf:
            blocks = [program.want(terms.kind, 1.5, terms) for terms in SHARED]
            self._last_round_ends = max(block.leave_at for block in blocks)
        is_held = any(terms.kind in objects.locks for terms in SHARED)
        return "a shared lock is held" if is_held or self.time.now < self._last_round_ends else None
