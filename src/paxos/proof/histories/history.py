"""Histories: the operations of clients on a shared object, and their file format.

A history is a file of JSON lines, one event a line, in the order in which the events happened. Each
operation is an `invoke`, and at most one answer to it: `ok`, `fail` (it certainly did not happen)
or `info` (the outcome is unknown). docs/histories.md describes the format.
"""

from __future__ import annotations

import math
import sys
from codecs import BOM_UTF8
from collections.abc import Callable, Hashable, Iterable, Iterator
from enum import Enum
from json import JSONDecodeError
from pathlib import Path
from typing import BinaryIO, Literal, TypeAlias, cast

import msgspec
from msgspec.structs import replace

from paxos.errors import FaultError
from paxos.immutable import Immutable
from paxos.proof.histories.foreign import read_objects

__all__ = [
    "MAX_LINE_BYTES",
    "MAX_OPERATIONS",
    "Event",
    "History",
    "HistoryError",
    "Missing",
    "Operation",
    "encode_history",
    "history_of",
    "read_history",
]

FORMAT, VERSION = "plain-paxos-history", 1

MAX_LINE_BYTES = 1 << 20
"""The longest line. For a longer value, record a hash."""

MAX_FOREIGN_BYTES = 1 << 30
"""The most bytes that are read at once, if a file does not have one event a line."""

MAX_OPERATIONS = 4_000_000
"""The most operations. At some 400 bytes each, they fit into the memory of a small computer."""

NEVER = sys.maxsize
"""A position after all others."""

Scalar: TypeAlias = bool | int | str | None
Json: TypeAlias = Scalar | tuple[Scalar | tuple[Scalar, ...], ...]
"""A value in a history. Numbers are whole, because comparisons must not round."""


class HistoryError(FaultError):
    """This is not a valid history. The text names the line and the remedy."""

    def __init__(self, line: int, trouble: str) -> None:
        super().__init__(f"line {line}: {trouble}")
        self.line = line


class Missing(Enum):
    """Placeholders for missing values. They equal no value."""

    NO_VALUE = "no value"  # the event has no value; null is a value
    NO_ANSWER = "no answer"  # the operation may or may not have taken effect


class Operation(Immutable):
    """The request of one process, and its answer.

    `invoked` and `returned` are positions in the history, and only their order matters. In a
    history from a file, they are line numbers. `returned` is None for an operation that may take
    effect at any time from its invocation on, or never.
    """

    process: int | str
    f: str
    input: Hashable
    output: Hashable
    invoked: int
    returned: int | None
    key: Hashable = None

    @property
    def known(self) -> bool:
        """Whether it has certainly taken effect, between `invoked` and `returned`."""
        return self.returned is not None

    @property
    def due(self) -> int:
        """The position before which it has taken effect; `NEVER` if that is not certain."""
        return NEVER if self.returned is None else self.returned


class History(Immutable):
    """Operations in the order of their invocation.

    Operations that certainly never happened are left out: `failed` counts them.
    """

    operations: tuple[Operation, ...]
    failed: int = 0
    ignored: tuple[str, ...] = ()
    """The names of fields that are in the file, and mean nothing here."""

    back_in_time: int | None = None
    """The first event with an earlier `time` than the one before it: perhaps the file was joined
    from several."""


