"""Checks both halves of the argument for leases, and the fencing of writes, at every step.

A lease lasts for its TTL after the log has renewed it, and its client trusts it no longer than
that. If either half fails, two holders overlap only in the rare run with no margin left.
"""

from msgspec import msgpack

from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.locks import ClockObserver, fences_in
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._calls.sessions import Verdict


class LeaseTimes(Activity, ClockObserver):
    """Only observes, so every run with shared objects has it."""

    claim = "locks-exclude"

    def set_up(self) -> None:
        self._ttls: dict[int, float] = {}
        self._renewed_at: dict[int, float] = {}
        self._live: list[int] = []
        """The leases that existed after the previous slot."""

        self._held: set[int] = set()
        """The fencing tokens that were held after the previous slot."""

    def act(self, program: Program) -> None:
        """Check that a client does not count on more time than the log has given it."""
        lease = program.holder.lease
        if not lease:
            return
        limit = program.clock.reading(self._renewed_at[lease]) + self._ttls[lease]
        excess = program.holder.good_until - limit
        if excess > 0:
            self.verdicts.report(self.claim, f"a client trusts its lease {excess:.4f} s too long")

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check the leases that have expired in this slot, and the guarded writes."""
        for call in calls:
            if call.outcome.verdict is Verdict.ANSWERED:
                self._follow(call)
        for lease in self._live:
            age = self.time.now - self._renewed_at[lease]
            if lease not in objects.leases and age < self._ttls[lease] / self._fastest:
                sentence = f"a lease of {self._ttls[lease]} s expires {age:.3f} s after its renewal"
                self.verdicts.report(self.claim, sentence)
        self._live = list(objects.leases)
        self._held = {claim.token for line in objects.locks.values() for claim in line}

    def _follow(self, call: AppliedCall) -> None:
        if call.name == Objects.open_lease.name:
            lease, milliseconds = call.arguments
            self._ttls[lease] = milliseconds / 1000
            self._renewed_at[lease] = self.time.now
        elif call.name == Objects.renew.name and msgpack.decode(call.outcome.answer) is not None:
            self._renewed_at[call.arguments[0]] = self.time.now
        for lock, token in fences_in(call):
            if token not in self._held:
                sentence = f"a write with token {token} succeeds, although it has lost {lock!r}"
                self.verdicts.report("old-tokens-fail", sentence)
