"""Client processes set, update and displace ephemeral keys, while a model tracks their owners."""

import math
from typing import NamedTuple

from msgspec import msgpack

from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.pending_call import RETRY_DELAY
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import DICT, operation_of
from paxos.proof.sim.log.programs import Program

KEYS = [msgpack.encode(f"member {number}") for number in range(4)]
"""The key of each client process."""

PERMANENT = msgpack.encode("permanent")

NOT_APPLIED = "not-applied-is-final"


class Writer(NamedTuple):
    """The origin of one value. Each value is written only once."""

    holder: LeaseClient
    number: int
    """Later writes have higher numbers."""


class Stored(NamedTuple):
    """The last write of a key."""

    value: bytes | None
    """None if a client has removed the key."""

    lease: int | None
    """None unless the key is ephemeral."""


class EphemeralKeys(Activity):
    """Checks that a key expires with its last writer's lease, and that a live owner restores it.

    It also checks that a write has no effect once its caller has been told so.
    """

    claim = "ephemeral-keys"

    def set_up(self) -> None:
        low_rate = 0.2 if self.is_short else 0.02
        self._update_rate = self.rng.choice((low_rate, 0.5))
        self._displacement_rate = self.rng.choice((low_rate, 0.3))
        self._writers: dict[bytes, Writer] = {}
        self._pending: dict[LeaseClient, tuple[KeyWrite, float] | None] = {}
        """The write that each process waits for, and when it stops waiting."""

        self._written: dict[bytes, Stored] = {}
        self._applied = set[bytes]()
        self._reported_unapplied = set[bytes]()
        self._programs: dict[int, Program] = {}
        self._has_begun_last_write = False
        self._resumes_at = math.inf
        """When the pause after the last write of a short run ends."""

    def act(self, program: Program) -> None:
        """Set or update the process's ephemeral key, or displace another process's key."""
        self._programs[program.number] = program
        holder = program.holder
        pending = self._pending.get(holder)
        if pending is not None:
            write, deadline = pending
            self._wait(holder, write, deadline)
            if write.result and self.rng.random() < 0.6:  # runs are too short to wait for it
                program.outlast_lease()
        elif holder not in self._pending or self.rng.random() < self._update_rate:
            self._write(program)
        if self.rng.random() < self._displacement_rate:
            self._displace(program)

    def _displace(self, program: Program) -> None:
        keys = [key for key in KEYS if key != KEYS[program.number] and self._last_writer(key)]
        if not keys:
            return
        key = self.rng.choice(keys)
        if self.rng.random() < 0.3:
            program.line.begin(operation_of(Objects.put.call(*DICT, key, PERMANENT)))
        else:
            program.line.begin(operation_of(Objects.remove.call(*DICT, key)))

    def _write(self, program: Program) -> None:
        number = len(self._writers)
        value = msgpack.encode(f"value {number}")
        self._writers[value] = Writer(program.holder, number)
        write = KeyWrite(*DICT, KEYS[program.number], value)
        self._pending[program.holder] = write, self.time.now + self.rng.choice((0.1, 0.3, 3.0, 3.0))
        program.holder.keys.write(write)
        if self.is_short and self.rng.random() < 0.25:
            # Give up sooner than even a fast log replies.
            self.time.put_in(0.01, self._wait, program.holder, write, self.time.now)

    def _wait(self, holder: LeaseClient, write: KeyWrite, deadline: float) -> None:
        """Note what the caller of a write is told, as the asyncio driver would tell it."""
        is_withdrawn = self.time.now >= deadline and holder.keys.withdraw(write)
        if not (is_withdrawn or write.has_ended):
            return
        self._pending[holder] = None
        if is_withdrawn or not (write.result or write.is_unclear):
            self._reported_unapplied.add(write.value)
            self.verdicts.reach(NOT_APPLIED)
            self._check_unapplied(write.value)

    def _check_unapplied(self, value: bytes) -> None:
        if value in self._applied and value in self._reported_unapplied:
            sentence = f"{msgpack.decode(value)} was applied, but its caller was told otherwise"
            self.verdicts.report(NOT_APPLIED, sentence)

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Compare the keys with the model."""
        for call in calls:
            self._follow(call)
        expected = {
            key: value
            for key, (value, lease) in self._written.items()
            if value is not None and (lease is None or lease in objects.leases)
        }
        found = {key: value for key, value in entries_of(objects, DICT[0]).items() if key in KEYS}
        if found != expected:
            self.verdicts.report(self.claim, f"the leases imply {expected}, not {found}")
        elif any(lease and lease not in objects.leases for _, lease in self._written.values()):
            self.verdicts.reach(self.claim)

    def _follow(self, call: AppliedCall) -> None:
        """Update the model if the call has written or removed one of `KEYS`.

        `put_under` sets a key that is removed when a lease ends. `put_again` restores such a key
        under a new lease.
        """
        method, arguments, outcome = call
        if method not in {"put", "remove", "put_under", "put_again"}:
            return
        _dict_name, _kind, key, *other_arguments = arguments
        if key not in KEYS:
            return
        result = msgpack.decode(outcome.answer)
        if method == "put":
            value = other_arguments[0]
            self._written[key] = Stored(value, lease=None)
        elif method == "remove" and result:
            self._written[key] = Stored(value=None, lease=None)
        elif result:  # a `put_under` or `put_again` that took effect
            value, lease = other_arguments[:2]
            if method == "put_again":
                self._check_restore(key, value)
            self._written[key] = Stored(value, lease)
            self._applied.add(value)
            self._check_unapplied(value)

    def _check_restore(self, key: bytes, value: bytes) -> None:
        """Check that the last write of a key was this process's own, and not a newer one."""
        writer = self._writers[value]
        last = self._last_writer(key)
        if last is None or last.holder is not writer.holder or last.number > writer.number:
            self.verdicts.report(self.claim, f"restoring {key!r} undoes a newer write")

    def _last_writer(self, key: bytes) -> Writer | None:
        """Return who wrote a key last, if that write was ephemeral."""
        value = self._written[key].value if key in self._written else None
        return None if value is None else self._writers.get(value)

    def _begin_last_write(self, program: Program) -> None:
        """Let a process write once more and lose its lease, now that nobody displaces its key."""
        self._has_begun_last_write = True
        self._programs[program.number] = program  # it may have been paused for the whole run
        self._write(program)
        self.time.put_in(2 * RETRY_DELAY, self._pause, program)

    def _pause(self, program: Program) -> None:
        self._resumes_at = program.outlast_lease()
        self.time.put(round(self._resumes_at + RETRY_DELAY, 6), self._check_again)

    def _check_again(self) -> None:
        self.time.changes += 1

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that dead processes' keys are gone, and that this process has restored its key."""
        if self.is_short and not self._has_begun_last_write:
            self._begin_last_write(program)
        if self.is_short and self.time.now <= self._resumes_at:
            return "the owner of a key is still paused"
        entries = entries_of(objects, DICT[0])
        living = {other.holder for other in self._programs.values()}
        for value in entries.values():
            if value in self._writers and self._writers[value].holder not in living:
                return f"the writer of {msgpack.decode(value)} has died, but its key still exists"
        key = KEYS[program.number]
        last = self._last_writer(key)
        if last is None or last.holder is not program.holder:
            return None
        # A short run may end before the log has expired the lease that the process gave up.
        will_expire = self.is_short and self._written[key].lease != program.holder.lease
        if will_expire or key not in entries:
            return f"the owner of {key!r} has not set it again"
        return None
