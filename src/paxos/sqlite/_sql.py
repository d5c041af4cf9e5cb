"""Splits, inspects and rewrites the text of SQL statements, without parsing it."""

import re
import sqlite3
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from paxos.errors import MisuseError

ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")

_TOKEN: Final = re.compile(
    r"""
      (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) )
    | '[^']*' | "[^"]*" | `[^`]*` | \[[^\]]*\]
    | [\w$\x80-\U0010ffff]+
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)

_SCHEMA_CHANGE: Final = re.compile(
    r"(?: [\s;\ufeff] | --[^\n]* | /\*.*?\*/ )*+ (?: create | alter | drop )",
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)

_COUNT: Final = re.compile(r"count\s*\([\s*]*\)", re.IGNORECASE)

_BEFORE_COLUMN: Final = {"add", "column", "drop", "rename", "to"}

_BEFORE_ROLLBACK: Final = {("insert", "or"), ("update", "or"), ("on", "conflict"), ("raise", "(")}


def _tokens(sql: str) -> Iterator[re.Match[str]]:
    return (token for token in _TOKEN.finditer(sql) if token["comment"] is None)


def words_in(sql: str) -> list[str]:
    """Return the tokens in lowercase, without comments. A quoted one keeps its quotes."""
    return [token[0].lower().lstrip("\ufeff") for token in _tokens(sql)]


def confined(sql: str) -> str:
    """Return a statement that cannot affect the earlier commands in the same transaction.

    `ROLLBACK` as a conflict resolution becomes `ABORT`. Raises `MisuseError` for a deferred
    constraint, which would only fail at the commit.
    """
    lowercase = sql.lower()
    if "rollback" not in lowercase and "deferred" not in lowercase:
        return sql
    parts: list[str] = []
    copied_to = 0
    previous = ("", "")
    for token in _tokens(sql):
        word = token[0].lower()
        if word == "rollback" and previous in _BEFORE_ROLLBACK:
            parts += [sql[copied_to : token.start()], "ABORT"]
            copied_to = token.end()
        if word == "deferred" and previous[1] == "initially":
            raise MisuseError(
                "INITIALLY DEFERRED is refused, because many commands share one commit: remove it, "
                "and write the parent row first"
            )
        previous = (previous[1], word)
    return "".join([*parts, sql[copied_to:]])


def changes_schema(sql: str) -> bool:
    """Whether a statement is a `CREATE`, `ALTER` or `DROP`."""
    return _SCHEMA_CHANGE.match(sql) is not None


def alters_rowid_name(sql: str) -> bool:
    """Whether a statement adds, drops or renames a column that has one of the `ROWID_NAMES`."""
    words = words_in(sql)
    return "alter" in words and any(
        previous in _BEFORE_COLUMN and word.strip("'\"`[]") in ROWID_NAMES
        for previous, word in pairwise(words)
    )


def may_count_table(sql: str) -> bool:
    """Whether a statement may run `count(*)` on a whole table."""
    if _COUNT.search(sql) is None:
        return False
    words = words_in(sql)
    return "where" not in words or words.count("select") > 1


def statements_in(script: str) -> Iterator[str]:
    """Yield the statements of a script. A trigger contains semicolons, but is one statement."""
    start = 0
    for token in _tokens(script):
        if token[0] == ";" and sqlite3.complete_statement(script[start : token.end()]):
            yield script[start : token.end()]
            start = token.end()
    if script[start:].strip():
        yield script[start:]


def quoted(name: str) -> str:
    """Return a name as an SQL identifier."""
    escaped = name.replace('"', '""')
    return f'"{escaped}"'
