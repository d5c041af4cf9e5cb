"""The key-value state machines of simulated servers, which match the `KeyValue` model."""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from paxos.codec.decoders import json_decoder
from paxos.objects.combined import with_objects
from paxos.objects.machine import Objects
from paxos.proof.rules.breakage import Breakage
from paxos.state_machine.application import (
    MalformedCommandError,
    StateMachine,
    TypedStateMachine,
    command,
)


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


WITH_OBJECTS = 2
"""The `LogCluster.typed` value for a typed state machine with shared objects."""


def machine_of(
    kind: int, broken: Breakage, changes: int = 0, *, is_checked: bool = False
) -> type[Any]:
    """Return a cluster's state machine class, with any mutants substituted.

    If `is_checked` is set, the objects run all commands with undo and with checks.
    """
    if kind < WITH_OBJECTS:
        return broken.part((KeyValueMachine, RecordMachine)[kind])
    return _with_objects(
        broken.part(RecordMachine), broken.part(Objects), changes, is_checked=is_checked
    )


@lru_cache
def _with_objects(
    own_machine: type[RecordMachine], objects: type[Objects], changes: int, *, is_checked: bool
) -> type[Any]:
    """Return a state machine with objects enabled from slot 0, as in a newly created log.

    `changes` is how many changes are retained for watchers, or 0 for the default. With
    `is_checked`, the objects ignore `validates_first`. The result combines `own_machine` and
    `objects`, and exposes the `values` of the former.
    """
    combined: Any = with_objects(own_machine)
    settings: dict[str, object] = {}
    if changes:  # also make result pages small, so that short runs need several
        settings |= {"max_changes": changes, "page_items": 2, "page_bytes": 200}
    if is_checked:
        settings["_always_undoes"] = True
    if settings:  # override these class attributes in a subclass
        objects = type(objects.__name__, (objects,), settings)

    def initialize(self: Any) -> None:
        combined.__init__(self)
        self.objects = objects()
        self.has_objects = True
        self.objects.active_version = objects.version

    values = property(lambda self: self.own.values)
    return type("Machine", (combined,), {"__init__": initialize, "values": values})
