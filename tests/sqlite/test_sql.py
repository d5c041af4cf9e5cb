"""What commands and queries may do with SQL: in an old log, and on a plain instance."""

import re
import sqlite3
from contextlib import closing, suppress
from math import inf
from threading import Event

import pytest
from msgspec import msgpack

from paxos import MisuseError
from paxos._history.sqlite.database import ClassicDatabase
from paxos.log.entries import Commands
from paxos.sqlite import SQLiteStateMachine
from paxos.sqlite._disk.rows import ROWS_BYTES
from paxos.sqlite._disk.timer import NativeTimer
from paxos.sqlite._language.rules import CHECKED_FUNCTIONS, REFUSED_FUNCTIONS
from paxos.sqlite._language.sql import may_count_table
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    CommandError,
    MachineError,
    Replica,
    command,
    encode_request,
    query,
)
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._disk.migrations import try_migrations

FOREVER = "with recursive n(i) as (select 1 union all select i + 1 from n) select max(i) from n"


class Scripts(SQLiteStateMachine):
    migrations = ("create table t(x unique); insert into t values ('earlier')",)
    query_seconds = 60

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)

    @command
    def hide(self, script: str) -> None:
        self.db.execute("insert into t values ('hider')")
        with suppress(Exception):
            self.db.executescript(script)

    @command
    def peek(self, sql: str) -> str:
        self.db.execute("select * from t")  # left unfinished
        cursor = self.db.execute(sql)
        return repr((cursor.fetchone(), cursor.lastrowid))

    @command
    def bind(self, earlier: str, number: int) -> None:
        with suppress(sqlite3.IntegrityError):
            _unfinished = self.db.execute(earlier)
        self.db.execute("select ?", [number])

    @query
    def read(self, sql: str) -> str:
        return repr(self.db.execute(sql).fetchall())


def apply(replica, call):
    request = encode_request(ClientRequest(None, 0, 0, call.payload))
    (outcome,) = replica.apply(replica.applied_below, Commands((request,)))
    return call.decode(outcome.value())


def ask(replica, sql):
    call = Scripts.read.call(sql)
    return call.decode(replica.query(call.payload).value())


def values(replica):
    return [value for (value,) in replica.machine.db.execute("select x from t order by rowid")]


def copy_of(replica):
    stream = replica.snapshot()
    chunks = list(stream)
    copy = Replica(type(replica.machine))
    copy.restore(stream.description, chunks)
    return copy


def raw_connection(replica):
    return receipts_of(replica.machine).storage.guard


@pytest.fixture
def replica():
    return Replica(Scripts)


REFUSED = {
    "commit": "COMMIT",
    "end": "COMMIT",
    "rollback": "ROLLBACK",
    "begin immediate": "BEGIN",
    "savepoint mine": "SAVEPOINT",
    "release command": "SAVEPOINT",
    "attach ':memory:' as other": "ATTACH",
    "analyze": "ANALYZE",
    "pragma defer_foreign_keys = on": "PRAGMA defer_foreign_keys",
    "pragma writable_schema = on": "PRAGMA writable_schema",
    "select * from pragma_page_count": "PRAGMA page_count",
    "create temp table u(x)": "TEMP",
    "create table temp.u(x)": "TEMP",
    "create temp trigger g after insert on t begin select 1; end": "TEMP",
    "create virtual table v using fts5(x)": "VIRTUAL",
    "create table c(p references t(x) deferrable initially /**/ deferred)": "INITIALLY DEFERRED",
    "select count(*) from _paxos_receipts": "_paxos_receipts",
    "delete from _paxos_migrations": "_paxos_migrations",
    "update _paxos set commands = 0": "_paxos",
    "create index i on _paxos(owner)": "_paxos",
    "create temp view v as select 1": "TEMP",
    "drop table _PAXOS": "_paxos",
    "insert into t(rowid) values (9223372036854775807)": "rowid",
    "insert into t(rowid) values (9223372036854775807), (null)": "rowid",
    "insert into t(rowid) values (9223372036854775806); insert into t values (1), (2)": "rowid",
    "insert into t(rowid) values (9223372036854775807); delete from t where x is null": "rowid",
    "update t set rowid = 9223372036854775807 where x = 'earlier'": "rowid",
    "create table u(rowid); insert into u(oid) values (9223372036854775807), (1)": "rowid",
    "update or fail t set rowid = 9223372036854775807": "rowid",
    "create table u(rowid, OID, _rowid_)": "hide its rowid",
    "alter table t add column OID": "ALTER TABLE",
    "alter table t add rowid": "ALTER TABLE",
    "create table u(oid); alter table u rename oid to x": "ALTER TABLE",
    "alter table t rename x to [_rowid_]": "ALTER TABLE",
    "create table u(rowid, x); alter table u drop rowid": "ALTER TABLE",
    "select FTS5_source_id()": "fts5_source_id()",
    "select fts3_tokenizer('simple')": "fts3_tokenizer()",
    "create table u(x check (fts5_locale(x, x)))": "fts5_locale() is refused",
    "select random()": "random()",
    "select randomblob(4)": "randomblob()",
    "select total_changes()": "total_changes()",
    "select sqlite_version()": "sqlite_version()",
    "select current_date": "CURRENT_DATE",
    "select date()": "date() with 'now'",
    "select strftime('%s')": "strftime() with 'now'",
    "select julianday('N' || 'ow')": "julianday() with 'now'",
    "select time(x'6e6f77')": "time() with 'now'",
    "select datetime('2020-01-01', 'localtime')": "datetime() with 'localtime'",
    "create table u(x, y default current_timestamp); insert into u(x) values (1)": "CURRENT_TIME",
    "create table u(x, y default (random())); insert into u(x) values (1)": "random()",
    "create trigger g after insert on t begin select date('now'); end; insert into t values (1)": (
        "date() with 'now'"
    ),
}


