"""What a caller or a unit test learns from a failed statement."""

import sqlite3

import pytest

from paxos.sqlite._language.constraints import record_violation, violation_in
from paxos.state_machine import CommandError, Replica
from sqlite.solo import Solo, app

SCHEMA = """
    create table p(
        id integer primary key,
        mail unique,
        name not null default '',
        age check (age
            >= 0),
        size constraint is_small check (size < 9),
        a, b, unique (a, b)
    );
    create unique index by_name on p(lower(name)) where name != '';
    create table c(p references p on delete restrict);
    create table keyed(a, b, primary key (a, b)) without rowid;
    create trigger guard before delete on keyed begin select raise(abort, 'it''s kept'); end;
    create trigger idle after delete on c begin select 1; end;
    create virtual table words using fts5(text);
    insert into p(id, mail, name, a, b) values (777, 'secret', 'secret', 777, 777);
    insert into c(rowid, p) values (777, 777);
    insert into keyed values (777, 777);
    insert into words(rowid) values (777);
"""

VIOLATIONS = {
    "insert into p(id) values (777)": "UNIQUE constraint failed: p.id",
    "insert into p(mail) values ('secret') returning id": "UNIQUE constraint failed: p.mail",
    "insert or rollback into p(a, b) values (777, 777)": "UNIQUE constraint failed: p.a, p.b",
    "insert into p(name) values ('SECRET')": "UNIQUE constraint failed: index 'by_name'",
    "insert into c(rowid) values (777)": "UNIQUE constraint failed: c.rowid",
    "insert into keyed values (777, 777)": "UNIQUE constraint failed: keyed.a, keyed.b",
    "update p set name = null": "NOT NULL constraint failed: p.name",
    "update p set age = -777": "CHECK constraint failed: age >= 0",
    "update p set size = 777": "CHECK constraint failed: is_small",
    "insert into C values (778)": "FOREIGN KEY constraint failed in a write to c",
    'insert into "c" values (778)': "FOREIGN KEY constraint failed in a write to c",
    "create table Up(p references p); insert into up values (1)": (
        "FOREIGN KEY constraint failed in a write to Up"
    ),
    "delete from p": "FOREIGN KEY constraint failed in a write to p",
    "delete from keyed": "a trigger has refused a write to keyed: it's kept",
    "insert into p(id) values ('secret')": "a value is not an integer in a write to p",
    "insert into words(rowid) values (777)": "a constraint failed in a write to words",
    "create table s(n int) strict; insert into s values ('secret')": (
        "a value does not have the type of the column s.n"
    ),
}
"""These words are part of the results, which all releases must reproduce."""

FAILED = "the state machine failed with IntegrityError"


def failure_of(solo, function):
    with pytest.raises(CommandError) as caught:
        solo.do(function)
    return str(caught.value)


@pytest.mark.parametrize(("sql", "words"), VIOLATIONS.items())
@pytest.mark.parametrize("objects", [7, 8])
def test_the_caller_learns_the_constraint_from_version_8_on(sql, words, objects):
    failure = failure_of(Solo(SCHEMA, objects=objects), lambda db: db.executescript(sql))
    assert failure == (f"{FAILED}: {words}" if objects == 8 else FAILED)


@pytest.mark.skipif(sqlite3.sqlite_version_info < (3, 47), reason="RAISE needs a literal")
def test_a_trigger_cannot_reveal_a_value():
    trigger = "create trigger g before update on p begin select raise(abort, old.mail); end"
    failure = failure_of(Solo(SCHEMA + trigger), lambda db: db.execute("update p set a = 1"))
    assert failure == f"{FAILED}: a trigger has refused a write to p"


def test_a_message_that_no_trigger_spells_out_is_not_revealed():
    """Unlike the test above, this runs with any release of SQLite."""
    error = sqlite3.IntegrityError("secret")
    error.sqlite_errorcode = sqlite3.SQLITE_CONSTRAINT_TRIGGER
    solo = Solo(SCHEMA)
    record_violation(error, "delete from keyed", ["keyed"], solo.guard.schema)
    assert violation_in(error) == "a trigger has refused a write to keyed"


def test_a_long_constraint_is_cut_off():
    solo = Solo(f"create table t(x constraint {'n' * 400} check (x))")
    failure = failure_of(solo, lambda db: db.execute("insert into t values (0)"))
    assert len(failure.removeprefix(f"{FAILED}: ")) == 300


def test_the_text_of_an_error_that_the_command_raises_is_not_revealed():
    def rows():
        raise sqlite3.IntegrityError("UNIQUE constraint failed: secret")
        yield

    failure = failure_of(
        Solo(SCHEMA), lambda db: db.executemany("insert into c values (?)", rows())
    )
    assert failure == FAILED


def test_a_command_that_catches_the_error_sees_the_text_of_sqlite():
    def catch(db):
        with pytest.raises(sqlite3.IntegrityError) as caught:
            db.execute("delete from p")
        return str(caught.value)

    assert Solo(SCHEMA).do(catch) == "'FOREIGN KEY constraint failed'"


LATER = ("create table t(a)", "create table u(a); alter table t add b")


def test_a_plain_instance_starts_with_all_migrations():
    instance = app(*LATER)()
    assert instance.active_version == 2
    instance.run("insert into t(b) values (1)")


def test_a_replica_takes_the_version_of_a_given_instance_from_its_log():
    instance = app(*LATER)()
    assert Replica(lambda: instance).machine.active_version == 1


@pytest.mark.parametrize(
    "sql", ["select * from u", "select b from t", "insert into t(b) values (1)"]
)
def test_a_plain_instance_says_how_to_run_all_migrations(sql):
    instance = app(*LATER)()
    instance.active_version = 1
    with pytest.raises(
        sqlite3.OperationalError, match=r"instance.active_version = instance.version"
    ):
        instance.run(sql)
    instance.active_version = instance.version
    instance.run(sql)


def test_a_replica_or_a_migrated_instance_gets_only_the_error_of_sqlite():
    for machine in Solo(*LATER).machine.own, app(LATER[0])():
        with pytest.raises(sqlite3.OperationalError, match=r"^no such table: u$"):
            machine.db.execute("select * from u")


@pytest.mark.parametrize("clock", ["current_timestamp", "datetime('now')", "date()"])
@pytest.mark.parametrize(
    "script",
    [
        "create table t(a); insert into t values ({})",
        "create table t(a default ({})); insert into t default values",
    ],
)
def test_the_first_migration_reads_the_clock(script, clock):
    instance = app(script.format(clock))()
    assert instance.read("select count(date(a)) from t") == "[(1,)]"


def test_sql_without_a_statement_does_not_repeat_the_last_error():
    solo = Solo("create table t(x unique); insert into t values (1)")

    def fail_and_do_nothing(db):
        for _ in range(2):  # the second time, `sqlite3` may have the text in its cache
            with pytest.raises(sqlite3.IntegrityError):
                db.execute("insert into t values (1)")
            db.execute("-- nothing")
        return "done"

    assert "done" in solo.do(fail_and_do_nothing)
