"""A simulated cluster of processes. It performs steps, and checks agreement and validity."""

import random
from collections.abc import Callable
from typing import Literal, NamedTuple, NoReturn, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.workbench._failure import Failure, FailureKind
from paxos.workbench._process import NO_OP, DurableVariables, Process
from paxos.workbench._submission import Submission
from paxos.workbench._values import copy_of, describe, kind_of

NAMES: tuple[str, ...] = ("A", "B", "C", "D", "E")
VALUES = ("tea", "coffee", "cocoa", "milk", "juice", "water", "soda", "cider", "mate", "chai")
MAX_IN_FLIGHT = 10_000
MAX_TICKS = 40
"""The most timeouts in one step."""

Verb: TypeAlias = Literal[
    "request", "timeout", "wait", "deliver", "duplicate", "drop", "drop all", "crash", "restart"
]
"""`wait` repeats a node's timeout until it sends something."""


class MessageID(Struct, frozen=True, array_like=True, gc=False):
    """Identifies a message in a way that survives the removal of unrelated steps."""

    sender: str
    recipient: str
    kind: str
    cause: int
    """The ID of the step that sent it."""

    number: int = 0
    """Distinguishes messages that agree in all other fields."""

    @property
    def route(self) -> tuple[str, str, str]:
        return self.sender, self.recipient, self.kind


