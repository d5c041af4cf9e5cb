"""Keeps a table that runs out of IDs from affecting more than one command.

After `MAX_ROWID`, SQLite picks rowids at random. With AUTOINCREMENT, it reports a full disk.
"""

import sqlite3
from collections.abc import Iterable
from typing import Final

from paxos.sqlite._disk.rows import rowid_of
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.sql import ROWID_NAMES, folded, quoted

MAX_ROWID: Final = (1 << 63) - 1

MAX_ROWID_REFUSED: Final = (
    f"the rowid {MAX_ROWID} is refused, because SQLite would pick later ones at random"
)

EXHAUSTED: Final = "a table with AUTOINCREMENT has run out of IDs: use smaller IDs"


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
