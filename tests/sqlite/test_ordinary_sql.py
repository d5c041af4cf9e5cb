"""What commands and queries may do under the revised rules."""

# ruff: noqa: S608 - the tests compose their own SQL

import gc
import sqlite3
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from uuid import UUID
from weakref import ref

import pytest

from paxos import MisuseError
from paxos._history.sqlite import guard as _classic_guard
from paxos._history.sqlite.functions import why_refuse_call
from paxos.sqlite._calls import guard as _guard
from paxos.sqlite._language.clock import at_time, reads_clock
from paxos.state_machine import CommandError, MachineError
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.state_machine._trust import Doubt
from paxos.testing import LocalCluster
from sqlite.node import Node
from sqlite.solo import App, Solo, app, index_of
from sqlite.test_sql import REFUSED

TABLE = "create table t(x unique); insert into t values ('earlier');"
MAX = 2**63 - 1
NUMBERS = "with recursive n(i) as (select 1 union all select i + 1 from n where i < 2000)"

CLOCKS = {
    "current_timestamp": "2001-09-09 01:46:40",
    "current_date": "2001-09-09",
    "current_time": "01:46:40",
    "date()": "2001-09-09",
    "date('N' || 'ow', '+1 day')": "2001-09-10",
    "strftime('%s')": "1000000000",
    "strftime('%f', 'now')": "40.250",
    "strftime('now', 'now')": "now",
    "round(julianday('now'))": 2452162,
}


@pytest.mark.parametrize(("clock", "value"), CLOCKS.items())
def test_the_clock_is_the_logs_in_statements_defaults_triggers_and_migrations(clock, value):
    insert = f"insert into t values ({clock});"
    schema = f"""create table t(x default ({clock})); create table u(x);
        create trigger g after insert on u begin {insert} end;"""
    solo = Solo(schema, insert)
    solo.run(f"{insert} insert into t default values; insert into u values (1)")
    solo.migrate()
    assert solo.rows("select x from t") == [(value,)] * 4


def test_the_first_migration_of_an_old_log_has_no_clock():
    with pytest.raises(MachineError, match="CURRENT_DATE is refused"):
        Solo("create table t as select current_date").run("select 1")


def test_the_commands_of_a_plain_instance_have_the_clock_of_its_queries():
    plain = app(TABLE)()
    plain.run("update t set x = datetime('now', '+1 day')")
    assert plain.read("select x > datetime('now') from t") == "[(1,)]"


@pytest.mark.parametrize(
    "definition",
    [
        "create index i on t(date(x))",
        'create index i on t(x) where "DATE"(x) > 0',
        "alter table t add y as (coalesce(date(x), 0))",
        "create index i on t(x || date('now'))",
    ],
)
def test_no_index_or_generated_column_reads_the_clock(definition):
    solo = Solo("create table t(x)")
    insert = "insert into t(x) values ('now')"
    for script in f"{definition}; {insert}", f"{insert}; {definition}":
        with pytest.raises(CommandError, match=r"write CURRENT_TIMESTAMP|could not be restored"):
            solo.run(script)


def test_a_statement_reads_the_clock_with_a_function_that_an_index_uses():
    solo = Solo("create table t(x, y default (datetime('now'))); create index i on t(date(x))")
    solo.run("insert into t(x) values (date('now')), ('2000-01-01')")
    solo.run("delete from t where date(x) < date('now', '-1 day')")
    assert solo.rows("select * from t") == [("2001-09-09", "2001-09-09 01:46:40")]


def test_a_statement_may_read_the_clock_of_an_indexed_function_several_times():
    solo = Solo("create table t(x, y, z); create index i on t(date(x))")
    solo.run("insert into t values (date('now'), date(date('NOW', '+1 day')), lower('now'))")
    solo.run("insert into t(x) values (DATE('NOW'))")
    assert solo.rows("select * from t") == [
        ("2001-09-09", "2001-09-10", "now"),
        ("2001-09-09", None, None),
    ]


