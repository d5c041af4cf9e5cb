"""The checker for a job queue. It also puts items, which `Program` takes and works on."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from msgspec import msgpack

from paxos.objects._machine.queue_admin import checksum_of
from paxos.objects.machine import Objects
from paxos.objects.records import Stored
from paxos.proof.sim.log.activity import Activity, AppliedCall, entries_of
from paxos.proof.sim.log.clients import DEAD, MAX_ATTEMPTS, RETRY, TASKS, operation_of

if TYPE_CHECKING:
    from paxos.proof.sim.log.programs import Program


class Tasks(Activity):
    """Tracks each item through the log's commands, and compares the result with the queue."""

    claim = "items-are-kept"

    def set_up(self) -> None:
        self._ready_at: dict[bytes, int] = {}
        """The earliest log time at which each unfinished item may be ready."""

        self._attempts: dict[bytes, set[tuple[int, ...]]] = {}
        """The attempts that count against each item, identified by lease and claim number."""

        self._held: dict[tuple[int, ...], bytes] = {}
        """The item that each (lease, claim number) pair held after the previous slot."""

        self._waiting: list[tuple[bool, bytes, bytes]] = []
        """The items that were waiting after the previous slot: whether delayed, key and item."""

        self._now = 0

    def act(self, program: Program) -> None:
        """Put an item, sometimes with a delay, or rarely cancel one."""
        draw = self.rng.random()
        if draw > 0.99 and self._waiting:
            is_delayed, key, item = self.rng.choice(self._waiting)
            cancel = Objects.cancel.call(*TASKS, is_delayed, int.from_bytes(key), checksum_of(item))
            program.line.begin(operation_of(cancel))
        elif draw < 0.07:
            item, delay = msgpack.encode(self.rng.randbytes(6).hex()), self.rng.choice((0, 0, 900))
            program.line.begin(operation_of(Objects.append_later.call(*TASKS, item, delay)))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that each unfinished item is in exactly one place, and is not ready early."""
        for call in calls:
            self._follow(call)
        queue, self._now = objects.objects.get(TASKS[0]) or Stored(""), objects.now
        taken = ((n, *it) for n, lease in objects.leases.items() for it in lease.taken.items())
        self._held = {(lease, number): it.item for lease, number, it in taken}
        self._waiting = [(False, key, item) for key, item in queue.entries.items()]
        self._waiting += [(True, key, item) for key, (item, _) in queue.delayed.items()]
        dead, ready = [*entries_of(objects, DEAD).values()], [*queue.entries.values()]
        places = Counter([*ready, *self._held.values(), *dead])
        places.update(item for item, _ in queue.delayed.values())
        places.subtract([*self._ready_at])
        ready += [item for key, item in self._held.items() if key not in self._attempts[item]]
        for problem, items in {
            "lost": [*-places],
            "duplicated": [*+places],
            "ready early": [it for it in ready if self._now < self._ready_at.get(it, 0)],
            "dead-lettered early": [it for it in dead if len(self._attempts[it]) < MAX_ATTEMPTS],
            "retried too often": [it for it in places if len(self._attempts[it]) > MAX_ATTEMPTS],
        }.items():
            if items:
                self.verdicts.report(self.claim, f"item {msgpack.decode(items[0])} is {problem}")
        if dead:
            self.verdicts.reach(self.claim)

    def _follow(self, call: AppliedCall) -> None:
        """Update the model. These commands return None or False if they have no effect."""
        name, arguments, outcome = call
        if name == Objects.append_later.name:
            _, _, item, delay = arguments
            self._ready_at[item], self._attempts[item] = self._now + delay, set()
        elif name == Objects.cancel.name and msgpack.decode(outcome.answer):
            checksum = arguments[-1]
            self._ready_at = {
                item: at for item, at in self._ready_at.items() if checksum_of(item) != checksum
            }
        elif name in {"attempt", "refund", "finish"} and msgpack.decode(outcome.answer):
            claim = tuple(arguments[:2])
            attempts = self._attempts.get(item := self._held.get(claim, b""), set())
            if name == "finish":
                self._ready_at.pop(item, None)
            elif name == "attempt":
                attempts.add(claim)
                self._ready_at[item] = self._now + (RETRY.delay << len(attempts) - 1)
            elif claim in attempts:
                attempts.remove(claim)
                self._ready_at[item] = 0

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Let a process work until each item is finished or dead-lettered."""
        left = len(self._ready_at) - len(entries_of(objects, DEAD))
        program.drain(left)
        return f"{left} items are neither finished nor dead-lettered" if left else None
