"""Client processes compete for one ephemeral key with `compare_and_set`."""

from msgspec import msgpack

from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.programs import Program

SEATS = "seats", "dict[str, str]"
SEAT = msgpack.encode("seat")


class EphemeralSwaps(Activity):
    """Checks that a swap succeeds exactly if the key has the expected value, and says so."""

    claim = "ephemeral-keys"

    def set_up(self) -> None:
        self._writes: dict[bytes, KeyWrite] = {}
        """All swaps by their new value, which is unique."""

        self._latest: dict[LeaseClient, KeyWrite] = {}
        self._succeeded = set[bytes]()
        self._value: bytes | None = None
        self._lease = 0
        """The lease of `_value`."""

    def act(self, program: Program) -> None:
        """Swap the key from the value that it has now, or from none."""
        latest = self._latest.get(program.holder)
        if latest is not None and not latest.has_ended:
            return
        if self.rng.random() < 0.3:
            value = msgpack.encode(f"owner {len(self._writes)}")
            expected = self.rng.choice((None, self._value))
            write = KeyWrite(*SEATS, SEAT, value, is_swap=True, expected=expected)
            self._writes[value] = write
            self._latest[program.holder] = write
            program.holder.keys.write(write)

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Compare the key, and the results that callers got, with the model."""
        for call in calls:
            if call.arguments[:1] == [SEATS[0]]:
                self._follow(call, objects)
        if self._lease not in objects.leases:
            self._value = None
        found = entries_of(objects, SEATS[0]).get(SEAT)
        if found != self._value:
            self.verdicts.report(self.claim, f"the swaps imply {self._value!r}, not {found!r}")
        for value, write in self._writes.items():
            if write.result is not None and write.result != (value in self._succeeded):
                self.verdicts.report(self.claim, f"the swap to {value!r} has the wrong result")

    def _follow(self, call: AppliedCall, objects: Objects) -> None:
        possible = [self._value]
        if self._lease not in objects.leases:  # it may have ended before this call
            possible.append(None)
        result = msgpack.decode(call.outcome.answer)
        if call.name == Objects.swap_under.name:
            value, lease = call.arguments[4:6]
            self._check_swap(self._writes[value], result, possible)
        else:
            value, lease = call.arguments[3:5]
        if result:
            self._succeeded.add(value)
            self._value = value
            self._lease = lease

    def _check_swap(
        self, write: KeyWrite, result: bool | None, possible: list[bytes | None]
    ) -> None:
        """Check the result of a swap, which is None if its own lease had ended."""
        if result is not None and all((value == write.expected) != result for value in possible):
            sentence = f"a swap from {write.expected!r} returns {result} at {possible[0]!r}"
            self.verdicts.report(self.claim, sentence)
