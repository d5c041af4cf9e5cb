"""The stored forms of a database with records, and of its part of the boundary."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from boundary.kit import Nodes, restored
from boundary.old_books import Books
from boundary.write_database_fixtures import FIXTURE, DatedBooks
from paxos.cli import main
from paxos.runtime._backup.database import database_in
from paxos.sqlite import export_backup
from runtime.event_loop import in_event_loop
from support.archives import unpack


@pytest.fixture
def stored(tmp_path):
    unpack(FIXTURE, tmp_path)
    return lambda name: Nodes(tmp_path / name)


def values_in(path):
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute("select rowid, value from log order by rowid").fetchall()


@in_event_loop
async def test_a_snapshot_its_database_and_the_records_after_it(stored):
    async with stored("new") as nodes:
        await nodes.start("A", DatedBooks)
        assert await nodes.ask(Books.titles.call()) == ["Emma", "Dune", "Walden"]


def test_records_alone_give_the_rows_that_their_leader_had(stored, tmp_path):
    data_dir = stored("new").root / "log"
    assert main(["backup", "--data-dir", str(data_dir), str(tmp_path / "file")]) == 0
    export_backup(tmp_path / "file", tmp_path / "replayed")
    assert values_in(tmp_path / "replayed") == values_in(database_in(data_dir))
    assert len(values_in(tmp_path / "replayed")) == 11


@in_event_loop
async def test_a_backup(stored, tmp_path):
    source = stored("new")
    async with restored(source, source.root / "backup", tmp_path / "restored") as nodes:
        await nodes.start("A", DatedBooks)
        assert await nodes.ask(Books.titles.call()) == ["Emma", "Dune"]


@pytest.mark.parametrize("has_crossed", [True, False], ids=["its receipt", "a new sample"])
@in_event_loop
async def test_a_database_matches_the_seal_by(stored, has_crossed):
    async with stored("converted") as nodes:
        if not has_crossed:
            shutil.rmtree(nodes.root / "B" / "database")
            shutil.copytree(nodes.root / "old database of B", nodes.root / "B" / "database")
        await nodes.start("AB", Books)
        await nodes.until_converted("AB")
        for name in "AB":
            assert await nodes.ask(Books.titles.call(), name) == ["Emma", "Ulysses", "Walden"]
