"""Makes a full-text index from SQLite 3.44 or later safe for an earlier release.

When an earlier release merges some of its segments, it drops deletions that are still needed, and
deleted words return. After 'optimize' there is only one segment, and no deletion.

That must happen only where it is needed. It can change the answers of an index that does not match
its content, which then differ between nodes. And in 3.40, each one uses up a level of the index.

So a later release puts a *mark* into each index: a row of `NAME_data` that FTS5 never reads. All
releases of this library copy it with the index, and none compares it.
"""

# ruff: noqa: S608 - all names are quoted

import logging
import sqlite3
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

from paxos.sqlite._disk.files import connect
from paxos.sqlite._disk.fork_delay import ForkDelay
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.search import SearchTable
from paxos.sqlite._language.sql import quoted
from paxos.state_machine._database.scripted import NEW_INDEX_RELEASE

log = logging.getLogger("paxos.runtime")

_MAJOR, _MINOR, _PATCH = sqlite3.sqlite_version_info

RELEASE: Final = 1_000_000 * _MAJOR + 1000 * _MINOR + _PATCH
"""This process's SQLite, as the header of a file names it."""

IS_BEFORE_3_44: Final = RELEASE < NEW_INDEX_RELEASE

_MARK_ID: Final = -1

_LAST_WRITER: Final = slice(96, 100)
"""The bytes of a file's header that name the release which has last written it."""


def mark(execute: Callable[[str], object], tables: Iterable[SearchTable]) -> None:
    """Call this in each transaction of a later release, because 'rebuild' deletes the mark."""
    for table in tables:
        execute(f"insert or ignore into {_blocks_of(table)} values ({_MARK_ID}, x'')")


def remove_marks(path: Path) -> None:
    """Remove the marks from a file that leaves the library."""
    with closing(connect(path, "rw")) as connection:
        for table in Schema(connection).searches.values():
            _unmark(connection, table)


def adapt_indexes(path: Path) -> None:
    """In an earlier release, optimize the indexes that are known to come from a later one.

    No connection of this process should have the file open: see `_last_writer`.
    """
    if not IS_BEFORE_3_44 or not path.exists():
        return
    with ForkDelay() as delay:
        with closing(connect(path, "ro")) as reader:
            tables = list(Schema(reader).searches.values())
            marked = [table for table in tables if _is_marked(reader, table)]
        if not tables:
            return
        # Release 0.10.0 of this library writes no mark.
        later = tables if _last_writer(path) >= NEW_INDEX_RELEASE else marked
        if not later:
            return
        log.info("optimizing the full-text indexes in %s, which a later SQLite has written", path)
        with closing(connect(path, "rw")) as connection, delay.pausing_in(connection):
            optimize(connection, later)


def optimize(connection: sqlite3.Connection, tables: Collection[SearchTable]) -> None:
    """Merge each of these indexes into one segment, and remove all evidence of its origin."""
    connection.execute("begin immediate")
    for table in tables:
        _merge_segments(connection, table)
        _unmark(connection, table)
    connection.execute("pragma user_version = 0")  # a write that renews the header
    connection.execute("commit")


def _merge_segments(connection: sqlite3.Connection, table: SearchTable) -> None:
    name = quoted(table.name)
    try:
        connection.execute(f"insert into {name}({name}) values ('optimize')")
    except sqlite3.DatabaseError as error:
        is_index_damaged = error.sqlite_errorcode == sqlite3.SQLITE_CORRUPT_VTAB
        if not is_index_damaged or not connection.in_transaction:
            raise
        # All nodes may have this index, and only a running cluster can rebuild it.
        log.warning("cannot optimize the damaged full-text index %s: 'rebuild' it", table.name)


def _blocks_of(table: SearchTable) -> str:
    return f"main.{quoted(f'{table.name}_data')}"


def _unmark(connection: sqlite3.Connection, table: SearchTable) -> None:
    connection.execute(f"delete from {_blocks_of(table)} where id = {_MARK_ID}")


def _is_marked(connection: sqlite3.Connection, table: SearchTable) -> bool:
    select = f"select 1 from {_blocks_of(table)} where id = {_MARK_ID}"
    return bool(connection.execute(select).fetchall())


def _last_writer(path: Path) -> int:
    """Read the header. Closing the file drops all locks that this process has on it."""
    with closing(connect(path, "rw")) as connection:  # after a kill, the WAL has the newest header
        connection.execute("pragma checkpoint_fullfsync = on")
        connection.execute("pragma wal_checkpoint(passive)").fetchall()
    with path.open("rb") as file:
        header = file.read(_LAST_WRITER.stop)
    return int.from_bytes(header[_LAST_WRITER])
