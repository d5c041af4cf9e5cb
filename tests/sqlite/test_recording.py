"""What the leader records of a command's SQL, and what it refuses."""

# ruff: noqa: S608 - the tests build their own SQL

import inspect
import sqlite3
import sys
import time
from collections import defaultdict
from contextlib import closing, suppress
from decimal import Decimal
from enum import IntEnum, StrEnum
from functools import partial
from itertools import count
from types import SimpleNamespace

import pytest

from paxos import MisuseError
from paxos.sqlite._calls import guard as _guard
from paxos.sqlite._disk.connection_state import can_probe_keys
from paxos.sqlite._language.constraints import violation_in
from paxos.sqlite._steps.changes import decode
from paxos.sqlite._writing import recording as _recording
from paxos.sqlite._writing.scripts import ScriptError
from paxos.state_machine import MachineError
from sqlite.recorder import Pair

MAX = (1 << 63) - 1

TABLES = """
    create table t(x unique);
    create table parent(id integer primary key autoincrement, name unique);
    create table child(parent references parent deferrable initially deferred);
"""


@pytest.fixture
def pair(tmp_path):
    with closing(Pair(tmp_path)) as pair:
        pair.migrate(TABLES)
        yield pair


def values(pair):
    return [value for (value,) in pair.rows("select x from t order by rowid")]


def texts(pair):
    _, changes = decode(pair.changes)
    return [changes.texts[statement.text] for statement in changes.statements]


def hidden(script):
    def command(db):
        with suppress(Exception):
            db.executescript(script)

    return command


def script(sql):
    return lambda db: db.executescript(sql) and None


# What is recorded.


@pytest.mark.parametrize(
    "sql",
    [
        "select * from t, json_each('[1]')",
        "savepoint a; select 1; rollback to a",
        "with words(replace) as (select replace('a', 'b', 'c')) select * from words",
        "explain insert into t values (1)",
        "insert into missing values (1)",
    ],
)
def test_a_command_that_cannot_have_written_has_no_changes(pair, sql):
    pair.do(hidden(sql))
    assert pair.changes == b""


@pytest.mark.parametrize(
    "sql",
    [
        "\ufeff /* a */ INSERT into t values (1)",
        "with one as (select 1) replace into t select * from one",
        "insert or fail into t values (1), (1)",
        "savepoint a; insert into t values (1); savepoint b; delete from t; rollback to b",
    ],
)
def test_every_kind_of_write_is_recorded(pair, sql):
    pair.do(hidden(sql))
    assert values(pair) == [1]


def test_a_write_whose_rows_are_not_read_is_complete(pair):
    first = pair.do(lambda db: db.execute("insert into t values (1), (2) returning x").fetchone())
    assert first == (1,)
    assert values(pair) == [1, 2]


def test_a_write_whose_rows_cannot_be_decoded_undoes_its_command(pair):
    with pytest.raises(sqlite3.OperationalError, match="decode"):
        pair.do(hidden("insert into t values (1) returning cast(x'ff' as text)"))


def test_an_unread_explanation_of_a_write_blocks_no_savepoint(pair):
    def command(db):
        plan = db.execute("explain insert into t values (1)")
        with db:
            return plan.fetchone()[0]

    assert pair.do(command) == 0


def test_a_row_that_cannot_be_decoded_keeps_no_table_from_being_dropped(pair):
    def command(db):
        cursor = db.execute("select cast(x'ff' as text) from t")
        db.execute("drop table t")
        with pytest.raises(sqlite3.OperationalError, match="decode"):
            cursor.fetchall()

    pair.run("insert into t values (1), (2)")
    pair.do(command)


def test_a_change_of_the_schema_that_fails_is_not_recorded(pair):
    pair.run("insert into t values (1), (-1)")
    pair.do(hidden("create unique index i on t(abs(x))"))
    assert pair.changes == b""


def test_no_savepoint_of_a_command_outlives_it(pair):
    pair.do(script("savepoint a; savepoint b; savepoint A; insert into t values (1)"))
    with pytest.raises(MachineError, match="no such savepoint"):
        pair.follower.guard.execute("rollback to a")


def test_the_savepoint_of_an_inner_command_is_recorded(pair):
    def command(db):
        db.execute("insert into t values (1)")
        with suppress(KeyError), db._savepoint():
            db.execute("insert into t values (2)")
            raise KeyError

    pair.do(command)
    assert values(pair) == [1]


