"""Writes `fixtures/databases-1.tar.xz`, and must not change it once a release has that format.

pytest tests/boundary/write_database_fixtures.py
"""

import shutil
import sqlite3
import tarfile
from pathlib import Path

from boundary.kit import Nodes
from boundary.old_books import Books
from boundary.test_databases import old, old_books
from boundary.write_old_data import create_small_store
from paxos._engine.storage.storage_upkeep import is_partial
from paxos.runtime import create_backup
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from paxos.state_machine import command
from runtime.event_loop import in_event_loop, until

__all__ = ["old", "old_books"]  # fixtures

FIXTURE = Path(__file__).with_name("fixtures") / "databases-1.tar.xz"


class DatedBooks(Books):
    """Its statements have each kind of value, and use each input that a record fixes."""

    machine_name = "Books"
    migrations = (*Books.migrations, "create table log(value unique); insert into log values (0)")

    @command
    def note(self) -> None:
        self.db.create_function("twice", 1, lambda text: text * 2)
        self.db.executemany("insert into log values (?)", [[1], [1.5], ["a"], [b"\xff"], [None]])
        for value in ("random()", "randomblob(4)", "datetime('now', 'localtime')", "twice('b')"):
            self.db.execute(f"insert into log values ({value})")  # noqa: S608 - fixed texts
        self.db.execute("insert into log values (last_insert_rowid() + changes())")
        try:
            with self.db:
                self.db.execute("insert into log values ('undone')")
                self.db.execute("insert into log values (1)")
        except sqlite3.IntegrityError:
            self.add("Dune")


async def write_new(nodes):
    """`log` has only records. `A` also has a snapshot, and a record after it."""
    create_small_store(nodes.cluster, "A", nodes.root / "A")
    await nodes.start("A", Books)
    await nodes.call(Books.add.call("Emma"))
    await nodes.stop("A")
    await nodes.start("A", DatedBooks)
    async with nodes.client() as client:
        await client.activate_version(3)
    await nodes.call(DatedBooks.note.call())
    await nodes.stop("A")
    shutil.copytree(nodes.root / "A", nodes.root / "log")
    await nodes.start("A", DatedBooks)
    await create_backup(nodes.cluster, nodes.root / "backup")
    store = nodes.servers["A"]._service._store
    await until(lambda: is_partial(store.snapshot), timeout=30)
    await nodes.call(Books.add.call("Walden"))


async def write_converted(nodes):
    """`A` has saved its conversion, but `B` still has its calls, the boundary and the seal."""
    (nodes.root / "B" / CLASSIC_STATE).touch()
    shutil.copytree(nodes.root / "B" / "database", nodes.root / "old database of B")
    await nodes.start("ABC", Books)
    await nodes.call(Books.add.call("Walden"))
    await nodes.ask(Books.titles.call(), "B")
    await nodes.stop(*"ABC")
    (nodes.root / "B" / CLASSIC_STATE).unlink()
    shutil.rmtree(nodes.root / "C")


@in_event_loop
async def test_write(old, tmp_path):
    (tmp_path / "new").mkdir()
    shutil.copy(old("alone").root / "cluster.toml", tmp_path / "new")
    clusters = {write_new: Nodes(tmp_path / "new"), write_converted: old("objects")}
    with tarfile.open(FIXTURE, "w:xz") as archive:
        for write, nodes in clusters.items():
            async with nodes:
                await write(nodes)
            archive.add(nodes.root, write.__name__.removeprefix("write_"))
