"""Turns a plain SQLite file into a backup."""

# ruff: noqa: S608 - all names are quoted

import logging
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Final, cast

from paxos.errors import MisuseError
from paxos.runtime._backup.format import IMPORTED_CLUSTER, BackupError, write_backup
from paxos.runtime._backup.metadata import LogBackup
from paxos.runtime._backup.scratch import scratch_dir
from paxos.sqlite._calls.children import check_parents
from paxos.sqlite._calls.rowids import MAX_ROWID_REFUSED, Rowids
from paxos.sqlite._disk import index_origin as _index_origin
from paxos.sqlite._disk.files import connect, current_in
from paxos.sqlite._disk.rows import rowid_of
from paxos.sqlite._language.schema import Schema, check_search_settings
from paxos.sqlite._language.search import SearchTable, search_table_in
from paxos.sqlite._language.sql import folded, quoted
from paxos.sqlite._node.machine import SQLiteStateMachine
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.application import name_of
from paxos.state_machine._database.scripted import ScriptedStorage
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._inspection.migration_methods import migration_limits
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._once.switch import Switch
from paxos.state_machine._tree.tree import Tree

log = logging.getLogger("paxos.runtime")

_SELECT_PARTS: Final = """
    with parts as (
        select type, name from {0}.sqlite_master
        where name not glob 'sqlite_*' and name not glob '_paxos*'
    )
    select type, name from parts
    union all
    select 'column', parts.name || '.' || columns.name
    from parts, pragma_table_xinfo(parts.name, '{0}') columns where parts.type = 'table'
"""

_SELECT_REDECLARED: Final = """
    select own.name
    from pragma_table_xinfo(:table, 'main') own
    join pragma_table_xinfo(:table, 'source') given on given.name = own.name collate nocase
    where own.type != given.type collate nocase or own.type = 'any' collate nocase
        or own.pk or own.hidden or given.hidden
    order by own.cid
"""
"""The columns whose values an insert can change. ANY converts them unless the table is STRICT."""

_TYPES: Final = ("integer", "real", "text", "blob", "null")


def import_database(
    source: Path | str, backup: Path | str, machine: type[SQLiteStateMachine]
) -> None:
    """Write the rows of an SQLite file to a backup, from which a cluster can be restored.

    The class's migrations create the tables, and all count as active. The file's rows replace any
    that they insert, and fire no triggers. A class with a `@migration` also takes the file's other
    tables, indexes, views and triggers. Its `user_version` is dropped. This call blocks, and does
    not change the file.

    Args:
        source: A database with the tables and columns that the class's migrations create.
        backup: The file to create. Its directory needs room for three times the database.
        machine: Your class.

    Raises:
        BackupError: A file cannot be read or written.
        MachineError: A migration fails.
        MisuseError: `backup` exists, or the database does not fit the migrations, as when a
            column would change one of its values.
    """
    backup = Path(backup)
    if backup.exists():
        raise MisuseError(f"{backup} already exists: choose a different path")
    try:
        with scratch_dir(backup.parent) as scratch:
            instance = stored.made_at(Place(str(scratch), owner=""), machine)
            try:
                blueprint = Switch(instance).blueprint
                instance.active_version = machine.version
                instance.open_reader().close()  # runs the migrations
                if migration_limits(instance):
                    _take_definitions(Path(source), instance)
                _copy(Path(source), current_in(scratch))
                if blueprint is not None:  # otherwise, each node would run `on_new_cluster`
                    Recorded(Tree()).attach(instance, blueprint)
                write_backup(backup, _metadata_of(instance), instance.snapshot())
            finally:
                stored.close(instance)
    except (sqlite3.IntegrityError, MisuseError) as error:
        raise MisuseError(
            f"{source} does not fit the migrations of {machine.__name__}: {error}. Correct the "
            "file or the migrations"
        ) from error
    except (sqlite3.Error, OSError) as error:
        raise BackupError(f"cannot turn {source} into {backup}: {error}") from error


def _metadata_of(machine: SQLiteStateMachine) -> LogBackup:
    return LogBackup(
        cluster=IMPORTED_CLUSTER,
        node_id="",
        machine=name_of(machine),
        taken_at=int(time.time()),
        chosen_below=0,
        undecided=0,
        active_version=machine.version,
        limits=DEFAULT_LIMITS,
    )


def _take_definitions(source: Path, instance: SQLiteStateMachine) -> None:
    """Create what only the file has, under the rules for a migration."""
    with closing(connect(source, "ro")) as file, closing(instance.open_reader()) as reader:
        given = Schema(file)
        present = {folded(name) for _, name, _, _ in Schema(reader).definitions}
    omitted = present.union(map(folded, given.shadows))
    missing = [
        sql
        for _, name, _, sql in given.definitions
        if folded(name) not in omitted and not name.startswith("sqlite_")
    ]

    def create() -> None:
        for sql in missing:
            instance.db.execute(sql)

    if missing:
        cast("ScriptedStorage", receipts_of(instance).storage).change_tables(create)


