"""Client processes set keys with and without a TTL, while a model tracks each key's deadline."""

from math import inf
from typing import Any

from msgspec import msgpack

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import fingerprint
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.locks import ClockObserver
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._classes.application import Call

SEEN = "seen", "dict[bytes, bytes]"


class ExpiringKeys(Activity, ClockObserver):
    """Checks that a key expires, but not before its TTL has passed on the fastest node clock."""

    claim = "keys-expire"

    def set_up(self) -> None:
        self._written: dict[bytes, tuple[float, float]] = {}
        """When each key was last written, and its TTL in seconds."""

    def act(self, program: Program) -> None:
        """Occasionally write a key. Many TTLs are about one tick long, to catch early expiry."""
        if self.rng.random() < (0.4 if self.is_short else 0.2):
            key = self.rng.choice("01") if self.is_short else self.rng.randbytes(1).hex()[0]
            entry = *SEEN, key.encode(), b"value"
            ttl = self.rng.choice((0, self.rng.randint(400, 600), self.rng.randint(1, 1500)))
            call = Objects.put_for.call(*entry, ttl) if ttl else Objects.put.call(*entry)
            program.line.begin(operation_of(self._varied(call, entry, ttl)))

    def _varied(self, call: Call[Any], entry: tuple[str, str, bytes, bytes], ttl: int) -> Call[Any]:
        """Return this write, or sometimes one that keeps the TTL, or that changes only the TTL."""
        keep = Objects.swap_keeping.call(*entry[:3], fingerprint(entry[3]), entry[3], 0)
        change = Objects.set_ttl.call(*entry[:3], ttl)
        return self.rng.choice((call, call, call, keep, change))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that no key has expired before its TTL."""
        for call in calls:
            if call.arguments[:1] == [SEEN[0]]:
                self._follow(call)
        for key in sorted(self._written.keys() - entries_of(objects, SEEN[0]).keys()):
            at, ttl = self._written.pop(key)
            self.verdicts.reach(self.claim)
            if ttl == inf or self.time.now - at < ttl / self._fastest:
                sentence = f"{key!r} has a TTL of {ttl} s, but lived {self.time.now - at:.3f} s"
                self.verdicts.report(self.claim, sentence)

    def _follow(self, call: AppliedCall) -> None:
        """Record the TTL that a command has given to its key."""
        key = call.arguments[2]
        ttl = 0 if call.name == Objects.put.name else call.arguments[-1]
        if call.name == Objects.set_ttl.name and not msgpack.decode(call.outcome.answer):
            return
        if call.name == Objects.swap_keeping.name:
            return
        self._written[key] = self.time.now, ttl / 1000 or inf

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that only permanent keys are left."""
        left = [key for key, (_, ttl) in self._written.items() if ttl < inf]
        return f"{left[0]!r} has not expired" if left else None