def test_a_command_sees_nothing_of_the_connections_history(pair):
    pair.run("insert into t values (1), (2)")
    assert pair.run("select last_insert_rowid(), changes()") == [(0, 1)]


@pytest.mark.parametrize("earlier", ["insert into t values (1), (2)", "delete from t where 0"])
def test_a_statement_starts_with_the_leaders_history(pair, earlier):
    pair.do(script(f"{earlier}; insert into t values (last_insert_rowid() || ' ' || changes())"))
    assert values(pair)[-1] in {"2 2", "0 0"}


def test_a_default_gets_the_leaders_history(pair):
    pair.migrate("create table u(x default (last_insert_rowid()))")
    pair.run("insert into t values (1), (2)")
    pair.run("insert into u default values")
    assert pair.rows("select x from u") == [(0,)]


def test_the_clock_is_the_logs(pair):
    pair.run("insert into t values (current_timestamp), (strftime('%f', 'now'))")
    assert values(pair) == ["2001-09-09 01:46:40", "40.250"]


def test_random_numbers_differ_between_rows_statements_and_commands(pair):
    for _ in range(2):
        pair.do(script("insert into t values (random()), (random());" * 2))
    assert len(set(values(pair))) == 8


@pytest.mark.parametrize("size", ["5", "'5 bytes'", "5.9", "0", "-3", "null"])
def test_a_random_blob_has_the_size_that_sqlite_gives_it(pair, size):
    select = f"select length(randomblob({size}))"
    with closing(sqlite3.connect(":memory:")) as plain:
        assert pair.run(select) == plain.execute(select).fetchall()


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="the time zone cannot change")
def test_a_follower_in_another_time_zone_stores_the_leaders_local_time(pair, monkeypatch):
    def set_zone(zone):
        monkeypatch.setenv("TZ", zone)
        time.tzset()

    try:
        set_zone("EAST-3")
        _, changes = pair.leader.record(script("insert into t values (time('now', 'localtime'))"))
        set_zone("WEST+5")
        pair.follower.replay(changes)
    finally:
        monkeypatch.undo()
        time.tzset()
    assert values(pair) == ["04:46:40"]


# Parameters.


class Color(StrEnum):
    RED = "red"


class Size(IntEnum):
    LARGE = 3


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Color.RED, "red"),
        (Size.LARGE, 3),
        (True, 1),
        (Decimal("1.50"), "1.50"),
        (bytearray(b"a"), b"a"),
        (memoryview(b"a"), b"a"),
        (float("inf"), float("inf")),
        (-MAX - 1, -MAX - 1),
    ],
)
def test_a_parameter_is_recorded_as_sqlite_stores_it(pair, value, stored):
    pair.run("insert into t values (?)", [value])
    assert values(pair) == [stored]


def test_a_later_change_of_a_parameter_is_not_recorded(pair):
    def command(db):
        row = [bytearray(b"a")]
        db.execute("insert into t values (?)", row)
        row[0][0] = 0

    pair.do(command)
    assert values(pair) == [b"a"]


def test_only_the_named_parameters_of_a_statement_are_recorded(pair):
    given = defaultdict(lambda: 7, a=1, b=2, c=3, unused=object())
    pair.run("insert into t values (:a), (@b), ($c), (:default), (':unused')", given)
    assert values(pair) == [1, 2, 3, 7, ":unused"]


@pytest.mark.parametrize("is_many", [False, True])
def test_an_adapter_runs_once_and_only_on_the_leader(pair, monkeypatch, is_many):
    monkeypatch.setitem(sqlite3.adapters, (bytes, sqlite3.PrepareProtocol), lambda it: it + b"!")
    insert = "insert into t values (?)"
    pair.do(lambda db: db.executemany(insert, [[b"a"]]) if is_many else db.execute(insert, [b"a"]))
    assert values(pair) == [b"a!"]


@pytest.mark.parametrize("wrap", [list, iter])
@pytest.mark.parametrize("bad", [[object()], [1 << 64], ["\ud800"], [], [1]])
def test_the_rows_before_a_bad_one_are_recorded(pair, wrap, bad):
    def command(db):
        with pytest.raises((sqlite3.Error, OverflowError, UnicodeError)):
            db.executemany("insert into t values (?)", wrap([[1], [2], bad, [3]]))

    pair.do(command)
    assert values(pair) == [1, 2]


