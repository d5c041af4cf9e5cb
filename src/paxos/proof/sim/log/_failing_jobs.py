"""A job that always fails, on a queue without retry options."""

from functools import partial
from itertools import count
from typing import Final

from msgspec import msgpack

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import SAFE_DEFAULTS
from paxos.objects._machine.structs import Source
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._calls.sessions import Verdict

FAILING: Final = Source("failing tasks", "queue[str]", None)

FIRST_CLAIM: Final = 1 << 40
"""Above the claim numbers of a lease client, so that its renewals drop none of these."""

FAILURES_UNTIL_DELAY: Final = 3
MAX_TAKES: Final = 12
"""A few more than the check needs, so that the run keeps its load."""


class FailingJobs(Activity):
    """Takes one job and gives it up, again and again."""

    claim = "items-are-kept"

    def set_up(self) -> None:
        self._numbers = count(FIRST_CLAIM)
        self._is_sent = False
        self._is_put = False
        self._is_ready = False
        self._failures = 0
        """How often the job was given up. The end of a lease may add failures."""

    def act(self, program: Program) -> None:
        """Put the job once. Then take it whenever it is ready, and release it."""
        if not self._is_sent:
            self._is_sent = True
            put = Objects.append.call(FAILING.name, FAILING.kind, msgpack.encode("bad"))
            program.line.begin(operation_of(put))
        lease = program.holder.lease
        if not (lease and self._is_ready):
            return
        self._is_ready = False
        number = next(self._numbers)
        if number < FIRST_CLAIM + MAX_TAKES:
            take = Objects.take_many.call([FAILING], True, 1, lease, number)
            release = operation_of(Objects.release.call(lease, number))
            program.line.begin(operation_of(take), partial(program.line.begin, release))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that the job is kept, and that it waits from its third failure on."""
        for call in calls:
            self._is_put |= call.name == Objects.append.name and call.arguments[0] == FAILING.name
            if _is_failure(call) and objects.active_version >= SAFE_DEFAULTS:
                self._failures += 1
        if not self._is_put:
            return
        queue = objects.objects[FAILING.name]
        self._is_ready = bool(queue.entries)
        taken = [item for lease in objects.leases.values() for item in lease.taken.values()]
        in_progress = sum(item.queue == FAILING.name for item in taken)
        copies = len(queue.entries) + len(queue.delayed) + in_progress
        if copies != 1:
            self.verdicts.report(self.claim, f"a job that keeps failing has {copies} copies")
        has_just_failed = bool(calls) and _is_failure(calls[-1])
        if has_just_failed and self._failures >= FAILURES_UNTIL_DELAY and not queue.delayed:
            sentence = f"a job is ready at once after {self._failures} failures"
            self.verdicts.report(self.claim, sentence)


def _is_failure(call: AppliedCall) -> bool:
    """Whether a command has released a claim that had the job."""
    if call.name != Objects.release.name or call.outcome.verdict is not Verdict.ANSWERED:
        return False
    _, number = call.arguments
    return number >= FIRST_CLAIM and msgpack.decode(call.outcome.answer) is True
