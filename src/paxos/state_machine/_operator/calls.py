"""The calls of `paxos state` and `paxos sql`, and their results.

Each travels like a call of the user's class, under a name that no method can have. So a correction
has a session, and the history names it. All of them need the role `admin`.
"""

from typing import Final

from msgspec import Struct, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._errors import MalformedCommandError

READ: Final = "paxos state"
SELECT: Final = "paxos sql"
SET: Final = "paxos state --set"
DELETE: Final = "paxos state --delete"
WRITE: Final = "paxos sql --write"

DRY_RUN: Final = " --dry-run"
"""Follows the name of a correction whose changes are dropped."""

COMMON_PART: Final = b"paxos s"
"""Bytes without this contain none of these calls."""

HAS_DATABASE: Final = "this class keeps its state in SQLite: use `paxos sql`"


def head_of(name: str) -> bytes:
    """Return the first bytes of a call."""
    return b"\x81" + msgpack.encode(name)


READ_HEAD: Final = head_of(READ)
SELECT_HEAD: Final = head_of(SELECT)
QUERY_HEADS: Final = READ_HEAD, SELECT_HEAD
DRY_RUN_HEADS: Final = tuple(head_of(name + DRY_RUN) for name in (SET, DELETE, WRITE))
COMMAND_HEADS: Final = *map(head_of, (SET, DELETE, WRITE)), *DRY_RUN_HEADS


class _Arguments(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A node must not ignore what a later release asks for."""


class ReadPage(_Arguments):
    """Asks for a page of a value."""

    words: list[str]
    reading: bytes = b""
    """That of the previous page, or empty for the first."""

    page: int = 0


class Edit(_Arguments):
    """Sets or deletes a value."""

    words: list[str]
    value: str = ""
    """As the operator has typed it."""

    is_all: bool = False
    """Whether it may drop all items of a container."""


class Statement(_Arguments):
    """Runs one SQL statement."""

    sql: str


class Page(Struct):
    """The result of a `ReadPage`."""

    text: str
    reading: bytes
    """Names the state that the next page must come from. Empty after the last page."""


class Edited(Struct):
    """The result of an `Edit`. Each value is JSON, or None if there is no value."""

    path: str
    old: str | None
    new: str | None


class Selected(Struct):
    """The result of a `Statement`."""

    rows: list[str]
    """Each as a JSON object."""

    has_all_rows: bool
    changed: int = 0
    changes_schema: bool = False
    """SQLite counts no rows for that, even if it drops a full table."""


def encode_call(name: str, arguments: ReadPage | Edit | Statement) -> bytes:
    """Return the payload of a call."""
    return msgpack.encode({name: arguments})


def decode_call[A: _Arguments](payload: bytes, kind: type[A]) -> tuple[str, A]:
    """Return the name and the arguments of a call. Raises `MalformedCommandError`."""
    try:
        ((name, arguments),) = msgpack_decoder(dict[str, kind]).decode(payload).items()  # type: ignore[valid-type] # a runtime type
    except UNREADABLE as error:
        raise MalformedCommandError(
            f"this node cannot read the request ({error}): use the `paxos` of its release"
        ) from error
    return name, arguments