@pytest.mark.parametrize("word", ["subsec", "SUBSECOND"])
def test_subseconds_in_place_of_the_time_read_the_clock_of_the_log(word):
    """Only newer releases of SQLite know these words, so this runs no SQL."""
    now = datetime(2001, 2, 3, 4, 5, 6, 7000, UTC)
    assert reads_clock("time", [word])
    assert at_time("time", [word], now) == ("time", ["2001-02-03 04:05:06.007", word])
    assert why_refuse_call("time", [word])
    assert not reads_clock("time", ["04:05", word])
    assert not why_refuse_call("time", ["04:05", word])


@pytest.mark.parametrize(
    "call",
    ["time('now', 'localtime')", "time('04:05', 'UTC')", "time('04:05', 'utc' || char(0) || 'x')"],
)
def test_a_command_cannot_use_the_time_zone_of_its_host(call):
    with pytest.raises(CommandError, match="store UTC"):
        Solo(TABLE).run(f"select {call}")


def test_the_first_migration_may_convert_a_given_time():
    assert app("create table t as select date(2452162)")().read("select * from t") == (
        "[('2001-09-09',)]"
    )


def test_the_caller_learns_why_a_statement_is_refused():
    solo = Solo(TABLE)
    allowed = ("SAVEPOINT", "DEFERRED", "CURRENT_", "'now'")
    refused = {sql: name for sql, name in REFUSED.items() if not any(it in name for it in allowed)}
    refused["release _PAXOS_command"] = "SAVEPOINT"
    refused["create table c(x references _paxos_receipts(page))"] = "table of the library"
    refused['create table c(x references "_PAXOS")'] = "table of the library"
    refused["pragma legacy_alter_table = on"] = "PRAGMA legacy_alter_table"
    refused["create table u(rowid, OID, _rowid_)"] = "could not be restored"
    for sql, name in refused.items():
        with pytest.raises(CommandError, match="failed with MisuseError") as caught:
            solo.call(App.hide.call(f"insert into t values ('hider'); {sql}"))
        assert name in str(caught.value)
    assert solo.rows("select * from t") == [("earlier",)]


def test_the_log_names_the_line_of_a_failed_statement():
    solo = Solo(TABLE)
    with pytest.raises(CommandError):
        solo.do(lambda db: db.execute("select missing"))
    assert "test_ordinary_sql.py, line" in str(solo.replica.mistakes[0])


def test_a_block_or_a_savepoint_undoes_only_its_own_sql():
    def nested(db):
        with db:
            db.execute("insert into t values (1)")
            with suppress(KeyError), db:
                db.execute("insert into t values (2)")
                raise KeyError
        db.executescript("savepoint command; insert into t values (3); rollback to command")

    solo = Solo(TABLE)
    solo.do(nested)
    with pytest.raises(CommandError, match="OperationalError"):
        solo.run("rollback to command")
    assert solo.rows("select x from t order by rowid") == [("earlier",), (1,)]


@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize("unfinished", ["select x from u", "update u set x = x returning x"])
def test_an_unfinished_statement_survives_savepoints_and_new_tables(unfinished, has_committed):
    def loop(db):
        db.row_factory = sqlite3.Row
        seen = []
        for row in db.execute(unfinished):
            seen.append(row["x"])
            with suppress(sqlite3.IntegrityError), db:
                db.execute("insert into t values ('earlier')")
            db.execute(f"create table v{row['x']}(id integer primary key autoincrement)")
        return seen

    solo = Solo(TABLE)
    solo.run("create table u(x); insert into u values (1), (2), (3), (4)")
    if has_committed:
        solo.machine.own.open_reader().close()
    assert solo.do(loop) == "[1, 2, 3, 4]"


FETCHES = {
    "one": lambda cursor: [cursor.fetchone() for _ in range(4)],
    "many": lambda cursor: [cursor.fetchmany(), cursor.fetchmany(1), cursor.fetchmany(5)],
    "all": lambda cursor: [cursor.fetchall(), cursor.fetchall()],
    "again": lambda cursor: cursor.execute("select 9").fetchall(),
}


@pytest.mark.parametrize("fetch", FETCHES.values(), ids=FETCHES)
def test_rows_that_were_read_ahead_are_fetched_like_any_others(fetch):
    def rest(db, between):
        cursor = db.execute("values (1), (2), (3)")
        db.execute(between)
        return fetch(cursor)

    solo = Solo(TABLE)
    expected = solo.do(partial(rest, between="select 1"))
    assert solo.do(partial(rest, between="create table u(x)")) == expected


