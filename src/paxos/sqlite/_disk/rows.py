"""The contents of a database as chunks, which do not depend on the layout of its file.

Each chunk is a msgpack array. They come in this order:

- `["migrations", checksums]`: the migrations that have run;
- `["sql", statement]`: each table, index and view, in the order of their creation;
- `["table", name, columns]`, and then `["rows", rows]`: each table in the order of its key, with
  its rowid as the first column, and `sqlite_sequence` last;
- `["sql", statement]`: each trigger, so that none fires during a load.

An FTS5 table has a statement, and the rows of its shadow tables. Each chunk of its index does
depend on the layout, and is wrapped as `["local", chunk]`.
"""

import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import lru_cache
from typing import Any, Final

from msgspec import Raw, Struct, msgpack

from paxos._history.sqlite_statistics import without_statistics
from paxos.codec._decoders import msgpack_decoder
from paxos.sqlite._disk.files import begin_load
from paxos.sqlite._language.rules import OWN_TABLES
from paxos.sqlite._language.search import search_table_in
from paxos.sqlite._language.sql import ROWID_NAMES, quoted, words_in
from paxos.state_machine._database.storage import LOCAL_HEAD
from paxos.state_machine._errors import MachineError

ROWS_BYTES: Final = 64 << 10
"""A chunk ends with the row that reaches this size."""

_SELECT_TEXT_DEFAULTS: Final = """
    select dflt_value from pragma_table_xinfo(?)
    where (type like '%char%' or type like '%clob%' or type like '%text%')
        and dflt_value not null
"""

_BOOLEANS: Final = frozenset({"true", "false"})
"""As the default of a text column, these are integers in some releases of SQLite."""

_DIRECTIONS: Final = {False: "asc", True: "desc"}

_RAW_TEXT: Final = 1
"""The msgpack extension for text that is not valid UTF-8."""

_CLEAR_COUNTERS: Final = "delete from sqlite_sequence"
"""A load's inserts fill this table with numbers that may differ from the original ones."""

STATISTICS: Final = frozenset({"sqlite_stat1", "sqlite_stat2", "sqlite_stat3", "sqlite_stat4"})
"""The tables that ANALYZE creates. They are not part of the state."""


class Migrations(Struct, array_like=True, tag="migrations"):
    checksums: list[bytes]


class _Statement(Struct, array_like=True, tag="sql"):
    sql: str


class _Table(Struct, array_like=True, tag="table"):
    name: str
    columns: list[str]


class _Rows(Struct, array_like=True, tag="rows"):
    rows: list[Any]


_encode = msgpack.Encoder().encode
_migrations = msgpack_decoder(Migrations)
_chunks: msgpack.Decoder[_Statement | _Table | _Rows] = msgpack_decoder(_Statement | _Table | _Rows)


def decode_migrations(chunk: bytes) -> list[bytes]:
    """Return the checksums in the first chunk."""
    return _migrations.decode(chunk).checksums