@pytest.mark.parametrize(("sql", "name"), REFUSED.items())
def test_refused_sql_is_named_and_undoes_its_command_even_if_caught(replica, sql, name):
    with pytest.raises(CommandError, match="failed with MisuseError"):
        apply(replica, Scripts.hide.call(sql))
    assert name in str(replica.mistakes[0])
    assert values(replica) == ["earlier"]


RECORDED = re.compile(r"random|_version|current_|'now'|localtime|DEFERRED|SAVEPOINT", re.IGNORECASE)
"""The refusals that only old logs have."""


@pytest.mark.parametrize(("sql", "name"), REFUSED.items())
def test_a_command_that_runs_once_has_fewer_refusals(sql, name):
    scripts = Scripts()
    if RECORDED.search(name):
        scripts.hide(sql)
    else:
        with pytest.raises(MisuseError, match=re.escape(name)):
            scripts.hide(sql)
        assert scripts.read("select * from t") == "[('earlier',)]"


def listed(sql):
    with closing(sqlite3.connect(":memory:")) as connection:
        return connection.execute(sql).fetchall()


def test_every_function_that_may_differ_is_checked():
    # 0x800 means deterministic, which an extension may claim for its version too.
    varying = listed(
        "select name from pragma_function_list "
        "where not builtin or type = 's' and not flags & 0x800"
    )
    names = {name for (name,) in varying if not name.startswith("geopoly_")}  # only geometry
    names -= {"like", "lower", "regexp", "upper"}  # of ICU, which all nodes or none must have
    names -= {"min", "max"}  # listed without arguments, which is an error
    names -= {"sqlite_log"}  # it always returns NULL
    names -= {"changes", "last_insert_rowid"}  # reset before each command
    assert names <= set(CHECKED_FUNCTIONS)


@pytest.mark.parametrize("name", REFUSED_FUNCTIONS)
def test_a_function_is_refused_in_a_default_whether_or_not_this_build_has_it(name):
    scripts = Scripts()
    counts = [
        n for each, n in listed("select name, narg from pragma_function_list") if each == name
    ]
    for count in {0, *counts}:
        call = f"{name}({', '.join('1' * count)})"
        with pytest.raises(MisuseError, match=rf"{name}\(\) is refused"):
            scripts.run(f"create table u(x default ({call})); insert into u default values")


def test_every_module_that_may_differ_is_refused():
    scripts = Scripts()
    for (name,) in listed("pragma module_list"):
        if name.startswith("json") or name in {"carray", "generate_series"}:
            continue  # these return only what they are given
        unusable = "is refused|no such table|constructor"  # most need CREATE VIRTUAL TABLE
        with pytest.raises((MisuseError, sqlite3.OperationalError), match=unusable):
            scripts.run(f"select count(*) from {name}")  # noqa: S608 - SQLite's own name


