"""A tracer, such as OpenTelemetry, makes `sqlite3.connect` return a proxy. That changes nothing."""

import re
import sqlite3
from pathlib import Path

import pytest
from wrapt import ObjectProxy

import paxos
from paxos.runtime._backup.database import database_in, pinned
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.state_machine._disk.migrations import scripted_storage_of, try_migrations
from sqlite.solo import Solo

TABLE = "create table t(at default current_date)"


class TracedConnection(ObjectProxy):
    """It has the base class and the shape of OpenTelemetry's proxy."""

    def cursor(self, *arguments):
        return ObjectProxy(self.__wrapped__.cursor(*arguments))


@pytest.fixture
def solo(monkeypatch, tmp_path):
    def connect(*arguments, **options):
        return TracedConnection(sqlite3.Connection(*arguments, **options))

    monkeypatch.setattr(sqlite3, "connect", connect)
    monkeypatch.setattr(sqlite3.dbapi2, "connect", connect)
    solo = Solo(TABLE, "create index i on t(at)", directory=tmp_path / STORAGE_DIR)
    solo.run("insert into t default values")
    scripted_storage_of(solo.machine).context.commit()
    return solo


def test_the_library_never_calls_the_function_that_tracers_replace():
    call = re.compile(r"sqlite3\.(dbapi2\.)?connect\(|from sqlite3\S* import .*\bconnect\b")
    sources = Path(paxos.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if call.search(path.read_text("utf-8"))] == []


def test_a_query_calls_date_functions(solo):
    assert solo.look(lambda db: db.execute("select date(at) from t").fetchall()) == (
        "[('2001-09-09',)]"
    )


def test_a_command_gets_the_cursor_that_it_gets_without_a_tracer(solo):
    def first_row(db):
        return next(db.execute("select * from t"))

    assert solo.do(first_row) == "('2001-09-09',)"


def test_a_deleted_file_is_replaced(solo, tmp_path):
    storage = scripted_storage_of(solo.machine)
    database_in(tmp_path).unlink()
    storage.rescue()
    storage.use_rescued()
    assert storage.missing_files() == []
    assert solo.rows("select count(*) from t") == [(1,)]


def test_a_migration_is_tried_on_a_copy(solo):
    assert try_migrations(solo.machine).failure == ""


@pytest.mark.usefixtures("solo")
def test_a_backup_copies_the_database_of_a_directory(tmp_path):
    with pinned(database_in(tmp_path)) as copy_to:
        copy_to(str(tmp_path / "copy"))
    assert (tmp_path / "copy").stat().st_size > 0