@pytest.mark.parametrize("wrap", [list, iter])
def test_many_rows_are_one_statement(pair, wrap):
    rows = [[number] for number in range(100)]
    assert (
        pair.do(lambda db: db.executemany("insert into t values (?)", wrap(rows)).rowcount) == 100
    )
    assert len(texts(pair)) == 1


def test_a_generator_of_rows_can_read_and_write_between_them(pair):
    def command(db):
        def rows():
            for _ in range(3):
                yield db.execute("select count(*) from t").fetchone()
                db.execute("insert into t select -count(*) from t")

        return db.executemany("insert into t values (?)", rows()).rowcount

    assert pair.do(command) == 3
    assert values(pair) == [0, -1, 2, -3, 4, -5]


# The application's functions.


def with_function(function, sql, name="f"):
    def command(db):
        db.create_function(name, 1, function)
        return db.execute(sql).fetchall()

    return command


def test_each_result_of_a_function_is_recorded(pair):
    numbers = count()
    pair.do(with_function(lambda _: next(numbers), "insert into t values (f(0)), (F(0)), (f(1))"))
    assert values(pair) == [0, 1, 2]


def test_a_repeated_result_is_recorded_once(pair):
    pair.run("insert into t values (1), (2), (3)")
    pair.do(with_function(abs, "delete from t where f(x - x)"))
    (statement,) = decode(pair.changes)[1].statements
    assert list(statement.results.values()) == [[0]]


def test_the_function_of_an_operator_is_recorded(pair):
    def command(db):
        db.create_function("regexp", 2, lambda pattern, text: pattern in text)
        db.execute("insert into t select 'tea' where 'tea' regexp 'e'")

    pair.do(command)
    assert values(pair) == ["tea"]


def test_a_follower_can_compile_a_function_that_no_row_has_called(pair):
    pair.do(with_function(abs, "update t set x = f(x)"))
    assert texts(pair) == ["update t set x = f(x)"]


@pytest.mark.parametrize("result", [lambda: 1 / 0, lambda: 1 << 64, object, lambda: 2.0**9999])
def test_a_function_that_fails_does_so_on_the_follower_too(pair, result):
    def command(db):
        db.create_function("f", 1, lambda x: result() if x == 2 else x)
        with pytest.raises(sqlite3.OperationalError):
            db.execute("insert or fail into t values (f(1)), (f(2))")

    pair.do(command)
    assert len(texts(pair)) == 1


def test_a_function_ends_with_its_command(pair):
    pair.do(with_function(abs, "select f(1)"))
    with pytest.raises(MisuseError, match="no such function: f"):
        pair.run("select f(1)")


def test_a_collation_ends_with_its_command(pair):
    pair.do(with_routines("insert into t values ('a'), ('b')"))
    with pytest.raises(MisuseError, match="no such collation: backward"):
        pair.run("select x from t order by x collate backward")


def test_the_leader_and_its_followers_call_a_deterministic_function_alike(pair):
    def command(db):
        db.create_function("f", 1, abs, deterministic=True)
        db.create_function("g", 1, abs, deterministic=True)
        db.execute("insert into child select null from t where g(x) and f(0)")

    pair.run("insert into t values (1)")
    pair.do(command)


def test_a_function_can_read_but_not_write(pair):
    def command(sql):
        def run(db):
            db.create_function("f", 0, lambda: db.execute(sql).fetchone()[0])
            db.execute("insert into t values (f()), (random())")

        return run

    pair.do(command("select random()"))
    with pytest.raises(MisuseError, match="inside an SQL function"):
        pair.do(command("insert into parent default values returning id"))


def test_a_built_in_function_cannot_be_replaced(pair):
    with pytest.raises(MisuseError, match="lower is built in"):
        pair.do(with_function(str.casefold, "select 1", name="LOWER"))


def test_a_function_that_an_orm_defines_for_other_builds_stays_built_in(pair):
    assert pair.do(with_function(str, "select sign(-5)", name="SIGN")) == [(-1,)]


class Product:
    value = 1

    def step(self, factor):
        self.value *= factor

    def finalize(self):
        return self.value


def with_routines(sql):
    def command(db):
        db.create_function("f", 1, abs, deterministic=True)
        db.create_aggregate("product", 1, Product)
        db.create_collation("backward", lambda left, right: (left < right) - (left > right))
        return db.execute(sql).fetchall()

    return command


