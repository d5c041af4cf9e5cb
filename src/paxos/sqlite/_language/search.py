"""The rules for full-text search. No I/O.

An FTS5 table keeps its contents in ordinary *shadow tables*, which a copy includes. Two of them
hold the index. Its layout depends on the release of SQLite, but its answers do not. So nodes never
compare the index, and nothing that reveals its layout may reach a command.

The reasons are part of a command's result, so never reword one.
"""

import sqlite3
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Final

from paxos.sqlite._language.sql import (
    folded,
    list_at,
    names_in,
    tokens_in,
    unquoted,
)

SEARCH_FUNCTIONS: Final = frozenset({"bm25", "highlight", "match", "snippet"})

MAX_CRISISMERGE: Final = 100
"""With far more, the index runs out of segments, which SQLite reports as a full disk."""

INCONSISTENT: Final = (
    "a full-text index does not match its content: 'delete' only rows that are indexed, with the "
    "values that they had. To repair the index, 'rebuild' it"
)

_OPTIONS: Final = ("columnsize", "content", "content_rowid", "detail", "prefix", "tokenize")
"""Later ones, such as `contentless_delete`, store numbers that depend on the layout."""

_ROW_COMMANDS: Final = ("delete", "delete-all", "rebuild")

_SETTINGS: Final = ("automerge", "crisismerge", "hashsize", "pgsz", "rank", "usermerge")
"""A connection remembers them after a rollback, and only a migration is followed by a new one."""

_MERGES: Final = ("merge", "optimize")
"""In SQLite 3.40, each one can add a level to the index, which is corrupt after 2,000 levels."""

_CHANGES_OF_FIRST: Final = {
    sqlite3.SQLITE_DELETE,
    sqlite3.SQLITE_DROP_TABLE,
    sqlite3.SQLITE_INSERT,
    sqlite3.SQLITE_UPDATE,
}

_CHANGES_OF_SECOND: Final = {
    sqlite3.SQLITE_ALTER_TABLE,
    sqlite3.SQLITE_CREATE_INDEX,
    sqlite3.SQLITE_CREATE_TEMP_TRIGGER,
    sqlite3.SQLITE_CREATE_TRIGGER,
}
"""The actions that change a table, by the argument of the authorizer that names it."""


@dataclass(frozen=True)
class SearchTable:
    """The definition of an FTS5 table. All but its name is `folded`, and without quotes."""

    name: str
    columns: list[list[str]]
    options: list[tuple[str, str]]

    @cached_property
    def index(self) -> list[str]:
        """The shadow tables whose rows differ between nodes."""
        return [f"{self.name}_data", f"{self.name}_idx"]

    @cached_property
    def documents(self) -> list[str]:
        """The shadow tables that have a row for each document, with its rowid."""
        options = dict(self.options)
        tables: list[str] = []
        if "content" not in options:
            tables.append(f"{self.name}_content")
        if options.get("columnsize") != "0":
            tables.append(f"{self.name}_docsize")
        return tables

    @property
    def config(self) -> str:
        """The shadow table with the settings."""
        return f"{self.name}_config"

    @cached_property
    def shadows(self) -> list[str]:
        """All of its shadow tables."""
        return [self.config, *self.documents, *self.index]

    def why_refuse_options(self) -> str:
        """Return why this table cannot be replicated, or ""."""
        for option, _ in self.options:
            if option not in _OPTIONS:
                return f"the FTS5 option {option} is refused: use only {', '.join(_OPTIONS)}"
        return ""

    def why_refuse_settings(self, settings: Mapping[str, object]) -> str:
        """Return why these rows of `config` are unsafe, or ""."""
        for setting, value in settings.items():
            if folded(setting) not in {*_SETTINGS, "version"}:
                return f"the FTS5 setting '{setting}' of {self.name} is refused"
            is_large = isinstance(value, int) and value > MAX_CRISISMERGE
            if folded(setting) == "crisismerge" and is_large:
                return f"'crisismerge' of {self.name} is refused above {MAX_CRISISMERGE}"
        return ""


def search_table_in(name: str, sql: str) -> SearchTable | None:
    """Return the FTS5 table that a row of `sqlite_master` defines, if it defines one."""
    return parse_search_table(name, sql) if sql.startswith("CREATE VIRTUAL") else None


