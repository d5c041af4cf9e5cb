"""Keeps a table that runs out of IDs from affecting more than one command.

After `MAX_ROWID`, SQLite picks rowids at random. With AUTOINCREMENT, it reports a full disk
instead, and rolls back the whole transaction, unless the statement has a journal of its own. So
such tables get temporary triggers. Their `RAISE` never runs, but gives each insert that journal.
They also report a large ID, of which the failed statement would leave no trace.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final

from paxos.sqlite._disk.rows import rowid_of
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.sql import ROWID_NAMES, folded, quoted

MAX_ROWID: Final = (1 << 63) - 1

MAX_ROWID_REFUSED: Final = (
    f"the rowid {MAX_ROWID} is refused, because SQLite would pick later ones at random"
)

EXHAUSTED: Final = "a table with AUTOINCREMENT has run out of IDs: use smaller IDs"

REPORT_LARGE_ID: Final = "_paxos_large_id"
"""The function that the triggers call. It returns NULL."""

_LARGE: Final = MAX_ROWID - (1 << 32)
"""No statement can use up the IDs after a smaller one."""

_SELECT_TRIGGERS: Final = """
    select name, tbl_name from sqlite_temp_master where type = 'trigger' and name glob '_paxos *'
"""


class Targets:
    """What one statement can write, also through triggers and foreign keys."""

    __slots__ = ("columns", "tables", "with_new_rowids")

    def __init__(self) -> None:
        self.tables = set[str]()
        self.columns = set[tuple[str, str | None]]()
        """Those that it can update. None stands for an insert into the table."""

        self.with_new_rowids: set[str] | None = None
        """The result of `Rowids.changed_by`."""


class Rowids:
    """Checks the rowids of the tables of one schema."""

    def __init__(self, connection: sqlite3.Connection, schema: Schema) -> None:
        self._connection = connection
        self._tables = schema.tables
        self._selects: dict[str, str] = {}

    def has_maximum(self, tables: Iterable[str]) -> bool:
        """Whether one of these tables has `MAX_ROWID`."""
        return MAX_ROWID in map(self._largest, tables)

    def changed_by(self, targets: Targets) -> set[str]:
        """Return the tables in which a statement can give a row a new rowid."""
        return {
            table
            for table, column in targets.columns
            if column is None or folded(column) in {*ROWID_NAMES, *map(folded, self._keys(table))}
        }

    def _keys(self, table: str) -> list[str]:
        rows = self._connection.execute(f"pragma table_xinfo({quoted(table)})")
        return [name for _, name, _, _, _, is_key, _ in rows if is_key]

    def may_be_exhausted(self, tables: set[str]) -> bool:
        """Whether one of these tables is close to its last ID."""
        select = "select name from main.sqlite_sequence where cast(seq as integer) >= ?"
        counters = self._connection.execute(select, [_LARGE]).fetchall()
        if any(name in tables for (name,) in counters):
            return True
        return any(self._largest(table) >= _LARGE for table in tables & self._counted())

    def counts_any(self, tables: set[str]) -> bool:
        """Whether one of these tables has AUTOINCREMENT."""
        return not tables.isdisjoint(self._counted())

    def _largest(self, table: str) -> int:
        if table not in self._selects:
            if table not in self._tables:
                return 0
            rowid = rowid_of(self._connection, table)
            select = f"select max({rowid}) from main.{quoted(table)}"  # noqa: S608 - it is quoted
            self._selects[table] = select if rowid else "select 0"
        ((largest,),) = self._connection.execute(self._selects[table]).fetchall()
        return largest or 0

    def _counted(self) -> set[str]:
        return {name for name, sql in self._tables.items() if "autoincrement" in sql.lower()}

    def update_triggers(self) -> None:
        """Give each table with AUTOINCREMENT its triggers."""
        execute = self._connection.execute
        missing = self._counted()
        for name, table in execute(_SELECT_TRIGGERS).fetchall():
            if name in {f"_paxos insert {table}", f"_paxos update {table}"}:
                missing.discard(table)
            else:  # its table was renamed
                execute(f"drop trigger temp.{quoted(name)}")
        for table in sorted(missing):
            for statement in self._triggers_of(table):
                execute(statement)

    def drop_triggers(self) -> None:
        """Undo `update_triggers`. They change what a failed statement leaves behind."""
        for name, _ in self._connection.execute(_SELECT_TRIGGERS).fetchall():
            self._connection.execute(f"drop trigger temp.{quoted(name)}")

    def _triggers_of(self, table: str) -> Iterator[str]:
        rowid = rowid_of(self._connection, table)
        if not rowid:
            return
        columns = ", ".join([*map(quoted, self._keys(table)), *ROWID_NAMES])
        events = {"insert": "before insert", "update": f"after update of {columns}"}
        for verb, event in events.items():
            name = quoted(f"_paxos {verb} {table}")
            yield (
                f"create temp trigger {name} {event} on main.{quoted(table)} "
                f"when new.{rowid} >= {_LARGE} "
                f"begin select raise(abort, '') where {REPORT_LARGE_ID}(); end"
            )