def test_aggregates_and_collations_can_read(pair):
    pair.run("insert into t values ('a'), ('b')")
    select = "select product(3), max(x collate backward) from t"
    assert pair.do(with_routines(select)) == [(9, "a")]


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("insert into t select product(1)", "aggregate product is refused in a write"),
        ("delete from t where x < 'a' collate Backward", "collation backward is refused in a"),
        ("create index i on t(f(x))", "function f is refused in the schema"),
        ("create table u(x collate backward)", "collation backward is refused in the schema"),
        ("create view v as select f(1)", "function f is refused in the schema"),
    ],
)
def test_what_other_nodes_could_not_run_is_refused(pair, sql, reason):
    with pytest.raises(MisuseError, match=reason):
        pair.do(with_routines(sql))


@pytest.mark.parametrize(
    ("definition", "sql"),
    [
        ("create view v as select f(1) where 0", "insert into t select * from v"),
        ("create view v as select f(1)", "alter table t rename to renamed"),
        ("create table u(x default (f(1)))", "insert into u default values"),
        ("create trigger g after delete on t begin select product(1); end", "delete from t"),
        (
            """create table u(id references parent on delete cascade);
            create trigger g after delete on u begin select f(1); end""",
            "delete from parent",
        ),
    ],
)
def test_a_write_that_reaches_a_function_in_the_schema_is_refused(pair, definition, sql):
    pair.migrate(f"{definition}; create table other(x)")
    with pytest.raises(MisuseError, match="replace it in a migration"):
        pair.do(with_routines(sql))
    pair.do(with_routines("insert into other values (f(1))"))


# Deferred foreign keys.


@pytest.fixture(params=["counter", "scan"])
def any_check(request, monkeypatch):
    if request.param == "scan":
        monkeypatch.setattr(_recording, "can_probe_keys", lambda: False)


@pytest.mark.usefixtures("any_check")
def test_a_child_can_come_before_its_parent(pair):
    pair.do(script("insert into child values (5); insert into parent(id) values (5)"))
    pair.follower.commit()
    assert pair.rows("select * from child") == [(5,)]


@pytest.mark.usefixtures("any_check")
@pytest.mark.parametrize(
    "sql",
    [
        "insert into child values (2)",
        "delete from parent",
        "update parent set id = 2",
        "replace into parent values (2, 'taken')",
    ],
)
def test_an_orphan_undoes_its_command(pair, sql):
    pair.do(script("insert into parent values (1, 'taken'); insert into child values (1)"))
    with pytest.raises(sqlite3.IntegrityError) as caught:
        pair.run(sql)
    assert violation_in(caught.value).startswith("FOREIGN KEY constraint failed in a write to")
    pair.leader.commit()


def test_an_orphan_undoes_a_command_that_drops_its_key(pair):
    pair.migrate("alter table child add other")
    with pytest.raises(sqlite3.IntegrityError):
        pair.do(script("insert into child values (2, 0); alter table child drop parent"))


def test_the_check_of_foreign_keys_does_not_grow_with_the_tables(pair):
    def steps():
        calls = []
        pair.leader.guard.connection.set_progress_handler(lambda: calls.append(1), 1)
        pair.leader.record(script("insert into child values (1)"))
        pair.leader.guard.connection.set_progress_handler(None, 0)
        return len(calls)

    assert can_probe_keys()
    pair.run("insert into parent(id) values (1)")
    steps()
    few = steps()
    pair.leader.record(lambda db: db.executemany("insert into child values (1)", [()] * 500))
    assert steps() == few


# Errors that undo a command.


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("commit", "COMMIT"),
        ("release _paxos_command", "SAVEPOINT"),
        ("delete from _paxos_parent", "_paxos_parent"),
        ("select total_changes()", "total_changes"),
        (f"insert into t(rowid) values ({MAX}), (null); delete from t", "rowid"),
        (f"insert into t values (1); update t set rowid = {MAX}; delete from t", "rowid"),
        (f"insert or fail into t(rowid, x) values ({MAX}, 1), (null, 1); delete from t", "rowid"),
        (f"insert into parent(id) values (1); update parent set ID = {MAX}", "rowid"),
        (f"insert into t(rowid) values ({MAX}); delete from t", "rowid"),
        (f"insert into parent(id) values ({MAX}), (null)", "run out of IDs"),
        ("create index i on t(date(x)); insert into t values (date('2001-01-01', 'utc'))", "utc"),
        ("create index i on t(date(x)); insert into t values (lower('NOW'))", "'now'"),
    ],
)
def test_a_refusal_undoes_its_command_even_if_caught(pair, sql, reason):
    with pytest.raises(MisuseError, match=reason):
        pair.do(hidden(sql))
    pair.run("insert into t values (1)")
    assert values(pair) == [1]


