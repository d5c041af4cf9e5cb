"""The SQL of a command is counted as it runs, so an endless one ends at the limit."""

# ruff: noqa: S608 - the tests build their own SQL

import tracemalloc
from contextlib import closing, suppress
from itertools import count, repeat

import pytest

from paxos import MisuseError
from paxos.sqlite._writing import recording as _recording
from sqlite.recorder import Pair

LIMIT = 100_000
BLOB = bytes(1000)
INSERT = "insert into t values (?)"
NUMBERS = "with recursive n(i) as (select 1 union all select i + 1 from n limit 1000)"


@pytest.fixture
def pair(tmp_path, monkeypatch):
    monkeypatch.setattr(_recording, "MAX_CHANGE_BYTES", LIMIT)
    with closing(Pair(tmp_path)) as pair:
        pair.migrate("create table t(x)")
        yield pair


def statements(db):
    while True:
        db.execute(INSERT, [BLOB])


def texts(db):
    for number in count():
        db.execute(f"insert into t values ({number}) -- {BLOB.hex()}")


def generated_rows(db):
    db.executemany("insert into t values (:x)", repeat({"x": BLOB}))


def listed_rows(db):
    db.executemany(INSERT, [[BLOB]] * 1000)


def results_of_a_function(db):
    db.create_function("f", 1, lambda _: BLOB)
    db.execute(f"insert into t {NUMBERS} select f(i) from n")


@pytest.mark.parametrize(
    "write", [statements, texts, generated_rows, listed_rows, results_of_a_function]
)
def test_a_command_fails_at_the_limit_even_if_it_catches_that(pair, write):
    def command(db):
        with suppress(MisuseError):
            write(db)

    connection = pair.leader.guard.connection
    before = connection.total_changes
    with pytest.raises(MisuseError, match="the limit is"):
        pair.do(command)
    assert connection.total_changes - before <= LIMIT // len(BLOB) + 1
    assert pair.run("select * from t") == []


@pytest.mark.parametrize("is_named", [False, True])
def test_a_huge_parameter_is_refused_before_it_is_encoded(pair, is_named):
    text = "x" * 100 * LIMIT
    tracemalloc.start()
    try:
        with pytest.raises(MisuseError, match="the limit is"):
            pair.run(
                *(("insert into t values (:x)", {"x": text}) if is_named else (INSERT, [text]))
            )
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < len(text)


def test_a_result_that_repeats_counts_once(pair):
    def command(db):
        db.create_function("f", 0, lambda: BLOB)
        db.execute(f"insert into t {NUMBERS} select f() from n")

    pair.do(command)
    assert pair.rows("select count(*) from t") == [(1000,)]


def test_a_lack_of_memory_in_a_statement_of_the_library_costs_one_command(pair, monkeypatch):
    def lack_memory(_connection):
        raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr(_recording, "history_of", lack_memory)
        with pytest.raises(MemoryError):
            pair.do(lambda db: db.executemany(INSERT, [[1], [2]]))
    pair.run(INSERT, [3])
    assert pair.rows("select * from t") == [(3,)]
