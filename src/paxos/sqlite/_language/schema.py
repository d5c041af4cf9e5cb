"""What the guard needs to know about the tables. It is read once after each change."""

import sqlite3
from functools import cached_property, lru_cache, partial
from itertools import pairwise
from typing import Final

from paxos.errors import MisuseError
from paxos.sqlite._language.rules import DATE_FUNCTIONS, OWN_TABLES
from paxos.sqlite._language.search import (
    search_table_in,
    why_refuse_commands,
)
from paxos.sqlite._language.search_depth import why_refuse_stored_search
from paxos.sqlite._language.sql import (
    all_names_in,
    calls_in,
    folded,
    quoted,
    reads_history,
    routines_in,
    special_verb,
    unquoted,
    words_in,
)

_SELECT: Final = "select type, name, tbl_name, sql from sqlite_master where sql not null"


class Schema:
    """The definitions in a database at one moment."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.definitions: list[tuple[str, str, str, str]]
        self.definitions = connection.execute(_SELECT).fetchall()
        found = (search_table_in(name, sql) for _, name, _, sql in self.definitions)
        self.searches = {folded(table.name): table for table in found if table is not None}
        """The FTS5 tables, by their `folded` names."""

        self.search_names = frozenset(self.searches)
        """Those names, as a key for a cache."""

        self.shadows = {name for table in self.searches.values() for name in table.shadows}
        """The tables that those have created."""

        omitted = {*OWN_TABLES, "sqlite_sequence", *(it.name for it in self.searches.values())}
        self.tables = {
            name: sql
            for kind, name, _, sql in self.definitions
            if kind == "table" and name not in omitted
        }
        """The definitions of the tables that store the user's rows."""

        self.triggers = {name: sql for kind, name, _, sql in self.definitions if kind == "trigger"}

    @cached_property
    def ordinary_tables(self) -> frozenset[str]:
        """The names of the `tables` that are not `shadows`."""
        return frozenset(self.tables.keys() - self.shadows)

    @cached_property
    def has_deferred_keys(self) -> bool:
        """Whether a foreign key may be checked only at a commit."""
        return any("deferred" in sql.lower() for sql in self.tables.values())

    @cached_property
    def reads_history(self) -> bool:
        """Whether a default, trigger or view may depend on the connection's previous statement."""
        return any(reads_history(sql) for *_, sql in self.definitions)

    def why_refuse_routines(self, statement: str, mentions: set[str]) -> str:
        """Return why a write may reach one of these `routines_in` through the schema, or ""."""
        if self._routines.isdisjoint(mentions) or special_verb(statement) == "drop":
            return ""
        checks_all = special_verb(statement) == "alter"  # it compiles each view and trigger
        names = all_names_in(statement)
        for kind, name, table, sql in self.definitions:
            used = mentions.intersection(routines_in(sql))
            if used and (checks_all or not self._names_that_reach(table).isdisjoint(names)):
                return (
                    f"the {kind} {name} is refused, because it uses the application's "
                    f"`{min(used)}`, which other nodes lack: replace it in a migration"
                )
        return ""

    @cached_property
    def _routines(self) -> frozenset[str]:
        return frozenset[str]().union(*(routines_in(sql) for *_, sql in self.definitions))

    def _names_that_reach(self, table: str) -> set[str]:
        """Return the tables and views whose use may run a part of this one's definition."""
        names = [folded(table)]
        for name in names:  # it grows meanwhile
            for _, _, owner, sql in self.definitions:
                pairs = [*pairwise(map(unquoted, words_in(sql)))]
                parents = {it for word, it in pairs if word == "references"}
                found = parents if folded(owner) == name else set[str]()  # by their actions
                if any(it == name and word != "references" for word, it in pairs):
                    found.add(folded(owner))
                names += sorted(found.difference(names))
        return set(names)

    def why_refuse_searches(self) -> str:
        """Return why an FTS5 table, or a view or trigger that uses one, is refused, or ""."""
        reasons = [table.why_refuse_options() for table in self.searches.values()]
        if self.searches:
            why_refuse = partial(why_refuse_commands, tables=self.searches, is_migration=False)
            reasons += map(why_refuse, self.triggers.values())
            for name, sql in [*self._views.items(), *self.triggers.items()]:
                reasons.append(self._why_refuse_stored(name, sql))
        return next(filter(None, reasons), "")

    def _why_refuse_stored(self, name: str, sql: str) -> str:
        return why_refuse_stored_search(name, sql, self.search_names)

    def _names_reached_by(self, statement: str) -> frozenset[str]:
        names = all_names_in(statement)
        return names if names.isdisjoint(self._views) else names | self._names_in_views

    @cached_property
    def _views(self) -> dict[str, str]:
        return {folded(name): sql for kind, name, _, sql in self.definitions if kind == "view"}

    @cached_property
    def _names_in_views(self) -> frozenset[str]:
        return frozenset[str]().union(*map(all_names_in, self._views.values()))

    def may_use_shadows(self, statement: str) -> bool:
        """Whether a statement may use a shadow table by itself, or through a view or trigger."""
        names = self._names_reached_by(statement) | self._names_in_triggers
        return not names.isdisjoint(map(folded, self.shadows))

    @cached_property
    def _names_in_triggers(self) -> frozenset[str]:
        return frozenset[str]().union(*map(self._names_reached_by, self.triggers.values()))

    @cached_property
    def indexed_calls(self) -> dict[str, set[str]]:
        """The date functions in indexes and generated columns, and the tables that have those."""
        tables: dict[str, set[str]] = {}
        for kind, _, table, sql in self.definitions:
            for function in _indexed_calls_in(kind, sql):
                tables.setdefault(function, set()).add(table)
        return tables


@lru_cache(maxsize=4096)
def _indexed_calls_in(kind: str, sql: str) -> frozenset[str]:
    if kind not in {"index", "table"}:
        return frozenset()
    return frozenset(
        call.name
        for call in calls_in(sql)
        if call.name in DATE_FUNCTIONS and (kind == "index" or "as" in call.enclosing)
    )


def check_search_settings(connection: sqlite3.Connection, schema: Schema) -> None:
    """Raise `MisuseError` if an FTS5 table has a setting that is unsafe."""
    for table in schema.searches.values():
        select = f"select k, v from main.{quoted(table.config)}"  # noqa: S608 - it is quoted
        if reason := table.why_refuse_settings(dict(connection.execute(select))):
            raise MisuseError(reason)


def refers_to_own_table(sql: str) -> bool:
    """Whether a definition has a foreign key to a table of the library."""
    words = words_in(sql)
    return any(
        word == "references" and unquoted(name) in OWN_TABLES for word, name in pairwise(words)
    )
