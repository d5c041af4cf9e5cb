"""Simulated clients of the key-value store and of shared objects.

A client keeps several operations in flight, and abandons each after a timeout. For the
linearizability check, each operation is recorded in the history of its model. The model names are
those of `paxos check --model`.
"""

import random
from collections.abc import Callable
from itertools import count
from typing import Any, Literal, NamedTuple, TypeAlias

from msgspec import UNSET, UnsetType, msgpack

from paxos._engine.client.operations import PendingOperation, Problem
from paxos._wire.rpc import Answered, Ask, Submit
from paxos.objects._leases.lease_client import priority_of
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ONLY
from paxos.objects._machine.structs import Retry
from paxos.objects._node.combined import MARK
from paxos.proof.histories.history import Event, Json
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.calls import Calls, ClientTransport
from paxos.proof.sim.log.histories import Histories
from paxos.proof.sim.log.key_value import KeyValueAsk, decode_answer, encode_ask
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._classes.application import Call

ASKS = ("put", "put", "get", "get", "get", "get", "append", "cas", "cas", "delete")

Seen: TypeAlias = tuple[Literal["ok", "fail", "info"], Json | UnsetType]
"""The type and the value of an operation's completion event."""


class SimulatedClient:
    """A client that issues random operations throughout a run."""

    prefix = ""
    """The prefix of the client's process names in the histories."""

    def __init__(self, number: int, rng: random.Random, calls: Calls, histories: Histories) -> None:
        self.is_stopped = False
        """Whether the client has stopped issuing new operations."""

        self.answers = 0
        """How many of the client's operations have succeeded."""

        self.line = ClientTransport(calls, rng)
        self._calls = calls
        self._rng = rng
        self._time = calls.time
        self._profile = calls.plan.profile
        self._histories = histories
        self._lanes = [f"{self.prefix}{number}.{lane}.0" for lane in range(self._profile.pipeline)]
        """The client's process names in the history that have no operation in flight.

        Each name has the form `CLIENT.LANE.GENERATION`. A lane runs one operation at a time, and
        its generation increases after each operation whose outcome is unknown.
        """

        self._values = (f"{'abcdefgh'[number]}{serial}" for serial in count(1))
        """An endless supply of values that no other client writes: its own letter and a number."""

        self._seen: dict[str, str | None] = {}
        """The last value that this client saw for each key, so that a cas can succeed."""

    def act(self) -> None:
        """Start an operation if the pipeline has room, and schedule the next attempt."""
        if not self.is_stopped:
            self._time.put_in(self._rng.uniform(0.2, 1.8) * self._profile.pace, self.act)
            if self._lanes:
                self._draw(self._lanes.pop(0))

    def _draw(self, process: str) -> None:
        """Choose an operation, and pass it to `_invoke`."""

    def _invoke(
        self, model: str, event: Event, operation: PendingOperation, read: Callable[[Outcome], Seen]
    ) -> None:
        """Start an operation, and record its invocation `event` and its completion.

        Both go into the history of `model`. `read` converts an answer to the completion's status
        and value.
        """

        def ended() -> None:
            # The status "fail" means no effect, and "info" means that the outcome is unknown.
            process = event.process
            if isinstance(operation.reply, Answered):
                status, value = read(operation.reply.outcome)
            else:
                status = "info" if operation.problem is Problem.UNKNOWN else "fail"
                value = UNSET
            if status == "ok":
                self.answers += 1
                self._time.changes += 1  # makes `run_until` test its condition again
            self._histories.events[model].append(Event(process, status, value=value))
            next_process = str(process)
            if status == "info":  # the operation may still take effect, so use a new process name
                lane, _, generation = next_process.rpartition(".")
                next_process = f"{lane}.{int(generation) + 1}"
            self._lanes.append(next_process)  # free for the next operation

        self._histories.invoke(model, event, operation)
        self.line.begin(operation, ended)


class KeyValueClient(SimulatedClient):
    """A client of the log's own key-value state machine."""

    def _draw(self, process: str) -> None:
        """Start a random operation on a random key."""
        rng = self._rng
        profile = self._profile
        key = f"k{rng.randrange(profile.keys)}"
        verb = rng.choice(ASKS)
        if profile.bad_commands and rng.random() < profile.bad_commands:
            verb = "fail"  # a put that raises an exception halfway through
        padding = "" if verb == "append" else "." * profile.padding
        value = None if verb in ("get", "delete") else next(self._values) + padding
        expected = self._seen.get(key) if verb == "cas" else None
        ask = encode_ask(KeyValueAsk(verb, key, value, expected))

        def read(outcome: Outcome) -> Seen:
            """Return the completion's status and value, and remember what the key holds."""
            if verb == "fail" and outcome.verdict is Verdict.REJECTED:
                self._time.happened[Fault.BAD_COMMAND] += 1
                return "fail", UNSET  # its value must never become visible
            if outcome.verdict is Verdict.TOO_LARGE:  # a retry, whose result was not cached
                return "info", UNSET
            answer = decode_answer(outcome.value())
            if verb == "get":
                self._seen[key] = answer if isinstance(answer, str) else None
                return "ok", answer
            if answer is False:  # a cas that found another value
                return "ok", False
            if verb in ("put", "cas", "delete"):
                self._seen[key] = value
            return "ok", UNSET

        recorded_verb = "put" if verb == "fail" else verb
        argument = (expected, value) if verb == "cas" else (value or UNSET)
        event = Event(process, "invoke", recorded_verb, key, argument)
        # Some gets bypass the log as queries. The others are logged like writes.
        is_query = verb == "get" and rng.random() < profile.reads
        self._invoke("kv", event, _operation(ask, is_query), read)


