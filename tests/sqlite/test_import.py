"""Moving an SQLite file into a cluster, and out of a backup."""

# ruff: noqa: S608 - the tests build their own SQL

import asyncio
import os
import sqlite3
import tempfile
from ast import literal_eval
from contextlib import closing
from uuid import uuid4

import pytest

from cli.test_members import log_of
from paxos import MisuseError
from paxos.cli import main
from paxos.objects import join
from paxos.runtime import BackupError, restore
from paxos.runtime._backup.format import read_backup, write_backup
from paxos.sqlite import SQLiteStateMachine, export_backup, import_database, migration
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback
from sqlite.contents import contents_in
from sqlite.solo import App, app

SCHEMA = """
    create table p(id integer primary key autoincrement, n check (n > 0), twice as (2 * n));
    create table c(p references p deferrable initially deferred, at default current_date);
    create table keyed(k primary key) without rowid;
    create trigger g after insert on p begin insert into c(p) values (new.id); end;
"""
Moved = app(SCHEMA, "insert into keyed values ('seed')")


def imported(directory, script):
    with closing(sqlite3.connect(directory / "old.sqlite")) as connection:
        connection.executescript(SCHEMA + script)
    import_database(directory / "old.sqlite", directory / "backup", Moved)
    return directory / "backup"


@pytest.mark.long
@in_event_loop
async def test_a_cluster_continues_from_a_file_without_a_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", os.devnull)
    script = """insert into p(n) values (1), (2), (3); insert into keyed values ('own');
        delete from c where p != 2; delete from p where id != 2; analyze"""
    with log_loopback(tmp_path, "A") as log:
        restore(imported(tmp_path, script), log.cluster, "A", tmp_path / "new")
        async with join(log.cluster, "A", data_dir=tmp_path / "new", machine=Moved) as cluster:
            await cluster.call(App.run.call("insert into p(n) values (5)"))
            select = "select c.rowid, id, twice, k from c join p on p = id, keyed order by id"
            assert (
                await cluster.ask(App.read.call(select)) == "[(2, 2, 4, 'own'), (3, 4, 10, 'own')]"
            )


class Marked(Moved):
    def on_new_cluster(self, _position):
        self.db.execute("insert into keyed values (?)", [uuid4()])


@pytest.mark.long
@in_event_loop
async def test_only_the_leader_runs_the_hook_of_a_cluster_from_a_file(tmp_path):
    backup = imported(tmp_path, "")
    with log_loopback(tmp_path, "AB") as log:
        for node in "AB":
            restore(backup, log.cluster, node, tmp_path / node / "new")

        async def keys_on(node, both):
            data_dir = tmp_path / node / "new"
            async with join(log.cluster, node, data_dir=data_dir, machine=Marked) as cluster:
                keys = await cluster.ask(App.read.call("select k from keyed"))
                await both.wait()
                return literal_eval(keys)

        both = asyncio.Barrier(2)
        first, second = await asyncio.gather(keys_on("A", both), keys_on("B", both))
    assert len(first) == 1
    assert first == second


@pytest.mark.long
def test_restoring_a_file_names_no_cluster_to_stop(tmp_path, capsys):
    node = ["--cluster", log_of(tmp_path, "A"), "--node", "A", tmp_path / "new"]
    assert main([str(it) for it in ("restore", imported(tmp_path, ""), *node)]) == 0
    assert "Stop" not in capsys.readouterr().out


UNFIT = {
    "create table more(x)": "only the file has the table more",
    "alter table c add more": "only the file has the column c.more",
    "create unique index more on c(p)": "only the file has the index more",
    "drop table keyed": "lacks the table keyed",
    "alter table c drop at": "lacks the column c.at",
    "insert into c(p) values (7)": "has no parent",
    "pragma ignore_check_constraints = on; insert into p(n) values (0)": "CHECK",
    "insert into c(rowid) values (9223372036854775807)": "the rowid",
}


@pytest.mark.parametrize(("script", "message"), UNFIT.items())
def test_a_file_that_does_not_fit_is_refused_and_nothing_is_left(tmp_path, script, message):
    with pytest.raises(MisuseError, match=message):
        imported(tmp_path, script)
    assert [path.name for path in tmp_path.iterdir()] == ["old.sqlite"]


def test_a_missing_file_is_not_created(tmp_path):
    with pytest.raises(BackupError, match="unable to open"):
        import_database(tmp_path / "typo", tmp_path / "backup", Moved)
    assert not list(tmp_path.iterdir())


def import_value(directory, given, value, declared):
    with closing(sqlite3.connect(directory / "old.sqlite")) as connection:
        connection.executescript(f"create table t{given}; insert into t(code) values ({value})")
    import_database(
        directory / "old.sqlite", directory / "backup", app(f"create table t{declared}")
    )


@pytest.mark.parametrize(
    ("given", "value", "declared"),
    [
        ("(code text)", "'00501'", "(code integer)"),
        ("(code)", "'1.50'", "(code decimal(9, 2))"),
        ("(code text)", "'5'", "(code real)"),
        ("(code text collate rtrim)", "'5 '", "(code int)"),
        ("(code text)", "'1e3'", "(code date)"),
        ("(code text)", "'99999999999999999999'", "(code int)"),
        ("(code integer)", "9007199254740993", "(code real)"),
        ("(code any) strict", "'00501'", "(code any)"),
        ("(code text)", "'00501'", "(code int) strict"),
        ("(code text)", "'00501'", "(code int primary key) without rowid"),
        ("(code integer)", "null", "(code integer primary key)"),
        ("(a, code)", "5", "(a, code as (a))"),
        ("(code, a as (1))", "5", "(code, a as (2))"),
    ],
)
def test_a_value_that_would_change_is_refused(tmp_path, given, value, declared):
    with pytest.raises(MisuseError, match=r"the column t\.(code|a) would change a value"):
        import_value(tmp_path, given, value, declared)