def test_a_cursor_exposes_nothing_of_the_library(replica):
    values(replica)
    cursor = ClassicDatabase(raw_connection(replica)).cursor()
    assert {name for name in dir(cursor) if not name.startswith("_")} <= set(dir(sqlite3.Cursor))
    with pytest.raises(MisuseError, match=r"use self\.db"):
        cursor.connection.execute("select 1")


@pytest.mark.parametrize(
    "script",
    [
        "insert or rollback into t values ('earlier')",
        "insert into t values (1); UPDATE OR /* ; */ ROLLBACK t set x = 2",
        "create table u(x unique on conflict rollback); insert into u values (1), (1)",
        (
            "create trigger g before insert on t begin select raise(rollback, 'no'); end;"
            "insert into t values (1)"
        ),
        "insert or fail into t values (1), ('earlier')",
        "create table c(p references t(x)); insert into c values ('orphan')",
    ],
)
def test_a_conflict_undoes_only_its_own_command(replica, script):
    apply(replica, Scripts.run.call("insert into t values ('or rollback')"))
    with pytest.raises(CommandError, match="failed with IntegrityError"):
        apply(replica, Scripts.run.call(script))
    assert values(replica) == ["earlier", "or rollback"]


@pytest.mark.parametrize(
    "script",
    [
        "alter table t add column y check (y > 0); alter table t rename column y to z",
        "alter table t add y boolean default true; alter table t add z text default 1.0",
        "alter table t add y text default 'true'",
        "alter table t add y real default 0; alter table t add z numeric default '1.0'",
        "alter table t rename to u; alter table u rename to t",
        "create index i on t(date(x)); drop index i",
        "select * from json_each('[1]'), pragma_table_info('t'); -- the end",
        "alter table t add column y as (length(x)); create index i on t(y)",
        "create table u(n integer primary key) without rowid; insert into u values (~(1 << 63))",
        "create table u(rowid primary key, oid, _rowid_) without rowid",
        "create table u(oid primary key); alter table t add y references u(oid)",
        "create table deferred(x); insert into deferred select 1 as 'rollback'",
        "create table snippet(highlight); select highlight from snippet",
        "select strftime('%Y', '2020-01-01', '+1 year'), 'now'",
    ],
)
def test_ordinary_sql_is_allowed(replica, script):
    apply(replica, Scripts.run.call(script))
    assert not replica.mistakes


@pytest.mark.parametrize(
    "sql", ["select last_insert_rowid(), changes()", "insert or ignore into t values (1)"]
)
def test_a_command_sees_nothing_of_the_connections_history(replica, sql):
    apply(replica, Scripts.run.call("insert into t values (1), (2), (3)"))
    copy = copy_of(replica)
    assert apply(replica, Scripts.peek.call(sql)) == apply(copy, Scripts.peek.call(sql))


@pytest.mark.parametrize("earlier", ["values (1), (2)", "insert into t values ('earlier')"])
def test_a_bad_parameter_has_one_result_whether_or_not_its_statement_is_cached(replica, earlier):
    for _ in ("prepared", "cached"):
        with pytest.raises(CommandError, match="failed with OverflowError"):
            apply(replica, Scripts.bind.call(earlier, 1 << 63))


def test_an_unfinished_statement_does_not_affect_a_later_command(replica):
    apply(replica, Scripts.peek.call("insert into t values (1), (2) returning x"))
    left_open = replica.machine.db.execute("select * from t")
    apply(replica, Scripts.run.call("drop table t"))
    assert left_open.fetchone() == ("earlier",)


def test_a_query_cannot_write_even_with_a_cached_statement(replica):
    apply(replica, Scripts.run.call("insert into t values (null)"))
    with pytest.raises(MachineError, match="only a command can change"):
        ask(replica, "insert into t values (null)")
    assert values(replica) == ["earlier", None]


def test_a_query_may_use_the_clock_and_table_functions(replica):
    sql = "select date('now') > '2020', typeof(random()), value from json_each('[7]')"
    assert ask(replica, sql) == "[(1, 'integer', 7)]"


def test_a_slow_query_fails_and_leaves_uncommitted_commands_alone():
    class Impatient(Scripts):
        query_seconds = 0.01

    replica = Replica(Impatient)
    apply(replica, Scripts.run.call("insert into t values (1)"))
    with pytest.raises(CommandError, match=r"more than 0\.01 seconds"):
        ask(replica, FOREVER)
    assert values(replica) == ["earlier", 1]


