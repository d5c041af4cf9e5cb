"""A database of release 0.11.0 crosses the boundary in place."""

import asyncio
import shutil
import sqlite3
from contextlib import closing

import pytest

from boundary.conftest import write_with_old_release
from boundary.kit import Nodes, restored, run_old_release
from boundary.old_books import TABLES, Books
from paxos import FaultError
from paxos.cli import main
from paxos.runtime import RefusedError, create_backup, create_backup_from_dir
from paxos.runtime._backup.create import _anchor_in
from paxos.runtime._backup.database import database_in
from paxos.runtime._data_dir.results import RESULTS_FILE
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from paxos.runtime._recovery.earlier_database import EARLIER_DATABASE
from paxos.runtime._recovery.repair import repair
from paxos.sqlite import export_backup
from paxos.state_machine import command
from runtime.event_loop import in_event_loop, until, with_threads

MEMBERS = dict.fromkeys(["objects", "bare", "lagging", "untitled"], "ABC") | {"alone": "A"}
OLD = ["Emma", "Ulysses"]


class ShoutingBooks(Books):
    machine_name = "Books"

    @command
    def add(self, title: str) -> int:
        return super().add(title.upper())


@pytest.fixture(scope="module")
def old_books(tmp_path_factory):
    yield from write_with_old_release(tmp_path_factory.mktemp("books"), MEMBERS, "old_books")


@pytest.fixture
def old(old_books, tmp_path):
    def copy(name):
        root = shutil.copytree(old_books / name, tmp_path / name)
        return Nodes(root, has_objects=name == "objects")

    return copy


def titles_in(path):
    with closing(sqlite3.connect(path)) as connection:
        return [title for (title,) in connection.execute("select title from books order by id")]


def edit(data_dir, sql):
    with closing(sqlite3.connect(database_in(data_dir))) as connection:
        connection.executescript(sql)


async def assert_titles(nodes, titles, names="ABC"):
    for name in names:
        assert await nodes.ask(Books.titles.call(), name) == titles


@pytest.mark.parametrize("data", ["objects", "bare", "killed", "lagging"])
@in_event_loop
async def test_after_the_boundary_the_class_may_be_edited(old, data):
    async with old(data) as nodes:
        database = database_in(nodes.root / "B").stat().st_ino
        await nodes.start("ABC", Books)
        await nodes.until_converted("ABC")
        await nodes.call(Books.add.call("Walden"))
        await nodes.stop(*"ABC")
        await nodes.start("ABC", ShoutingBooks)
        assert await nodes.call(Books.add.call("Dune")) == 4
        await assert_titles(nodes, [*OLD, "Walden", "DUNE"])
        assert database_in(nodes.root / "B").stat().st_ino == database


@in_event_loop
async def test_a_restart_that_reaches_the_boundary_with_later_rows_matches_the_seal(old):
    async with old("bare") as nodes:
        (nodes.root / "C" / CLASSIC_STATE).touch()  # so C takes no snapshot
        await nodes.start("ABC", Books)
        await nodes.call(Books.add.call("Walden"))
        await assert_titles(nodes, [*OLD, "Walden"])
        await nodes.stop("C")
        await nodes.start("C", Books)
        await nodes.call(Books.add.call("Dune"))
        await assert_titles(nodes, [*OLD, "Walden", "Dune"])


@in_event_loop
async def test_a_member_that_was_down_runs_the_old_calls_and_then_the_records(old):
    async with old("lagging") as nodes:
        await nodes.start("AB", Books)
        await nodes.call(Books.add.call("Walden"))
        await nodes.start("C", Books)
        await assert_titles(nodes, [*OLD, "Walden"])


@with_threads
async def test_a_node_with_other_rows_stops_and_keeps_them_through_a_repair(old):
    async with old("bare") as nodes:
        edit(nodes.root / "C", "update books set title = 'Other' where id = 2")
        (nodes.root / "C" / RESULTS_FILE).unlink()  # or the start would notice
        await nodes.start("ABC", Books)
        await nodes.call(Books.add.call("Walden"))
        await until(lambda: nodes.errors)
        assert "paxos repair" in str(nodes.errors["C"])
        assert titles_in(database_in(nodes.root / "C")) == ["Emma", "Other"]
        await repair(nodes.cluster, nodes.root / "C", "A", timeout=10)
        await nodes.start("C", Books)
        await assert_titles(nodes, [*OLD, "Walden"])
        await until((nodes.root / "C" / EARLIER_DATABASE).exists)
    assert titles_in(nodes.root / "C" / EARLIER_DATABASE) == ["Emma", "Other"]


@with_threads
async def test_without_a_quorum_of_equal_rows_commands_wait_for_a_repair(old):
    async with old("untitled") as nodes:
        await nodes.start("ABC", Books)
        with pytest.raises(RefusedError, match="paxos repair --from"):
            await nodes.call(Books.add.call("Walden"))
        titles = await nodes.ask(Books.titles.call(), "A")
        await nodes.stop(*"BC")
        for name in "BC":
            await repair(nodes.cluster, nodes.root / name, "A", timeout=10)
        await nodes.start("BC", Books)
        await nodes.call(Books.add.call("Walden"))
        await assert_titles(nodes, [*titles, "Walden"])


@in_event_loop
async def test_a_member_that_fetches_a_copy_across_the_boundary_keeps_its_database(
    old, monkeypatch
):
    monkeypatch.setattr("paxos.runtime._recovery.recover.KEPT_BESIDE_STORAGE", 0)
    async with old("lagging") as nodes:
        await nodes.start("AB", Books)
        await nodes.call(Books.add.call("Walden"))
        await nodes.until_converted("AB")
        await nodes.start("C", Books)
        await assert_titles(nodes, [*OLD, "Walden"])
        await until((nodes.root / "C" / EARLIER_DATABASE).exists)
    assert titles_in(nodes.root / "C" / EARLIER_DATABASE) == ["Emma"]