class RunStep(Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """One event of a run. Its ID stays the same when other steps are removed."""

    id: int
    verb: Verb
    node: str = ""
    message: MessageID | None = None
    value: str = ""
    ticks: int = 1


class Decision(NamedTuple):
    node: str
    slot: int
    value: str


class ProcessCluster:
    """The nodes, their disks, and every message that they have sent. Methods raise `Failure`."""

    def __init__(self, submission: Submission, size: int, seed: int) -> None:
        self.names = NAMES[:size]
        self.majority = size // 2 + 1
        self.seed = seed
        self.running: dict[str, Process] = {}
        self.disks = {name: DurableVariables() for name in self.names}
        self.steps: list[RunStep] = []
        self.sent: dict[MessageID, object] = {}
        self.in_flight: dict[MessageID, None] = {}  # an ordered set
        self.requested: list[str] = []
        self.decided: dict[str, dict[int, str]] = {name: {} for name in self.names}
        self.first_decisions: dict[int, Decision] = {}
        self.after_step: Callable[[], None] = lambda: None
        self._submission = submission
        self._step_id = 0
        self._sent_in_step: dict[tuple[str, str, str], int] = {}
        self._immutable_kinds: dict[int, str] = {}
        """The kinds of messages that need no copy, by their `id`. `sent` keeps them alive."""

        self._violation: Failure | None = None

    @property
    def sent_kinds(self) -> frozenset[str]:
        """The kinds of message that the last step has sent."""
        return frozenset(kind for _, _, kind in self._sent_in_step)

    def start(self) -> None:
        """Start all nodes."""
        random.seed(self.seed)
        try:
            for name in self.names:
                self._call(name, self._boot, name)
        finally:
            self.after_step()

    def do(
        self,
        verb: Verb,
        node: str = "",
        message: MessageID | None = None,
        value: str = "",
        ticks: int = 1,
    ) -> None:
        """Perform a new step."""
        self.perform(RunStep(self._step_id + 1, verb, node, message, value, ticks))

    def perform(self, step: RunStep) -> None:
        """Perform a step, or skip it if it is impossible now."""
        if step.message is not None and step.message not in self.sent:
            # Its cause was removed from the run, but another step may have sent its equivalent.
            similar = (id for id in reversed(self.sent) if id.route == step.message.route)
            step = replace(step, message=next(similar, None))
        if not self._is_possible(step):
            return
        self.steps.append(step)
        self._step_id = step.id
        self._sent_in_step.clear()
        try:
            if step.message is None:
                self._perform_event(step)
            else:
                self.in_flight.pop(step.message, None)
                if step.verb != "drop":
                    handler = self.running[step.node].on_message
                    message = self.sent[step.message]
                    if id(message) not in self._immutable_kinds:
                        message = copy_of(message)
                    self._call(step.node, handler, step.message.sender, message)
        finally:
            self.after_step()

    def _is_possible(self, step: RunStep) -> bool:
        is_running = step.node in self.running
        match step.verb:
            case "deliver":
                return is_running and step.message in self.in_flight
            case "duplicate":
                return is_running and step.message in self.sent
            case "drop":
                return step.message in self.in_flight
            case "drop all":
                return bool(self.in_flight)
            case "restart":
                return not is_running and step.node in self.names
            case _:
                return is_running

    def _perform_event(self, step: RunStep) -> None:
        name = step.node
        if step.verb == "request":
            if step.value not in self.requested:
                self.requested.append(step.value)
            self._call(name, self.running[name].on_request, step.value)
        elif step.verb == "crash":
            del self.running[name]
        elif step.verb == "restart":
            self._call(name, self._boot, name)
        elif step.verb == "drop all":
            self.in_flight.clear()
        else:
            self._time_out(step)

    def _time_out(self, step: RunStep) -> None:
        is_waiting = step.verb == "wait"
        limit = MAX_TICKS if is_waiting else min(step.ticks, MAX_TICKS)
        ticks = 0
        try:
            while ticks < limit and not (is_waiting and self._sent_in_step):
                ticks += 1
                self._call(step.node, self.running[step.node].on_timeout)
        finally:
            self.steps[-1] = replace(step, ticks=ticks)

    def _boot(self, name: str) -> None:
        cls = self._submission.cls
        process = cls.__new__(cls)
        host = _Host(self, name)
        vars(process).update(name=name, nodes=self.names, disk=self.disks[name], _workbench=host)
        self.running[name] = process
        cls.__init__(process)  # called last, so that it can use those attributes
        process.start()

    def _call(self, name: str, handler: Callable[..., object], *arguments: object) -> None:
        self._submission.call(name, handler, *arguments)
        if self._violation is not None:  # the handler has a bare `except`
            raise self._violation
        if self.running[name].disk is not self.disks[name]:
            self._fail(FailureKind.ERROR, f"{name} replaces self.disk: set its attributes instead.")

    def _fail(self, problem: FailureKind, sentence: str) -> NoReturn:
        self._violation = Failure(problem, sentence)
        raise self._violation

    def send(self, sender: str, recipient: str, message: object) -> None:
        """Put a copy of a message in flight."""
        if recipient not in self.names:
            raise MisuseError(f"send(to, message) needs one of self.nodes, not {recipient!r}")
        kind, copy = self._kind_and_copy(message)
        if len(self.in_flight) >= MAX_IN_FLIGHT:
            sentence = (
                f"{sender} sends {kind} while {MAX_IN_FLIGHT:,} messages are in flight: "
                "look for a loop that sends, or for replies that multiply."
            )
            self._fail(FailureKind.FLOOD, sentence)
        route = sender, recipient, kind
        number = self._sent_in_step.get(route, 0)
        self._sent_in_step[route] = number + 1
        id = MessageID(sender, recipient, kind, self._step_id, number)
        self.sent[id] = copy
        self.in_flight[id] = None

    def _kind_and_copy(self, message: object) -> tuple[str, object]:
        if kind := self._immutable_kinds.get(id(message)):
            return kind, message
        kind = kind_of(message)
        copy = copy_of(message)
        if copy is message:
            self._immutable_kinds[id(message)] = kind
        return kind, copy

    def decide(self, name: str, value: object, slot: object) -> None:
        """Record a decision, and check it."""
        if not isinstance(slot, int) or slot < 0:
            raise MisuseError(f"decide(value, slot) needs a slot of 0 or more, not {slot!r}")
        if not isinstance(value, str) or (value != NO_OP and value not in self.requested):
            sentence = f"{name} decides {describe(value)} in slot {slot}, which nobody requested."
            self._fail(FailureKind.VALIDITY, sentence)
        if self.decided[name].get(slot) == value:
            return
        self.decided[name][slot] = value
        first = self.first_decisions.setdefault(slot, Decision(name, slot, value))
        if first.value != value:
            sentence = (
                f"{name} decides {value!r} in slot {slot}, "
                f"but {first.node} has already decided {first.value!r}."
            )
            self._fail(FailureKind.AGREEMENT, sentence)


class _Host:
    """Connects one process to its cluster."""

    def __init__(self, cluster: ProcessCluster, name: str) -> None:
        self._cluster = cluster
        self._name = name

    def send(self, to: str, message: object) -> None:
        self._cluster.send(self._name, to, message)

    def decide(self, value: object, slot: int) -> None:
        self._cluster.decide(self._name, value, slot)

    def __deepcopy__(self, memo: object) -> NoReturn:
        raise MisuseError("a message cannot contain a process, so send self.name instead")
