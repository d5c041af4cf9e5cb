"""Sorts SQLite's errors into those that all nodes have, and those of one disk. No I/O."""

import sqlite3
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from paxos.state_machine._database.storage import REMEDY
from paxos.state_machine._errors import CommandError, MachineError, words

CALLBACK_DEPTH: Final = 10
"""How many frames of Python's stack a callback from SQLite may need."""

_SAME_EVERYWHERE: Final = {
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_LOCKED,  # by a statement of the same command, as opposed to SQLITE_BUSY
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_RANGE,
    sqlite3.SQLITE_TOOBIG,
}

_DAMAGED: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}

_READ_ERRORS: Final = {sqlite3.SQLITE_IOERR_READ, sqlite3.SQLITE_IOERR_SHORT_READ}

_DISK_ERRORS: Final = {
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_NOLFS,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_READONLY,
}


def local_error(path: Path, error: BaseException, special_case: str = "") -> MachineError:
    """Describe an error that must stop the node. Any `special_case` precedes the usual remedy."""
    remedy = "Fix the cause, and restart the node"
    if is_damage(error):
        remedy = REMEDY
    if special_case:
        remedy = f"{special_case}. Otherwise: {remedy}"
    cause = words(error)
    if name := getattr(error, "sqlite_errorname", ""):
        cause += f" ({name})"
    failure = MachineError(f"cannot use the database {path}: {cause}. {remedy}")
    failure.__cause__ = error
    return failure


def timeout_error(seconds: float) -> CommandError:
    """Return the error of a query that has run out of time."""
    return CommandError(
        f"the query took more than {seconds} seconds: add an index, or use a reader"
    )


def code_of(error: BaseException) -> int:
    """Return SQLite's primary result code. An error of Python's module counts as `SQLITE_ERROR`."""
    if isinstance(error, MemoryError):
        return sqlite3.SQLITE_NOMEM
    code: int = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    return code & 0xFF


def is_deterministic(error: BaseException) -> bool:
    """Whether an error depends only on the statement and the rows."""
    is_from_sqlite = isinstance(error, sqlite3.Error)
    return is_from_sqlite and code_of(error) in _SAME_EVERYWHERE and not is_denial(error)


def is_damage(error: BaseException) -> bool:
    """Whether SQLite has found the file to be corrupt."""
    return code_of(error) in _DAMAGED


def is_stale_index(error: BaseException) -> bool:
    """Whether FTS5 has found that an index does not match its content."""
    return getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_CORRUPT_VTAB


def is_unreadable(error: BaseException) -> bool:
    """Whether the file is corrupt, or the disk cannot read it."""
    return is_damage(error) or getattr(error, "sqlite_errorcode", 0) in _READ_ERRORS


def is_disk_error(error: BaseException) -> bool:
    """Whether the file system has failed, or another program has locked the file."""
    return code_of(error) in _DISK_ERRORS


def is_denial(error: BaseException) -> bool:
    """Whether the authorizer denied a function, as it also does if a signal interrupts it."""
    is_generic = code_of(error) == sqlite3.SQLITE_ERROR
    return is_generic and str(error).startswith("not authorized to use function")


def execute_unmasked(execute: Callable[[str, Any], object], sql: str, parameters: Any) -> None:
    """Call `execute`, and raise the real error if a parameter cannot be bound.

    Python's module hides that error behind the connection's previous result code, which depends
    on whether this node had the statement cached.
    """
    handled = sys.exception()
    try:
        execute(sql, parameters)
    except sqlite3.Error as error:
        hidden = error.__context__
        # An error that any Python code has seen has a traceback.
        if hidden is None or hidden is handled or hidden.__traceback__ is not None:
            raise
    else:
        return
    raise hidden


def use_stack(frames: int) -> None:
    """Raise `RecursionError` unless this many frames are left.

    Python's module hides that error in a callback from SQLite.
    """
    if frames:
        use_stack(frames - 1)
