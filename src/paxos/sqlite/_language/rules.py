"""Which SQL is refused, because it could differ between nodes or affect other commands.

Under the revised rules, the reason is part of the command's result, so never reword one.
"""

import sqlite3
from collections.abc import Sequence
from typing import Final

from paxos.sqlite._language.actions import action_of
from paxos.sqlite._language.sql import names_in

OWN_TABLES: Final = ("_paxos", "_paxos_migrations", "_paxos_receipts")

ATOMIC_SAVEPOINT: Final = "_paxos_atomic"
"""The savepoint of `@command(atomic=True)`, which needs no revised rules."""

_LOCAL_TABLES: Final = {
    *OWN_TABLES,
    "_paxos_child",
    "_paxos_history",
    "_paxos_parent",
    "bytecode",
    "dbstat",
    "fts3tokenize",
    "sqlite_dbpage",
    "sqlite_memstat",
    "sqlite_stmt",
    "tables_used",
}

_SCHEMA_PRAGMAS: Final = {
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "quick_check",  # ALTER TABLE uses it
    "table_info",
    "table_xinfo",
}

_READS: Final = {
    sqlite3.SQLITE_FUNCTION,
    sqlite3.SQLITE_PRAGMA,
    sqlite3.SQLITE_READ,
    sqlite3.SQLITE_RECURSIVE,
    sqlite3.SQLITE_SELECT,
}

_CREATIONS: Final = {
    sqlite3.SQLITE_CREATE_TABLE,
    sqlite3.SQLITE_CREATE_TEMP_TABLE,
    sqlite3.SQLITE_CREATE_TEMP_TRIGGER,
    sqlite3.SQLITE_CREATE_TEMP_VIEW,
    sqlite3.SQLITE_CREATE_TRIGGER,
    sqlite3.SQLITE_CREATE_VIEW,
}

_IS_A_TRANSACTION: Final = "is refused: each command is already a transaction. Raise to undo it"

_REFUSED_ACTIONS: Final = {
    sqlite3.SQLITE_ANALYZE: "ANALYZE is refused, because it would make query plans differ",
    sqlite3.SQLITE_ATTACH: "ATTACH is refused, because only one database is replicated",
    sqlite3.SQLITE_CREATE_VTABLE: "CREATE VIRTUAL TABLE is refused, because it cannot be copied",
    sqlite3.SQLITE_SAVEPOINT: f"SAVEPOINT {_IS_A_TRANSACTION}",
}

KEYS_STAY_ON: Final = (
    "PRAGMA foreign_keys = OFF is refused, because foreign keys are always on in a command, where "
    "a rebuild or a REPLACE would delete child rows. Do this in a @migration"
)

NOW: Final = "_paxos_now"
"""A function like CURRENT_TIMESTAMP, but with milliseconds."""

CLOCKS: Final = ("current_date", "current_time", "current_timestamp", NOW)
RANDOM: Final = ("random", "randomblob")
BUILD: Final = (
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "sqlite_source_id",
    "sqlite_version",
)

REFUSED_FUNCTIONS: Final = (
    # These depend on the connection, the file or the host.
    "icu_load_collation",
    "load_extension",
    "sqlite_filestat",
    "sqlite_offset",
    "total_changes",
    # These belong to virtual tables, which only some builds have.
    "bm25",
    "fts3_tokenizer",
    "fts5",
    "fts5_get_locale",
    "fts5_insttoken",
    "fts5_locale",
    "fts5_source_id",
    "highlight",
    "match",
    "matchinfo",
    "offsets",
    "optimize",
    "rtreecheck",
    "rtreedepth",
    "rtreenode",
    "snippet",
)
"""Refused even in a query. The list is fixed, so that every build of SQLite refuses the same."""

DATE_FUNCTIONS: Final = {
    "date": 0,
    "datetime": 0,
    "julianday": 0,
    "strftime": 1,
    "time": 0,
    "timediff": 0,
    "unixepoch": 0,
}
"""The date functions, and the position of their time. Without one, they use the clock."""

SUBSECONDS: Final = {b"subsec", b"subsecond"}
"""As a modifier, these are harmless. In place of the time, they mean "now"."""

CHECKED_FUNCTIONS: Final = {
    **dict.fromkeys((*CLOCKS, *RANDOM, *BUILD, *REFUSED_FUNCTIONS), False),
    **dict.fromkeys(DATE_FUNCTIONS, True),
}
"""The guard overrides these. Each value says whether an index or a generated column may use it."""


