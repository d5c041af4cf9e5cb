"""The activity for the writes that are fenced without `holding`.

It runs the client's real `Fencing`, with real contexts and generators. A separate model says on
which locks each write depends.
"""

import weakref
from collections.abc import Generator
from contextvars import Context
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from inspect import currentframe
from itertools import count

from msgspec import msgpack

from paxos._engine.client.operations import PendingOperation
from paxos._wire.rpc import Answered
from paxos.objects._client.fences import Fence, FencedWrite, Fencing, Scope, fences_of
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.lease_requests import LockRequest
from paxos.objects._leases.lock_handle import HeldLock, LockLostError
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._errors import CommandError

PLACE = "fenced writes", "dict[int, int]", b"0"

MAX_SECTIONS = 3
"""How many locks a process holds or waits for."""

MAX_TASKS = 8
"""How many of its latest tasks go on writing."""

DELAYS = (0.0, 0.0, 0.15)
"""Seconds until a write is sent. A release can overtake a slow command."""


class Kind(Enum):
    """How a lock is held."""

    BLOCK = auto()
    GENERATOR = auto()
    HANDLE = auto()


@dataclass(eq=False)
class Task:
    """Code that has a context of its own."""

    context: Context = field(default_factory=Context)
    sections: list[Section] = field(default_factory=list["Section"])
    """The model of that context."""

    @property
    def has_outlived_a_loss(self) -> bool:
        return any(section.has_ended and section.is_reported_lost for section in self.sections)


@dataclass(eq=False)
class Section:
    """One use of a lock, from the request to the answer to its release."""

    kind: Kind
    request: LockRequest
    task: Task = field(default_factory=Task)
    steps: Generator[None] | None = None
    """Enters the block in its first step, and exits it in the second."""

    token: int = 0
    is_leaving: bool = False
    has_ended: bool = False
    is_lost: bool = False
    """Whether the lock has expired by the process's clock, or the log has taken it away."""

    is_taken_away: bool = False
    """Whether the log had dropped the lock before the process began to release it."""

    is_reported_lost: bool = False
    """Whether the exit of the block raises `LockLostError`."""

    @property
    def is_released(self) -> bool:
        return self.has_ended and not self.is_reported_lost


@dataclass(eq=False)
class ClientProcess:
    """What a client process has until it dies."""

    program: Program
    holder: LeaseClient
    fencing: Fencing
    tasks: list[Task]
    sections: list[Section] = field(default_factory=list[Section])
    """Those that have not ended."""

    retries: list[Write] = field(default_factory=list["Write"])

    @property
    def is_running(self) -> bool:
        return self.program.holder is self.holder and not self.program.is_stopped

    def has_expired(self, request: LockRequest, now: float) -> bool:
        is_late = self.program.clock.reading(now) >= self.holder.good_until
        return is_late or not request.fencing_token


@dataclass(eq=False)
class Write:
    """A write, and the locks on which it depends in the model."""

    fenced: FencedWrite
    sections: list[Section]