def test_fetchmany_returns_as_many_rows_as_asked():
    rows = Solo(TABLE).do(lambda db: db.execute("values (1), (2), (3)").fetchmany(2))
    assert rows == "[(1,), (2,)]"


@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_block_that_is_undone_undoes_the_finished_ones_within_it(is_atomic):
    def nested(db):
        block = storage.savepoint if is_atomic else lambda: db
        with suppress(KeyError), block():
            db.execute("delete from t")
            with block():
                db.execute("insert into t values (1)")
            raise KeyError

    solo = Solo(TABLE)
    storage = scripted_storage_of(solo.machine)
    solo.do(nested)
    assert solo.rows("select * from t") == [("earlier",)]


@pytest.mark.parametrize(
    ("script", "has_changed"),
    [
        ("select 1", False),
        ("delete from t", True),
        ("savepoint a; delete from t; rollback to a", False),
        ("delete from t; savepoint a; insert into t values (1); rollback to a", True),
        ("savepoint a; delete from t; savepoint b; release b; rollback to a", False),
    ],
)
def test_a_command_has_changed_only_what_it_has_not_undone(script, has_changed):
    def change(db):
        db.executescript(script)
        return scripted_storage_of(solo.machine).has_changed()

    solo = Solo(TABLE)
    assert solo.do(change) == repr(has_changed)


def test_an_error_in_a_row_that_was_read_ahead_is_not_taken_for_the_end():
    def read(db):
        cursor = db.execute("select json(column1) from (values ('1'), ('2'), ('3'), ('{'))")
        db.execute("create table u(x)")
        assert cursor.fetchone() == ("1",)
        with pytest.raises(sqlite3.OperationalError, match="malformed JSON"):
            cursor.fetchall()

    assert Solo(TABLE).do(read) == "None"


def test_a_generator_that_a_later_command_closes_undoes_nothing_of_it():
    def rows(db):
        with db:
            yield

    def finish(db):
        with db:
            db.execute("delete from t")
            generator.close()

    solo = Solo(TABLE)
    generator = rows(solo.machine.own.db)
    solo.do(lambda _: next(generator))
    solo.do(finish)
    assert solo.rows("select * from t") == []


@pytest.mark.parametrize(
    ("use", "error"),
    [
        (lambda db: db.row_factory, "AttributeError"),
        (lambda db: setattr(db, "row_factory", None), "AttributeError"),
        (lambda db: db.__enter__(), "TypeError"),
        (lambda db: db.execute("select ?", [Decimal(1)]), "ProgrammingError"),
        (
            lambda db: db.executemany("insert into t values (?)", [[time()]]),
            "ProgrammingError",
        ),
        (lambda db: db.execute("select random()"), "MisuseError"),
    ],
)
def test_a_command_before_the_revised_rules_keeps_its_failure(use, error, monkeypatch):
    for kind in (Decimal, time):  # peewee registers adapters when another test imports it
        monkeypatch.delitem(sqlite3.adapters, (kind, sqlite3.PrepareProtocol), raising=False)
    with pytest.raises(CommandError, match=f"failed with {error}$"):
        Solo(TABLE, objects=6).do(use)


def test_an_error_after_a_failed_command_does_not_get_its_reason():
    solo = Solo(TABLE)
    with pytest.raises(CommandError, match="random"):
        solo.run("select random()")
    with pytest.raises(CommandError, match=r"failed with ZeroDivisionError$"):
        solo.do(lambda _: 1 / 0)


def test_a_command_runs_no_further_statement_after_a_refusal():
    def persist(db):
        for sql in "select random()", "select 1":
            with suppress(MisuseError):
                seen.append(db.execute(sql).fetchall())

    seen = []
    with pytest.raises(CommandError, match="random"):
        Solo(TABLE).do(persist)
    assert seen == []


@pytest.mark.parametrize("first", [Solo.do, Solo.look])
@pytest.mark.parametrize("second", [Solo.do, Solo.look])
def test_each_call_starts_without_a_row_factory(first, second):
    solo = Solo(TABLE)
    assert first(solo, first_row) == second(solo, first_row) == "((1,), 'made')"