@pytest.mark.parametrize(
    ("given", "value", "declared"),
    [
        ("(code text)", "'501'", "(code integer)"),
        ("(code text)", "'00501'", "(CODE varchar(9))"),
        ("(code text)", "'tea'", "(code integer)"),
        ("(code integer)", "501", "(code text)"),
        ("(code real)", "2.0", "(code integer)"),
        ("(code)", "x'00ff'", "(code real)"),
        ("(code text)", "null", "(code integer)"),
    ],
)
def test_a_value_that_converts_back_is_imported(tmp_path, given, value, declared):
    import_value(tmp_path, given, value, declared)
    assert (tmp_path / "backup").exists()


def test_dropping_the_user_version_is_logged(tmp_path, caplog):
    imported(tmp_path, "pragma user_version = 12")
    assert "user_version of" in caplog.text


def rows_after_import(directory, script, *selects):
    export_backup(imported(directory, script), directory / "new.sqlite")
    with closing(sqlite3.connect(directory / "new.sqlite")) as new:
        return [new.execute(select).fetchall() for select in selects]


def test_an_import_keeps_rowids_counters_and_triggers_and_replaces_the_seeded_rows(tmp_path):
    script = """insert into p(n) values (1), (2), (3); insert into keyed values ('own');
        delete from c where p != 2; delete from p where id != 2"""
    assert rows_after_import(
        tmp_path,
        script,
        "select rowid, p from c",
        "select * from sqlite_sequence",
        "select * from keyed",
        "select name from sqlite_master where type = 'trigger'",
    ) == [[(2, 2)], [("p", 3)], [("own",)], [("g",)]]


def test_the_migrations_may_add_a_trigger(tmp_path):
    select = "select name from sqlite_master where type = 'trigger'"
    assert rows_after_import(tmp_path, "drop trigger g", select) == [[("g",)]]


def test_an_import_runs_all_migrations(tmp_path):
    with closing(sqlite3.connect(tmp_path / "old.sqlite")) as connection:
        connection.execute("create table t(x)")
    import_database(tmp_path / "old.sqlite", tmp_path / "backup", app("", "create table t(x)"))
    assert read_backup(tmp_path / "backup").active_version == 2


def test_an_import_drops_no_row_that_a_constraint_would_ignore(tmp_path):
    with pytest.raises(MisuseError, match="UNIQUE"):
        import_value(tmp_path, "(code)", "1), (1", "(code unique on conflict ignore)")


def test_an_import_never_overwrites_a_file(tmp_path):
    (tmp_path / "backup").write_text("earlier")
    with pytest.raises(MisuseError, match="already exists"):
        imported(tmp_path, "")
    assert (tmp_path / "backup").read_text() == "earlier"


def test_an_export_never_overwrites_a_file(tmp_path):
    with pytest.raises(MisuseError, match="already exists"):
        export_backup(imported(tmp_path, ""), tmp_path / "old.sqlite")


def test_only_its_owner_can_read_an_export(tmp_path):
    export_backup(imported(tmp_path, ""), tmp_path / "new.sqlite")
    assert (tmp_path / "new.sqlite").stat().st_mode & 0o077 == 0


def test_a_backup_without_a_database_is_not_exported(tmp_path):
    write_backup(tmp_path / "other", read_backup(imported(tmp_path, "")), [b"in memory"])
    with pytest.raises(MisuseError, match="has no database"):
        export_backup(tmp_path / "other", tmp_path / "new.sqlite")


class WithTool(SQLiteStateMachine):
    @migration
    def migrate(self) -> None: ...


def test_a_class_with_a_migration_method_takes_the_definitions_of_the_file(tmp_path):
    script = """
        create index by_n on p(n);
        create view "Large" as select * from p where n > 1;
        create virtual table Search using fts5(text);
        insert into p(n) values (1), (2); delete from c where p = 1; delete from p where id = 1;
        insert into Search values ('green tea');
        analyze
    """
    with closing(sqlite3.connect(tmp_path / "old.sqlite", autocommit=True)) as connection:
        connection.executescript(SCHEMA + script)
        import_database(tmp_path / "old.sqlite", tmp_path / "backup", WithTool)
        connection.executescript("drop table sqlite_stat1; drop table if exists sqlite_stat4")
    export_backup(tmp_path / "backup", tmp_path / "new.sqlite")
    assert contents_in(tmp_path / "new.sqlite") == contents_in(tmp_path / "old.sqlite")


def test_the_definitions_of_a_file_must_follow_the_rules_for_a_migration(tmp_path):
    with closing(sqlite3.connect(tmp_path / "old.sqlite")) as connection:
        connection.execute("create virtual table areas using rtree(id, low, high)")
    with pytest.raises(MisuseError, match="refused for rtree"):
        import_database(tmp_path / "old.sqlite", tmp_path / "backup", WithTool)
    assert not (tmp_path / "backup").exists()