class DefaultFences(Activity):
    """Writes from blocks, from the tasks that they start, and from outside, while locks break."""

    claim = "fences-spare-others"

    def set_up(self) -> None:
        self._processes: dict[LeaseClient, ClientProcess] = {}
        self._numbers = count()
        self._sent: dict[bytes, list[Section]] = {}
        """The locks on which each command depends, by its payload."""

    def act(self, program: Program) -> None:
        """Advance each section, and write."""
        process = self._processes.get(program.holder)
        if process is None:
            process = ClientProcess(program, program.holder, program.part(Fencing)(), [Task()])
            self._processes[program.holder] = process
        self._write(process, self.rng.choice([Task(), self._choose_task(process)]))
        for section in list(process.sections):
            self._advance(process, section)
        retries = process.retries
        process.retries = [write for write in retries if write.fenced.releases()]
        for write in retries:
            if write not in process.retries:
                self._send(process, write)
        while len(process.sections) < MAX_SECTIONS:
            request = process.holder.want(
                f"fenced {program.number}.{self.rng.randrange(MAX_SECTIONS)}"
            )
            process.sections.append(Section(self.rng.choice(list(Kind)), request))

    def _advance(self, process: ClientProcess, section: Section) -> None:
        request = section.request
        if section.steps is None:
            if request.fencing_token:
                self._enter(process, section)
            elif request.is_lost:
                process.holder.give_back(request)
                process.sections.remove(section)
        elif section.is_leaving:
            if request.is_lost or not request.releases:
                self._end(process, section)
        elif self.rng.random() < 0.6:
            self._begin_leaving(process, section)

    def _enter(self, process: ClientProcess, section: Section) -> None:
        request = section.request
        section.token = request.fencing_token

        def has_expired() -> bool:
            is_expired = process.has_expired(request, self.time.now)
            section.is_lost |= is_expired and not section.is_leaving
            return is_expired

        held = HeldLock(request.lock, section.token, has_expired)
        fence = Fence(process.fencing, request, held)
        if section.kind is Kind.HANDLE:
            fence.handle = weakref.ref(section)
        section.steps = _hold(section, fence)
        task = self._choose_task(process)
        section.task = task
        task.context.run(next, section.steps)
        task.sections = [old for old in task.sections if not _is_replaced(old, section)]
        task.sections.append(section)
        child = Task(task.context.copy(), list(task.sections))
        process.tasks = [*process.tasks, task, child][-MAX_TASKS:]
        self._write(process, child)
        if self.rng.random() < 0.4:  # an operator breaks the lock
            section.is_lost = True
            release = Objects.release.call(request.lease, request.number)
            process.program.line.begin(operation_of(release))

    def _choose_task(self, process: ClientProcess) -> Task:
        """Prefer a task that has outlived a lost block, because runs are short."""
        survivors = [task for task in process.tasks if task.has_outlived_a_loss]
        if survivors and self.rng.random() < 0.7:
            return self.rng.choice(survivors)
        return self.rng.choice([Task(), *process.tasks])

    def _begin_leaving(self, process: ClientProcess, section: Section) -> None:
        assert section.steps is not None  # noqa: S101 - it has been entered
        next(section.steps)
        section.is_leaving = True
        process.holder.give_back(section.request)

    def _end(self, process: ClientProcess, section: Section) -> None:
        assert section.steps is not None  # noqa: S101 - it has been entered
        section.is_lost |= section.request.is_lost
        section.task.context.run(next, section.steps, None)
        section.has_ended = True
        section.task.sections = [other for other in section.task.sections if other is not section]
        process.sections.remove(section)

    def _write(self, process: ClientProcess, task: Task) -> None:
        sections = [section for section in task.sections if not section.is_released]
        if not sections:
            sections = [section for section in process.sections if _is_held_open(section)]
        self._send(process, Write(task.context.run(process.fencing.begin_write), sections))

    def _send(self, process: ClientProcess, write: Write) -> None:
        try:
            fences = fences_of(write.fenced.guard())
        except LockLostError as error:
            if not any(section.is_lost or section.request.is_lost for section in write.sections):
                self.verdicts.report(self.claim, f"a write has lost no lock, but raises: {error}")
            return
        put = Objects.put.call(*PLACE, msgpack.encode(next(self._numbers)))
        needed = [section for section in write.sections if not _is_confirmed(section)]
        for section in needed:
            if (section.request.lock, section.token) not in fences:
                sentence = f"a write depends on {section.request.lock!r}, but lacks its token"
                self.verdicts.report("old-tokens-fail", sentence)
        self._sent[put.payload] = needed
        operation = operation_of(Objects.fenced.call(fences, put.payload))
        on_reply = partial(self._on_reply, process, write, operation)
        self.time.put_in(self.rng.choice(DELAYS), process.program.line.begin, operation, on_reply)

    def _on_reply(self, process: ClientProcess, write: Write, operation: PendingOperation) -> None:
        if not process.is_running or not isinstance(operation.reply, Answered):
            return
        outcome = operation.reply.outcome
        if outcome.verdict is Verdict.ANSWERED:
            if any(section.is_taken_away for section in process.sections):
                self.verdicts.reach(self.claim)
        elif outcome.verdict is Verdict.REJECTED:
            try:
                outcome.value()
            except CommandError as error:
                if write.fenced.is_fenced_off(error):
                    process.retries.append(write)

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that no write succeeds after the log has taken away one of its locks."""
        for call in calls:
            if call.name == Objects.fenced.name and call.outcome.verdict is Verdict.ANSWERED:
                for section in self._sent.get(call.arguments[1], []):
                    if section.is_taken_away:
                        sentence = (
                            f"a write succeeds, although it has lost {section.request.lock!r}"
                        )
                        self.verdicts.report("old-tokens-fail", sentence)
        held = {claim.token for line in objects.locks.values() for claim in line}
        for process in list(self._processes.values()):
            if not process.is_running:
                self._stop(process)
            for section in process.sections:
                if section.token and section.token not in held and not section.is_leaving:
                    section.is_taken_away = True
                    section.is_lost = True

    def _stop(self, process: ClientProcess) -> None:
        for section in process.sections:
            process.holder.give_back(section.request)
        del self._processes[process.holder]


def _hold(section: Section, fence: Fence) -> Generator[None]:
    """Take the steps of `Locks.hold`. The section's kind says whether this generator counts."""
    scope = Scope(fence)
    scope.enter(currentframe() if section.kind is Kind.GENERATOR else None)
    yield
    section.is_reported_lost = fence.is_lost
    fence.begin_leaving(was_lost=fence.is_lost)
    yield
    section.is_reported_lost |= section.request.is_lost or fence.is_lost
    fence.end(was_lost=section.request.is_lost)
    scope.leave()


def _is_replaced(old: Section, new: Section) -> bool:
    return old.request.lock == new.request.lock and (old.has_ended or old.kind is Kind.HANDLE)


def _is_held_open(section: Section) -> bool:
    is_open = section.token > 0 and (section.is_reported_lost or not section.is_leaving)
    return section.kind is Kind.GENERATOR and is_open


def _is_confirmed(section: Section) -> bool:
    """Whether the log has answered the release, and has not said that the lock was lost."""
    request = section.request
    return section.is_leaving and not request.releases and not request.is_lost
