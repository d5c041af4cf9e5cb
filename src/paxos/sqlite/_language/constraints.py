"""Tells a caller which constraint has failed, without the values of the row. No I/O.

The words are part of the command's result, so never change them. Only the names of columns and
constraints are taken from SQLite's message.
"""

import re
import sqlite3
from collections.abc import Iterable
from typing import Final

from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.sql import folded, tokens_in, unquoted

MAX_LENGTH: Final = 300

_ATTRIBUTE: Final = "_paxos_violation"

_KINDS: Final = {
    sqlite3.SQLITE_CONSTRAINT_CHECK: "CHECK",
    sqlite3.SQLITE_CONSTRAINT_NOTNULL: "NOT NULL",
    sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY: "UNIQUE",
    sqlite3.SQLITE_CONSTRAINT_ROWID: "UNIQUE",
    sqlite3.SQLITE_CONSTRAINT_UNIQUE: "UNIQUE",
}

_CONSTRAINT_DATATYPE: Final = 3091
"""The code for a STRICT table, which Python's module lacks."""

_FOREIGN_KEY: Final = "FOREIGN KEY constraint failed"
"""With RESTRICT, this message has the code of a trigger."""

_STRICT_COLUMN: Final = re.compile(r" column (.+)", re.DOTALL)


def record_violation(
    error: sqlite3.IntegrityError, statement: str, targets: Iterable[str], schema: Schema
) -> None:
    """Describe the error of a statement that can write these tables, for `violation_in`."""
    if not hasattr(error, "sqlite_errorcode") or violation_in(error):
        return  # it comes from the generator of an `executemany`
    tables = {folded(name): name for name in targets if name not in schema.shadows}
    names = (folded(unquoted(token)) for token in tokens_in(statement))
    table = next((tables[name] for name in names if name in tables), "a table")
    text = " ".join(_describe(error, table, schema).split())
    setattr(error, _ATTRIBUTE, text[:MAX_LENGTH])


def deferred_violation(tables: Iterable[str], schema: Schema) -> sqlite3.IntegrityError:
    """Return the error with which the commit of a command that wrote these tables would fail."""
    error = sqlite3.IntegrityError(_FOREIGN_KEY)
    error.sqlite_errorcode = sqlite3.SQLITE_CONSTRAINT_FOREIGNKEY
    error.sqlite_errorname = "SQLITE_CONSTRAINT_FOREIGNKEY"
    names = sorted(name for name in tables if name in schema.tables and name not in schema.shadows)
    text = f"{_FOREIGN_KEY} in a write to {' or '.join(names) or 'a table'}"
    setattr(error, _ATTRIBUTE, text[:MAX_LENGTH])
    return error


def violation_in(error: BaseException) -> str:
    """Return the constraint that has caused this error, or ""."""
    return getattr(error, _ATTRIBUTE, "") if type(error) is sqlite3.IntegrityError else ""


def _describe(error: sqlite3.IntegrityError, table: str, schema: Schema) -> str:
    code = error.sqlite_errorcode
    message = str(error)
    _, _, name = message.partition(" constraint failed: ")
    if code in _KINDS and name:
        return f"{_KINDS[code]} constraint failed: {name}"
    if code == _CONSTRAINT_DATATYPE and (column := _STRICT_COLUMN.search(message)):
        return f"a value does not have the type of the column {column[1]}"
    if code == sqlite3.SQLITE_MISMATCH:
        return f"a value is not an integer in a write to {table}"
    if message == _FOREIGN_KEY:
        return f"FOREIGN KEY constraint failed in a write to {table}"
    if code == sqlite3.SQLITE_CONSTRAINT_TRIGGER:
        refusal = f"a trigger has refused a write to {table}"
        return f"{refusal}: {message}" if _is_literal(message, schema) else refusal
    return f"a constraint failed in a write to {table}"


def _is_literal(message: str, schema: Schema) -> bool:
    """Whether a trigger has this text. Newer releases can also raise the values of a row."""
    return any(message in map(unquoted, tokens_in(sql)) for sql in schema.triggers.values())
