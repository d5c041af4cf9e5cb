"""The statements that concern a connection: its settings, its catalog, and its first write."""

import re
from functools import lru_cache
from typing import Final

from paxos.sqlite._language.actions import Action, Verb
from paxos.sqlite._language.rules import KEYS_STAY_ON, OWN_TABLES
from paxos.sqlite._language.sql import (
    CACHED_STATEMENTS,
    ROWID_NAMES,
    all_names_in,
    find_tokens,
    folded,
    unquoted,
    without_lead,
)

SETTINGS: Final = {
    "busy_timeout": "0",
    "cache_size": "0",
    "foreign_keys": "1",
    "journal_mode": "'wal'",
    "journal_size_limit": "0",
    "legacy_alter_table": "0",
    "mmap_size": "0",
    "read_uncommitted": "0",
    "synchronous": "0",
    "temp_store": "0",
    "wal_autocheckpoint": "0",
}
"""The pragmas that programs set when they connect, and what they read as. The library decides."""

LIST_DATABASES: Final = "select 0 as seq, 'main' as name, '' as file"
"""In place of `PRAGMA database_list`, whose paths differ between nodes."""

_CATALOGS: Final = frozenset({"sqlite_master", "sqlite_schema"})

_USERS_PART: Final = f"(select * from main.sqlite_master where tbl_name not in {OWN_TABLES})"  # noqa: S608 - a constant

_DML: Final = re.compile(
    r"(?: [ \t\n\f\r] | --[^\n]* | /\*.*?\*/ )*+ (?: delete | insert | replace | update )",
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)


def begins_transaction(sql: str) -> bool:
    """Whether `sqlite3` by default begins a transaction for a write. It looks only at the text."""
    return _DML.match(sql) is not None


def in_place_of_setting(sql: str, action: Action, *, is_migration: bool) -> str:
    """Return the statement to run for one of the `SETTINGS`, or "" if there is none."""
    if is_migration and action.name == "legacy_alter_table":
        return sql
    if action.verb is Verb.SET_PRAGMA:
        return ""
    if is_migration and action.name == "foreign_keys":
        return "select 0 as foreign_keys"
    return f"select {SETTINGS[action.name]} as {action.name}"


def why_refuse_setting(action: Action, *, in_transaction: bool) -> str:
    """Return why a command or query must not skip one of the `SETTINGS`, or ""."""
    if not action.is_unusual:
        return ""
    if action.name == "legacy_alter_table":
        return "PRAGMA legacy_alter_table = ON is refused here: change tables in a @migration"
    return "" if in_transaction else KEYS_STAY_ON  # there, SQLite ignores it too


@lru_cache(maxsize=CACHED_STATEMENTS)
def without_own_tables(sql: str) -> str:
    """Hide the library's tables from a read, because tools describe each one that they find."""
    if "sqlite_" not in sql.lower():
        return sql
    names = all_names_in(sql)
    catalogs = sorted(_CATALOGS & names)
    if not catalogs or not names.isdisjoint(ROWID_NAMES):  # the filtered catalog has no rowid
        return sql
    filtered = ", ".join(f"{name} as {_USERS_PART}" for name in catalogs)
    text = _unqualified(without_lead(sql))
    tokens = find_tokens(text)
    match [folded(token[0]) for token in tokens[:2]]:
        case ["select", _]:
            return f"with {filtered} {text}"
        case ["with", "recursive"]:
            return f"with recursive {filtered}, {text[tokens[1].end() :]}"
        case ["with", _]:
            return f"with {filtered}, {text[tokens[0].end() :]}"
        case _:
            return sql


def _unqualified(sql: str) -> str:
    """Remove `main.` from the names of the catalog."""
    tokens = find_tokens(sql)
    for schema, dot, table in reversed([*zip(tokens, tokens[1:], tokens[2:], strict=False)]):
        is_in_main = folded(unquoted(schema[0])) == "main" and dot[0] == "."
        if is_in_main and folded(unquoted(table[0])) in _CATALOGS:
            sql = f"{sql[: schema.start()]} {sql[table.start() :]}"
    return sql
