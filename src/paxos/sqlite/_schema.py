"""What the guard needs to know about the tables. It is read once after each change."""

import re
import sqlite3
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Final

from paxos.sqlite._rules import DATE_FUNCTIONS, OWN_TABLES
from paxos.sqlite._sql import calls_in, unquoted, words_in

_SELECT: Final = "select type, name, tbl_name, sql from sqlite_master where sql not null"

_DATE_CALL: Final = re.compile(rf"\b(?:{'|'.join(DATE_FUNCTIONS)})\s*\(", re.IGNORECASE)


class Schema:
    """The definitions in a database at one moment."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.definitions: list[tuple[str, str, str, str]]
        self.definitions = connection.execute(_SELECT).fetchall()
        self.tables = {
            name: sql
            for kind, name, _, sql in self.definitions
            if kind == "table" and name not in {*OWN_TABLES, "sqlite_sequence"}
        }
        """The definitions of the user's tables."""

    @cached_property
    def indexed_calls(self) -> dict[str, set[str]]:
        """The date functions in indexes and generated columns, and the tables that have those."""
        tables: dict[str, set[str]] = {}
        for kind, _, table, sql in self.definitions:
            for function in _indexed_calls_in(kind, sql):
                tables.setdefault(function, set()).add(table)
        return tables

    def has_dates(self, query: str) -> bool:
        """Whether a query may call a date function, also through a view or a generated column."""
        return _matches(self._mention_of_dates, query)

    @cached_property
    def _mention_of_dates(self) -> str:
        views = {name: sql for kind, name, _, sql in self.definitions if kind == "view"}
        names = [name for name, sql in self.tables.items() if _indexed_calls_in("table", sql)]
        if names or any(map(_DATE_CALL.search, views.values())):
            names += views
        patterns = [_DATE_CALL.pattern, *map(re.escape, names)]
        return "|".join(patterns)


@lru_cache(maxsize=128)
def _matches(pattern: str, query: str) -> bool:
    return re.search(pattern, query, re.IGNORECASE) is not None


@lru_cache(maxsize=4096)
def _indexed_calls_in(kind: str, sql: str) -> frozenset[str]:
    if kind not in {"index", "table"}:
        return frozenset()
    return frozenset(
        call.name
        for call in calls_in(sql)
        if call.name in DATE_FUNCTIONS and (kind == "index" or "as" in call.enclosing)
    )


def refers_to_own_table(sql: str) -> bool:
    """Whether a definition has a foreign key to a table of the library."""
    words = words_in(sql)
    return any(
        word == "references" and unquoted(name) in OWN_TABLES for word, name in pairwise(words)
    )