def test_a_local_read_leaves_no_row_factory():
    solo = Solo(TABLE)
    with stored.isolated(solo.machine):
        first_row(solo.machine.own.db)
    assert solo.rows("select 1") == [(1,)]


def first_row(db):
    row = db.execute("select 1").fetchone()
    db.row_factory = lambda _cursor, _row: "made"
    with db:
        return row, db.execute("select date('2001-01-01')").fetchone()


@pytest.mark.long
def test_a_row_factory_reaches_no_later_call():
    machine = app(TABLE)
    plain = machine()
    index = index_of(first_row)
    with LocalCluster(machine, seed=1) as cluster:
        program = cluster.program("A")
        ways = [
            lambda: plain.look(index),
            lambda: plain.do(index),
            lambda: cluster.call(App.do.call(index)),
            lambda: cluster.ask(App.look.call(index)),
            lambda: repr(program.read_local(machine, lambda own: first_row(own.db))),
        ]
        assert {way() for way in ways for _ in range(2)} == {"((1,), 'made')"}


STORED = {
    Decimal("9.90"): "9.90",
    UUID(int=1): "00000000-0000-0000-0000-000000000001",
    date(2001, 2, 3): "2001-02-03",
    time(4, 5): "04:05:00",
    datetime(2001, 2, 3, tzinfo=UTC): "2001-02-03 00:00:00+00:00",
}


@pytest.mark.parametrize(("value", "text"), STORED.items())
def test_a_fixed_table_converts_parameters_that_have_no_adapter(value, text, monkeypatch):
    def insert(db):
        db.execute("insert into t values (?)", [value])
        db.execute("insert into t values (:x)", defaultdict(lambda: value))
        db.executemany("insert into t values (?)", [(value,)])

    key = type(value), sqlite3.PrepareProtocol
    solo = Solo("create table t(x)")
    monkeypatch.delitem(sqlite3.adapters, key, raising=False)
    solo.do(insert)
    monkeypatch.setitem(sqlite3.adapters, key, lambda _: "adapted")
    solo.do(insert)
    assert solo.rows("select x from t") == [(text,)] * 3 + [("adapted",)] * 3


def test_the_deprecated_adapters_of_python_are_not_used(monkeypatch):
    def default(_):
        return "deprecated"

    default.__module__ = "sqlite3.dbapi2"
    monkeypatch.setitem(sqlite3.adapters, (date, sqlite3.PrepareProtocol), default)
    row = Solo(TABLE).do(lambda db: db.execute("select ?, ?", [1, date(2001, 2, 3)]).fetchone())
    assert row == "(1, '2001-02-03')"


EXHAUSTING = [
    f"insert into a(id) values ({MAX}), (null)",
    f"insert or replace into a(id) values ({MAX - 1}), (null), (null)",
    f"insert or ignore into a values ({MAX}, 'taken'), (null, 1)",
    f"insert or ignore into a values ({MAX - 1}, 1), (null, 'taken'), (null, 2)",
    f"insert into a values (null, 'taken'), (null, 1) on conflict(x) do update set id = {MAX}",
    f"update sqlite_sequence set seq = {MAX}; insert into a default values",
    "update sqlite_sequence set seq = 1e30; insert into a default values",
    f"update a set id = {MAX}; insert into a default values",
    f"alter table a rename to b; replace into b(id) values ({MAX}), (null)",
    f"""alter table a rename to b; create table a(id integer primary key autoincrement);
        replace into a values ({MAX}), (null)""",
    f"create table b(id integer primary key autoincrement); replace into b values ({MAX}), (null)",
    f"""create trigger g after insert on t begin insert into a(id) values (new.x); end;
        insert into t values ({MAX}), (null)""",
]
COUNTED = "create table t(x); create table a(id integer primary key autoincrement, x unique)"


