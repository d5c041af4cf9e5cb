"""The operations of simulated clients, on the key-value store and on shared objects.

Each operation is recorded in the history of its model. The model names are those of `paxos check
--model`.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, Protocol, TypeAlias

from msgspec import UNSET, UnsetType, msgpack

from paxos.engine.client import PendingOperation
from paxos.engine.rpc import Ask, Submit
from paxos.objects.combined import MARK
from paxos.objects.machine import ONLY, Objects
from paxos.proof.histories.history import Json
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.key_value import KeyValueAsk, decode_answer, encode_ask
from paxos.proof.sim.log.plan import ClientProfile
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import Outcome, Verdict

ASKS = ("put", "put", "get", "get", "get", "get", "append", "cas", "cas", "delete")

FAILED = "fail", Verdict.REJECTED
"""The buggy command, and the verdict that its client receives."""

Seen: TypeAlias = tuple[Literal["ok", "fail"], Json | UnsetType]
"""The type and the value of an operation's completion event."""


@dataclass(frozen=True, eq=False)
class Task:
    """One client operation, and how to record it in a history."""

    model: str
    f: str
    key: str | None
    value: Json | UnsetType
    operation: PendingOperation
    answered: Callable[[Outcome], Seen]


class Workload(Protocol):
    """Generates a client's operations."""

    def draw(self) -> Task:
        """Generate the next operation."""
        ...


class KeyValueWorkload:
    """Operations on the log's own key-value state machine."""

    def __init__(
        self, number: int, profile: ClientProfile, rng: random.Random, happened: Counter[Fault]
    ) -> None:
        self._letter = "abcdefgh"[number]
        self._profile = profile
        self._rng = rng
        self._happened = happened
        self._values = 0
        self._seen: dict[str, str | None] = {}

    def draw(self) -> Task:
        ask = self._draw()
        value = (ask.expected, ask.value) if ask.f == "cas" else ask.value
        if ask.f == "get" and self._rng.random() < self._profile.reads:
            operation = PendingOperation(Ask(0, encode_ask(ask), False), changes=False)
        else:
            operation = PendingOperation(Submit(0, b""), encode_ask(ask))

        def answered(outcome: Outcome) -> Seen:
            if (ask.f, outcome.verdict) == FAILED:
                self._happened[Fault.BAD_COMMAND] += 1
                return "fail", UNSET  # its value must never become visible
            answer = decode_answer(outcome.value())
            self._remember(ask, answer)
            return "ok", answer if ask.f == "get" or answer is False else UNSET

        f = "put" if ask.f == "fail" else ask.f
        return Task("kv", f, ask.key, UNSET if value is None else value, operation, answered)

    def _draw(self) -> KeyValueAsk:
        rng, profile = self._rng, self._profile
        key, f = f"k{rng.randrange(profile.keys)}", rng.choice(ASKS)
        if profile.bad_commands and rng.random() < profile.bad_commands:
            f = "fail"
        if f in ("get", "delete"):
            return KeyValueAsk(f, key)
        self._values += 1
        value = f"{self._letter}{self._values}"
        if f != "append":
            value += "." * profile.padding
        return KeyValueAsk(f, key, value, self._seen.get(key) if f == "cas" else None)

    def _remember(self, ask: KeyValueAsk, answer: str | bool | None) -> None:
        """Record the last value that this client saw for a key, so that a cas can succeed."""
        if ask.f == "get":
            self._seen[ask.key] = answer if isinstance(answer, str) else None
        elif ask.f in ("put", "cas", "delete") and answer is not False:
            self._seen[ask.key] = ask.value


DICT, COUNTER, QUEUE = ("stock", "dict[str, str]"), ("hits", "counter"), ("jobs", "queue[str]")
"""The shared objects: the name and the type of each."""

_encode = msgpack.Encoder().encode


class ObjectWorkload:
    """Operations on a shared dict, counter and queue from `paxos.objects`."""

    def __init__(self, number: int, rng: random.Random) -> None:
        self._letter = "abcdefgh"[number]
        self._rng = rng
        self._items = 0
        self._seen: dict[str, str | None] = {}

    def draw(self) -> Task:
        draws = (self._of_the_dict, self._of_the_dict, self._of_the_counter, self._of_the_queue)
        return self._rng.choice(draws)()

    def _item(self) -> str:
        self._items += 1
        return f"{self._letter}{self._items}"

    def _of_the_dict(self) -> Task:
        key = f"k{self._rng.randrange(2)}"
        place, raw, before = f"{DICT[0]}/{key}", _encode(key), self._seen.get(key)
        match self._rng.choice(("get", "get", "put", "cas", "delete")):
            case "get":

                def read(answer: bytes | None) -> Json:
                    self._seen[key] = found = _text(answer)
                    return found

                return _task("kv", "get", place, UNSET, Objects.get.call(*DICT, raw), read)
            case "put":
                item = self._item()
                call = Objects.put.call(*DICT, raw, _encode(item))
                return _task("kv", "put", place, item, call)
            case "cas":
                item = self._item()
                old = None if before is None else _encode(before)
                replaced = Objects.replace.call(*DICT, raw, old, _encode(item))
                return _task("kv", "cas", place, (before, item), replaced, _only_false)
            case _:
                return _task("kv", "delete", place, UNSET, Objects.remove.call(*DICT, raw))

    def _of_the_counter(self) -> Task:
        name, _ = COUNTER
        if self._rng.random() < 0.3:
            call = Objects.get.call(*COUNTER, ONLY)
            return _task("counter", "read", name, UNSET, call, _number)
        amount = self._rng.randint(-2, 5)
        call_to_add = Objects.add.call(*COUNTER, amount)
        return _task("counter", "add", name, amount, call_to_add, lambda total: total)

    def _of_the_queue(self) -> Task:
        name, _ = QUEUE
        if self._rng.random() < 0.5:
            return _task("queue", "pop", name, UNSET, Objects.pop_first.call(*QUEUE), _text)
        item = self._item()
        return _task("queue", "put", name, item, Objects.append.call(*QUEUE, _encode(item)))


def operation_of(call: Call[Any]) -> PendingOperation:
    """Return the client operation that performs a call on the shared objects."""
    payload = MARK + call.payload
    if call.kind == "query":
        return PendingOperation(Ask(0, payload, False), changes=False)
    return PendingOperation(Submit(0, b""), payload)


def _task(
    model: str,
    f: str,
    key: str,
    value: Json | UnsetType,
    call: Call[Any],
    read: Callable[[Any], Json | UnsetType] = lambda _: UNSET,
) -> Task:
    """Wrap a call in a task. `read` converts its result to the value of the completion event."""
    return Task(
        model,
        f,
        key,
        value,
        operation_of(call),
        lambda outcome: ("ok", read(call.decode(outcome.value()))),
    )


def _text(answer: bytes | None) -> str | None:
    return None if answer is None else msgpack.decode(answer, type=str)


def _number(answer: bytes | None) -> int:
    return 0 if answer is None else msgpack.decode(answer, type=int)


def _only_false(was_replaced: bool) -> Json | UnsetType:
    return UNSET if was_replaced else False
