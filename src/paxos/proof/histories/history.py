"""Histories of client operations on a shared object, and their file format.

A history file is JSON Lines with one event per line, in the order in which the events happened.
Each operation is an `invoke` and at most one response: `ok`, `fail` (it certainly had no effect) or
`info` (the outcome is unknown). docs/internals/check-linearizability.md describes the format.
"""

import math
import sys
from codecs import BOM_UTF8
from collections.abc import Callable, Hashable, Iterable, Iterator
from enum import Enum
from functools import partial
from json import JSONDecodeError
from pathlib import Path
from typing import BinaryIO, Literal, TypeAlias, cast

import msgspec
from msgspec.structs import replace

from paxos.codec._decoders import convert, json_decoder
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

FORMAT = "plain-paxos-history"
VERSION = 1

MAX_LINE_BYTES = 1 << 20
"""The maximum line length. Record a hash instead of a longer value."""

MAX_FOREIGN_BYTES = 1 << 30
"""The maximum size of a file that does not have one event per line, since it is read whole."""

MAX_OPERATIONS = 4_000_000
"""The maximum number of operations. At about 400 bytes each, they fit in a small host's memory."""

NEVER = sys.maxsize
"""A position that is later than every event in a history."""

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
    ignored = set[str]()
    history = _paired(_read_events(file, ignored))
    return replace(history, ignored=tuple(sorted(ignored)))


def _read_events(file: BinaryIO, ignored: set[str]) -> Iterator[tuple[int, Event]]:
    """Yield each event with its line number. Add the names of unknown fields to `ignored`."""
    decode: Callable[[bytes], Event] = json_decoder(Event).decode
    # Read one byte more than the limit, to detect a long line without loading all of it.
    lines = iter(partial(file.readline, MAX_LINE_BYTES + 1), b"")
    for line_number, raw in enumerate(lines, start=1):
        line = raw.removeprefix(BOM_UTF8) if line_number == 1 else raw
        # A JSON array may have all its events on one line, so the limit does not apply to it.
        if len(line) > MAX_LINE_BYTES and not line.lstrip().startswith(b"["):
            remedy = "record a hash of a long value"
            raise HistoryError(line_number, f"more than {MAX_LINE_BYTES} bytes: {remedy}")
        if not line.strip():
            continue
        try:
            yield line_number, decode(line)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            if line_number == 1 and _is_header(line):
                continue
            # This is not our format, so read the rest as a JSON array or as EDN.
            content = bytearray(line)
            while len(content) <= MAX_FOREIGN_BYTES:
                piece = file.read(MAX_LINE_BYTES)  # in pieces: `read(n)` allocates all n bytes
                if not piece:
                    break
                content += piece
            yield from _read_foreign(line_number, content, ignored)
            return


def _read_foreign(
    first_line: int, content: bytearray, ignored: set[str]
) -> Iterator[tuple[int, Event]]:
    """Yield the events in the rest of a file that is not in our format.

    An event that starts on the same line as another one gets the next line number, because the
    numbers also serve as the events' positions in the history.
    """
    if len(content) > MAX_FOREIGN_BYTES:
        problem = "too large to read as an array: write one event per line"
        raise HistoryError(first_line, f"{problem}. {_USAGE}")
    line_number = first_line - 1
    try:
        for line_offset, value in read_objects(content.decode()):
            line_number = max(line_number + 1, first_line + line_offset)
            yield line_number, _foreign_event(value, ignored)
    except JSONDecodeError as error:
        line_number = first_line + error.lineno - 1
        problem = error.msg
    except UnicodeDecodeError as error:
        line_number = first_line + content.count(b"\n", 0, error.start)
        problem = "not UTF-8"
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        line_number = max(line_number, first_line)
        problem = str(error)
    else:
        return
    raise HistoryError(line_number, f"invalid event: {problem}. {_USAGE}")


def _foreign_event(found: object, ignored: set[str]) -> Event:
    if isinstance(found, dict):
        members = cast("dict[str, object]", found)
        ignored.update(members.keys() - Event.__struct_fields__)
        wanted = {"process", "type", "f", "key"}
        if members.get("type") in ("invoke", "ok"):
            wanted.add("value")
        if isinstance(members.get("time"), int | float):
            wanted.add("time")
        found = {name: value for name, value in members.items() if name in wanted}
    return convert(found, Event)