@pytest.mark.parametrize("keyword", ["autoincrement", "AUTOINCREMENT"])
@pytest.mark.parametrize("script", EXHAUSTING)
def test_running_out_of_ids_fails_only_its_command_or_migration(script, keyword):
    solo = Solo(COUNTED.replace("autoincrement", keyword), script)
    solo.run("insert into a(x) values ('taken')")
    with pytest.raises(CommandError, match="run out of IDs"):
        solo.call(App.hide.call(script))
    assert "run out of IDs" in solo.migrate()
    solo.run("insert into a(x) values ('later')")
    assert solo.rows("select * from a order by id") == [(1, "taken"), (2, "later")]


def test_running_out_of_ids_fails_only_its_migration_even_before_any_command():
    assert "run out of IDs" in Solo(COUNTED, EXHAUSTING[1]).migrate()


def test_running_out_of_ids_in_executemany_fails_only_its_command():
    with pytest.raises(CommandError, match="run out of IDs"):
        Solo(COUNTED).do(lambda db: db.executemany("insert into a(id) values (?)", [[MAX], [None]]))


def test_a_lack_of_ids_on_a_disk_that_may_be_full_stops_the_node(monkeypatch):
    usage = SimpleNamespace(free=_guard.AMPLE_SPACE - 1)
    monkeypatch.setattr(_guard.shutil, "disk_usage", lambda _: usage)
    with pytest.raises(MachineError, match="SQLITE_FULL"):
        Solo(COUNTED).run(EXHAUSTING[0])


@pytest.mark.parametrize("other_id", [1, MAX - 1])
def test_a_full_disk_is_not_taken_for_a_lack_of_ids(other_id):
    solo = Solo(f"{COUNTED}; create table b(id integer primary key autoincrement)")
    solo.run(f"insert into b values ({other_id})")
    solo.guard.execute("pragma max_page_count = 10")
    with pytest.raises(MachineError, match="SQLITE_FULL"):
        solo.run("insert into a(x) values (zeroblob(100000))")


@pytest.mark.parametrize(
    "link",
    [
        "create table c(id integer primary key references t(x) on update cascade);",
        """create table c(id integer primary key);
        create trigger g after update on t begin update c set id = new.x; end;""",
    ],
)
@pytest.mark.parametrize("remembered", [0, 100])
def test_the_largest_rowid_is_found_behind_a_cached_statement(link, remembered, monkeypatch):
    monkeypatch.setattr(_classic_guard, "MAX_STATEMENTS", remembered)
    solo = Solo(TABLE)
    solo.do(lambda db: db.execute("update t set x = ?", [1]))
    solo.run(f"{link} insert into c values (1)")
    solo.do(lambda db: db.execute("update t set x = ?", [2]))
    with pytest.raises(CommandError, match="the rowid"):
        solo.do(lambda db: db.execute("update t set x = ?", [MAX]))


@pytest.mark.parametrize(
    "script",
    [
        f"savepoint s; drop table t; rollback to s; update t set rowid = {MAX}",
        f"update t set rowid = {MAX}; alter table t rename to u",
    ],
)
def test_the_largest_rowid_is_found_after_a_change_of_the_schema(script):
    with pytest.raises(CommandError, match="the rowid"):
        Solo(TABLE).run(script)


def test_the_largest_rowid_is_found_if_other_statements_yield_the_parameters():
    def update(db):
        rows = (db.execute("select ?", [it]).fetchone() for it in [MAX])
        db.executemany("update t set rowid = ?", rows)

    with pytest.raises(CommandError, match="the rowid"):
        Solo(TABLE).do(update)


def test_a_key_to_a_table_of_the_library_stays_allowed_where_it_once_was():
    create = "create table c(x references _paxos)"
    earlier = Solo("", objects=6)
    earlier.run(create)
    assert earlier.rows("select * from c") == Solo(create).rows("select * from c") == []


def test_a_command_that_has_lost_the_transaction_cannot_write_outside_of_it(tmp_path):
    def persist(db):
        for sql in "delete from t", "insert into t values (2)":
            with suppress(Exception):
                db.execute(sql)

    node = Node(tmp_path)
    node.add(1)
    node.guard.execute("create trigger g after delete on t begin select raise(rollback, ''); end")
    with pytest.raises(MachineError):
        node.do(persist)
    assert node.committed() == []


