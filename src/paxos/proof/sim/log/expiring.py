"""Client processes set keys with and without a TTL, while a model tracks each key's deadline."""

from math import inf

from paxos.objects.machine import Objects
from paxos.proof.sim.log.activity import Activity, AppliedCall, entries_of
from paxos.proof.sim.log.locks import ClockObserver
from paxos.proof.sim.log.programs import Program
from paxos.proof.sim.log.workloads import operation_of

SEEN = "seen", "dict[bytes, bytes]"


class ExpiringKeys(Activity, ClockObserver):
    """Checks that a key expires, but not before its TTL has passed on the fastest node clock."""

    claim = "keys-expire"

    def set_up(self) -> None:
        self._written: dict[bytes, tuple[float, float]] = {}
        """When each key was last written, and its TTL in seconds."""

    def act(self, program: Program) -> None:
        """Occasionally write a key. Many TTLs are about one tick long, to catch early expiry."""
        if self.rng.random() < 0.2:
            entry = *SEEN, self.rng.randbytes(1).hex()[0].encode(), b"value"
            ttl = self.rng.choice((0, self.rng.randint(400, 600), self.rng.randint(1, 1500)))
            call = Objects.put_for.call(*entry, ttl) if ttl else Objects.put.call(*entry)
            program.line.begin(operation_of(call))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that no key has expired before its TTL."""
        for name, arguments, _ in calls:
            if name in {Objects.put.name, Objects.put_for.name} and arguments[0] == SEEN[0]:
                self._written[arguments[2]] = self.time.now, [*arguments, inf][4] / 1000
        for key in sorted(self._written.keys() - entries_of(objects, SEEN[0]).keys()):
            at, ttl = self._written.pop(key)
            self.verdicts.reach(self.claim)
            if ttl == inf or self.time.now - at < ttl / self._fastest:
                sentence = f"{key!r} has a TTL of {ttl} s, but lived {self.time.now - at:.3f} s"
                self.verdicts.report(self.claim, sentence)

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that only permanent keys are left."""
        left = [key for key, (_, ttl) in self._written.items() if ttl < inf]
        return f"{left[0]!r} has not expired" if left else None