def history_of(events: Iterable[Event]) -> History:
    """Build a history from events. Positions start at 1.

    Raises:
        HistoryError: The events do not pair up into invocations and responses.
    """
    return _paired(enumerate(events, start=1))


def encode_history(events: Iterable[Event]) -> Iterable[bytes]:
    """Yield the lines of a history file, starting with a header that identifies the format."""
    yield msgspec.json.encode(_Header(FORMAT, VERSION)) + b"\n"
    for event in events:
        yield msgspec.json.encode(event) + b"\n"


_USAGE = (
    'Write {"process": 1, "type": "invoke", "f": "write", "value": 5}; values are strings, whole '
    "numbers, null, or a list of them; see docs/internals/check-linearizability.md"
)


def _is_header(line: bytes) -> bool:
    """Whether this line is our header. Raises `HistoryError` for another version."""
    try:
        header = json_decoder(_Header).decode(line)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return False
    if header.format != FORMAT or header.version != VERSION:
        found = f"{header.format!r}, version {header.version}"
        supported = f"only {FORMAT!r}, version {VERSION}, is supported"
        raise HistoryError(1, f"{found}: {supported}. Upgrade paxos, or use that format")
    return True


def _paired(events: Iterable[tuple[int, Event]]) -> History:
    """Match responses to invocations, given the events with their positions."""
    operations: dict[int, Operation] = {}  # by the position of their invocation
    # The open operation of each process, or None if its last one ended with an unknown outcome,
    # which is the event type `info`.
    in_flight: dict[int | str, Operation | None] = {}
    failed_count = 0
    previous_time = -math.inf
    back_in_time = None  # the position of the first event whose timestamp goes backward
    for position, event in events:
        process = event.process
        pending = in_flight.get(event.process)
        if event.time is not None:
            if not back_in_time and event.time < previous_time:
                back_in_time = position
            previous_time = event.time
        if event.type == "invoke":
            operation = _invoked(position, event, in_flight)
            operations[position] = operation
            in_flight[process] = operation
            if len(operations) + failed_count > MAX_OPERATIONS:
                remedy = "check the history in parts, by key"
                raise HistoryError(position, f"more than {MAX_OPERATIONS} operations: {remedy}")
        elif pending is not None:
            _check_same(position, event, pending)
            if event.type == "info":
                in_flight[process] = None
            elif event.type == "ok":
                del in_flight[process]
                operations[pending.invoked] = replace(
                    pending, output=_value(event), returned=position
                )
            else:  # "fail"
                del in_flight[process]
                del operations[pending.invoked]  # a failed operation had no effect
                failed_count += 1
        elif (process, event.type) != ("nemesis", "info"):  # Jepsen's record of its faults
            problem = f"process {process!r} has no pending operation for this {event.type!r}"
            remedy = "each response needs an invoke by the same process; leave out other lines"
            raise HistoryError(position, f"{problem}: {remedy}")
    return History(tuple(operations.values()), failed_count, back_in_time=back_in_time)


def _invoked(
    position: int, event: Event, in_flight: dict[int | str, Operation | None]
) -> Operation:
    """Check an invocation, and return its operation, whose outcome is still unknown."""
    process = event.process
    if event.f is None:
        raise HistoryError(position, 'an invoke event needs an "f" field that names its operation')
    if process not in in_flight:  # the process is free to start an operation
        return Operation(
            process=process,
            f=event.f,
            input=_value(event),
            output=Missing.NO_ANSWER,
            invoked=position,
            returned=None,
            key=event.key,
        )
    pending = in_flight[process]
    if pending is None:
        problem = "ended with an unknown outcome (info), so its operation may still take effect"
        remedy = "continue under a new process name"
    else:
        problem = f"is still waiting for the response to line {pending.invoked}"
        remedy = "a process runs one operation at a time"
    raise HistoryError(position, f"process {process!r} {problem}: {remedy}")


def _check_same(number: int, event: Event, operation: Operation) -> None:
    """Check that a response does not contradict its invocation."""
    for name, given, asked in ("f", event.f, operation.f), ("key", event.key, operation.key):
        if given is not None and given != asked:
            problem = f"{name} is {given!r}, but line {operation.invoked} asked for {asked!r}"
            raise HistoryError(number, f"{problem}: use the same value, or omit the field")


def _value(event: Event) -> Hashable:
    return Missing.NO_VALUE if event.value is msgspec.UNSET else event.value