@pytest.mark.parametrize(
    ("sql", "needs_timer"),
    [
        ("select count(*) from t", True),
        ("select count(*) from nowhere", True),
        ("select count(*), 'where' from t -- where x = 1", True),
        ("select (select count(*) from t) from u where y", True),
        ("select count(*) from t WHERE x = 1", False),
        ("select count(x) from t", False),
    ],
)
def test_only_a_count_without_a_condition_needs_a_timer(sql, needs_timer):
    assert may_count_table(sql) == needs_timer


def test_a_timer_fires_at_once_if_its_time_has_passed():
    fired = Event()
    timer = NativeTimer(-1, fired.set)
    assert fired.wait(30)
    timer.stop()


@pytest.mark.parametrize("seconds", [60, inf])
def test_a_stopped_timer_never_fires(seconds):
    fired = Event()
    NativeTimer(seconds, fired.set).stop()
    assert not fired.is_set()


def test_stopping_a_timer_waits_for_its_function():
    """Otherwise, it could interrupt the next command."""

    def interrupt():
        fired.set()
        is_early.append(stopped.wait(0.02))

    fired = Event()
    stopped = Event()
    is_early = []
    timer = NativeTimer(0, interrupt)
    fired.wait(30)
    timer.stop()
    stopped.set()
    assert is_early == [False]


def test_the_time_limit_of_a_query_does_not_apply_to_a_later_command():
    class Impatient(Scripts):
        query_seconds = 0

    replica = Replica(Impatient)
    with pytest.raises(CommandError, match="more than 0 seconds"):
        ask(replica, "select 1")
    apply(replica, Scripts.run.call(MANY_ROWS))
    assert values(replica) == ["earlier"]


def test_a_full_disk_stops_the_node_even_if_the_command_catches_it(replica):
    values(replica)
    raw_connection(replica).execute("pragma max_page_count = 10")
    with pytest.raises(MachineError, match="disk is full"):
        apply(replica, Scripts.hide.call("insert into t values (zeroblob(100000))"))


@pytest.mark.parametrize("statement", ["release _paxos_command", "select max(rowid)"])
def test_closing_unlocks_the_database_after_an_error_in_the_librarys_own_sql(replica, statement):
    started = [""]
    values(replica)
    guard = raw_connection(replica)
    guard.connection.set_trace_callback(started.append)
    guard.connection.set_progress_handler(lambda: started[-1].startswith(statement), 1)
    with pytest.raises(MachineError, match="interrupted"):
        apply(replica, Scripts.hide.call("insert into t values (7)"))
    guard.close()
    with closing(sqlite3.connect(guard._path, timeout=0)) as other:
        other.execute("begin immediate")


def test_a_lock_stops_the_node(replica):
    replica.machine.open_reader().close()
    raw_connection(replica).execute("pragma busy_timeout = 0")
    with closing(sqlite3.connect(receipts_of(replica.machine).storage._path)) as other:
        other.execute("begin immediate")
        with pytest.raises(MachineError, match="database is locked"):
            apply(replica, Scripts.hide.call("select 1"))


@pytest.mark.parametrize("reader", ["command", "query", "copy"])
def test_damage_stops_the_node_whoever_finds_it(replica, reader):
    apply(replica, Scripts.run.call("create table u(x); insert into u values (1)"))
    replica.machine.open_reader().close()
    guard = raw_connection(replica)
    ((page,),) = guard.execute("select rootpage from sqlite_master where name = 'u'")
    guard.execute("pragma wal_checkpoint(truncate)")
    guard.execute("pragma shrink_memory")
    with receipts_of(replica.machine).storage._path.open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 4096)
    read = {
        "command": lambda: apply(replica, Scripts.hide.call("select * from u")),
        "query": lambda: ask(replica, "select * from u"),
        "copy": lambda: copy_of(replica),
    }
    with pytest.raises(MachineError, match=r"malformed.*paxos repair"):
        read[reader]()
    with pytest.raises(MachineError, match="malformed"):
        apply(replica, Scripts.run.call("select 1"))


AWKWARD = """
    insert into t values (1.5), (x'00ff'), (cast(x'ff' as text)), (9e999), ('a' || char(0));
    delete from t where rowid = 1;
    create table "a ""b"(rowid text, n integer primary key autoincrement, twice as (2 * n) stored);
    insert into "a ""b"(rowid) values ('x'), ('y'), ('z');
    delete from "a ""b" where n = 3;
    create table keyed(a collate nocase, b, primary key(a desc, b)) without rowid;
    create index covering on keyed(b, a);
    insert into keyed values ('a', 2), ('B', 1);
    create trigger counts after insert on keyed begin insert into t values (new.a); end;
    create view both as select * from keyed, t;
    alter table keyed add column later real default 1;
"""


