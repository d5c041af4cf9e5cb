"""Asks SQLite what a statement does, by compiling it for an empty database."""

import sqlite3
from contextlib import closing
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from paxos.sqlite._language.sql import CACHED_STATEMENTS, folded, is_explanation, without_lead

_SWITCHES: Final = {"foreign_keys": True, "legacy_alter_table": False}
"""The pragmas that change what other statements do, and their usual values."""


class Verb(Enum):
    """What a statement does to the rows, or to its transaction."""

    READ = auto()
    WRITE = auto()
    """Also whatever SQLite does not prove to be something else."""

    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    SAVEPOINT = auto()
    RELEASE = auto()
    ROLLBACK_TO = auto()
    PRAGMA = auto()
    SET_PRAGMA = auto()
    """A pragma with an argument."""


class Action(NamedTuple):
    """The meaning of one statement."""

    verb: Verb
    name: str = ""
    """The `folded` name of its savepoint or pragma."""

    is_unusual: bool = False
    """Whether it turns `foreign_keys` off, or `legacy_alter_table` on."""


_READ: Final = Action(Verb.READ)
_WRITE: Final = Action(Verb.WRITE)

_SAVEPOINT_VERBS: Final = {
    "BEGIN": Verb.SAVEPOINT,
    "RELEASE": Verb.RELEASE,
    "ROLLBACK": Verb.ROLLBACK_TO,
}

_NOT_RECORDED: Final = {Verb.READ, Verb.PRAGMA, Verb.BEGIN, Verb.COMMIT, Verb.ROLLBACK}
"""The guard refuses the last three."""

type _Request = tuple[int, str | None, str | None]
"""The first arguments of an authorizer."""


@lru_cache(maxsize=CACHED_STATEMENTS)
def may_write(sql: str) -> bool:
    """Whether a statement that is not refused can change the database, or later statements."""
    verb, name, _ = action_of(sql)
    if verb is Verb.SET_PRAGMA:
        return name == "legacy_alter_table"
    return verb not in _NOT_RECORDED


@lru_cache(maxsize=CACHED_STATEMENTS)
def action_of(sql: str) -> Action:
    """Return what a statement does."""
    sql = without_lead(sql)
    if not sql:
        return _READ
    if sql[:6].lower() in {"delete", "insert", "update"}:  # it may be long, so parse it only once
        return _WRITE
    with closing(sqlite3.Connection(":memory:")) as empty:
        match _requests_of(sql, empty):
            case [(sqlite3.SQLITE_PRAGMA, str(name), None)]:
                return Action(Verb.PRAGMA, folded(name))
            case [(sqlite3.SQLITE_PRAGMA, str(name), _)]:
                return Action(Verb.SET_PRAGMA, folded(name), _is_unusual(folded(name), empty))
            case _ if is_explanation(sql):
                return _READ
            case [(sqlite3.SQLITE_TRANSACTION, str(operation), _)]:
                return Action(Verb[operation])
            case [(sqlite3.SQLITE_SAVEPOINT, str(operation), str(name))]:
                return Action(_SAVEPOINT_VERBS[operation], folded(name))
            case requests:
                codes = {code for code, _, _ in requests}
                return _READ if codes == {sqlite3.SQLITE_SELECT} else _WRITE


def _requests_of(sql: str, empty: sqlite3.Connection) -> list[_Request]:
    """Return what SQLite asks its authorizer, or nothing if the statement needs a table."""
    requests: list[_Request] = []

    def authorize(code: int, first: str | None, second: str | None, *_: object) -> int:
        requests.append((code, first, second))
        if code == sqlite3.SQLITE_PRAGMA and folded(str(first)) in _SWITCHES:
            return sqlite3.SQLITE_OK  # compiling it sets the switch
        # SQLite skips an ignored SELECT before it looks for the tables.
        is_skipped = code in {sqlite3.SQLITE_PRAGMA, sqlite3.SQLITE_SELECT}
        return sqlite3.SQLITE_IGNORE if is_skipped else sqlite3.SQLITE_OK

    empty.set_authorizer(authorize)
    try:
        empty(sql)
    except (sqlite3.Error, ValueError) as error:
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_AUTH:
            raise  # an exception has interrupted the authorizer, so no answer may be cached
        return []
    empty.set_authorizer(None)
    return requests


def _is_unusual(pragma: str, empty: sqlite3.Connection) -> bool:
    if pragma not in _SWITCHES:
        return False
    ((value,),) = empty.execute(f"pragma {pragma}").fetchall()
    return bool(value) != _SWITCHES[pragma]