# The shared objects: the name and the type of each.
DICT = "stock", "dict[str, str]"
COUNTER = "hits", "counter"
QUEUE = "jobs", "queue[str]"

TASKS = "tasks", "queue[str]"
"""The name and the type of the job queue."""

MAX_ATTEMPTS = 2
DEAD = "dead tasks"
RETRY = Retry(300, MAX_ATTEMPTS, DEAD)

_encode = msgpack.Encoder().encode


class Task(NamedTuple):
    """A call on a shared object, and how to record it in a history."""

    model: str
    f: str
    key: str
    value: Json | UnsetType
    call: Call[Any]
    read: Callable[[Any], Json | UnsetType] = lambda _: UNSET
    """Converts the call's result to the value of the completion event."""


class SimulatedObjectClient(SimulatedClient):
    """A client of a shared dict, counter and queue from `paxos.objects`."""

    prefix = "user"

    def _draw(self, process: str) -> None:
        draws = (
            self._draw_dict_task,
            self._draw_dict_task,
            self._draw_counter_task,
            self._draw_queue_task,
        )
        task = self._rng.choice(draws)()
        event = Event(process, "invoke", task.f, task.key, task.value)

        def read(outcome: Outcome) -> Seen:
            return "ok", task.read(task.call.decode(outcome.value()))

        self._invoke(task.model, event, operation_of(task.call), read)

    def _draw_dict_task(self) -> Task:
        """Draw an operation on one of the two keys of the shared dict, for the "kv" history."""
        key = f"k{self._rng.randrange(2)}"
        dict_name, _ = DICT
        history_key = f"{dict_name}/{key}"
        encoded_key = _encode(key)
        last_seen = self._seen.get(key)
        match self._rng.choice(("get", "get", "put", "cas", "delete")):
            case "get":

                def read(answer: bytes | None) -> Json:
                    self._seen[key] = _text(answer)
                    return self._seen[key]

                get_call = Objects.get.call(*DICT, encoded_key)
                return Task("kv", "get", history_key, value=UNSET, call=get_call, read=read)
            case "put":
                item = next(self._values)
                put_call = Objects.put.call(*DICT, encoded_key, _encode(item))
                return Task("kv", "put", history_key, value=item, call=put_call)
            case "cas":
                item = next(self._values)
                expected = None if last_seen is None else _encode(last_seen)
                cas_call = Objects.replace.call(*DICT, encoded_key, expected, _encode(item))
                return Task(
                    "kv",
                    "cas",
                    history_key,
                    value=(last_seen, item),
                    call=cas_call,
                    read=_only_false,
                )
            case _:
                remove_call = Objects.remove.call(*DICT, encoded_key)
                return Task("kv", "delete", history_key, value=UNSET, call=remove_call)

    def _draw_counter_task(self) -> Task:
        name, _ = COUNTER
        if self._rng.random() < 0.3:
            call = Objects.get.call(*COUNTER, ONLY)
            return Task("counter", "read", name, UNSET, call, _number)
        amount = self._rng.randint(-2, 5)
        return Task("counter", "add", name, amount, Objects.add.call(*COUNTER, amount), int)

    def _draw_queue_task(self) -> Task:
        name, _ = QUEUE
        if self._rng.random() < 0.5:
            return Task("queue", "pop", name, UNSET, Objects.pop_first.call(*QUEUE), _text)
        item = next(self._values)
        return Task("queue", "put", name, item, Objects.append.call(*QUEUE, _encode(item)))


def operation_of(call: Call[Any]) -> PendingOperation:
    """Return the client operation that performs a call on the shared objects."""
    operation = _operation(MARK + call.payload, call.kind == "query")
    operation.priority = priority_of(call)
    return operation


def _operation(payload: bytes, is_query: bool) -> PendingOperation:
    if is_query:
        return PendingOperation(Ask(0, payload, False), changes=False)
    return PendingOperation(Submit(0, b""), payload)


def _text(answer: bytes | None) -> str | None:
    return None if answer is None else msgpack.decode(answer, type=str)


def _number(answer: bytes | None) -> int:
    return 0 if answer is None else msgpack.decode(answer, type=int)


def _only_false(was_replaced: bool) -> Json | UnsetType:
    return UNSET if was_replaced else False
