"""Runs an operator's SQL on the connection that a command or query has."""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any, Final

from msgspec import msgpack

from paxos.errors import MisuseError
from paxos.state_machine._declarations.running import RUNNING
from paxos.state_machine._errors import CommandError
from paxos.state_machine._operator import scalars
from paxos.state_machine._operator.calls import Selected
from paxos.state_machine._operator.outline import json_text

MAX_SELECTED_BYTES: Final = 512 << 10
"""With their headers, that many bytes of rows fit into a reply."""

MAX_RETURNED_BYTES: Final = 32 << 10
"""The rows that a write returns go into the log."""


def rows_of(machine: Any, sql: str) -> Iterator[str]:
    """Run a statement, and yield each row as a JSON object. Raises `CommandError` if it fails."""
    with _as_rejection(advice=". To change rows, add --write"):
        yield from _lines_of(_database_of(machine).execute(sql))


def select(machine: Any, sql: str) -> bytes:
    """Return the encoded `Selected` of a statement that reads."""
    return msgpack.encode(_first_rows(rows_of(machine, sql), MAX_SELECTED_BYTES))


def write(machine: Any, sql: str) -> bytes:
    """Return the encoded `Selected` of a statement that may write."""
    database = _database_of(machine)
    with _as_rejection():
        schema_before = _schema_of(database)
        total_before = database._total_changes
        cursor = database.execute(sql)
        selected = _first_rows(_lines_of(cursor), MAX_RETURNED_BYTES)
        for _ in cursor:  # a statement counts its changes at its end
            pass
        if database._total_changes != total_before:  # `rowcount` misses a write after WITH
            (selected.changed,) = database.execute("select changes()").fetchone()
        selected.changes_schema = _schema_of(database) != schema_before
    return msgpack.encode(selected)


def _schema_of(database: Any) -> set[Any]:
    return set(database.execute("select sql from sqlite_master"))


def _database_of(machine: Any) -> Any:
    if getattr(machine, RUNNING).rows is None:
        raise CommandError(f"{type(machine).__name__} has no database: use `paxos state`")
    return machine.db


@contextmanager
def _as_rejection(advice: str = "") -> Generator[None]:
    """An operator's typo is no bug, which a node would log."""
    try:
        yield
    except MisuseError as error:
        raise CommandError(f"{error}{advice}") from error
    except Exception as error:
        if any(cls.__module__ == "sqlite3" for cls in type(error).__mro__):  # Python may lack it
            raise CommandError(str(error)) from error
        raise


def _lines_of(cursor: Any) -> Iterator[str]:
    names: list[str] = []
    for name, *_ in cursor.description or ():
        unique = name
        while unique in names:  # as in a join
            unique += "_"
        names.append(unique)
    for row in cursor:
        yield json_text(dict(zip(names, map(scalars.shown, row), strict=True)))


def _first_rows(lines: Iterator[str], max_bytes: int) -> Selected:
    rows: list[str] = []
    size = 0
    for line in lines:
        size += len(line.encode())
        if size > max_bytes:
            return Selected(rows, has_all_rows=False)
        rows.append(line)
    return Selected(rows, has_all_rows=True)
