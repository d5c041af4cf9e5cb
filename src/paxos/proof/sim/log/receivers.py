"""Workers that wait on several queues and take batches, as `receive_many` does."""

from collections import Counter
from typing import Final

from msgspec import msgpack

from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.lease_requests import BatchRequest
from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Retry, Source, Taken
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._calls.sessions import Verdict

KIND: Final = "queue[str]"
DEAD: Final = "dead mail"
MAX_ATTEMPTS: Final = 2
SOURCES: Final = [Source("alerts", KIND, None), Source("mail", KIND, Retry(0, MAX_ATTEMPTS, DEAD))]
NAMES: Final = [source.name for source in SOURCES]


class Receivers(Activity):
    """Checks that each item is in one place, is marked if redelivered, and reaches a worker."""

    claim = "items-are-kept"

    def set_up(self) -> None:
        self._unfinished: dict[bytes, None] = {}
        self._delivered = set[bytes]()
        self._claims: dict[tuple[int, int], bytes] = {}
        """The item that each claim was given, by lease and claim number."""

        self._failures = Counter[bytes]()
        """How many times each item has failed in a worker."""

        self._waiting = set[LeaseClient]()
        self._batches: dict[LeaseClient, BatchRequest] = {}
        self._is_draining = False

    def act(self, program: Program) -> None:
        """Put an item, or try to delete a queue, and then work."""
        draw = self.rng.random()
        name = self.rng.choice(NAMES)
        if draw < 0.1:
            item = msgpack.encode(self.rng.randbytes(6).hex())
            program.line.begin(operation_of(Objects.append.call(name, KIND, item)))
        elif draw < 0.12:
            program.line.begin(operation_of(Objects.delete_if_empty.call(name, KIND)))
        if self.rng.random() < 0.3:
            self._work(program)

    def _work(self, program: Program) -> None:
        """Take the next step of waiting for a batch, taking it, and ending its jobs."""
        client = program.holder
        batch = self._batches.get(client)
        if batch is None:
            if client not in self._waiting:
                self._wait(program)
        elif not self._is_draining and self.rng.random() < 0.2:
            client.cancel(self._batches.pop(client))
        elif batch.is_done:
            self._run(client, self._batches.pop(client))

    def _wait(self, program: Program) -> None:
        client = program.holder
        self._waiting.add(client)

        def answered(ready: list[int], _now: float) -> None:
            self._waiting.discard(client)
            if ready and (self._is_draining or not program.is_stopped):
                limit = 20 if self._is_draining else self.rng.randint(1, 4)
                self._batches[client] = BatchRequest(SOURCES, self.rng.random() < 0.5, limit)
                client.take_many(self._batches[client])

        call = Objects.ready_queues.call([(name, KIND) for name in NAMES])
        poll = PendingCall(call, answered, lambda _now: self._waiting.discard(client))
        program.send(poll, unless=msgpack.encode([]))

    def _run(self, client: LeaseClient, batch: BatchRequest) -> None:
        for request, taken in batch.granted.items():
            if self._is_draining or self.rng.random() < 0.4:
                client.acknowledge(request)
            elif self.rng.random() < 0.3:
                request.goes_to_back = True
            elif taken.retry is not None:
                request.is_refundable = False
                self._failures[taken.item] += 1
                if self._failures[taken.item] > MAX_ATTEMPTS:
                    self._report(taken.item, "retried too often")
            client.give_back(request)

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that each unfinished item is in exactly one place."""
        for call in calls:
            if call.outcome.verdict is Verdict.ANSWERED:
                self._follow(call)
        places = Counter[bytes]()
        for name in (*NAMES, DEAD):
            if name in objects.objects:
                places.update(objects.objects[name].entries.values())
                places.update(item for item, _ in objects.objects[name].delayed.values())
        for lease in objects.leases.values():
            places.update(taken.item for taken in lease.taken.values() if taken.queue in NAMES)
        places.subtract(list(self._unfinished))
        for item, surplus in places.items():
            if surplus:
                self._report(item, "lost" if surplus < 0 else "duplicated")

    def _follow(self, call: AppliedCall) -> None:
        name, arguments, outcome = call
        if name == Objects.append.name and arguments[0] in NAMES:
            self._unfinished[arguments[2]] = None
        elif name == Objects.finish.name and msgpack.decode(outcome.answer):
            lease, number = arguments
            if (lease, number) in self._claims:
                self._unfinished.pop(self._claims[lease, number], None)
        elif name == Objects.take_many.name:
            _, is_ordered, limit, lease, first = arguments
            command = Objects.take_many.call(SOURCES, is_ordered, limit, lease, first)
            batch = command.decode(outcome.answer)
            if batch is None:
                return
            for number, taken in enumerate(batch.items, first):
                self._claims[lease, number] = taken.item
                self._check_redelivery(taken)
                if is_ordered and taken.queue != NAMES[0] and NAMES[0] in batch.ready:
                    self._report(taken.item, "delivered ahead of a more urgent one")

    def _check_redelivery(self, taken: Taken) -> None:
        if taken.is_redelivery != (taken.item in self._delivered):
            self._report(taken.item, f"delivered with redelivered={taken.is_redelivery}")
        self._delivered.add(taken.item)

    def _report(self, item: bytes, problem: str) -> None:
        self.verdicts.report(self.claim, f"item {msgpack.decode(item)} is {problem}")

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Let a process work until each item is finished or dead-lettered."""
        if not self._is_draining:
            self._is_draining = True
            program.drain(0)
            self._drain(program)
        left = len(self._unfinished) - len(entries_of(objects, DEAD))
        return f"{left} items have not reached a receiver" if left else None

    def _drain(self, program: Program) -> None:
        for client in list(self._batches):
            if client is not program.holder:
                client.cancel(self._batches.pop(client))
        self._work(program)
        self.time.put_in(RETRY_DELAY, self._drain, program)
