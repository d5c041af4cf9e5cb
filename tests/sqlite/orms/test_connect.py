"""The DB-API connection, without an ORM."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from paxos.errors import MisuseError
from paxos.sqlite import SQLiteStateMachine, connect
from sqlite.orms.scripted import scripted

TABLES = """
    create table t(x);
    create table typed(id integer primary key, a shout, b "shout"(5), c shout not null, d text);
    create view renamed as select a as e, d from typed;
"""


class Tables(SQLiteStateMachine):
    migrations = (TABLES,)


@pytest.fixture
def machine():
    return scripted(Tables)


def add(connection, value):
    connection.execute("insert into t values (?)", [value])


def values_in(machine):
    return machine.read(lambda: [x for (x,) in connect().execute("select x from t")])


def test_commit_and_rollback_act_on_a_part_of_the_command(machine):
    def write():
        connection = connect()
        add(connection, "committed")
        connection.commit()
        add(machine.db, "direct")
        add(connection, "undone")
        assert connection.in_transaction
        connection.rollback()
        assert not connection.in_transaction
        add(connection, "left open")

    machine.write(write)
    assert values_in(machine) == ["committed", "direct", "left open"]


def test_neither_a_commit_nor_autocommit_outlasts_a_failed_command(machine):
    def fail():
        with connect() as connection:
            add(connection, 1)
        add(connection, 2)
        connection.isolation_level = None
        connection.executescript("commit; insert into t values (3)")
        raise KeyError

    with pytest.raises(KeyError):
        machine.write(fail)
    assert values_in(machine) == []


def test_transactions_work_as_statements(machine):
    script = """
        insert into t values (1);
        BEGIN IMMEDIATE; insert into t values (2); ROLLBACK;
        begin; savepoint a; insert into t values (3); rollback to a; insert into t values (4); end
    """
    machine.write(lambda: connect(isolation_level=None).executescript(script))
    assert values_in(machine) == [1, 4]


def test_a_read_begins_no_transaction(machine):
    def write():
        with closing(connect()) as connection:
            connection.execute("with one as (select replace('a', 'a', 'b')) select * from one")
            add(machine.db, 1)

    machine.write(write)
    assert values_in(machine) == [1]


def test_commits_do_not_pile_up_savepoints(machine):
    def write():
        connection = connect(isolation_level=None)
        before = list(machine.db._savepoints)
        connection.executescript("begin; savepoint a; insert into t values (1); release a; commit")
        return list(machine.db._savepoints) == before

    assert machine.write(write)


def test_a_commit_in_an_inner_command_leaves_that_command_atomic(machine):
    def write():
        connection = connect()
        add(connection, 1)

        def fail():
            add(connection, 2)
            connection.commit()
            raise KeyError

        with suppress(KeyError):
            machine.write_atomic(fail)

    machine.write(write)
    assert values_in(machine) == [1]


def undo_older(_, first, second):
    add(first, 1)
    add(second, 2)
    first.rollback()


def undo_entangled(_, first, second):
    add(first, 1)
    add(second, 2)
    add(first, 3)
    second.rollback()


def undo_after_block(machine, first, _):
    with machine.db:
        add(first, 1)
    first.rollback()


@pytest.mark.parametrize("overlap", [undo_older, undo_entangled, undo_after_block])
def test_a_rollback_that_would_undo_other_writes_or_too_few_fails_the_command(machine, overlap):
    with pytest.raises(MisuseError, match="overlaps"):
        machine.write(lambda: overlap(machine, connect(), connect()))
    assert values_in(machine) == []


def test_a_query_cannot_write(machine):
    with pytest.raises(MisuseError, match="only a command"):
        machine.read(lambda: add(connect(), 1))


def test_connect_is_refused_outside_of_a_call():
    with pytest.raises(MisuseError, match="only in a command or query"):
        connect()


def test_a_connection_is_refused_on_another_thread(machine):
    def write():
        with ThreadPoolExecutor() as pool:
            pool.submit(add, connect(), 1).result()

    with pytest.raises(MisuseError, match="its own thread"):
        machine.write(write)


def test_a_connection_can_be_reset_outside_of_a_call(machine):
    connection = machine.write(connect)
    machine.write(lambda: add(connection, 1))
    connection.rollback()
    connection.close()
    assert values_in(machine) == [1]


def test_a_cursor_is_refused_in_a_later_call(machine):
    cursor = machine.write(lambda: connect().cursor())
    with pytest.raises(MisuseError, match="another command or query"):
        machine.write(lambda: add(cursor, 1))


def test_a_connection_takes_its_functions_to_another_machine(machine):
    connection = machine.write(connect)
    machine.write(lambda: connection.create_function("twice", 1, lambda x: 2 * x))
    other = scripted(Tables)
    other.write(lambda: connection.execute("insert into t values (twice(2))"))
    assert values_in(other) == [4]


def test_tuning_pragmas_are_skipped(machine):
    def tune():
        connection = connect()
        connection.executescript("pragma synchronous = off; PRAGMA foreign_keys=OFF;")
        return connection.execute("pragma foreign_keys").fetchall()

    assert machine.write(tune) == [(1,)]


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("select * from typed", ()),
        ("select a || '', c as other, twice(id) from typed where id = ?1 or d = x'00';", [1]),
        ("select *, :one from renamed -- why", {"one": 1}),
        ("with w as (select b from typed where d <> 'it''s ?') select * from w, (select ?)", [1]),
        ('select d as "d [shout]", a as "a [unknown]", 1.5 as "[shout]" from typed', ()),
        ("update or ignore typed set d = ? returning d, a", ["new"]),
        ("insert into typed(c) values (7) returning *", ()),
        ("pragma table_info(typed)", ()),
    ],
)
def test_converters_apply_as_in_sqlite3(machine, monkeypatch, sql, parameters):
    def select(connection):
        connection.row_factory = sqlite3.Row
        connection.create_function("twice", 1, lambda x: 2 * x)
        connection.execute("insert into typed values (1, 'a', null, x'62', 'd')")
        cursor = connection.execute(sql, parameters)
        return [tuple(row) for row in cursor], cursor.description

    monkeypatch.setitem(sqlite3.converters, "SHOUT", bytes.upper)
    detect_types = sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES
    with closing(sqlite3.connect(":memory:", detect_types=detect_types)) as plain:
        plain.executescript(TABLES)
        assert machine.write(lambda: select(connect(detect_types=detect_types))) == select(plain)