class _Contents:
    """What a database holds, apart from the library's tables and any statistics."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        everything = connection.execute(
            "select type, name, tbl_name, sql from sqlite_master order by rowid"
        )
        omitted = STATISTICS.union(OWN_TABLES)
        schema = [(kind, name, sql) for kind, name, of, sql in everything if of not in omitted]
        found = (search_table_in(name, sql or "") for _, name, sql in schema)
        searches = {table.name: table for table in found if table is not None}
        shadows = {name for table in searches.values() for name in table.shadows}
        schema = [
            (kind, name, sql)
            for kind, name, sql in schema
            if kind != "table" or name not in shadows
        ]
        self.definitions: tuple[tuple[str, str], ...] = tuple(
            (name, sql)
            for kind, name, sql in schema
            if kind != "trigger" and not name.startswith("sqlite_")  # SQLite creates its own
        )
        self.triggers: list[str] = [sql for kind, _, sql in schema if kind == "trigger"]
        self.indexes = {name for table in searches.values() for name in table.index}
        """The shadow tables whose rows depend on the layout."""

        self.tables: list[str] = []
        tables = [name for kind, name, _ in schema if kind == "table"]
        for name in sorted(tables, key=lambda name: name == "sqlite_sequence"):
            self.tables += searches[name].shadows if name in searches else [name]


def dump(connection: sqlite3.Connection, migrations: list[bytes]) -> Iterator[bytes]:
    """Yield the chunks of a database. The caller has begun a transaction."""
    connection.text_factory = _decode_text
    yield _encode(Migrations(migrations))
    contents = _Contents(connection)
    _check_definitions(contents.definitions)
    for _, sql in contents.definitions:
        yield _encode(_Statement(sql))
    for name in contents.tables:
        head = LOCAL_HEAD if name in contents.indexes else b""
        for chunk in _dump_table(connection, name):
            yield head + chunk
    for sql in contents.triggers:
        yield _encode(_Statement(sql))


def newest_first(connection: sqlite3.Connection) -> tuple[list[bytes], list[Iterator[bytes]]]:
    """Return the chunks of the schema, and those of each table from its highest key down."""
    connection.text_factory = _decode_text
    contents = _Contents(connection)
    statements = [*(sql for _, sql in contents.definitions), *contents.triggers]
    names = [name for name in contents.tables if name not in contents.indexes]
    return (
        [_encode(_Statement(sql)) for sql in statements],
        [_dump_table(connection, name, is_reversed=True) for name in names],
    )


@lru_cache(maxsize=4)
def _check_definitions(definitions: tuple[tuple[str, str], ...]) -> None:
    """Raise `MachineError` if another program has added something that a load cannot create."""
    with closing(sqlite3.Connection(":memory:")) as scratch:
        begin_load(scratch)
        for name, sql in definitions:
            if sql.startswith("CREATE VIRTUAL") and search_table_in(name, sql) is None:
                raise _cannot_copy(name, "it is a virtual table")
            try:
                scratch.execute(sql)
            except sqlite3.Error as error:
                raise _cannot_copy(name, str(error)) from error


def _cannot_copy(name: str, reason: str) -> MachineError:
    return MachineError(
        f"a copy of the database could not be restored, because of {name}: {reason}. Stop this "
        f"node, and drop {name} with the program that created it, or run `paxos repair`"
    )


def drop_statistics(execute: Callable[[str], object]) -> None:
    """Undo an ANALYZE, after which this node could read rows in another order than its peers."""
    for name in sorted(STATISTICS):
        execute(f"drop table if exists {name}")


def _decode_text(data: bytes) -> str | msgpack.Ext:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return msgpack.Ext(_RAW_TEXT, data)


def _dump_table(
    connection: sqlite3.Connection, table: str, *, is_reversed: bool = False
) -> Generator[bytes]:
    columns, order = _columns_and_order(connection, table, is_reversed=is_reversed)
    names = ", ".join(map(quoted, columns))
    select = f"select {names} from {quoted(table)} not indexed {order}"  # noqa: S608 - all are quoted
    heading = [_encode(_Table(table, columns))]  # an empty table has no chunk
    for chunk in _in_chunks(connection.execute(select)):
        yield from heading
        heading = []
        yield chunk


def _in_chunks(rows: Iterable[object]) -> Iterator[bytes]:
    encoded: list[Raw] = []
    size = 0
    for row in rows:
        data = _encode(row)
        encoded.append(Raw(data))
        size += len(data)
        if size >= ROWS_BYTES:
            yield _encode(_Rows(encoded))
            encoded = []
            size = 0
    if encoded:
        yield _encode(_Rows(encoded))


def _columns_and_order(
    connection: sqlite3.Connection, table: str, *, is_reversed: bool
) -> tuple[list[str], str]:
    """Return the columns to copy, and the clause that reads the rows in their stored order."""
    declared = connection.execute("select name, hidden from pragma_table_xinfo(?)", [table])
    is_generated = dict[str, int](declared)
    columns = [name for name in is_generated if not is_generated[name]]
    # Only a table WITHOUT ROWID is also an index.
    keys = connection.execute(
        'select name, coll, "desc" from pragma_index_xinfo(?) where key', [table]
    )
    terms = [
        f"{quoted(name)} collate {quoted(collation)} {_DIRECTIONS[is_descending != is_reversed]}"
        for name, collation, is_descending in keys
    ]
    if terms:
        return columns, f"order by {', '.join(terms)}"
    rowid = rowid_of(connection, table)
    if not rowid:
        raise sqlite3.DataError("its columns rowid, oid and _rowid_ hide its rowid: rename one")
    return [rowid, *columns], f"order by {rowid} {_DIRECTIONS[is_reversed]}"


def rowid_of(connection: sqlite3.Connection, table: str) -> str:
    """Return a name for the rowid of a table, or "" if it has none or its columns hide it."""
    if connection.execute("select 1 from pragma_index_xinfo(?)", [table]).fetchall():
        return ""
    columns = connection.execute("select lower(name) from pragma_table_xinfo(?)", [table])
    taken = {name for (name,) in columns}
    return next((name for name in ROWID_NAMES if name not in taken), "")


def try_copy(connection: sqlite3.Connection, table: str) -> None:
    """Copy a table whose definition has just changed, and raise any error that a load would.

    SQLite checks a row when it is inserted, but not when it gains a column. A default is the same
    in all rows, so one chunk suffices, unless the newest column is generated.

    Raises `DataError` if the copy differs, because the load converted a default to another type.
    """
    for (default,) in connection.execute(_SELECT_TEXT_DEFAULTS, [table]).fetchall():
        if _BOOLEANS.intersection(words_in(default)):
            raise sqlite3.DataError("a text column defaults to TRUE or FALSE: quote the default")
    statements = connection.execute(
        "select sql from sqlite_master where tbl_name = ? and type != 'trigger' and sql not null "
        "order by rowid",
        [table],
    ).fetchall()
    newest_column = "select hidden from pragma_table_xinfo(?) order by cid desc limit 1"
    ((is_generated,),) = connection.execute(newest_column, [table]).fetchall()
    connection.text_factory = _decode_text
    try:
        with (
            closing(sqlite3.Connection(":memory:")) as scratch,
            closing(_dump_table(connection, table)) as chunks,
        ):
            begin_load(scratch)
            scratch.text_factory = _decode_text
            for (sql,) in statements:
                scratch.execute(sql)
            heading = next(chunks, b"")
            for rows in chunks:
                load(scratch, [heading, rows])
                if list(_dump_table(scratch, table)) != [heading, rows]:
                    raise sqlite3.DataError("a default does not have the type of its column")
                if not is_generated:
                    break
                scratch.execute(f"delete from {quoted(table)}")  # noqa: S608 - it is quoted
    finally:
        connection.text_factory = str


def load(connection: sqlite3.Connection, chunks: Iterable[bytes]) -> None:
    """Fill an empty database from the chunks after the first. Call `begin_load` first."""
    table = _Table("", [])
    for data in without_statistics(chunks):
        match chunk := _chunks.decode(data.removeprefix(LOCAL_HEAD)):
            case _Statement(sql):
                connection.execute(sql)
            case _Table(name):
                table = chunk
                # SQLite has put rows of its own into `sqlite_sequence`, and into shadow tables.
                connection.execute(f"delete from {quoted(name)}")  # noqa: S608 - it is quoted
            case _Rows(rows):
                _insert(connection, table, rows)
    if table.name != "sqlite_sequence":  # it was empty
        connection.execute(_CLEAR_COUNTERS)


def _insert(connection: sqlite3.Connection, table: _Table, rows: list[list[Any]]) -> None:
    names = ", ".join(map(quoted, table.columns))
    insert = f"insert into {quoted(table.name)}({names}) values"
    if not any(msgpack.Ext in map(type, row) for row in rows):
        connection.executemany(f"{insert} ({', '.join('?' * len(table.columns))})", rows)
        return
    for row in rows:
        marks = ["cast(? as text)" if isinstance(value, msgpack.Ext) else "?" for value in row]
        values = [value.data if isinstance(value, msgpack.Ext) else value for value in row]
        connection.execute(f"{insert} ({', '.join(marks)})", values)