def test_a_conflict_never_rolls_back_the_transaction(pair):
    pair.run("insert into t values (1)")
    pair.do(hidden("insert or rollback into t values (2), (1)"))
    assert values(pair) == [1]


def test_a_statement_that_is_too_large_for_the_disk_costs_one_command(pair):
    pair.leader.guard.execute("pragma max_page_count = 20")
    with pytest.raises(sqlite3.OperationalError, match="full"):
        pair.do(hidden("insert into t values (zeroblob(1000000))"))
    pair.run("insert into t values (1)")


def test_a_full_disk_stops_the_node(pair, monkeypatch):
    usage = SimpleNamespace(free=_guard.AMPLE_SPACE - 1)
    monkeypatch.setattr(_guard.shutil, "disk_usage", lambda _: usage)
    pair.leader.guard.execute("pragma max_page_count = 20")
    with pytest.raises(MachineError, match="SQLITE_FULL"):
        pair.do(hidden("insert into t values (zeroblob(1000000))"))
    assert pair.leader.guard.failure is not None


def test_a_function_that_runs_out_of_stack_leaves_no_unexplained_failure(pair):
    def insert_with(frames, db):
        db.create_function("f", 0, lambda: 1)
        limit = sys.getrecursionlimit()
        sys.setrecursionlimit(len(inspect.stack(0)) + frames)
        try:
            with suppress(sqlite3.Error, RecursionError):
                db.execute("insert into t values (f())")
        finally:
            sys.setrecursionlimit(limit)

    for frames in range(40, 3, -1):
        pair.run("delete from t")
        with suppress(MisuseError, RecursionError, sqlite3.Error):
            pair.do(partial(insert_with, frames))
    assert pair.leader.guard.failure is None


STALE = """
    create table notes(id integer primary key, body);
    create virtual table words using fts5(body, content = notes, content_rowid = id);
    insert into words(rowid, body) values (1, 'tea'), (2, 'tea');
"""


@pytest.mark.parametrize("order", ["rank", "kind, rank"])
def test_a_stale_index_costs_one_command(pair, order):
    pair.migrate(STALE)
    with pytest.raises(MisuseError, match="'rebuild'"):
        pair.do(hidden(f"select 1 as kind, body from words('tea') order by {order}"))
    assert pair.leader.file_checks
    pair.run("insert into words(words) values ('rebuild')")
    pair.leader.commit()


def test_an_index_that_looks_like_a_damaged_file_leaves_the_database_writable(pair):
    pair.migrate(STALE)
    pair.run("insert into words(words, rowid, body) values ('delete', 1, 'milk')")
    pair.leader.commit()
    with pytest.raises(MisuseError, match="'rebuild'"):
        pair.do(hidden("select 'note' as kind, rowid from words('tea') order by kind, rank"))
    pair.run("insert into t values (1)")
    pair.leader.commit()


def test_a_sort_by_rank_is_neither_rewritten_nor_refused(pair):
    pair.migrate(STALE)
    pair.run("insert into words(words) values ('rebuild')")
    sql = "insert into t select distinct rank from words('tea') order by rank"
    pair.run(sql)
    assert texts(pair) == [sql]


def test_a_search_that_is_too_deep_is_refused(pair):
    pair.migrate(STALE)
    with pytest.raises(MisuseError, match="too many NOT"):
        pair.run("select * from words(?)", ["a NOT " * 300 + "b"])


def test_a_rollback_of_earlier_commands_is_noticed(pair):
    pair.run("drop table t")
    pair.leader.record(script("select 1"))
    pair.leader.guard.control("rollback")
    with pytest.raises(MisuseError, match="rowid"):
        pair.run(f"insert into t(rowid) values ({MAX})")


# Migrations.

REBUILD = """
    create table next(id integer primary key, name);
    insert into next select * from parent;
    drop table parent;
    alter table next rename to parent;
"""


def test_a_follower_needs_no_script(pair):
    pair.migrate("create table u as select current_date as day, random() as number", "")
    assert pair.rows("select day from u") == [("2001-09-09",)]
    assert pair.rows("select version from _paxos_migrations") == [(1,), (2,), (3,)]


