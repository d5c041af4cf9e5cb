"""Client processes increment their ephemeral keys, also while their leases expire."""

from msgspec import msgpack

from paxos.objects._leases.ephemeral_keys import KeyWrite, Overwrite
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.pending_call import PendingCall
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.programs import Program

COUNTS = "connections", "dict[int, int]"


class EphemeralCounts(Activity):
    """Checks that an incremented key stays ephemeral, and that no restore loses an increment."""

    claim = "ephemeral-keys"

    def set_up(self) -> None:
        self._first_writes: dict[LeaseClient, KeyWrite] = {}
        self._increments: dict[LeaseClient, Overwrite] = {}
        """The increment that each process waits for."""

        self._in_flight = set[Overwrite]()
        self._counts: dict[bytes, int] = {}

    def act(self, program: Program) -> None:
        """Set the process's key once, and then increment it, as the asyncio client does."""
        client = program.holder
        write = self._first_writes.get(client)
        overwrite = self._increments.get(client)
        if write is None:
            key = msgpack.encode(len(self._first_writes))
            self._counts[key] = 0
            self._first_writes[client] = KeyWrite(*COUNTS, key, msgpack.encode(0))
            client.keys.write(self._first_writes[client])
        elif overwrite is None:
            if write.result and self.rng.random() < 0.2:
                self._begin(client, write.key)
        elif overwrite.may_be_sent and overwrite not in self._in_flight:
            self._send(program, overwrite, write.key)

    def _begin(self, client: LeaseClient, key: bytes) -> None:
        places = [(COUNTS[0], key)]
        overwrite = client.keys.begin_overwrite(places)
        if overwrite is None:
            self.verdicts.report(self.claim, f"the owner of {key!r} has given it up")
            return
        overwrite.keep(places)
        self._increments[client] = overwrite

    def _send(self, program: Program, overwrite: Overwrite, key: bytes) -> None:
        client = program.holder
        self._in_flight.add(overwrite)

        def ended(_now: float) -> None:
            del self._increments[client]
            client.keys.end_overwrite(overwrite, has_changed=False, may_have_removed=False)

        def answered(result: bytes | int, now: float) -> None:
            self._in_flight.remove(overwrite)
            if isinstance(result, int):
                client.keys.retry_overwrite(overwrite, result)
            else:
                ended(now)

        increment = Objects.increment.call(*COUNTS, key, 1, 0, None)
        call = Objects.while_leased.call(overwrite.leases, increment.payload)
        program.send(PendingCall(call, answered, ended))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Compare the keys with the number of their increments."""
        for name, arguments, outcome in calls:
            if name != Objects.while_leased.name:
                continue
            if isinstance(msgpack.decode(outcome.answer), bytes):
                _command, _name, _kind, key, *_ = msgpack.decode(arguments[1])
                self._counts[key] += 1
        for key, value in entries_of(objects, COUNTS[0]).items():
            if msgpack.decode(value) != self._counts[key]:
                self.verdicts.report(self.claim, f"{key!r} has lost an increment")
            if key not in objects.objects[COUNTS[0]].leased:
                self.verdicts.report(self.claim, f"an increment has made {key!r} permanent")
