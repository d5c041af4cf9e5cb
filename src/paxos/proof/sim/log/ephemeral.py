"""Client processes set and overwrite ephemeral keys, while a model tracks each key's owner."""

from functools import partial

from msgspec import msgpack

from paxos.objects.lease_client import Holder
from paxos.objects.machine import Objects
from paxos.proof.sim.log.activity import Activity, AppliedCall, entries_of
from paxos.proof.sim.log.programs import Program
from paxos.proof.sim.log.workloads import DICT, operation_of

KEYS = [msgpack.encode(f"member {number}") for number in range(4)]
"""The key of each client process."""


class EphemeralKeys(Activity):
    """Checks that a key expires with its last writer's lease, and that a live owner restores it."""

    claim = "ephemeral-keys"

    def set_up(self) -> None:
        self._values: dict[Holder, bytes] = {}
        """The value that each process, dead or alive, has set for its ephemeral key."""

        self._written: dict[bytes, tuple[bytes, int | None]] = {}
        """The last value of each key, and its lease. The lease is None for a permanent key."""

        self._programs: dict[int, Program] = {}

    def act(self, program: Program) -> None:
        """Register the process's ephemeral key, or overwrite another process's key."""
        self._programs[program.number] = program
        roll, key = self.rng.random(), KEYS[program.number]
        if roll < 0.2 and program.holder not in self._values:
            value = self._values[program.holder] = msgpack.encode(f"process {len(self._values)}")
            program.holder.keep(DICT[0], key, partial(Objects.put_under.call, *DICT, key, value))
        elif roll > 0.98:
            call = Objects.put.call(*DICT, KEYS[program.number - 1], msgpack.encode("permanent"))
            program.line.begin(operation_of(call))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Compare the keys with the model."""
        for name, arguments, outcome in calls:
            if name == Objects.put.name and arguments[2] in KEYS:
                self._written[arguments[2]] = arguments[3], None
            elif name == Objects.put_under.name and outcome.answer == msgpack.encode(True):
                _, _, key, value, lease, earlier = arguments
                if earlier and self._written[key][1] is None:
                    self.verdicts.report(self.claim, f"renewing {key!r} overwrites a newer value")
                self._written[key] = value, lease
        expected = {
            key: value
            for key, (value, lease) in self._written.items()
            if lease is None or lease in objects.leases
        }
        found = {key: value for key, value in entries_of(objects, DICT[0]).items() if key in KEYS}
        if found != expected:
            self.verdicts.report(self.claim, f"the leases imply {expected}, not {found}")
        elif len(expected) < len(self._written):
            self.verdicts.reach(self.claim)

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that dead processes' keys are gone, and that this process has restored its key."""
        entries = entries_of(objects, DICT[0])
        living = {other.holder for other in self._programs.values()}
        for holder, value in self._values.items():
            if holder not in living and value in entries.values():
                return f"{msgpack.decode(value)} has died, but its key still exists"
        key, own = KEYS[program.number], self._values.get(program.holder)
        is_missing = key in self._written and self._written[key][0] == own and key not in entries
        return f"the owner of {key!r} has not set it again" if is_missing else None
