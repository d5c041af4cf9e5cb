"""Sums up the rows that statements write, so that a follower notices if it computes other values.

Temporary triggers add the CRC-32 of each new row, and subtract that of each old one. So the sum
depends neither on the order of the writes, nor on values that are overwritten again.

Triggers change what some SQL does. So the leader and its followers must have them for the same
statements, and the sum is part of the log's format. An FTS5 table can have none.
"""

import sqlite3
from collections.abc import Iterator
from itertools import batched
from typing import Final
from zlib import crc32

from msgspec import msgpack

from paxos.sqlite._disk.rows import rowid_of
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.sql import quoted

_PREFIX: Final = "_paxos rows "
_FUNCTIONS: Final = {"new": "_paxos_new_row", "old": "_paxos_old_row"}
_ROWS_OF: Final = {"insert": ["new"], "update": ["old", "new"], "delete": ["old"]}

_VALUES_PER_CALL: Final = 100
"""SQLite may allow no more than 127 arguments."""

_SELECT_TRIGGERS: Final = "select name from sqlite_temp_master where name glob '_paxos rows *'"

_SELECT_STORED_COLUMNS: Final = (
    "select name, hidden from pragma_table_xinfo(?, 'main') where hidden != 2 order by cid"
)

_encode: Final = msgpack.Encoder().encode


class RowTriggers:
    """Either all tables have their triggers, or none has. Drop them before the schema changes."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.total = 0
        self.exist: bool | None = False
        """None while a rollback may undo their latest change."""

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

    def look_up(self) -> bool:
        """Return whether the triggers exist. Outside of a transaction, remember that."""
        if self.exist is not None:
            return self.exist
        exist = bool(self._connection.execute(f"{_SELECT_TRIGGERS} limit 1").fetchall())
        if not self._connection.in_transaction:
            self.exist = exist
        return exist

    def create(self, schema: Schema) -> None:
        """Give the tables their triggers. This aborts the connection's unfinished statements."""
        self.exist = None
        for table in sorted(schema.tables.keys() - schema.shadows):
            for statement in self._definitions_for(table):
                self._connection.execute(statement)

    def drop(self) -> None:
        """Undo `create`."""
        self.exist = None
        for (name,) in self._connection.execute(_SELECT_TRIGGERS).fetchall():
            self._connection.execute(f"drop trigger temp.{quoted(name)}")

    def _definitions_for(self, table: str) -> Iterator[str]:
        columns = self._connection.execute(_SELECT_STORED_COLUMNS, [table]).fetchall()
        if rowid := rowid_of(self._connection, table):
            columns.insert(0, (rowid, False))
        for event, rows in _ROWS_OF.items():
            name = quoted(f"{_PREFIX}{event} {table}")
            body = " ".join(call for row in rows for call in _calls_for(table, row, columns))
            target = f"main.{quoted(table)}"
            yield f"create temp trigger {name} after {event} on {target} begin {body} end"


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
