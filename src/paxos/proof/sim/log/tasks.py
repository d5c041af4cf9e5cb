"""The checker for a job queue. It also puts items, which `Program` takes and works on."""

from collections import Counter
from typing import TYPE_CHECKING, TypeAlias

from msgspec import msgpack

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import checksum_of
from paxos.objects._machine.structs import Stored, Taken
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import DEAD, MAX_ATTEMPTS, RETRY, TASKS, operation_of

if TYPE_CHECKING:
    from paxos.proof.sim.log.programs import Program

ClaimId: TypeAlias = tuple[int, int]
"""A lease and the number of one of its claims."""


class Tasks(Activity):
    """Tracks each item through the log's commands, and compares the result with the queue."""

    claim = "items-are-kept"

    def set_up(self) -> None:
        """Start with an empty model of the queue. A claim is a worker's hold on one item."""
        self._ready_at: dict[bytes, int] = {}
        """The earliest log time at which each unfinished item may be ready."""

        self._attempts: dict[bytes, set[ClaimId]] = {}
        """The attempts that count against each item."""

        self._held: dict[ClaimId, Taken] = {}
        """The item that each claim held after the previous slot."""

        self._waiting: list[tuple[bool, int, bytes]] = []
        """The items that waited after the previous slot: whether delayed, number and item."""

        self._requeued = 0
        """How many dead letters the current slot has moved back."""

        self._now = 0
        """The log time after the previous slot."""

    def act(self, program: Program) -> None:
        """Put an item, sometimes with a delay, or rarely cancel one."""
        draw = self.rng.random()
        if draw > 0.99 and self._waiting:
            is_delayed, number, item = self.rng.choice(self._waiting)
            cancel = Objects.cancel.call(*TASKS, is_delayed, number, checksum_of(item))
            program.line.begin(operation_of(cancel))
        elif draw < 0.07:
            item = msgpack.encode(self.rng.randbytes(6).hex())
            delay = self.rng.choice((0, 0, 900))
            program.line.begin(operation_of(Objects.append_later.call(*TASKS, item, delay)))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that each unfinished item is in exactly one place, and is not ready early."""
        for call in calls:
            self._follow(call)
        queue = objects.objects.get(TASKS[0]) or Stored("")
        self._remember_state(queue, objects)
        if self._requeued:
            self._follow_requeued(queue)
        dead = [*entries_of(objects, DEAD).values()]
        self._check_places(dead)
        self._check_attempts(dead)
        if not objects.epochs:  # the model has only log time, and no downtime
            self._check_delays()
        if dead:
            self.verdicts.reach(self.claim)

    def _remember_state(self, queue: Stored, objects: Objects) -> None:
        self._now = objects.now
        self._held = {}
        for lease_id, lease in objects.leases.items():
            for number, taken in lease.taken.items():
                if taken.queue == TASKS[0]:
                    self._held[lease_id, number] = taken
        self._waiting = []
        for key, item in queue.entries.items():
            number = objects._unique_number(TASKS[0], int.from_bytes(key))  # pyright: ignore[reportPrivateUsage] - pages would be slow
            self._waiting.append((False, number, item))
        for key, (item, _) in queue.delayed.items():
            self._waiting.append((True, int.from_bytes(key), item))

    def _follow_requeued(self, queue: Stored) -> None:
        """Find the dead letters that are back in the queue, with no attempts."""
        fresh = [item for key, item in queue.entries.items() if key not in queue.attempts]
        fresh += [taken.item for taken in self._held.values() if not taken.attempts]
        requeued = [item for item in fresh if len(self._attempts[item]) >= MAX_ATTEMPTS]
        if len(requeued) != self._requeued:
            sentence = f"{self._requeued} dead letters were moved, but {len(requeued)} start again"
            self.verdicts.report(self.claim, sentence)
        for item in requeued:
            self._attempts[item] = set()
            self._ready_at[item] = 0
        self._requeued = 0

    def _check_places(self, dead: list[bytes]) -> None:
        places = Counter(dead)
        places.update(item for _, _, item in self._waiting)
        places.update(taken.item for taken in self._held.values())
        places.subtract([*self._ready_at])
        self._report("lost", [item for item, surplus in places.items() if surplus < 0])
        self._report("duplicated", [item for item, surplus in places.items() if surplus > 0])

    def _check_attempts(self, dead: list[bytes]) -> None:
        too_early = [item for item in dead if len(self._attempts[item]) < MAX_ATTEMPTS]
        self._report("dead-lettered early", too_early)
        too_often = [item for item in self._attempts if len(self._attempts[item]) > MAX_ATTEMPTS]
        self._report("retried too often", too_often)

    def _check_delays(self) -> None:
        ready = [item for is_delayed, _, item in self._waiting if not is_delayed]
        for claim, taken in self._held.items():
            if claim not in self._attempts[taken.item]:
                ready.append(taken.item)
        too_early = [item for item in ready if self._now < self._ready_at.get(item, 0)]
        self._report("ready early", too_early)

    def _report(self, problem: str, items: list[bytes]) -> None:
        if items:
            self.verdicts.report(self.claim, f"item {msgpack.decode(items[0])} is {problem}")

    def _follow(self, call: AppliedCall) -> None:
        """Update the model of the queue for one applied command.

        The decoded `outcome.answer` is None, False or 0 if the command had no effect.
        """
        name, arguments, outcome = call
        if name == Objects.append_later.name:
            _queue_name, _kind, item, delay = arguments
            self._ready_at[item] = self._now + delay
            self._attempts[item] = set()
        elif name == Objects.append.name and arguments[0] == DEAD:  # the dead-letter queue
            _queue_name, _kind, item = arguments
            self._ready_at[item] = 0  # ready at once
            # A dead letter has used up its attempts. Made-up claim IDs represent them.
            self._attempts[item] = {(0, number) for number in range(MAX_ATTEMPTS)}
        elif name == Objects.cancel.name and msgpack.decode(outcome.answer):
            checksum = arguments[-1]
            self._ready_at = {
                item: at for item, at in self._ready_at.items() if checksum_of(item) != checksum
            }
        elif name == Objects.move.name:  # requeues dead letters, and returns how many
            self._requeued += msgpack.decode(outcome.answer)
        elif name in {"attempt", "refund", "return_later", "finish"}:
            # These commands act on the item that a claim holds.
            lease, claim_number, *_ = arguments
            claim = lease, claim_number
            if claim in self._held and msgpack.decode(outcome.answer):
                self._follow_claim(call, claim, self._held[claim].item)

    def _follow_claim(self, call: AppliedCall, claim: ClaimId, item: bytes) -> None:
        attempts = self._attempts[item]
        if call.name == Objects.finish.name:
            self._ready_at.pop(item, None)
        elif call.name == Objects.attempt.name:
            attempts.add(claim)
            doublings = len(attempts) - 1
            self._ready_at[item] = self._now + (RETRY.delay << doublings)
        elif call.name == Objects.return_later.name:
            attempts.discard(claim)
            self._ready_at[item] = self._now + call.arguments[2]
        elif claim in attempts:
            attempts.remove(claim)
            self._ready_at[item] = 0

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Let a process work until each item is finished or dead-lettered."""
        left = len(self._ready_at) - len(entries_of(objects, DEAD))
        program.drain(left)
        return f"{left} items are neither finished nor dead-lettered" if left else None


class JobHandles(Activity):
    """Returns jobs with a delay, as their handles do, and requeues dead letters.

    `Tasks` checks the results.
    """

    claim = Tasks.claim

    def set_up(self) -> None:
        self._returned = set[str]()

    def _choose_delay(self, item: str) -> int:
        """Delay each item at most once, so that the queue can be drained in time."""
        if item in self._returned:
            return 0
        self._returned.add(item)
        return self.rng.choice((0, 1, 300, 900))

    def act(self, program: Program) -> None:
        """Put an item, or add or requeue a dead letter."""
        name, kind = TASKS
        program.choose_return_delay = self._choose_delay
        draw = self.rng.random()
        item = msgpack.encode(self.rng.randbytes(6).hex())
        if draw < 0.05:
            program.line.begin(operation_of(Objects.append_later.call(name, kind, item, 0)))
        elif draw < 0.1:  # few runs are long enough for a job to use up its attempts
            program.line.begin(operation_of(Objects.append.call(DEAD, kind, item)))
        elif draw < 0.2:
            program.line.begin(operation_of(Objects.move.call(DEAD, kind, name, 1)))