@pytest.mark.parametrize("pragma", ["", "pragma foreign_keys = off;"])
def test_a_parent_table_can_be_rebuilt(pair, pragma):
    pair.do(script("insert into parent(id) values (1); insert into child values (1)"))
    pair.migrate(pragma + REBUILD)
    assert pair.rows("select * from child") == [(1,)]


@pytest.mark.parametrize(("pragma", "left"), [("", []), ("pragma foreign_keys = 0;", [(1,)])])
def test_a_follower_switches_foreign_keys_as_the_leader_did(pair, pragma, left):
    pair.migrate("""
        create table u(id references parent on delete cascade);
        insert into parent(id) values (1); insert into u values (1)
    """)
    pair.migrate(f"{pragma} delete from parent; insert into parent(id) values (1)")
    assert pair.rows("select * from u") == left


def test_temporary_tables_and_settings_end_with_their_script(pair):
    first = """
        create temp table kept as select 1; insert into t select * from kept;
        pragma legacy_alter_table = on; alter table parent rename to old
    """
    pair.migrate(first, "create table kept(x); alter table old rename to parent")
    assert values(pair) == [1]


@pytest.mark.parametrize(
    "failing", ["insert into t values (1), (1)", "insert into child values (9)", "select '\0'"]
)
def test_a_failed_migration_changes_nothing(pair, failing):
    with pytest.raises(ScriptError, match="migration 3 would fail"):
        pair.migrate("create table u(x)", failing)
    assert pair.leader.dump() == pair.follower.dump()


NOTES = "create virtual table notes using fts5(text); insert into notes values ('a'), ('a'), ('a')"


def test_the_rowid_of_a_page_of_an_index_is_not_compared(pair):
    pair.migrate(NOTES)
    pair.run("insert into t values (0)")
    script = """
        delete from notes where rowid = 3;
        insert into t values (changes()) on conflict do update set x = 5;
        delete from notes where rowid = 1;
    """
    pair.do(hidden(script))
    assert pair.rows("select rowid from notes") == [(2,)]


def test_an_index_that_writes_its_pages_does_not_affect_the_count_of_changes(pair):
    pair.migrate(NOTES)
    pair.run("insert into t values (0)")
    pair.do(hidden("delete from notes; insert into t values (changes()), (-1)"))
    assert values(pair) == [0, 3, -1]


def test_an_index_forgets_an_undone_command_in_which_an_alter_table_has_failed(pair):
    def command(db):
        db.execute("insert into notes values ('a')")
        hidden("alter table indexed drop column x")(db)
        db.execute("select * from notes('a')").fetchall()
        raise KeyError

    pair.migrate(f"{NOTES}; create table indexed(x, y); create index by_x on indexed(x)")
    with pytest.raises(KeyError):
        pair.do(command)
    assert pair.run("select count(*) from notes('a')") == [(3,)]


def test_a_cursor_that_a_function_reads_takes_no_random_number_of_the_write(pair):
    def command(db):
        numbers = db.execute("select random() from (values (1), (2), (3))")
        db.create_function("f", 0, lambda: next(numbers)[0])
        db.execute("insert into t values (f()), (random())")

    pair.do(command)
    assert len(values(pair)) == 2


def test_a_reindex_by_a_collation_of_the_application_is_refused(pair):
    def command(db):
        db.create_collation("backward", lambda left, right: (left < right) - (left > right))
        db.execute("reindex backward")

    with pytest.raises(MisuseError, match="collation backward is refused"):
        pair.do(command)


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("analyze sqlite_master", "ANALYZE is refused"),
        ("create trigger temp.g after insert on t begin select 1; end", "without TEMP"),
    ],
)
def test_a_change_that_a_restart_would_lose_is_refused(pair, sql, reason):
    with pytest.raises(MisuseError, match=reason):
        pair.do(hidden(sql))


@pytest.mark.parametrize("pragma", ["pragma temp.", "explain pragma "])
def test_a_follower_gets_legacy_alter_table_in_any_spelling(pair, pragma):
    pair.migrate(f"""
        pragma foreign_keys = off;
        {pragma}legacy_alter_table = on;
        alter table parent rename to earlier;
    """)
    ((child,),) = pair.rows("select sql from sqlite_master where name = 'child'")
    assert "references parent" in child
