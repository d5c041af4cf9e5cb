"""The key-value state machines of simulated servers, which match the `KeyValue` model."""

from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import lru_cache
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec

from paxos.codec._decoders import json_decoder
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import with_objects
from paxos.objects._node.effect_host import EffectHost
from paxos.proof.rules.breakage import Breakage
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine, command
from paxos.state_machine._classes.timers import Outbox, Timers
from paxos.state_machine._errors import CommandError, MalformedCommandError
from paxos.state_machine._types.versions import version_of


class KeyValueAsk(NamedTuple):
    """A client's request. Only cas (compare-and-swap) uses `expected`."""

    f: str
    key: str
    value: str | None = None
    expected: str | None = None


_encode = msgspec.json.Encoder().encode
_asks = json_decoder(KeyValueAsk)
_items = json_decoder(tuple[str, str])


def encode_ask(ask: KeyValueAsk) -> bytes:
    """Encode a request as a command or query."""
    return _encode(ask)


def is_ask(data: bytes) -> bool:
    """Whether this is an encoded request, and not the call of a typed method."""
    return data.startswith(b"[")


def decode_ask(data: bytes) -> KeyValueAsk:
    """Decode a request. Raises `MalformedCommandError` if it is invalid."""
    try:
        return _asks.decode(data)
    except msgspec.MsgspecError as error:
        raise MalformedCommandError(str(error)) from error


def decode_answer(answer: bytes) -> str | bool | None:
    """Decode a result: the value of a get, whether a cas succeeded, or None."""
    return msgspec.json.decode(answer, type=str | bool | None)


def carry_out(values: dict[str, str], ask: KeyValueAsk) -> str | bool | None:
    """Apply a request to a dict, and return the result."""
    operation, key, value, expected = ask
    before = values.get(key)
    match operation:
        case "get":
            return before
        case "put":
            values[key] = value or ""
        case "delete":
            values.pop(key, None)
        case "append":
            values[key] = (before or "") + (value or "")
        case "cas":
            if before == expected:
                values[key] = value or ""
            return before == expected
        case "fail":  # a deliberately bad command, whose write must never become visible
            values[key] = value or ""
            raise ArithmeticError("this command fails halfway through")
        case _:
            raise MalformedCommandError(f"unknown operation {operation}")
    return None


class KeyValueMachine(StateMachine):
    """A key-value store with get, put, delete, append and cas. A missing key reads as None.

    The `fail` command is a buggy put that raises after changing the state.
    """

    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    def apply(self, command: bytes) -> bytes:
        """Apply a request. A get returns the value at its position in the log."""
        return _encode(carry_out(self.values, decode_ask(command)))

    def query(self, query: bytes) -> bytes:
        """Return the value of a key."""
        return _encode(self.values.get(decode_ask(query).key))

    def snapshot(self) -> Iterator[bytes]:
        """Yield all keys with their values, sorted."""
        for item in sorted(self.values.items()):
            yield _encode(item)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.values.update(map(_items.decode, chunks))


class Held(msgspec.Struct):
    """A record that commands mutate in place."""

    text: str = ""


class RecordMachine(TypedStateMachine):
    """A typed version of `KeyValueMachine`. `newest` refers to the record that was put last."""

    records: dict[str, Held]
    newest: Held = Held()

    @property
    def values(self) -> dict[str, str]:
        """All keys with their values."""
        return {key: record.text for key, record in self.records.items()}

    @command
    def carry_out(
        self, f: str, key: str, value: str | None, expected: str | None
    ) -> str | bool | None:
        values = self.values
        try:
            return carry_out(values, KeyValueAsk(f, key, value, expected))
        finally:
            if key in values:
                record = self.records.setdefault(key, Held())
                record.text = values[key]
                self.newest = record if f == "put" else self.newest
            else:
                self.records.pop(key, None)

    def apply(self, command: bytes) -> bytes:
        return _encode(self.carry_out(*decode_ask(command)))

    def query(self, query: bytes) -> bytes:
        return _encode(self.values.get(decode_ask(query).key))


Ending: TypeAlias = Literal["returns", "rejects", "raises"]


class Notice(NamedTuple):
    """The job that each command of `AlarmMachine` puts."""

    command: str
    number: int
    time: datetime


class AlarmMachine(RecordMachine):
    """Adds timers and an outbox. Each of their commands is told how to end."""

    timers: Timers
    notices: Outbox[Notice]

    @command
    def arm(self, key: int, number: int, ending: Ending, seconds: float, then: Ending) -> None:
        self.timers.set(key, seconds, AlarmMachine.ring.call(key, number, then))
        self._end("arm", number, ending)

    @command
    def disarm(self, key: int, number: int, ending: Ending) -> None:
        self.timers.cancel(key)
        self._end("disarm", number, ending)

    @command
    def ring(self, key: int, number: int, ending: Ending) -> None:
        self._end("ring", number, ending)

    def _end(self, name: str, number: int, ending: Ending) -> None:
        self.notices.put(Notice(name, number, self.timers.now()))
        if ending == "rejects":
            raise CommandError("this command keeps its effects")
        if ending == "raises":
            raise ArithmeticError("this command fails after its effects")

    def apply(self, command: bytes) -> bytes:
        if is_ask(command):
            return super().apply(command)
        return TypedStateMachine.apply(self, command)


WITH_OBJECTS = 2
"""The `LogCluster.typed` value for a typed state machine with shared objects."""

WITH_TIMERS = 3
"""The value for one that also has timers and an outbox."""


@lru_cache
def machine_of(
    kind: int, broken: Breakage, changes: int = 0, *, is_checked: bool = False, version: int = 5
) -> type[Any]:
    """Return a cluster's state machine class, with any mutants substituted.

    If it has objects, their `version` is active from slot 0, as in a newly created log. `changes`
    is how many changes they retain for watchers, or 0 for the default. With `is_checked`, they
    ignore `validates_first`.
    """
    if kind < WITH_OBJECTS:
        return broken.part((KeyValueMachine, RecordMachine)[kind])
    own = broken.part(RecordMachine)
    if kind == WITH_TIMERS:
        own = type(own.__name__, (AlarmMachine, own), {})
    combined: Any = with_objects(own)
    settings: dict[str, object] = {"_always_undoes": is_checked}
    if changes:  # also make result pages small, so that short runs need several
        settings |= {"max_changes": changes, "page_items": 2, "page_bytes": 200}

    def initialize(self: Any) -> None:
        combined.__init__(self)
        self.has_objects = True
        self.objects.active_version = version

    members = {
        "version": version_of(version, own.version),  # or the first entry would activate the newest
        "_objects_class": type("Objects", (broken.part(Objects),), settings),
        "_host_class": broken.part(EffectHost),
        "__init__": initialize,
        "values": property(lambda self: self.own.values),
    }
    return type("Machine", (combined,), members)