FILL = """
    with recursive n(i) as (select 1 union all select i + 1 from n limit 1200)
    insert into books(title) select printf('%10000d', i) from n
"""


@pytest.mark.parametrize(("row", "is_sampled"), [(1, False), (1200, True)])
@in_event_loop
async def test_a_large_database_is_sampled_at_the_boundary_and_scanned_later(
    old, caplog, row, is_sampled
):
    async with old("bare") as nodes:
        for name in "ABC":
            edit(nodes.root / name, FILL)
        edit(nodes.root / "C", f"update books set title = '' where id = {row}")  # noqa: S608 - a number
        await nodes.start("ABC", Books)
        await nodes.call(Books.add.call("Walden"))
        await asyncio.sleep(10)
        assert list(nodes.errors) == ["C"] * is_sampled
        assert ("(A, B) and C have diverged" in caplog.text) != is_sampled


@in_event_loop
async def test_an_old_backup_crosses_the_boundary_in_its_new_cluster(old, tmp_path):
    source = old("objects")
    async with restored(source, source.root / "backup", tmp_path / "new") as nodes:
        await nodes.start("ABC", Books)
        await nodes.call(Books.add_untitled.call())
        await assert_titles(nodes, await nodes.ask(Books.titles.call()))
        await nodes.until_converted("ABC")


@pytest.mark.parametrize("data", ["objects", "bare"])
@pytest.mark.parametrize("way", ["cluster", "directory", "directory without the class"])
@in_event_loop
async def test_a_backup_with_records_is_restored_and_exported(old, tmp_path, data, way):
    file = tmp_path / "file"
    async with old(data) as source:
        await source.start("ABC", Books)
        await source.until_converted("ABC")
        await source.call(Books.add.call("Walden"))
        await assert_titles(source, [*OLD, "Walden"])
        if way == "cluster":
            await create_backup(source.cluster, file)
    if way == "directory":
        assert not create_backup_from_dir(source.root / "B", file, source.make(Books)).is_suspect
    elif way != "cluster":
        assert main(["backup", "--data-dir", str(source.root / "B"), str(file)]) == 0
    export_backup(file, tmp_path / "exported")
    assert titles_in(tmp_path / "exported") == [*OLD, "Walden"]
    async with restored(source, file, tmp_path / "new") as nodes:
        await nodes.start("ABC", ShoutingBooks)
        await nodes.call(Books.add.call("Dune"))
        await assert_titles(nodes, [*OLD, "Walden", "DUNE"])


@in_event_loop
async def test_a_refused_start_leaves_the_directory_to_the_old_release(old):
    edited = type("Books", (Books,), {"migrations": (f"{TABLES} -- edited", "")})
    async with old("alone") as nodes:
        with pytest.raises(FaultError, match="migration 1 was edited"):
            await nodes.start("A", edited)
    assert run_old_release("read", nodes.root, "old_books").stdout == f"{OLD}\n"


@in_event_loop
async def test_the_old_release_refuses_a_directory_with_records(old):
    async with old("alone") as nodes:
        await nodes.start("A", Books)
        await nodes.call(Books.add.call("Walden"))
    result = run_old_release("read", nodes.root, "old_books")
    assert result.returncode
    assert "has format 2" in result.stderr
    assert titles_in(database_in(nodes.root / "A")) == [*OLD, "Walden"]


async def copies_of_each_step(nodes):
    """Cross the boundary under writes. Return what a kill of all nodes leaves at each step."""
    acknowledged = list(OLD)
    copies = {}

    async def write():
        for title in "Walden", "Dune":
            await nodes.call(Books.add.call(title))
            acknowledged.append(title)

    def copy_new_step():
        step = [len(acknowledged)]
        for server in nodes.servers.values():
            step += [server.status().applied_below, server.status().snapshot_below]
        if (key := str(step)) not in copies:
            copy = shutil.copytree(nodes.root, nodes.root.with_name(f"kill {len(copies)}"))
            copies[key] = copy, list(acknowledged)
        return writing.done()

    await nodes.start("ABC", Books)
    writing = asyncio.create_task(write())
    await until(copy_new_step)
    await nodes.stop(*"ABC")
    return copies.values()


def lose_unsynced_commits(root, original):
    """Only a snapshot syncs a database, so a power cut may undo all later commits."""
    for name in "ABC":
        if _anchor_in(root / name).snapshot == _anchor_in(original / name).snapshot:
            shutil.rmtree(root / name / "database")
            shutil.copytree(original / name / "database", root / name / "database")


@pytest.mark.long
@pytest.mark.parametrize("is_power_cut", [False, True])
@in_event_loop
async def test_no_acknowledged_row_is_lost_whenever_all_nodes_die(old, old_books, is_power_cut):
    async with old("bare") as nodes:
        copies = await copies_of_each_step(nodes)
    assert len(copies) > 8
    for root, acknowledged in copies:
        if is_power_cut:
            lose_unsynced_commits(root, old_books / "bare")
        async with Nodes(root, has_objects=False) as nodes:
            await nodes.start("ABC", Books)
            await nodes.call(Books.add.call("Last"))
            titles = await nodes.ask(Books.titles.call())
            assert len(acknowledged) < len(titles) <= len(acknowledged) + 2
            await assert_titles(nodes, [*[*OLD, "Walden", "Dune"][: len(titles) - 1], "Last"])
