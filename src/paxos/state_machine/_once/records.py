"""What the log carries for commands that run once. These structs are a stored format."""

from typing import Final, TypeAlias

from msgspec import Struct, msgpack

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.messages import Number
from paxos.state_machine._calls.sessions import (
    REQUEST_VERSION,
    RecordPart,
    SessionID,
    StepID,
    Verdict,
)
from paxos.state_machine._fenced_calls import Fences

PART_BYTES: Final = 128 << 10
"""A longer record is cut into parts, so that other entries can pass it."""

NO_STEP: Final = StepID(0, "", 0)
"""The predecessor of a cluster's first step. No ballot has the number 0."""


class _Stored(Struct, array_like=True, omit_defaults=True, frozen=True, gc=False):
    """The base class of the structs in a record."""


# Why a command ran.


class ClientCall(_Stored, tag=0, frozen=True):
    """A client has called it. The first fields are those of its `ClientRequest`."""

    session: SessionID | None
    sequence: Number
    acknowledged_below: Number
    fences: Fences = []
    name: str = ""
    """The name of the command, for the history. It needs format level 2."""


class DueTimer(_Stored, tag=1, frozen=True):
    """A timer with this call was due."""

    attribute: str
    key: bytes
    call: bytes


class NewCluster(_Stored, tag=2, frozen=True):
    """The cluster was restored from a backup, so `on_new_cluster` was due."""

    position: Number


class Migration(_Stored, tag=3, frozen=True):
    """The database had to run the migrations to these versions. The step activates the last."""

    first: Number
    last: Number


Cause: TypeAlias = ClientCall | DueTimer | NewCluster | Migration

# What it did to the shared objects.


class TimerSet(_Stored, tag=0, frozen=True):
    """It has set or replaced a timer."""

    attribute: str
    key: bytes
    delay_ms: Number
    call: bytes


class TimerCanceled(_Stored, tag=1, frozen=True):
    """It has canceled a timer."""

    attribute: str
    key: bytes


class JobPut(_Stored, tag=2, frozen=True):
    """It has put a job into the queue of an outbox. `kind` describes the type of that queue."""

    queue: str
    kind: str
    job: bytes


StoredEffect: TypeAlias = TimerSet | TimerCanceled | JobPut


class RecordStep(_Stored, frozen=True):
    """One run of a command."""

    cause: Cause
    verdict: Verdict
    answer: bytes
    """The result, or the message of the error."""

    changes: bytes = b""
    """For `Tree.apply`."""

    effects: tuple[StoredEffect, ...] = ()
    details: bytes = b""
    """The class and the attributes of the error."""

    statements: bytes = b""
    """For `Rows.append`."""

    wants_scan: bool = False
    """Whether the nodes compare their rows after this entry."""


class EffectRecord(_Stored, frozen=True):
    """Steps that ran one after the other. Its parts have the ID of the first."""

    base: StepID
    """The step after which the first one ran."""

    unix_time: Number
    """The leader's clock in milliseconds, or 0. These steps saw it, unless the log was ahead."""

    steps: list[RecordStep]


_encode: Final = msgpack.Encoder().encode
_records: Final[msgpack.Decoder[EffectRecord]] = msgpack_decoder(EffectRecord)


def encode_record(first: StepID, record: EffectRecord, part_bytes: int = PART_BYTES) -> list[bytes]:
    """Return the commands for the log that carry a record."""
    data = _encode(record)
    if len(data) <= part_bytes:
        return [REQUEST_VERSION + _encode(RecordPart(first, 0, 1, data))]
    starts = range(0, len(data), part_bytes)
    commands: list[bytes] = []
    for index, start in enumerate(starts):
        part = RecordPart(first, index, len(starts), data[start : start + part_bytes])
        commands.append(REQUEST_VERSION + _encode(part))
    return commands


def decode_record(data: bytes) -> EffectRecord:
    """Decode the joined data of a record's parts. Raises only `MalformedError`."""
    try:
        return _records.decode(data)
    except UNREADABLE as error:
        raise MalformedError(f"{len(data)} bytes are not a record: {error}") from error


def step_after(first: StepID, count: int) -> StepID:
    """Return the ID of the step that comes this many steps after another, from the same leader."""
    if not count:
        return first
    return StepID(first.ballot, first.node_id, first.number + count)
