"""Client processes send the commands that validate first, but that other activities rarely use."""

from typing import Any

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import digest_of
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._classes.application import Call

PLACE = "scratch", "dict[int, int]", b"0"


class OtherWrites(Activity):
    """Needs no model: node B runs these commands with undo, and the replicas are compared."""

    claim = "keys-expire"

    def act(self, program: Program) -> None:
        """Occasionally send one of the commands."""
        if self.rng.random() >= 0.1:
            return
        old, new = self.rng.sample([b"0", b"1"], 2)
        ttl = self.rng.randint(1, 1500)
        calls: list[Call[Any]] = [
            Objects.put_keeping.call(*PLACE, new, ttl),
            Objects.put_for.call(*PLACE, new, ttl),
            Objects.set_ttl.call(*PLACE, ttl),
            Objects.swap_keeping.call(*PLACE, digest_of(old), new, ttl),
            Objects.swap.call(*PLACE, digest_of(old), new),
            Objects.swap_for.call(*PLACE, digest_of(old), new, ttl),
            Objects.add_for.call("scratch counter", "counter", 1, ttl),
            Objects.put_fitting.call(*PLACE, digest_of(old), new, ttl, False),
            Objects.put_many.call(*PLACE[:2], [(b"0", new), (b"1", old)], ttl, True),
            Objects.hit_sliding.call(
                "scratch counts", "dict[int, int]", (old, new), 0.5, 3, [1], ttl
            ),
            Objects.hit_moving.call("scratch hits", "dict[int, Any]", new, 1000 * ttl, 3, [1], ttl),
        ]
        program.line.begin(operation_of(self.rng.choice(calls)))