def test_a_copy_has_the_same_rows_rowids_and_counters(replica):
    apply(replica, Scripts.run.call(AWKWARD))
    copy = copy_of(replica)
    more = """insert into "a ""b"(rowid) values ('w'); insert into keyed values ('c', 0, 0)"""
    for each in (replica, copy):
        apply(each, Scripts.run.call(more))
        assert ask(each, 'select n, twice from "a ""b"') == "[(1, 2), (2, 4), (4, 8)]"
        assert ask(each, "select rowid, typeof(x) from t where rowid in (4, 7)") == (
            "[(4, 'text'), (7, 'text')]"
        )
    assert copy.state_digest() == replica.state_digest()


def test_a_copy_has_the_views_indexes_and_triggers(replica):
    apply(replica, Scripts.run.call(AWKWARD))
    select = "select sql from sqlite_master order by name"
    assert ask(copy_of(replica), select) == ask(replica, select)


def test_a_copy_keeps_each_row_of_a_table_of_several_chunks(replica):
    apply(replica, Scripts.run.call(MANY_ROWS))
    assert max(map(len, replica.machine.snapshot())) < 2 * ROWS_BYTES
    assert ask(copy_of(replica), "select count(*), max(rowid) from u") == "[(201, 201)]"


def test_a_copy_accepts_children_before_their_parents_and_rows_that_fail_a_check(replica):
    script = """
        create table c(p references p(id), x check (x != last_insert_rowid() or x = 0));
        create table p(id integer primary key);
        insert into p values (5); insert into c values (5, 0), (5, 7), (5, 9);
        update c set x = 1 where rowid = 2
    """
    apply(replica, Scripts.run.call(script))
    assert ask(copy_of(replica), "select x from c") == "[(0,), (1,), (9,)]"


@pytest.mark.parametrize(("order", "keys"), [("asc", "aBc"), ("desc", "cBa")])
def test_a_copy_has_a_table_without_rowid_in_the_order_of_its_key(replica, order, keys):
    script = f"""create table u(k, primary key(k collate nocase {order})) without rowid;
        insert into u values ('a'), ('B'), ('c')"""  # noqa: S608 - fixed words
    apply(replica, Scripts.run.call(script))
    assert msgpack.encode(["rows", [[key] for key in keys]]) in replica.machine.snapshot()


def test_a_restored_state_tells_whether_it_has_exactly_these_chunks(replica):
    before = list(replica.machine.snapshot())
    assert replica.machine.has_converted(before)
    assert not replica.machine.has_converted([*before[:-1], before[-1].replace(b"ear", b"EAR")])


@pytest.mark.parametrize(
    "sql", ["create virtual table v using fts4(x)", "create index v on t(own(x))"]
)
def test_a_definition_that_another_program_has_added_is_not_copied(replica, sql):
    replica.machine.open_reader().close()
    with closing(sqlite3.connect(receipts_of(replica.machine).storage._path)) as other:
        other.create_function("own", 1, str, deterministic=True)
        other.execute(sql)
    with pytest.raises(MachineError, match="could not be restored, because of v:"):
        list(replica.machine.snapshot())


def test_a_copy_has_no_counters_if_all_were_reset(replica):
    script = """
        create table u(n integer primary key autoincrement);
        insert into u values (null);
        delete from sqlite_sequence;
    """
    apply(replica, Scripts.run.call(script))
    assert ask(copy_of(replica), "select * from sqlite_sequence") == "[]"


def test_a_copy_has_the_table_of_counters_after_its_last_user_is_dropped(replica):
    script = """
        create table u(n integer primary key autoincrement);
        drop table u;
        insert into sqlite_sequence values ('later', 7);
    """
    apply(replica, Scripts.run.call(script))
    assert ask(copy_of(replica), "select * from sqlite_sequence") == "[('later', 7)]"


MANY_ROWS = """
    create table u(x);
    with recursive n(i) as (select 1 union all select i + 1 from n where i < 200)
    insert into u select json_array(printf('%01000d', i)) from n;
    insert into u values ('{');
"""
"""A table of several chunks. Only its last row is not JSON."""

STRICT = "create table u(x int) strict; insert into u values (1);"

