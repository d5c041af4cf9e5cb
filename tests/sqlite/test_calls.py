"""A command or query shares its connection with the threads that suspend or abandon it."""

# ruff: noqa: S608 - the tests build their own SQL

import itertools
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from threading import Event
from unittest.mock import Mock

import pytest

from paxos import MisuseError
from paxos.sqlite._dbapi.current import current
from paxos.sqlite._reading import reader as _reader
from paxos.sqlite._writing.scripts import ScriptError
from paxos.state_machine import CommandError
from sqlite.recorder import Pair

TIMEOUT = 30

NUMBERS = "with recursive n(i) as (select 1 union all select i + 1 from n)"


@pytest.fixture
def pair(tmp_path):
    with closing(Pair(tmp_path)) as pair:
        pair.migrate("""
            create table t(x); insert into t values (1), (2), (3);
            create virtual table notes using fts5(text); insert into notes values ('a'), ('a');
        """)
        yield pair


@pytest.fixture
def pool():
    with ThreadPoolExecutor(1) as pool:
        yield pool


def count(db):
    return db.execute("select count(x) from t").fetchone()[0]


def start_recording(node, pool, method):
    """Run only the user's code on the other thread, as the caller of `revoke` owns the rest."""
    node.begin()
    node.guard.control("savepoint _paxos_command")
    recording = node.new_recording()
    return recording, pool.submit(recording.run, lambda: method(current()))


def undo(node):
    assert node.guard.lock.acquire(timeout=TIMEOUT)
    if node.guard.connection.in_transaction:
        node.guard.control("rollback")
    node.guard.lock.release()


