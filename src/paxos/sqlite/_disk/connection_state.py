"""Reads and sets what a connection remembers between statements, which `sqlite3` does not offer."""

import sqlite3
from contextlib import closing
from functools import cache
from typing import Final

_CREATE_HISTORY: Final = "create temp table if not exists _paxos_history(id integer primary key)"

_REPEAT_INSERT: Final = """
    with recursive runs(number) as (select 1 union all select number + 1 from runs where number < ?)
    replace into temp._paxos_history select ? from runs
"""

_SCAN: Final = "_paxos_scan"

_CREATE_PROBE: Final = (
    "create temp table _paxos_parent(id primary key) without rowid",
    f"""create temp table _paxos_child(
        id primary key,
        parent as ({_SCAN}(id)) references _paxos_parent deferrable initially deferred
    ) without rowid""",
    "insert into temp._paxos_child values (0)",
)

_HAS_DEFERRED_KEYS: Final = "select 1 from sqlite_master where sql like '%initially%deferred%'"

_HAS_PROBE: Final = "select 1 from sqlite_temp_master where name = '_paxos_child'"


def history_of(connection: sqlite3.Connection) -> tuple[int, int]:
    """Return `last_insert_rowid()` and `changes()`."""
    ((rowid, count),) = connection.execute("select last_insert_rowid(), changes()").fetchall()
    return rowid, count


def set_history(connection: sqlite3.Connection, history: tuple[int, int]) -> None:
    """Make `history_of` return this."""
    if history_of(connection) == history:
        return
    rowid, count = history
    connection.execute(_CREATE_HISTORY)
    connection.execute("delete from temp._paxos_history")
    # As text, because the application may have an adapter for `int`.
    connection.execute(_REPEAT_INSERT.replace("?", "%d") % (count, rowid))
    if not count:
        connection.execute("delete from temp._paxos_history where 0")


def flush_searches(connection: sqlite3.Connection) -> None:
    """Make FTS5 write the changes that it has kept in memory, which a savepoint does."""
    connection.execute("savepoint _paxos_flush")
    connection.execute("release _paxos_flush")


def mark_schema_as_changed(connection: sqlite3.Connection) -> None:
    """Make each rollback in this transaction reload the schema, and with it the FTS5 tables.

    A failed ALTER TABLE reopens those, and SQLite then tells them of no rollback until they write.
    """
    connection.execute("create temp table _paxos_mark(id)")
    connection.execute("drop table temp._paxos_mark")


class DeferredKeys:
    """Tells in constant time whether a commit would fail on a deferred foreign key.

    SQLite counts the violations. After an insert into a parent table, it scans the children only if
    that count is not zero. So a private pair of tables reveals it, whose key calls a function.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._is_prepared = False
        self._scans: list[object] = []
        connection.create_function(_SCAN, 1, self._scans.append, deterministic=True)

    def prepare(self) -> None:
        """Call this outside of a transaction. Inside, new tables would slow down each rollback."""
        if self._connection.execute(_HAS_DEFERRED_KEYS).fetchall():
            self._create_tables()
            self._is_prepared = True

    def _create_tables(self) -> None:
        for statement in _CREATE_PROBE:
            self._connection.execute(statement)

    def are_violated(self) -> bool:
        """Call this in a transaction. The answer is right if `can_probe_keys`."""
        execute = self._connection.execute
        if not self._is_prepared and not execute(_HAS_PROBE).fetchall():
            self._create_tables()
        self._scans.clear()
        execute("insert into temp._paxos_parent values (0)")
        was_scanned = bool(self._scans)
        execute("delete from temp._paxos_parent")
        return was_scanned


@cache
def can_probe_keys() -> bool:
    """Whether `DeferredKeys` works in this release of SQLite, which does not promise that."""
    with closing(sqlite3.Connection(":memory:", isolation_level=None)) as connection:
        connection.executescript("""
            pragma foreign_keys = on;
            create table t(id primary key, parent references t deferrable initially deferred);
            begin;
        """)
        keys = DeferredKeys(connection)
        before = keys.are_violated()
        connection.execute("insert into t values (1, 2)")
        return keys.are_violated() and not before