def parse_search_table(name: str, sql: str) -> SearchTable | None:
    """Return the table that a CREATE VIRTUAL TABLE statement defines, unless it is not FTS5."""
    tokens = tokens_in(sql)
    start = tokens.index("(") if "(" in tokens else 0
    if _name(tokens[start - 1]) != "fts5":
        return None
    table = SearchTable(name, [], [])
    arguments, _ = list_at(tokens, start)
    for argument in filter(None, arguments):
        match [_name(token) for token in argument]:
            case [option, "=", *value]:
                table.options.append((option, "".join(value)))
            case column:
                table.columns.append(column)
    return table


def why_refuse_commands(sql: str, tables: Mapping[str, SearchTable], *, is_migration: bool) -> str:
    """Return why a statement or trigger has a refused `INSERT INTO t(t) VALUES (command)`."""
    for table, value in _special_inserts(sql):
        reason = _why_refuse_command(value, is_migration=is_migration) if table in tables else ""
        if reason:
            return reason
    return ""


def _why_refuse_command(value: list[str], *, is_migration: bool) -> str:
    if len(value) != 1 or not value[0].startswith(("'", '"')):
        return "an FTS5 command is refused unless it is a literal, such as 'delete'"
    command = _name(value[0])
    if command in _ROW_COMMANDS:
        return ""
    if command in {*_SETTINGS, *_MERGES}:
        return "" if is_migration else f"the FTS5 command '{command}' is refused: use a migration"
    return f"the FTS5 command '{command}' is refused, because it differs between nodes"


@lru_cache(maxsize=4096)
def _special_inserts(sql: str) -> list[tuple[str, list[str]]]:
    """Return each table that gets a value in a column of its own name, and that value's tokens."""
    tokens = tokens_in(sql)
    inserts: list[tuple[str, list[str]]] = []
    for position, token in enumerate(tokens):
        if folded(token) == "into":
            inserts += _special_values(tokens, position + 1)
    return inserts


def _special_values(tokens: list[str], position: int) -> Iterator[tuple[str, list[str]]]:
    def word(offset: int) -> str:
        return folded("".join(tokens[position + offset : position + offset + 1]))

    if word(1) == ".":
        position += 2
    table = unquoted(word(0))
    position += 3 if word(1) == "as" else 1
    if word(0) != "(":
        return
    columns, position = list_at(tokens, position)
    names = [_name("".join(column)) for column in columns]
    if table not in names:
        return
    column = names.index(table)
    if word(0) == "select":
        values, _ = list_at(tokens, position, ends={"from", "where", ";"})
        yield table, values[column] if column < len(values) else []
        return
    if word(0) != "values":
        yield table, []
    while word(0) in {"values", ","}:
        values, position = list_at(tokens, position + 1)
        yield table, values[column] if column < len(values) else []


def why_refuse_shadow(
    action: int, first: str | None, second: str | None, tables: Mapping[str, SearchTable]
) -> str:
    """Return why the user's own SQL may not do this. The arguments are an authorizer's."""
    name = folded(str(second if action in _CHANGES_OF_SECOND else first))
    is_change = action in _CHANGES_OF_FIRST or action in _CHANGES_OF_SECOND
    for table in tables.values():
        if is_change and name in map(folded, table.shadows):
            return f"a change of {name} is refused: change only the FTS5 table {table.name}"
        if action == sqlite3.SQLITE_READ and name in map(folded, table.index):
            return f"the table {name} is refused, because it differs between nodes"
    return ""


def is_part_of_search(
    action: int, first: str | None, second: str | None, schema: str | None
) -> bool:
    """Whether a search needs this, although it is refused without FTS5 tables."""
    if action == sqlite3.SQLITE_PRAGMA:  # FTS5 itself asks whether its cache is still valid
        return (first, schema) == ("data_version", "main")
    return action == sqlite3.SQLITE_FUNCTION and second in SEARCH_FUNCTIONS


def reads_data_version(sql: str) -> bool:
    """Whether the user's own SQL has the pragma that `is_part_of_search`."""
    return ("pragma", "data_version") in pairwise(names_in(sql))


def _name(token: str) -> str:
    return folded(unquoted(token))
