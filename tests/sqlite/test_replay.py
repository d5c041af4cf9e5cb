"""A follower runs the leader's statements, and notices if one has another outcome."""

import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos.sqlite._steps.changes import is_migration
from paxos.sqlite._writing.replay import MismatchError, count_of
from paxos.state_machine import MachineError
from sqlite.recorder import Node, Pair

FIXTURE = Path(__file__).parent / "fixtures" / "statements-1.hex"
"""A migration and two commands in format 1, one on each line."""


@pytest.fixture
def pair(tmp_path):
    with closing(Pair(tmp_path)) as pair:
        pair.migrate("""
            create table t(x unique); insert into t values (1), (2);
            create table u(x); create table log(x);
            create trigger g after insert on u begin delete from log; end;
        """)
        yield pair


@pytest.mark.parametrize(
    ("drift", "sql", "difference"),
    [
        ("insert into t values (3)", "insert into t values (3)", "SQLITE_CONSTRAINT_UNIQUE"),
        ("delete from t", "insert into t values (1)", "succeeds instead of failing"),
        ("delete from t where x = 1", "delete from t", "changes 1 rows instead of 2"),
        ("insert into log values (1)", "insert into u values (1)", "changes 2 rows instead of 1"),
        ("insert into t values (9)", "insert into t values (3)", "last rowid is 4 instead of 3"),
        (
            "insert into t values (4)",
            "insert or fail into t values (3), (4), (1)",
            "1 rows instead",
        ),
        ("update t set x = -x", "update t set x = f(x)", r"calls f\(\) with other arguments"),
        ("insert into u values (1)", "update u set x = random()", "needs random numbers"),
        ("insert into u values (1)", "update u set x = current_time", "reads the clock"),
    ],
)
def test_another_outcome_names_the_release_and_the_remedy(pair, drift, sql, difference):
    def command(db):
        db.create_function("f", 1, abs)
        with suppress(sqlite3.IntegrityError):
            db.execute(sql)

    pair.follower.guard.execute(drift)
    _, changes = pair.leader.record(command)
    release = sqlite3.sqlite_version
    with pytest.raises(MismatchError, match=f"{difference}.*{release}.*paxos repair"):
        pair.follower.replay(changes)


def test_an_error_at_an_earlier_row_is_another_outcome(pair):
    def command(db):
        with suppress(sqlite3.IntegrityError):
            db.executemany("insert into t values (?)", [[3], [1]])

    pair.follower.guard.execute("insert into t values (3)")
    with pytest.raises(MismatchError, match="SQLITE_CONSTRAINT"):
        pair.do(command)


def test_the_count_of_a_statement_is_checked_beside_a_full_text_index(pair):
    pair.migrate("create virtual table notes using fts5(text)")
    pair.follower.guard.execute("insert into notes values ('tea')")
    with pytest.raises(MismatchError, match="changes 1 rows instead of 0"):
        pair.run("delete from notes")


def test_a_count_survives_the_overflow_of_the_connections_total():
    guard = SimpleNamespace(has_search=False, connection=SimpleNamespace(total_changes=-(1 << 31)))
    assert count_of(guard, (1 << 31) - 2, rowcount=-1) == 2


def test_a_full_disk_is_no_mismatch(pair):
    pair.follower.guard.execute("pragma max_page_count = 10")
    with pytest.raises(MachineError, match="SQLITE_FULL"):
        pair.run("insert into u values (zeroblob(100000))")


def test_a_replayed_statement_is_still_refused_in_a_command(pair):
    own = "insert into _paxos_migrations values (9, 9)"
    recording = pair.leader.new_recording()
    recording._run_own(own)
    pair.follower.replay(recording.changes())
    with pytest.raises(Exception, match="_paxos_migrations is refused"):
        pair.follower.record(lambda db: db.execute(own))


@pytest.mark.parametrize(("changes", "reason"), [(b"\2\0", "newer library"), (b"\1\0?", "decoded")])
def test_changes_that_cannot_be_read_stop_the_node(pair, changes, reason):
    with pytest.raises(MachineError, match=reason):
        pair.follower.replay(changes)


def test_the_statements_of_format_1_keep_their_effects(tmp_path):
    steps = [bytes.fromhex(line) for line in FIXTURE.read_text().split()]
    assert [is_migration(step) for step in steps] == [True, False, False]
    node = Node(tmp_path / "file")
    for step in steps:
        node.replay(step)
    rows = node.rows("select id, x from t")
    node.guard.close()
    assert rows == [
        (1, "2001-09-09 01:46:40"),
        (2, 1.5),
        (3, "text"),
        (4, b"\x00"),
        (5, None),
        (6, "5 1"),
        (7, 7599389406281549189),
        (8, b"\x84/\x13;"),
        (9, -7),
        (10, 5),
        (11, "04:46:40"),
    ]
