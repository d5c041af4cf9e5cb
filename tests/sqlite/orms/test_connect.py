"""The DB-API connection, without an ORM."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from paxos.errors import MisuseError
from paxos.sqlite import SQLiteStateMachine, connect
from paxos.sqlite._dbapi.current import running_scope
from paxos.sqlite._language.actions import Verb, action_of, may_write
from paxos.state_machine import command, query
from paxos.testing import LocalCluster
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
        connection.executescript("insert into t values (3)")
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
        savepoints = running_scope().journal.savepoints
        before = list(savepoints)
        connection.executescript("begin; savepoint a; insert into t values (1); release a; commit")
        return savepoints == before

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


def undo_direct(machine, first, _):
    add(first, 1)
    add(machine.db, 2)
    first.close()


def undo_committed(_, first, second):
    add(first, 1)
    add(second, 2)
    second.commit()
    first.close()


def commit_after_undone_block(machine, first, _):
    add(first, 1)
    with suppress(KeyError), machine.db:
        add(first, 2)
        raise KeyError
    with suppress(MisuseError):
        first.commit()


OVERLAPS = [
    undo_older,
    undo_entangled,
    undo_after_block,
    undo_direct,
    undo_committed,
    commit_after_undone_block,
]


@pytest.mark.parametrize("overlap", OVERLAPS)
def test_a_rollback_that_would_undo_other_writes_or_too_few_fails_the_command(machine, overlap):
    with pytest.raises(MisuseError, match="overlaps"):
        machine.write(lambda: overlap(machine, connect(), connect()))
    assert values_in(machine) == []


WRITES = [
    "insert into t values (2)",
    "replace into t values (2)",
    "update t set x = 2",
    "delete from t",
    "with n as (select 2) insert into t select * from n",
    "with n as (select 2) replace into t select * from n",
    "with n as (select 2) update t set x = (select * from n)",
    "with n as (values (1), (2)) delete from t where x in n",
    "/* select */ delete from t returning x",
    "; \ufeff-- select\n" * 20 + "delete from t",
    "create table u as select 1",
    "create index i on t(x)",
    "alter table t add y",
    "drop table if exists t",
]


def contents(connection):
    tables = connection.execute("select name, sql from sqlite_master order by 1").fetchall()
    return tables, "t" in dict(tables) and connection.execute("select * from t").fetchall()


@pytest.mark.parametrize("sql", WRITES)
def test_without_autocommit_a_rollback_undoes_each_kind_of_write(machine, sql):
    def write():
        add(machine.db, 1)
        connection = connect(autocommit=False)
        before = contents(connection)
        connection.execute(sql)
        assert contents(connection) != before
        connection.rollback()
        assert contents(connection) == before

    machine.write(write)


@pytest.mark.parametrize("sql", WRITES)
def test_a_write_begins_a_transaction_only_where_sqlite3_does(machine, sql):
    def begins(connection):
        connection.execute(sql).fetchall()
        return connection.in_transaction

    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(TABLES)
        assert machine.write(lambda: begins(connect())) == begins(plain)


def end_after(sql, method):
    connection = connect()
    connection.execute(sql)
    getattr(connection, method)()


def test_closing_keeps_a_write_that_has_begun_no_transaction(machine):
    machine.write(lambda: end_after("with n as (select 2) insert into t select * from n", "close"))
    assert values_in(machine) == [2]


@pytest.mark.parametrize("sql", [";delete from t", "drop table t"])
def test_a_rollback_of_a_write_that_has_begun_no_transaction_fails_the_command(machine, sql):
    machine.write(lambda: add(machine.db, 1))
    with pytest.raises(MisuseError, match="too late"):
        machine.write(lambda: end_after(sql, "rollback"))
    assert values_in(machine) == [1]


def test_a_rollback_leaves_a_new_table_as_in_a_file(machine):
    machine.write(lambda: end_after("create table u(x)", "rollback"))
    assert "u" in dict(machine.read(lambda: contents(connect()))[0])


class Raw(Tables):
    @command
    def run(self, sql: str, is_direct: bool) -> str:
        self.db.execute("insert into t(x) select 1 where not exists (select 1 from t)")
        connection = self.db if is_direct else connect(autocommit=True)
        connection.execute(sql)
        return str(contents(connect()))

    @query
    def contents(self) -> str:
        return str(contents(connect()))


@pytest.mark.parametrize("is_direct", [True, False])
def test_each_kind_of_write_reaches_the_next_leader(is_direct):
    with LocalCluster(Raw) as cluster:
        for sql in [*WRITES[:-1], 12 * ";" + "insert into t(x) values (12)"]:
            written = cluster.call(Raw.run.call(sql, is_direct))
        assert "(12, None)" in written
        cluster.crash(cluster.leader)
        assert cluster.ask(Raw.contents.call()) == written


@pytest.mark.parametrize(
    "sql",
    [
        "select * from nowhere",
        "with n as (select replace(x, 1, 2) from t) select 'insert into', :delete from n",
        "values (1), (f(2))",
        "select * from (values (1), (2)) union select * from t",
        "explain insert into t values (1)",
        "explain begin",
        "pragma table_info(t)",
        "; -- nothing",
    ],
)
def test_sqlite_recognizes_a_read_without_its_tables(sql):
    assert not may_write(sql)
    assert action_of(sql).verb in {Verb.READ, Verb.SET_PRAGMA}


class Family(SQLiteStateMachine):
    migrations = (
        """
        create table parents(id integer primary key, boss references parents on delete cascade);
        create table children(parent references Parents on delete cascade);
        create table pets(owner references parents on delete set null);
        insert into parents values (1, 1);
        """,
    )


@pytest.mark.parametrize("value", ["= OFF", "=0", "(false)", "= 'no'", "= nonsense"])
@pytest.mark.parametrize("name", ["foreign_keys", 'main."FOREIGN_KEYS"'])
def test_turning_foreign_keys_off_fails_the_command(machine, name, value):
    def write():
        with suppress(MisuseError):
            connect().execute(f"pragma {name} {value}")

    with pytest.raises(MisuseError, match="@migration"):
        machine.write(write)


def test_turning_foreign_keys_off_is_refused_after_ddl_where_a_file_obeys_it(machine):
    def write():
        connection = connect()
        connection.execute("create table u(x)")
        connection.execute("pragma foreign_keys = off")

    with pytest.raises(MisuseError, match="@migration"):
        machine.write(write)


def test_the_refusal_of_self_db_names_the_alternative_too(machine):
    with pytest.raises(MisuseError, match="@migration"):
        machine.write(lambda: machine.db.execute("pragma foreign_keys = off"))


def test_foreign_keys_stay_on_in_a_transaction_as_in_a_file(machine):
    def write():
        connection = connect()
        connection.execute("begin")
        connection.execute("pragma foreign_keys = off")
        return connection.execute("pragma foreign_keys").fetchall()

    assert machine.write(write) == [(1,)]


def test_the_legacy_renaming_of_tables_is_refused(machine):
    with pytest.raises(MisuseError, match="@migration"):
        machine.write(lambda: connect().execute("pragma legacy_alter_table = on"))


@pytest.mark.parametrize("child", ["children", "pets"])
@pytest.mark.parametrize(
    "drop", ["drop table parents", ";DROP TABLE IF EXISTS main.[PARENTS] ; -- x"]
)
def test_dropping_a_table_with_children_is_refused(child, drop):
    family = scripted(Family)
    family.write(lambda: family.db.execute(f"insert into {child} values (1)"))  # noqa: S608 - a constant
    for connection in [connect, lambda: family.db]:
        with pytest.raises(MisuseError, match=f"rows of {child}.*@migration"):
            family.write(lambda: connection().execute(drop))  # noqa: B023 - it is called at once


def test_a_table_without_children_can_be_dropped():
    family = scripted(Family)
    family.write(
        lambda: family.db.executescript("insert into pets values (null); drop table parents")
    )
    assert "parents" not in dict(family.read(lambda: contents(connect()))[0])


@pytest.mark.parametrize(
    "sql",
    [
        "select name from sqlite_master",
        "SELECT s.name FROM main . sqlite_schema s",
        'select sqlite_master.name from "main".sqlite_master',
        "with names as (select name from sqlite_master) select * from names",
        "with recursive names as (select name from sqlite_master) select * from names",
    ],
)
def test_the_catalog_has_only_the_tables_of_the_class(machine, sql):
    names = machine.read(lambda: connect().execute(sql).fetchall())
    assert names == [("sqlite_sequence",), ("t",), ("typed",), ("renamed",)]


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
        connection.executescript("pragma synchronous = off; PRAGMA foreign_keys=ON;")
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
