"""A backup is one prefix of the log, and can be restored. Otherwise it is refused."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace
from inspect import unwrap
from types import SimpleNamespace

import pytest

from paxos import FaultError
from paxos.objects import with_objects
from paxos.runtime import BackupError, RefusedError, create_backup, restore
from paxos.runtime._backup import create
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.sqlite import SQLiteStateMachine, export_backup
from paxos.sqlite._disk import rows as _rows
from paxos.state_machine import command
from paxos.store import create_log_store
from runtime.event_loop import in_event_loop, until, with_threads
from sqlite.earlier import ClassicSQLite
from sqlite.shop import Orders, open_shop

pytestmark = pytest.mark.long

OLD = list("abcdefghij")


@pytest.fixture(autouse=True)
def short_segments(monkeypatch):
    monkeypatch.setitem(unwrap(create_log_store).__kwdefaults__, "segment_bytes", 1 << 16)


async def order(shop, *items):
    """Give each item a job, a timer and a row."""
    for item in items:
        await shop.nodes["A"].call(Orders.remind.call(item, 3600))
        await shop.place(item)
    await shop.commit("A")


def back_up(shop, *names, **options):
    paths = [shop.root / name for name in names]
    return create.rescue(paths, shop.root / "backup", with_objects(Orders), **options)


async def restored(shop, *, lost_effects=0):
    """Return the items of the backup, after checking that each has its job and its timer."""
    await shop.stop(shop.nodes)
    shutil.rmtree(shop.root / "A")
    shop.cluster = replace(shop.cluster, name="restored")
    restore(shop.root / "backup", shop.cluster, "A", shop.root / "A")
    await shop.start("A")
    items = await shop.items("A")
    assert await shop.nodes["A"].queue[str]("mail").size() == len(items) - lost_effects
    assert shop.nodes["A"].server.machine.timer_counts().pending == len(items) - lost_effects
    return items


@pytest.mark.parametrize("count", [1, 10], ids=["a commit", "a snapshot"])
@pytest.mark.parametrize(
    "step", ["pinned", "_copy", "Survivor", "merge_across_seal", "write_backup"]
)
@with_threads
async def test_a_node_may_write_before_any_step(tmp_path, monkeypatch, step, count):
    loop = asyncio.get_running_loop()
    original = getattr(create, step)
    later = [str(number) for number in range(count)]

    def write_first(*args, **kwargs):
        monkeypatch.setattr(create, step, original)
        asyncio.run_coroutine_threadsafe(order(shop, *later), loop).result()
        return original(*args, **kwargs)

    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await order(shop, *OLD)
        await shop.until_snapshot("A")
        monkeypatch.setattr(create, step, write_first)
        await asyncio.to_thread(back_up, shop, "A")
        assert await shop.items("A") == OLD + later
        assert await restored(shop) in (OLD, OLD + later)


async def get_ahead(shop, *, has_other_vote=False):
    """Make `ahead`, a directory whose log lacks the last order of its database."""
    root = shop.root
    await order(shop, *OLD)
    await shop.until_snapshot("A")
    await shop.stop("A")
    shutil.copytree(root / "A", root / "before")
    if has_other_vote:
        await shop.start("A")
        await shop.place("never chosen")
        await shop.stop("A")
    (root / "A").rename(root / "ahead")
    (root / "before").rename(root / "A")
    await shop.start("A")
    await order(shop, "last")
    await shop.stop("A")
    shutil.copy(shop.database("A"), shop.database("ahead"))


@pytest.mark.parametrize("has_other_vote", [False, True])
@in_event_loop
async def test_a_database_that_is_ahead_needs_salvage(tmp_path, has_other_vote):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await get_ahead(shop, has_other_vote=has_other_vote)
        with pytest.raises(BackupError, match=r"ahead of its log.*--data-dir.*--salvage"):
            back_up(shop, "ahead")
        assert not (tmp_path / "backup").exists()
        result = back_up(shop, "ahead", salvage=True)
        assert "may be missing" in result.warnings()[0]
        assert not result.has_quorum
        assert await restored(shop, lost_effects=1) == [*OLD, "last"]


@in_event_loop
async def test_another_directory_completes_the_log(tmp_path):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await get_ahead(shop)
        assert not back_up(shop, "ahead", "A").damage
        assert await restored(shop) == [*OLD, "last"]


@in_event_loop
async def test_a_backup_waits_for_the_slow_disk_of_a_running_node(tmp_path, monkeypatch):
    def save(_seconds):
        ignore = shutil.ignore_patterns("database")
        shutil.copytree(tmp_path / "A", tmp_path / "ahead", ignore=ignore, dirs_exist_ok=True)

    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await get_ahead(shop)
        monkeypatch.setattr(create, "time", SimpleNamespace(sleep=save, time=lambda: 0))
        with create.open_log_store(tmp_path / "ahead"):
            back_up(shop, "ahead")
        assert await restored(shop) == [*OLD, "last"]


def first_item(root):
    (root / "plain").unlink(missing_ok=True)
    export_backup(root / "backup", root / "plain")
    with closing(sqlite3.connect(root / "plain")) as connection:
        return connection.execute("select item from orders where id = 1").fetchone()[0]


@in_event_loop
async def test_an_outvoted_state_is_used_only_if_no_other_is_named(tmp_path):
    async with open_shop(tmp_path, snapshot_entries=10) as shop:
        await shop.place(*OLD)
        await shop.until_snapshot("C")
        await shop.stop("C")
        shop.edit("C", "update orders set item = 'wrong'")
        await shop.start("C")
        await shop.nodes["A"].call(Orders.compare_rows.call())
        file = VerdictFile(tmp_path / "C", shop.nodes["C"].server.identity.incarnation)
        await until(lambda: file.read().verdict)
    for names, item in {"CA": "a", "AC": "a", "C": "wrong"}.items():
        (warning,) = back_up(shop, *names).differences
        assert "outvoted" in warning
        assert first_item(tmp_path) == item


@in_event_loop
async def test_a_classic_class_that_replays_differently_causes_a_warning(tmp_path, caplog):
    class Classic(Orders, ClassicSQLite):
        machine_name = "Orders"

    class Edited(Classic):
        machine_name = "Orders"

        @command
        def place(self, item: str) -> int:
            return 0

    async with open_shop(tmp_path, "A", Classic) as shop:
        await shop.place("tea")
    assert not create.rescue(
        [tmp_path / "A"], tmp_path / "backup", with_objects(Classic)
    ).differences
    create.create_backup_from_dir(tmp_path / "A", tmp_path / "backup", with_objects(Edited))
    assert "may not have the state that the node had" in caplog.text


async def tamper(shop, script):
    await order(shop, *OLD)
    await shop.until_snapshot("A")
    await shop.stop("A")
    with closing(sqlite3.connect(shop.database("A"))) as connection:
        connection.create_collation("own", lambda one, other: 0)
        connection.create_function("own", 1, len, deterministic=True)
        connection.executescript(script)


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("script", ["analyze", "vacuum", "create index i on _paxos(owner)"])
@with_threads
async def test_maintenance_by_another_program_does_no_harm(tmp_path, script, is_running):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await tamper(shop, script)
        if is_running:
            await shop.start("A")
            await create_backup(shop.cluster, tmp_path / "backup")
            with pytest.raises(sqlite3.OperationalError, match="no such table"):
                shop.edit("A", "select * from sqlite_stat1")
        else:
            back_up(shop, "A")
        assert await restored(shop) == OLD


@pytest.mark.parametrize(
    "script",
    [
        "create virtual table extra using fts4(text)",
        "create index extra on orders(item collate own)",
        "create index extra on orders(own(item))",
    ],
)
@with_threads
async def test_a_schema_that_cannot_be_restored_is_refused(tmp_path, script, caplog):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await tamper(shop, script)
        with pytest.raises(FaultError, match="drop extra"):
            back_up(shop, "A")
        await shop.start("A")
        with pytest.raises(RefusedError, match="see its log"):
            await create_backup(shop.cluster, tmp_path / "backup")
    assert "drop extra" in caplog.text
    assert not (tmp_path / "backup").exists()


@in_event_loop
async def test_rows_that_cannot_be_restored_need_salvage(tmp_path):
    script = """
        create table extra(x); insert into extra values (null); pragma writable_schema = on;
        update sqlite_master set sql = 'CREATE TABLE extra(x not null)' where name = 'extra'
    """
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await tamper(shop, script)
    with pytest.raises(BackupError, match=r"could not be restored.*NOT NULL.*--salvage"):
        back_up(shop, "A")
    assert "cannot load" in back_up(shop, "A", salvage=True).warnings()[0]


@with_threads
async def test_an_earlier_backup_with_statistics_is_restored(tmp_path, monkeypatch):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await tamper(shop, "analyze")
        with monkeypatch.context() as patch:
            patch.setattr(_rows, "STATISTICS", frozenset())
            back_up(shop, "A")
        assert b"sqlite_stat1" in (tmp_path / "backup").read_bytes()
        assert await restored(shop) == OLD


class Bare(SQLiteStateMachine):
    migrations = ("create table visits(id)",)

    @command
    def visit(self) -> None:
        self.db.execute("insert into visits values (1)")


@with_threads
async def test_a_bare_class_backs_up_a_log_that_has_objects(tmp_path):
    async with open_shop(tmp_path, "A", Bare) as shop:
        await shop.nodes["A"].call(Bare.visit.call())
        await shop.nodes["A"].counter("visits").add(1)
    assert create.rescue([tmp_path / "A"], tmp_path / "backup", Bare).warnings() == []