UNRESTORABLE = {
    "generated": "alter table t add column y as (json_extract(x, '$.a'))",
    "late row": f"{MANY_ROWS} alter table u add column y as (json(x))",
    "clock": "insert into t values ('now'); alter table t add column y as (date(x))",
    "disguised": "\ufeff; /* a */ -- b\n ALTER table t add column y as (json(x))",
    "strict default": f"{STRICT} alter table u add column y int default 'text'",
    "null default": "alter table t add column y not null default (cast(null as text))",
    "arguments": "create table u(x check (random(1)))",
    "columns": f"create table u({', '.join(f'c{number}' for number in range(2000))})",
    "function": "create table u(x); create index i on u(timediff(x))",
}


@pytest.mark.parametrize("script", UNRESTORABLE.values(), ids=UNRESTORABLE.keys())
def test_a_command_is_undone_if_a_copy_could_not_restore_its_table(replica, script):
    # Some releases of SQLite refuse a few of these themselves.
    with pytest.raises(CommandError, match=r"failed with (MisuseError|OperationalError)"):
        apply(replica, Scripts.run.call(script))
    assert ask(copy_of(replica), "select * from t") == "[('earlier',)]"


@pytest.mark.parametrize(
    "column", ["text default true", "VARCHAR(5) DEFAULT (FALSE)", "text default (+true /* on */)"]
)
@pytest.mark.parametrize("script", ["alter table t add column y {}", "create table u(y {})"])
def test_a_default_whose_type_depends_on_the_sqlite_release_is_refused(replica, script, column):
    with pytest.raises(CommandError, match="MisuseError"):
        apply(replica, Scripts.run.call(script.format(column)))
    assert ask(copy_of(replica), "select * from t") == ask(replica, "select * from t")


def test_the_rowids_of_a_table_are_checked_after_its_drop_was_undone(replica):
    with pytest.raises(CommandError, match="OperationalError"):
        apply(replica, Scripts.run.call("drop table t; select missing"))
    with pytest.raises(CommandError, match="MisuseError"):
        apply(replica, Scripts.run.call("update t set rowid = 9223372036854775807"))


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("alter tabel t add column y", "syntax error"),
        ("insert into t values (1)", "UNIQUE"),
        ("insert into t values (total_changes())", "total_changes() is refused"),
        ("alter table t add column y as (json(x))", "could not be restored"),
        ("select '\0';", "null character"),
    ],
)
def test_a_trial_finds_the_error_of_a_migration_and_changes_nothing(script, cause):
    class Broken(Scripts):
        migrations = (*Scripts.migrations, "insert into t values (2)", script)

    replica = Replica(Broken)
    apply(replica, Scripts.run.call("insert into t values (1)"))
    reason = try_migrations(replica.machine).failure
    assert "migration 3 would fail" in reason
    assert cause in reason
    apply(replica, Scripts.run.call("insert into t values (3)"))
    assert values(replica) == ["earlier", 1, 3]


def test_a_trial_runs_for_longer_than_a_query_may():
    class Slow(Scripts):
        migrations = (
            *Scripts.migrations,
            "create table u(x unique); insert into u select 1 from t",
        )
        query_seconds = 0

    replica = Replica(Slow)
    apply(replica, Scripts.run.call("insert into t values (1)"))
    assert "UNIQUE" in try_migrations(replica.machine).failure


def test_a_failed_migration_stops_the_node_with_the_remedy():
    class Broken(Scripts):
        migrations = (*Scripts.migrations, "insert into t values ('earlier')")

    replica = Replica(Broken)
    with pytest.raises(MachineError, match=r"migration 2 failed.*UNIQUE.*Correct its script"):
        replica.apply(0, Commands((encode_request(ActivateVersion(2, 0)),)))


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"migrations": "create table t(x)"}, "must be a list"),
        ({"migrations": ["", b""]}, "must be a list"),
        ({"migrations": ["", ""], "version": 3}, "the number of its migrations"),
        ({"__annotations__": {"cache": dict[str, int]}}, "would be in memory"),
    ],
)
def test_a_mistake_in_the_class_is_explained(members, message):
    with pytest.raises(MisuseError, match=message):
        type("Mistaken", (SQLiteStateMachine,), members)


def test_a_plain_instance_undoes_a_failed_command():
    scripts = Scripts()
    scripts.run("insert into t values (1)")
    with pytest.raises(sqlite3.IntegrityError):
        scripts.run("insert into t values (2); insert into t values (1)")
    assert scripts.read("select count(*) from t") == "[(2,)]"
