"""Turns the chunks of `_disk.rows` into a node's database, and an open transaction into chunks."""

from collections.abc import Generator, Iterable
from functools import partial
from pathlib import Path

from paxos.runtime._process.large_files import sync_periodically
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._disk import rows as _rows
from paxos.sqlite._disk.files import building, sync_file
from paxos.sqlite._disk.fork_delay import ForkDelay
from paxos.sqlite._disk.own_tables import Header, add_checksums, create_own_tables, read_checksums
from paxos.sqlite._disk.owned_connection import LIBRARY


def build_copy(
    path: Path, owner: str, header: Header, checksums: list[bytes], chunks: Iterable[bytes]
) -> None:
    """Write and sync a new database. `chunks` are those that follow the `checksums`."""
    with ForkDelay() as delay, building(path) as connection:
        create_own_tables(connection.execute, owner, header)
        add_checksums(connection.execute, 1, checksums)
        synced = sync_periodically(chunks, partial(sync_file, path))
        _rows.load(connection, delay.pausing_between(synced))
        connection.execute("commit")
        connection.execute("pragma journal_mode = wal")  # it syncs, so do it off the event loop
        connection.execute("begin")


def dump_uncommitted(guard: Guard) -> Generator[bytes]:
    """Yield all that the guard's connection sees. Nothing else may use it meanwhile."""
    connection = guard.connection
    checksums = read_checksums(guard.execute)
    role = guard.role
    text_factory = connection.text_factory
    guard.role = LIBRARY
    try:
        yield from _rows.dump(connection, checksums)
    finally:
        guard.role = role
        connection.text_factory = text_factory