class Event(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One line. `index`, `time` and `error` are for people, and change no verdict."""

    process: int | str
    type: Literal["invoke", "ok", "fail", "info"]
    f: str | None = None
    key: int | str | None = None
    value: Json | msgspec.UnsetType = msgspec.UNSET
    time: int | float | None = None
    index: int | None = None
    error: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


class _Header(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: str
    version: int


def read_history(file: BinaryIO | Path | str) -> History:
    """Read a history from a file or its path. Raises `HistoryError` for the first invalid line."""
    if isinstance(file, Path | str):
        with Path(file).open("rb") as opened:
            return read_history(opened)
    pairing, ignored = _Pairing(), set[str]()
    for number, event in _read_events(file, ignored):
        pairing.add(number, event)
    return replace(pairing.history(), ignored=tuple(sorted(ignored)))


def _read_events(file: BinaryIO, ignored: set[str]) -> Iterator[tuple[int, Event]]:
    """Yield the events with their lines; add the names of unknown fields to `ignored`."""
    decode: Callable[[bytes], Event] = msgspec.json.Decoder(Event).decode
    number = 0
    while line := file.readline(MAX_LINE_BYTES + 1):
        number += 1
        if number == 1 and line[:3] == BOM_UTF8:
            line = line[3:]
        if len(line) > MAX_LINE_BYTES and not line.lstrip().startswith(b"["):
            raise HistoryError(
                number, f"more than {MAX_LINE_BYTES} bytes: put a hash in place of a long value"
            )
        if not line.strip():
            continue
        try:
            yield number, decode(line)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            if number == 1 and _is_header(line):
                continue
            content = bytearray(line)  # in pieces, because `read(n)` allocates all n bytes
            while len(content) <= MAX_FOREIGN_BYTES and (piece := file.read(MAX_LINE_BYTES)):
                content += piece
            yield from _read_foreign(number, content, ignored)
            return


def _read_foreign(first: int, content: bytearray, ignored: set[str]) -> Iterator[tuple[int, Event]]:
    """Yield the events of a file, or of its rest, that other tools may have written.

    An event that begins on the same line as another one counts as a line of its own.
    """
    if len(content) > MAX_FOREIGN_BYTES:
        raise HistoryError(
            first, f"too long for an array: write one event a line, from here on. {_USAGE}"
        )
    number = first - 1
    try:
        for lines, found in read_objects(content.decode()):
            number = max(number + 1, first + lines)
            yield number, _foreign_event(found, ignored)
    except JSONDecodeError as error:
        number, trouble = first + error.lineno - 1, error.msg
    except UnicodeDecodeError as error:
        number, trouble = first + content.count(b"\n", 0, error.start), "not UTF-8"
    except (ValueError, RecursionError) as error:  # msgspec's are among the first
        number, trouble = max(number, first), str(error)
    else:
        return
    raise HistoryError(number, f"no event: {trouble}. {_USAGE}")


def _foreign_event(found: object, ignored: set[str]) -> Event:
    if isinstance(found, dict):
        members = cast("dict[str, object]", found)
        moment = members.get("time")
        ignored.update(members.keys() - Event.__struct_fields__)
        wanted = {"process", "type", "f", "key"}
        if members.get("type") in ("invoke", "ok"):
            wanted.add("value")
        if isinstance(moment, int | float):
            wanted.add("time")
        found = {name: value for name, value in members.items() if name in wanted}
    return msgspec.convert(found, Event)


def history_of(events: Iterable[Event]) -> History:
    """Make a history of these events; positions count from 1. Raises `HistoryError`."""
    pairing = _Pairing()
    for number, event in enumerate(events, start=1):
        pairing.add(number, event)
    return pairing.history()


def encode_history(events: Iterable[Event]) -> Iterable[bytes]:
    """Yield the lines of a history file. The first one names the format."""
    encode = msgspec.json.Encoder().encode
    yield encode(_Header(FORMAT, VERSION)) + b"\n"
    for event in events:
        yield encode(event) + b"\n"


_USAGE = (
    'Write {"process": 1, "type": "invoke", "f": "write", "value": 5}; values are strings, whole '
    "numbers, null, or a list of them; see docs/histories.md"
)


def _is_header(line: bytes) -> bool:
    """Whether this line names our format. Raises `HistoryError` for another version."""
    try:
        header = msgspec.json.decode(line, type=_Header)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    if header.format != FORMAT or header.version != VERSION:
        raise HistoryError(
            1,
            f"{header.format!r}, version {header.version}: only {FORMAT!r}, version {VERSION}, is "
            "known here. Take a newer paxos, or write that",
        )
    return True


class _Pairing:
    """Matches answers to invocations."""

    def __init__(self) -> None:
        self._operations: list[Operation | None] = []
        self._under_way: dict[int | str, int | None] = {}
        """For each process, the index of its open operation; None if its last one ended with
        `info`."""

        self._time = -math.inf
        self._back_in_time: int | None = None

    def add(self, number: int, event: Event) -> None:
        if event.time is not None:
            if event.time < self._time and self._back_in_time is None:
                self._back_in_time = number
            self._time = event.time
        if event.type == "invoke":
            self._invoke(number, event)
            return
        index = self._under_way.get(event.process)
        opened = None if index is None else self._operations[index]
        if index is None or opened is None:
            if event.process == "nemesis" and event.type == "info":
                return  # Jepsen's notes on the faults that it caused
            raise HistoryError(
                number,
                f"process {event.process!r} has nothing under way that could be {event.type!r}: "
                "every answer follows an invoke of the same process; leave out other lines",
            )
        _check_same(number, event, opened)
        if event.type == "info":
            self._under_way[event.process] = None
            return
        del self._under_way[event.process]
        answered = replace(opened, output=_value(event), returned=number)
        self._operations[index] = None if event.type == "fail" else answered

    def _invoke(self, number: int, event: Event) -> None:
        if event.f is None:
            raise HistoryError(number, 'an invoke says what is asked for: give "f"')
        if event.process in self._under_way:
            index = self._under_way[event.process]
            opened = None if index is None else self._operations[index]
            trouble = (
                "ended unknown (info), so its operation may still take effect: go on under a name "
                "that no process had"
                if opened is None
                else f"still waits for the answer to line {opened.invoked}: a process does one "
                "thing at a time"
            )
            raise HistoryError(number, f"process {event.process!r} {trouble}")
        if len(self._operations) == MAX_OPERATIONS:
            raise HistoryError(
                number, f"more than {MAX_OPERATIONS} operations: check the history in parts, by key"
            )
        self._under_way[event.process] = len(self._operations)
        self._operations.append(
            Operation(
                event.process, event.f, _value(event), Missing.NO_ANSWER, number, None, event.key
            )
        )

    def history(self) -> History:
        there = tuple(each for each in self._operations if each is not None)
        failed = len(self._operations) - len(there)
        return History(there, failed, back_in_time=self._back_in_time)


def _check_same(number: int, event: Event, operation: Operation) -> None:
    """Check that an answer does not contradict its invocation."""
    for name in ("f", "key"):
        said, asked = getattr(event, name), getattr(operation, name)
        if said is not None and said != asked:
            raise HistoryError(
                number,
                f"{name} is {said!r}, but line {operation.invoked} asked for {asked!r}: "
                "repeat it, or leave it out",
            )


def _value(event: Event) -> Hashable:
    return Missing.NO_VALUE if event.value is msgspec.UNSET else event.value