def _copy(source: Path, target: Path) -> None:
    with closing(connect(target, "rw")) as connection:
        execute = connection.execute
        execute("pragma foreign_keys = off")
        execute("attach ? as source", [f"{source.absolute().as_uri()}?mode=ro"])
        execute("begin")
        schema = Schema(connection)
        _compare_searches(connection, schema)
        _compare_parts(connection)
        for name in schema.triggers:
            execute(f"drop trigger main.{quoted(name)}")
        execute("delete from main.sqlite_sequence")
        for table in schema.tables:
            _copy_table(connection, table)
            _compare_values(connection, table)
        for sql in schema.triggers.values():
            execute(sql)
        check_search_settings(connection, schema)
        check_parents(connection)
        if Rowids(connection, schema).has_maximum(schema.tables):
            raise MisuseError(MAX_ROWID_REFUSED)
        ((user_version,),) = execute("pragma source.user_version")
        execute("commit")
    with closing(connect(target, "rw")) as connection:  # FTS5 has cached the earlier indexes
        for search in schema.searches.values():
            _check_index(connection, search)
        if _index_origin.IS_BEFORE_3_44:
            # Any release may have written the file before its last writer. No replica exists yet.
            _index_origin.optimize(connection, schema.searches.values())
        else:
            _index_origin.mark(connection.execute, schema.searches.values())
    if user_version:
        log.warning("the user_version of %s is dropped: it was %d", source, user_version)


def _compare_searches(connection: sqlite3.Connection, schema: Schema) -> None:
    """Refuse a full-text index that was built for other columns or options."""
    select = "select name, sql from source.sqlite_master where type = 'table'"
    for name, sql in connection.execute(select).fetchall():
        given = search_table_in(name, sql)
        own = schema.searches.get(folded(name))
        if given is None or own is None:
            continue
        if given.columns != own.columns or sorted(given.options) != sorted(own.options):
            raise MisuseError(f"the file has other columns or options in the FTS5 table {name}")


def _check_index(connection: sqlite3.Connection, search: SearchTable) -> None:
    name = quoted(search.name)
    try:
        connection.execute(f"insert into {name}({name}) values ('integrity-check')")
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_CORRUPT_VTAB:
            raise
        raise MisuseError(f"the index of {search.name} is damaged, and needs 'rebuild'") from error


def _compare_values(connection: sqlite3.Connection, table: str) -> None:
    """Refuse a value that cannot be converted back from its copy, such as '00501' from 501."""
    for (name,) in connection.execute(_SELECT_REDECLARED, {"table": table}).fetchall():
        column = quoted(name)
        for kind in _TYPES:
            given = (
                f"select {column} collate binary from source.{quoted(table)} "
                f"where typeof({column}) = '{kind}'"
            )
            back = column if kind == "null" else f"cast({column} as {kind})"
            lost = f"{given} except select {back} from main.{quoted(table)}"
            if _has_rows(connection, given) and _has_rows(connection, lost):
                raise MisuseError(
                    f"the column {table}.{name} would change a value of the type {kind}, because "
                    "the migrations declare it differently"
                )


def _has_rows(connection: sqlite3.Connection, select: str) -> bool:
    return bool(connection.execute(f"select 1 from ({select}) limit 1").fetchall())


def _compare_parts(connection: sqlite3.Connection) -> None:
    """Refuse to drop anything silently. The migrations may add indexes, views and triggers."""
    given = _parts_of(connection, "source")
    created = _parts_of(connection, "main")
    for kind, name in sorted(given - created, reverse=True):
        raise MisuseError(f"only the file has the {kind} {name}")
    for kind, name in sorted(created - given, reverse=True):
        if kind in {"table", "column"}:
            raise MisuseError(f"the file lacks the {kind} {name}")


def _parts_of(connection: sqlite3.Connection, database: str) -> set[tuple[str, str]]:
    parts = connection.execute(_SELECT_PARTS.format(database))
    return {(kind, folded(name)) for kind, name in parts}


def _copy_table(connection: sqlite3.Connection, table: str) -> None:
    execute = connection.execute
    rows = execute("select name from pragma_table_xinfo(?, 'main') where not hidden", [table])
    columns = [quoted(name) for (name,) in rows]
    rowid = rowid_of(connection, table)
    if rowid:
        columns.insert(0, rowid)  # first, so that a column that is the rowid overrides it
    names = ", ".join(columns)
    name = quoted(table)
    execute(f"delete from main.{name}")
    execute(f"insert or abort into main.{name}({names}) select {names} from source.{name}")
    # Copying no rows has still added a counter.
    execute("delete from main.sqlite_sequence where name = ? and seq = 0", [table])
    if execute("select 1 from source.sqlite_master where name = 'sqlite_sequence'").fetchall():
        select = "select seq from source.sqlite_sequence where name = ? collate nocase"
        for (counter,) in execute(select, [table]).fetchall():
            execute("delete from main.sqlite_sequence where name = ?", [table])
            execute("insert into main.sqlite_sequence values (?, ?)", [table, counter])