def test_a_command_that_runs_out_of_memory_stops_the_node_and_is_never_committed(tmp_path):
    def greedy(db):
        db.execute("insert into t values (1)")
        db.row_factory = lambda *_: bytes(1 << 60)
        with suppress(Exception):
            db.execute("select 1").fetchall()

    node = Node(tmp_path)
    with pytest.raises(MachineError, match="MemoryError"):
        node.do(greedy)
    with pytest.raises(MachineError):
        node.receipts.commit()
    assert node.committed() == []


def test_a_disguised_rollback_undoes_only_its_command():
    with pytest.raises(CommandError, match="IntegrityError"):
        Solo(TABLE).run("insert or \ufeffrollback into t values ('earlier')")


@pytest.mark.long
@pytest.mark.parametrize("sql", ["select {}", "select abs({}), x from t", "select date({})"])
def test_an_endless_recursion_through_sql_fails_only_its_command(sql):
    def recurse(db, depth=0):
        db.execute(sql.format(depth))
        recurse(db, depth + 1)

    with pytest.raises(CommandError, match="EndlessRecursionError"):
        Solo(TABLE).do(recurse)


def test_a_query_that_runs_out_of_memory_fails_by_itself():
    def greedy(db):
        db.row_factory = lambda *_: bytes(1 << 60)
        db.execute("select 1").fetchall()

    solo = Solo(TABLE)
    solo.run("delete from t")
    with pytest.raises(MachineError, match="a query failed: MemoryError"):
        solo.look(greedy)
    solo.run("insert into t values (1)")
    assert solo.rows("select * from t") == [(1,)]


def test_the_steps_of_a_command_do_not_grow_with_the_tables():
    def steps_beside(count):
        solo = Solo(TABLE + "".join(f"create table t{number}(x);" for number in range(count)))
        for _ in "compiled", "measured":
            steps = []
            solo.guard.connection.set_progress_handler(partial(steps.append, 1), 1)
            with suppress(CommandError):
                solo.run("insert into t values ('earlier')")
            solo.run("insert into t values (null)")
        return len(steps)

    assert steps_beside(20) == steps_beside(0)


LONG_WITH_DATES = App.read.call(f"{NUMBERS} select count(date(i)) from n").payload


def test_a_long_query_that_may_not_commit_sees_the_uncommitted_rows(tmp_path):
    node = Node(tmp_path)
    node.add(1)
    node.doubt(Doubt.UNCHECKED_ROWS)
    assert node.rows(f"{NUMBERS} select count(date(i)) from n, t") == [(2000,)]


def test_a_query_that_may_not_commit_keeps_its_time_limit(tmp_path):
    node = Node(tmp_path)
    node.add(1)
    node.doubt(Doubt.UNCHECKED_ROWS)
    node.storage._query_seconds = 0.01
    endless = NUMBERS.replace("i < 2000", "1")
    with pytest.raises(CommandError, match="took more than"):
        node.look(lambda db: db.execute(f"{endless} select max(i) from n"))
    assert (node.committed(), node.rows("select x from t")) == ([], [(1,)])


def test_the_commit_of_an_interrupted_query_can_be_repeated(tmp_path):
    def commit_and_raise(*arguments):
        del storage.commit
        storage.commit(*arguments)
        raise TimeoutError

    solo = Solo(TABLE, directory=tmp_path)
    solo.run("insert into t values (1)")
    storage = scripted_storage_of(solo.machine)
    storage.commit = commit_and_raise
    with pytest.raises(MachineError, match="TimeoutError"):
        solo.replica.query(LONG_WITH_DATES)
    solo.machine.own.open_reader().close()
    solo.kill()
    assert Solo(TABLE, directory=tmp_path, log=solo.log).replica.digest == solo.replica.digest


@pytest.mark.long
@pytest.mark.parametrize("sql", ["select 1", "select date(1)"])
def test_queries_leave_no_references_to_their_cursors(sql):
    def references():
        return sum(type(it) is ref for it in gc.get_objects())

    solo = Solo(TABLE)
    before = references()
    for _ in range(2000):
        solo.rows(sql)
    assert references() - before < 1000


@pytest.mark.long
def test_a_temporary_database_ends_with_its_machine():
    solo = Solo(TABLE)
    solo.run("update t set x = current_date")
    path = solo.guard._path
    del solo
    gc.collect()
    assert not path.parent.exists()
