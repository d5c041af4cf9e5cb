"""The statements of one command or migration, as the log stores them. No I/O.

The first byte is the format, and the second is the `Kind`. A `StepSQL` in msgpack follows.
"""

from datetime import datetime
from enum import IntEnum
from gc import get_referents
from operator import length_hint
from typing import Any, Final

from msgspec import DecodeError, Struct, msgpack

from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._errors import MachineError

FORMAT: Final = 1

STATEMENT_BYTES: Final = 12
"""The stored size of a `Statement` without its rows is at least this."""

type Row = tuple[Any, ...] | dict[str, Any]
"""The parameters of one run of a statement: nulls, numbers, text and blobs."""


class Kind(IntEnum):
    """How a transaction must begin for these statements."""

    COMMAND = 0
    MIGRATION_WITH_KEYS = 1
    MIGRATION_WITHOUT_KEYS = 2


class Statement(Struct, array_like=True, omit_defaults=True):
    """One statement that can write, with its outcome, and whatever could differ between nodes."""

    text: int
    """Its position in `StepSQL.texts`."""

    rows: list[Any]
    """A `Row` for each run. Only the last can have failed."""

    count: int | None = None
    """How many rows it has changed, if all releases of SQLite agree on that."""

    rowid: int | None = None
    """The last inserted rowid, if it has changed that."""

    error: int = 0
    """SQLite's primary result code."""

    now: datetime | None = None
    seed: bytes = b""
    history: tuple[int, int] | None = None
    """What `last_insert_rowid()` and `changes()` return at its start."""

    functions: tuple[tuple[str, int], ...] = ()
    """The application's functions that it names, with their numbers of arguments."""

    results: dict[bytes, list[Any]] | None = None
    """What functions have returned, by a hash of the call. The last result repeats.

    False stands for an exception.
    """


class StepSQL(Struct, array_like=True):
    """The statements, in the order in which they ran."""

    release: str
    """The leader's release of SQLite."""

    texts: list[str]
    statements: list[Statement]
    checksums: list[int | None] | None = None
    """From format level 2, a command has one for each statement, and runs with `RowTriggers`."""


_encode = msgpack.Encoder().encode
_decoder = msgpack_decoder(StepSQL)
_HEADS: Final = {kind: bytes([FORMAT, kind]) for kind in Kind}
_KINDS: Final = {head: kind for kind, head in _HEADS.items()}


def encode(kind: Kind, changes: StepSQL) -> bytes:
    """Return the stored form."""
    if changes.checksums is None:  # as at format level 1
        return _HEADS[kind] + _encode((changes.release, changes.texts, changes.statements))
    return _HEADS[kind] + _encode(changes)


def size_of_rows(rows: list[Row], limit: int) -> int:
    """Return the stored size of rows, or a lower bound if that already exceeds the limit."""
    size = sum(map(length_hint, get_referents(*rows)))  # that of their text and blobs
    try:  # if msgspec runs out of memory, it crashes the process
        return size if size > limit else sum(map(len, map(_encode, rows)))
    except OverflowError, UnicodeEncodeError:  # SQLite refuses such a value, too
        return 0


def decode(data: bytes) -> tuple[Kind, StepSQL]:
    """Reverse `encode`, or raise `MachineError`."""
    kind = _KINDS.get(data[:2])
    if kind is None:
        raise MachineError("the log has SQL in an unknown format: install a newer library")
    try:
        return kind, _decoder.decode(memoryview(data)[2:])
    except (DecodeError, UnicodeDecodeError) as error:
        raise MachineError(f"the log has SQL that cannot be decoded: {error}") from error


def is_migration(changes: bytes) -> bool:
    """Whether a replay of these changes must begin the transaction."""
    return _KINDS.get(changes[:2], Kind.COMMAND) is not Kind.COMMAND
