"""Moving an SQLite file into a cluster."""

import os
import sqlite3
import tempfile
from contextlib import closing

import pytest

from cli.test_members import log_of
from paxos import MisuseError
from paxos.cli import main
from paxos.objects import join
from paxos.runtime import BackupError, restore
from paxos.sqlite import import_database
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback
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
