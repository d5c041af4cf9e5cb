"""Histories of client operations on a shared object, and their file format.

A history file is JSON Lines with one event per line, in the order in which the events happened.
Each operation is an `invoke` and at most one response: `ok`, `fail` (it certainly had no effect) or
`info` (the outcome is unknown). docs/histories.md describes the format.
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
"""The maximum line length. Record a hash instead of a longer value."""

MAX_FOREIGN_BYTES = 1 << 30
"""The maximum size of a file that does not have one event per line, since it is read whole."""

MAX_OPERATIONS = 4_000_000
"""The maximum number of operations. At about 400 bytes each, they fit in a small host's memory."""

NEVER = sys.maxsize
"""A position after all others."""

Scalar: TypeAlias = bool | int | str | None
Json: TypeAlias = Scalar | tuple[Scalar | tuple[Scalar, ...], ...]
"""A value in a history. Numbers are integers, so that comparisons are exact."""


class HistoryError(FaultError):
    """The history is invalid. The message gives the line and how to fix it."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line


class Missing(Enum):
    """Placeholders for missing values. They never equal a real value."""

    NO_VALUE = "no value"  # the event has no value; null is a value
    NO_ANSWER = "no answer"  # the operation may or may not have taken effect


class Operation(Immutable):
    """One request of a client process, and its response.

    `invoked` and `returned` are positions in the history, and only their order matters. In a
    history read from a file, they are line numbers. `returned` is None for an operation that may
    take effect at any time after its invocation, or never.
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
        """Whether the operation certainly took effect, between `invoked` and `returned`."""
        return self.returned is not None

    @property
    def due(self) -> int:
        """The position by which the operation took effect, or `NEVER` if its outcome is unknown."""
        return NEVER if self.returned is None else self.returned


class History(Immutable):
    """Operations in invocation order.

    Operations that certainly had no effect are left out, and counted in `failed`.
    """

    operations: tuple[Operation, ...]
    failed: int = 0
    ignored: tuple[str, ...] = ()
    """The names of unknown fields in the file, which were ignored."""

    back_in_time: int | None = None
    """The position of the first event whose `time` is earlier than the previous event's. This
    suggests that several files were concatenated.
    """


class Event(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One line of a history file. `index`, `time` and `error` do not affect the verdict."""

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
    """Read a history from a file.

    Args:
        file: A path, or a file opened in binary mode.

    Raises:
        HistoryError: A line is invalid. The error reports the first such line.
    """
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
                number, f"more than {MAX_LINE_BYTES} bytes: record a hash of a long value"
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
    """Yield the events in the rest of a file that is not in our format.

    An event that starts on the same line as another one gets the next line number.
    """
    if len(content) > MAX_FOREIGN_BYTES:
        raise HistoryError(
            first, f"too large to read as an array: write one event per line. {_USAGE}"
        )
    number = first - 1
    try:
        for lines, found in read_objects(content.decode()):
            number = max(number + 1, first + lines)
            yield number, _foreign_event(found, ignored)
    except JSONDecodeError as error:
        number, problem = first + error.lineno - 1, error.msg
    except UnicodeDecodeError as error:
        number, problem = first + content.count(b"\n", 0, error.start), "not UTF-8"
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        number, problem = max(number, first), str(error)
    else:
        return
    raise HistoryError(number, f"invalid event: {problem}. {_USAGE}")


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
    """Build a history from events. Positions start at 1.

    Raises:
        HistoryError: The events do not pair up into invocations and responses.
    """
    pairing = _Pairing()
    for number, event in enumerate(events, start=1):
        pairing.add(number, event)
    return pairing.history()


def encode_history(events: Iterable[Event]) -> Iterable[bytes]:
    """Yield the lines of a history file, starting with a header that identifies the format."""
    encode = msgspec.json.Encoder().encode
    yield encode(_Header(FORMAT, VERSION)) + b"\n"
    for event in events:
        yield encode(event) + b"\n"


_USAGE = (
    'Write {"process": 1, "type": "invoke", "f": "write", "value": 5}; values are strings, whole '
    "numbers, null, or a list of them; see docs/histories.md"
)


def _is_header(line: bytes) -> bool:
    """Whether this line is our header. Raises `HistoryError` for another version."""
    try:
        header = msgspec.json.decode(line, type=_Header)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    if header.format != FORMAT or header.version != VERSION:
        raise HistoryError(
            1,
            f"{header.format!r}, version {header.version}: only {FORMAT!r}, version {VERSION}, is "
            "supported. Upgrade paxos, or use that format",
        )
    return True


class _Pairing:
    """Matches responses to invocations."""

    def __init__(self) -> None:
        self._operations: list[Operation | None] = []
        self._in_flight: dict[int | str, int | None] = {}
        """The index of each process's open operation, or None if its last one ended with `info`."""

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
        index = self._in_flight.get(event.process)
        opened = None if index is None else self._operations[index]
        if index is None or opened is None:
            if event.process == "nemesis" and event.type == "info":
                return  # Jepsen's record of the faults that it injected
            raise HistoryError(
                number,
                f"process {event.process!r} has no pending operation for this {event.type!r}: "
                "each response needs an invoke by the same process; leave out other lines",
            )
        _check_same(number, event, opened)
        if event.type == "info":
            self._in_flight[event.process] = None
            return
        del self._in_flight[event.process]
        answered = replace(opened, output=_value(event), returned=number)
        self._operations[index] = None if event.type == "fail" else answered

    def _invoke(self, number: int, event: Event) -> None:
        if event.f is None:
            raise HistoryError(
                number, 'an invoke event needs an "f" field that names its operation'
            )
        if event.process in self._in_flight:
            index = self._in_flight[event.process]
            opened = None if index is None else self._operations[index]
            problem = (
                "ended with an unknown outcome (info), so its operation may still take "
                "effect: continue under a new process name"
                if opened is None
                else f"is still waiting for the response to line {opened.invoked}: a process "
                "runs one operation at a time"
            )
            raise HistoryError(number, f"process {event.process!r} {problem}")
        if len(self._operations) == MAX_OPERATIONS:
            raise HistoryError(
                number, f"more than {MAX_OPERATIONS} operations: check the history in parts, by key"
            )
        self._in_flight[event.process] = len(self._operations)
        self._operations.append(
            Operation(
                event.process, event.f, _value(event), Missing.NO_ANSWER, number, None, event.key
            )
        )

    def history(self) -> History:
        kept = tuple(op for op in self._operations if op is not None)
        failed = len(self._operations) - len(kept)
        return History(kept, failed, back_in_time=self._back_in_time)


def _check_same(number: int, event: Event, operation: Operation) -> None:
    """Check that a response does not contradict its invocation."""
    for name in ("f", "key"):
        given, asked = getattr(event, name), getattr(operation, name)
        if given is not None and given != asked:
            raise HistoryError(
                number,
                f"{name} is {given!r}, but line {operation.invoked} asked for {asked!r}: "
                "repeat it, or leave it out",
            )


def _value(event: Event) -> Hashable:
    return Missing.NO_VALUE if event.value is msgspec.UNSET else event.value