USES = {
    "execute": lambda db, _: db.execute("insert into t values (4)"),
    "reuse": lambda _, cursor: cursor.execute("insert into t values (4)"),
    "many": lambda _, cursor: cursor.executemany("insert into t values (?)", [[4]]),
    "fetch": lambda _, cursor: cursor.fetchone(),
    "function": lambda db, _: db.create_function("f", 0, int),
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_a_database_ends_with_its_command(pair, use):
    kept = pair.do(lambda db: (db, db.execute("select * from t")))
    assert current() is None
    with pytest.raises(MisuseError, match="has ended"):
        use(*kept)


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_an_abandoned_command_cannot_disturb_the_next_one(pair, pool, use):
    def abandoned(db):
        with closing(db.execute("select * from t")) as cursor, db:
            waits.set()
            goes_on.wait(TIMEOUT)
            use(db, cursor)

    def next_one(db):
        cursor = db.execute("select * from t")
        goes_on.set()
        assert "abandoned" in str(future.exception(TIMEOUT))
        db.execute("insert into t values (5)")
        return cursor.fetchmany(3)

    waits, goes_on = Event(), Event()
    recording, future = start_recording(pair.leader, pool, abandoned)
    waits.wait(TIMEOUT)
    recording.revoke()
    undo(pair.leader)
    assert pair.do(next_one) == [(1,), (2,), (3,)]


@pytest.mark.parametrize("has_progress_handler", [True, False])
@pytest.mark.parametrize("verb", ["", "insert into t"])
def test_revoking_interrupts_a_statement_and_no_later_one(pair, pool, verb, has_progress_handler):
    def command(db):
        _unfinished = db.execute("select * from notes('a')")
        db.create_function("started", 1, lambda _: started.set())
        with suppress(Exception):
            db.execute(f"{verb} {NUMBERS} select max(i) from n where i > 1 or started(i)")

    started = Event()
    if not has_progress_handler:  # as within a step that reads a whole table
        pair.leader.guard.connection.set_progress_handler(None, 0)
    recording, future = start_recording(pair.leader, pool, command)
    started.wait(TIMEOUT)
    recording.revoke()
    future.result(TIMEOUT)
    with pytest.raises(MisuseError, match="abandoned"):
        recording.check()
    undo(pair.leader)
    pair.do(lambda db: recording.revoke() or db.execute("insert into t select * from t"))
    assert pair.do(count) == 6


def test_the_users_code_runs_without_the_lock(pair, pool):
    def is_free():
        def try_lock():
            with suppress(RuntimeError):
                pair.leader.guard.lock.acquire(blocking=False)
                pair.leader.guard.lock.release()
                return True
            return False

        return pool.submit(try_lock).result()

    class Adapted:
        def __conform__(self, _):
            return is_free()

    def command(db):
        db.execute("delete from t")
        db.executemany("insert into t values (?)", ([is_free()] for _ in range(2)))
        db.execute("insert into t values (:x)", {"x": Adapted()})
        db.row_factory = lambda _, row: row[0] and is_free()
        return db.execute("select * from t").fetchall()

    assert pair.do(command) == [True] * 3


def test_a_suspended_command_goes_on_unaware(pair):
    def command(db):
        db.create_function("f", 0, lambda: 7)
        cursor = db.execute("select x from t")
        db.execute("savepoint a")
        db.execute("insert into notes values (random()), (f())")
        pair.leader.suspend()
        history = db.execute("select last_insert_rowid(), changes(), f()").fetchone()
        db.execute("rollback to a")
        return history, cursor.fetchall()

    assert pair.do(command) == ((4, 2, 7), [(1,), (2,), (3,)])


def test_a_suspended_command_sees_nothing_of_the_statements_in_between(pair):
    def command(db):
        guard = pair.leader.guard
        with guard.lock, pair.leader.recording.suspended():
            guard.control("savepoint s", "insert into t values (4), (5)", "rollback to s")
        return db.execute("select last_insert_rowid(), changes()").fetchone()

    assert pair.do(command) == (0, 1)


def test_a_commit_during_a_suspension_has_nothing_of_the_command(pair):
    def command(db):
        db.execute("delete from t")
        pair.leader.suspend()
        with closing(sqlite3.connect(pair.leader.path)) as other:
            return count(other), count(db)

    pair.run("insert into t values (4)")
    assert pair.do(command) == (4, 0)


def test_a_suspension_keeps_a_refusal(pair):
    def command(db):
        with suppress(MisuseError):
            db.execute("commit")
        pair.leader.suspend()

    with pytest.raises(MisuseError, match="COMMIT"):
        pair.do(command)


def test_a_command_that_has_ended_can_be_suspended(pair, pool):
    _, future = start_recording(pair.leader, pool, lambda db: db.execute("delete from t"))
    future.result(TIMEOUT)
    pair.leader.suspend()
    assert pair.leader.rows("select * from t") == []


def test_a_migration_that_never_ends_can_be_revoked(pair, pool):
    started = Event()
    pair.leader.guard.connection.set_trace_callback(lambda sql: "max(i)" in sql and started.set())
    recording = pair.leader.new_recording()
    script = f"create table u(x); insert into u {NUMBERS} select max(i) from n"
    future = pool.submit(recording.migrate, 2, [script], is_new=False)
    started.wait(TIMEOUT)
    recording.revoke()
    assert isinstance(future.exception(TIMEOUT), ScriptError)
    assert pair.leader.dump() == pair.follower.dump()


# Queries.


@pytest.fixture
def reader(pair):
    with closing(pair.leader.reader()) as reader:
        yield reader


def read(reader, query, seconds=TIMEOUT):
    return reader.read(lambda: query(current()), seconds)


def test_a_query_sees_the_last_commit_before_its_start(pair, reader):
    def query(db):
        pair.leader.commit()
        return count(db)

    pair.run("delete from t")
    assert read(reader, query) == 3
    assert read(reader, count) == 0


def test_a_reader_checks_the_searches_of_a_new_table(pair, reader):
    read(reader, count)
    pair.migrate("create virtual table later using fts5(text)")
    with pytest.raises(CommandError, match="too many NOT"):
        read(reader, lambda db: db.execute("select * from later(?)", ["a NOT " * 300 + "b"]))


def test_a_query_cannot_write(reader):
    with pytest.raises(MisuseError, match="only a command"):
        read(reader, lambda db: db.execute("delete from t"))


def test_a_query_has_the_hosts_clock_and_its_own_functions(reader):
    def query(db):
        db.create_function("f", 0, lambda: 7)
        return db.execute("select date('now') > '2020', f()").fetchall()

    assert read(reader, query) == [(1, 7)]


def test_a_slow_query_fails_even_if_it_catches_that(reader):
    def query(db):
        with suppress(CommandError):
            db.execute(f"{NUMBERS} select max(i) from n")

    with pytest.raises(CommandError, match=r"more than 0\.01 seconds"):
        read(reader, query, 0.01)
    assert read(reader, count) == 3


def test_only_the_time_in_sql_counts_and_it_adds_up(reader, monkeypatch):
    def query(db):
        db.create_function("work", 0, lambda: clock.append(clock[-1] + 2))
        while True:
            clock.append(clock[-1] + 100)
            done.append(db.execute("select work()"))

    clock = [0]
    done = []
    monkeypatch.setattr(_reader, "thread_time", lambda: clock[-1])
    monkeypatch.setattr(_reader, "monotonic", lambda: clock[-1])
    with pytest.raises(CommandError, match="more than 5 seconds"):
        read(reader, query, 5)
    assert len(done) == 3


def test_waiting_for_other_threads_does_not_count(reader, monkeypatch):
    monkeypatch.setattr(_reader, "monotonic", partial(next, itertools.count(step=100)))
    assert read(reader, count) == 3


def test_a_count_of_a_whole_table_is_interrupted_by_a_timer(reader, monkeypatch):
    def query(db):
        def expire():
            (_, interrupt), _ = timer.call_args
            interrupt()

        db.create_function("expire", 0, expire)
        db.execute("select expire(), (select count(*) from t)")

    timer = Mock()
    monkeypatch.setattr(_reader, "NativeTimer", timer)
    with pytest.raises(CommandError, match="more than 30 seconds"):
        read(reader, query)
    timer.return_value.stop.assert_called_once()


def test_closing_a_reader_interrupts_its_query(reader, pool):
    def query(db):
        db.create_function("started", 1, lambda _: started.set())
        db.execute(f"{NUMBERS} select max(i) from n where i > 1 or started(i)")

    started = Event()
    future = pool.submit(read, reader, query)
    started.wait(TIMEOUT)
    reader.close()
    assert "abandoned" in str(future.exception(TIMEOUT))


def test_a_stale_index_costs_one_query(pair, reader):
    pair.migrate("""
        create table source(body);
        create virtual table words using fts5(body, content = source);
        insert into words(rowid, body) values (1, 'tea');
    """)
    with pytest.raises(MisuseError, match="'rebuild'"):
        read(reader, lambda db: db.execute("select * from words('tea') order by rank").fetchall())
    assert pair.leader.file_checks
    assert read(reader, count) == 3
