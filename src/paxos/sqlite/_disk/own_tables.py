"""The library's three tables in each database: its position, its migrations and its receipts."""

import sqlite3
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

from paxos.sqlite._disk.files import CREATE_COUNTERS
from paxos.state_machine._database.storage import REMEDY
from paxos.state_machine._errors import MachineError

type Execute = Callable[..., Iterable[Any]]
"""The `execute` of a guard or of a plain connection."""

CLASSIC_FORMAT: Final = 1
RECORDS_FORMAT: Final = 2
"""The tables are the same, but `commands` also counts steps, which have no receipts."""

OWN_SCHEMA: Final = (
    "create table _paxos(id integer primary key, format, owner, commands)",
    "create table _paxos_migrations(version integer primary key, checksum)",
    "create table _paxos_receipts(commands integer primary key, page)",
    *CREATE_COUNTERS,
)


class Header(NamedTuple):
    """What the only row of `_paxos` says about a database."""

    commands: int
    has_records: bool


def create_own_tables(execute: Execute, owner: str, header: Header) -> None:
    """Give a new database the tables."""
    for statement in OWN_SCHEMA:
        execute(statement)
    form = RECORDS_FORMAT if header.has_records else CLASSIC_FORMAT
    execute("insert into _paxos values (0, ?, ?, ?)", (form, owner, header.commands))


def read_header(execute: Execute, owner: str, path: Path) -> Header:
    """Return the header, or raise `MachineError` if this node cannot use the database."""
    ((form, found_owner, commands),) = execute("select format, owner, commands from _paxos")
    if form not in {CLASSIC_FORMAT, RECORDS_FORMAT}:
        raise MachineError(f"{path} has format {form}: install a newer library")
    if found_owner != owner:
        raise MachineError(f"{path} belongs to {found_owner}, but this is {owner}. {REMEDY}")
    return Header(commands, has_records=form == RECORDS_FORMAT)


def is_intact_and_ahead(connection: sqlite3.Connection, owner: str, commands: int) -> bool:
    """Whether a database has this owner, more than this many commands, and no damage."""
    query = "select 1 from _paxos where owner = ? and commands > ?"
    is_ahead = bool(connection.execute(query, (owner, commands)).fetchall())
    return is_ahead and connection.execute("pragma quick_check(1)").fetchall() == [("ok",)]


def read_checksums(execute: Execute) -> list[bytes]:
    """Return the checksum of each migration that has run, oldest first."""
    rows = execute("select checksum from _paxos_migrations order by version")
    return [checksum for (checksum,) in rows]


def add_checksums(execute: Execute, first: int, checksums: Iterable[bytes]) -> None:
    """Record that migrations have run. `first` is the version of the first."""
    for row in enumerate(checksums, start=first):
        execute("insert into _paxos_migrations values (?, ?)", row)
