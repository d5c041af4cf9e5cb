"""SQLite before 3.44 optimizes an index once, and only if a later release has written it."""

import sqlite3
import threading
from contextlib import closing, contextmanager

import pytest

from paxos._wire.reports import ClassReport
from paxos.runtime._monitors.class_report import describe_mixed_sqlite
from paxos.runtime._recovery.repair import repair
from paxos.sqlite import export_backup, import_database
from paxos.sqlite._disk import index_origin as _index_origin
from paxos.sqlite._disk.files import current_in
from paxos.state_machine import MachineError
from paxos.state_machine._inspection.checksums import checksums_of
from runtime.event_loop import in_real_time
from sqlite.node import Node, replica_at
from sqlite.shop import open_shop
from sqlite.solo import App, app

pytestmark = pytest.mark.skipif(not _index_origin.IS_BEFORE_3_44, reason="SQLite is 3.44 or later")

SCRIPTS = ["create virtual table t using fts5(a)"]
ADD = "insert into t values ('tea')"


@contextmanager
def as_later_release():
    """`test_two_releases` uses a real one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_index_origin, "IS_BEFORE_3_44", False)
        yield


@pytest.fixture
def optimizations(monkeypatch):
    """The thread of each one."""
    threads = []
    merge = _index_origin._merge_segments

    def record(*arguments):
        threads.append(threading.get_ident())
        merge(*arguments)

    monkeypatch.setattr(_index_origin, "_merge_segments", record)
    return threads


def written(directory, *statements):
    node = Node(directory, SCRIPTS)
    for statement in ADD, ADD, *statements:
        node.run(statement)
    return node


def restart(node):
    again = Node(node.directory, SCRIPTS, log=node.log)
    assert again.rows("select rowid from t('tea')") == [(1,), (2,)]
    again.kill()


def copy(snapshot, directory):
    replica = replica_at(directory, SCRIPTS)
    replica.restore(*snapshot)
    stream = replica.snapshot()
    chunks = list(stream)
    return stream.description, chunks


def test_an_index_of_an_earlier_release_is_left_as_it_is(tmp_path, optimizations):
    node = written(tmp_path / "A")
    snapshot = node.snapshot()
    node.stop()
    restart(node)
    assert copy(snapshot, tmp_path / "B") == snapshot
    assert not optimizations


@pytest.mark.parametrize("statement", ["", "insert into t(t) values ('rebuild')"])
def test_only_the_first_start_optimizes(tmp_path, optimizations, statement):
    with as_later_release():
        node = written(tmp_path, statement)
        node.stop()
    restart(node)
    restart(node)
    assert len(optimizations) == 1


def test_only_the_first_start_believes_a_later_header(tmp_path, optimizations):
    node = written(tmp_path)
    node.stop()
    with current_in(tmp_path).open("r+b") as file:
        file.seek(96)
        file.write((3_044_000).to_bytes(4))
    restart(node)
    restart(node)
    assert len(optimizations) == 1


def test_only_the_first_copy_is_optimized(tmp_path, optimizations):
    with as_later_release():
        snapshot = written(tmp_path / "A").snapshot()
        snapshot = copy(snapshot, tmp_path / "B")
    assert not optimizations
    copy(copy(snapshot, tmp_path / "C"), tmp_path / "D")
    assert len(optimizations) == 1


def test_a_later_release_marks_a_copy_even_before_its_first_command(tmp_path, optimizations):
    node = written(tmp_path / "A")
    node.stop()
    with as_later_release():
        snapshot = Node(node.directory, SCRIPTS, log=node.log).snapshot()
    copy(snapshot, tmp_path / "B")
    assert len(optimizations) == 1


def test_no_comparison_sees_the_mark(tmp_path):
    with as_later_release():
        marked = written(tmp_path / "A")
        marked.receipts.commit()
    plain = written(tmp_path / "B")
    assert checksums_of(marked.machine) == checksums_of(plain.machine)
    assert marked.replica.state_digest() == plain.replica.state_digest()


def test_an_exported_file_has_no_mark(tmp_path):
    with closing(sqlite3.connect(tmp_path / "old")) as old:
        old.executescript(f"{SCRIPTS[0]}; {ADD}")
    with as_later_release():
        import_database(tmp_path / "old", tmp_path / "backup", app(*SCRIPTS))
        export_backup(tmp_path / "backup", tmp_path / "new")
    with closing(sqlite3.connect(tmp_path / "new")) as new:
        assert new.execute("select min(id) from t_data").fetchone() == (1,)


def test_a_node_starts_with_an_index_that_it_cannot_optimize(tmp_path, caplog):
    with as_later_release():
        node = written(tmp_path)
        node.guard.execute("delete from t_data where id > 10")
        node.stop()
    again = Node(tmp_path, SCRIPTS, log=node.log)
    assert "cannot optimize the damaged full-text index t" in caplog.text
    with pytest.raises(MachineError, match="'rebuild'"):
        again.look(lambda db: db.execute("select * from t('tea')").fetchall())
    again.run("insert into t(t) values ('rebuild')")
    assert again.rows("select rowid from t('tea')") == [(1,), (2,)]


@pytest.mark.long
@pytest.mark.small_segments
@pytest.mark.parametrize("origin", ["a log", "a snapshot", "a copy"])
@in_real_time
async def test_a_node_optimizes_off_the_event_loop(tmp_path, optimizations, origin):
    machine = app(*SCRIPTS)
    entries = 1000 if origin == "a log" else 5
    async with open_shop(tmp_path, "AB", machine, snapshot_entries=entries) as shop:
        with as_later_release():
            for _ in range(10):
                await shop.nodes["A"].call(App.run.call(ADD), timeout=60)
            (await shop.nodes["B"].read_local(App, App.open_reader)).close()
            if origin == "a snapshot":
                await shop.until_snapshot("B")
            await shop.until_all_are_listed()
            await shop.stop("B")
            if origin == "a copy":
                await repair(shop.cluster, tmp_path / "B", "A", timeout=60)
        await shop.start("B", machine)
        await shop.nodes["B"].call(App.run.call(ADD), timeout=60)
    assert len(optimizations) == 1
    assert optimizations != [threading.get_ident()]


@pytest.mark.parametrize(
    ("releases", "note"),
    [
        ([3_040_001, 3_044_000, 3_043_002], "older than 3.44 on A, C, but not on B"),
        ([3_040_001, 3_043_002, 0], None),
        ([3_044_000, 3_053_000, 0], None),
    ],
)
def test_members_on_both_sides_are_described(releases, note):
    reports = {
        name: ClassReport({}, 0, 0.0, release)
        for name, release in zip("ABC", releases, strict=True)
    }
    description = describe_mixed_sqlite(reports)
    assert note in description if note else not description


def test_only_a_class_with_an_index_reports_its_release(tmp_path):
    assert written(tmp_path / "A").storage.index_release() == _index_origin.RELEASE
    assert Node(tmp_path / "B").storage.index_release() == 0