def why_refuse_action(
    action: int, first: str | None, second: str | None, schema: str | None, *, may_write: bool
) -> str:
    """Return why a part of a statement is refused, or "". The arguments are an authorizer's."""
    if action == sqlite3.SQLITE_SAVEPOINT and second == ATOMIC_SAVEPOINT and may_write:
        return ""
    if action in _REFUSED_ACTIONS:
        return _REFUSED_ACTIONS[action]
    if action == sqlite3.SQLITE_TRANSACTION:
        return f"{first} {_IS_A_TRANSACTION}"
    if action == sqlite3.SQLITE_PRAGMA and str(first).lower() not in _SCHEMA_PRAGMAS:
        return f"PRAGMA {first} is refused: only those that describe the tables are allowed"
    if action == sqlite3.SQLITE_FUNCTION and second in REFUSED_FUNCTIONS:
        return why_refuse_function(second)  # even if no row calls it
    if action in _CREATIONS and schema == "temp":
        return f"{first} is refused, because a restart would lose it: create it without TEMP"
    # The first use of a function such as `json_each` looks like a change of the schema.
    is_read = action in _READS or (action == sqlite3.SQLITE_UPDATE and first == "sqlite_master")
    if not is_read and not may_write:
        return "a write is refused here: only a command can change the database"
    names = [first] if action in {sqlite3.SQLITE_READ, sqlite3.SQLITE_UPDATE} else [first, second]
    for name in names:
        if str(name).lower() in _LOCAL_TABLES:
            return f"the table {name} is refused, because it differs between nodes"
    return ""


def why_refuse_text(sql: str) -> str:
    """Return why a recorded command must not run a statement that an authorizer misses, or ""."""
    match [name for name in names_in(sql) if name not in {"if", "not", "exists"}]:
        case ["analyze", *_]:  # it creates its tables even if it has nothing to analyze
            return _REFUSED_ACTIONS[sqlite3.SQLITE_ANALYZE]
        case ["pragma", "foreign_keys", _, *_] if action_of(sql).is_unusual:
            return KEYS_STAY_ON
        case ["create", "trigger", "temp", ".", name, *_]:
            action = sqlite3.SQLITE_CREATE_TEMP_TRIGGER
            return why_refuse_action(action, name, None, "temp", may_write=True)
        case _:
            return ""


def is_newly_allowed(
    action: int, first: str | None, second: str | None, *, is_migration: bool
) -> bool:
    """Whether the revised rules allow a write that `why_refuse_action` refuses."""
    names = {str(first).lower(), str(second).lower()}
    if any(name in _LOCAL_TABLES or name.startswith("_paxos") for name in names):
        return False
    if action == sqlite3.SQLITE_PRAGMA:
        return is_migration and str(first).lower() == "legacy_alter_table"
    return action == sqlite3.SQLITE_SAVEPOINT or (is_migration and action in _CREATIONS)


def why_refuse_virtual(
    name: str | None, module: str | None, schema: str | None, *, is_migration: bool
) -> str:
    """Return why CREATE VIRTUAL TABLE is refused even under version 8, or ""."""
    if str(module).lower() != "fts5":
        return f"CREATE VIRTUAL TABLE is refused for {module}: only fts5 can be copied"
    if not is_migration:
        return "CREATE VIRTUAL TABLE is refused in a command: use a migration"
    if schema != "main" or str(name).lower().startswith("_paxos"):
        return f"CREATE VIRTUAL TABLE is refused for {schema}.{name}: choose another name"
    return ""


def why_refuse_function(name: str) -> str:
    """Return why any call of a function is refused, or ""."""
    return differs_between_nodes(f"{name}()") if name in REFUSED_FUNCTIONS else ""


def differs_between_nodes(call: str) -> str:
    """Return the usual reason for refusing a call."""
    return f"{call} is refused, because it differs between nodes"


def reads_host(name: str, arguments: Sequence[object]) -> bool:
    """Whether the result of a call depends on the host's time zone, or on its build of SQLite."""
    if name not in DATE_FUNCTIONS:
        return name in BUILD
    return any(word_in(it) in {b"localtime", b"utc"} for it in arguments[DATE_FUNCTIONS[name] :])


def word_in(argument: object) -> bytes:
    """Return an argument as the date functions compare it."""
    if isinstance(argument, str):
        argument = argument.encode()
    if not isinstance(argument, bytes):
        return b""
    word, _, _ = argument.partition(b"\0")
    return word.lower()
