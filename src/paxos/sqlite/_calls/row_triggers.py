"""Sums up the rows that statements write, so that a follower notices if it computes other values.

Temporary triggers add the CRC-32 of each new row, and subtract that of each old one. So the sum
depends neither on the order of the writes, nor on values that are overwritten again.

Triggers change what some SQL does. So the leader and its followers must have them for the same
statements, and the sum is part of the log's format. An FTS5 table can have none.

Creating one takes longer the more there are, so a table gets them just before a statement that can
write it. Nodes differ in which other tables have them, which has no effect on that statement.
"""

import sqlite3
from collections.abc import Iterator
from itertools import batched, count
from typing import Final
from zlib import crc32

from msgspec import msgpack

from paxos.sqlite._disk.rows import rowid_of
from paxos.sqlite._language.sql import quoted

_PREFIX: Final = "_paxos rows "
_FUNCTIONS: Final = {"new": "_paxos_new_row", "old": "_paxos_old_row"}
_ROWS_OF: Final = {"insert": ["new"], "update": ["old", "new"], "delete": ["old"]}

_VALUES_PER_CALL: Final = 100
"""SQLite may allow no more than 127 arguments."""

_FROM_TRIGGERS: Final = "from sqlite_temp_master where name glob '_paxos rows *'"
_SELECT_NAMES: Final = f"select name {_FROM_TRIGGERS} order by rowid desc"
_SELECT_NEWEST: Final = f"select sql {_FROM_TRIGGERS} order by rowid desc limit 1"
_SELECT_TABLES: Final = f"select tbl_name {_FROM_TRIGGERS} group by 1 having count(*) = 3"

_SELECT_STORED_COLUMNS: Final = (
    "select name, hidden from pragma_table_xinfo(?, 'main') where hidden != 2 order by cid"
)

_encode: Final = msgpack.Encoder().encode


class RowTriggers:
    """The triggers of one connection. Drop them before the schema changes."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.total = 0
        self.is_settled = True
        """False while a rollback may undo their latest change. Then `look_up` before `are_for`."""

        self._found: tuple[list[tuple[str]], frozenset[str]] = ([], frozenset())
        """The newest trigger, if there is one, and the tables that have all of theirs."""

        self._serial_numbers = count()
        self._connection = connection
        connection.create_function(_FUNCTIONS["new"], -1, self._add)
        connection.create_function(_FUNCTIONS["old"], -1, self._subtract)

    def _add(self, *values: object) -> None:
        self.total += crc32(_encode(values))

    def _subtract(self, *values: object) -> None:
        self.total -= crc32(_encode(values))

    @property
    def checksum(self) -> int:
        """The stored form of `total`."""
        return self.total & 0xFFFF_FFFF

    def are_for(self, tables: frozenset[str] | None) -> bool:
        """Whether these tables have their triggers, or with None, whether there is no trigger."""
        newest, covered = self._found
        return not newest if tables is None else tables <= covered

    def look_up(self) -> None:
        """Find out which triggers exist.

        They come and go like a stack, and each has a serial number, so the newest implies the rest.
        """
        execute = self._connection.execute
        newest = execute(_SELECT_NEWEST).fetchall()
        if newest != self._found[0]:
            self._found = newest, frozenset(table for (table,) in execute(_SELECT_TABLES))
        self.is_settled = not self._connection.in_transaction

    def create(self, tables: frozenset[str]) -> None:
        """Give these tables their triggers. This aborts the connection's unfinished statements."""
        self.is_settled = False
        _, covered = self._found
        for table in sorted(tables - covered):
            for statement in self._definitions_for(table):
                self._connection.execute(statement)
        self.look_up()

    def drop(self) -> None:
        """Undo each `create`."""
        self.is_settled = False
        for (name,) in self._connection.execute(_SELECT_NAMES).fetchall():
            self._connection.execute(f"drop trigger temp.{quoted(name)}")

    def _definitions_for(self, table: str) -> Iterator[str]:
        columns = self._connection.execute(_SELECT_STORED_COLUMNS, [table]).fetchall()
        if rowid := rowid_of(self._connection, table):
            columns.insert(0, (rowid, False))
        for event, rows in _ROWS_OF.items():
            name = quoted(f"{_PREFIX}{event} {table}")
            body = " ".join(call for row in rows for call in _calls_for(table, row, columns))
            target = f"main.{quoted(table)}"
            yield (
                f"create temp trigger if not exists {name} after {event} on {target} "
                f"begin /* {next(self._serial_numbers)} */ {body} end"
            )


def _calls_for(table: str, row: str, columns: list[tuple[str, int]]) -> Iterator[str]:
    """Yield the statements that pass on the "old" or the "new" row."""
    for number, part in enumerate(batched(columns, _VALUES_PER_CALL, strict=False)):
        tag = crc32(table.encode(), number)
        values = ", ".join(_value_of(row, name, is_generated) for name, is_generated in part)
        yield f"select {_FUNCTIONS[row]}({tag}, {values});"


def _value_of(row: str, column: str, is_generated: int) -> str:
    """Text becomes a blob, because `sqlite3` cannot pass on text that is not valid UTF-8."""
    if is_generated and row == "old":
        return "null"  # a node that has loaded a snapshot has computed it again
    value = f"{row}.{quoted(column)}"
    return f"case typeof({value}) when 'text' then cast({value} as blob) else {value} end"


def why_refuse_row_function(name: str | None, trigger: str | None) -> str:
    """Return why SQL must not call this function, or "". The arguments are an authorizer's."""
    if name not in _FUNCTIONS.values() or (trigger or "").startswith(_PREFIX):
        return ""
    return f"{name}() is refused, because it belongs to the library"
