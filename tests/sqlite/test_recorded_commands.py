"""Random commands leave the same rows on the leader, on a follower, and in plain `sqlite3`."""

# ruff: noqa: S608 - the names are our own

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from sqlite.recorder import Pair
from support.seeds import SEED

SCHEMA = """
    create table parent(id integer primary key autoincrement, name unique, n default 0);
    create table child(
        id integer primary key, n check (n < 90),
        parent references parent on delete cascade on update cascade
    );
    create table late(n, parent references parent deferrable initially deferred);
    create table audit(n, previous);
    create table noise(value, at default current_timestamp);
    create trigger audited after insert on child begin
        insert into audit values (new.n, last_insert_rowid());
        insert into noise(value) values (random());
        select raise(fail, 'unlucky') where new.n = 13;
    end;
"""
SEARCH = """
    create virtual table notes using fts5(text);
    create trigger noted after insert on parent begin insert into notes values (new.name); end;
"""
STATEMENTS = [
    "insert into parent(name) values ('p' || :a)",
    "insert or ignore into parent(name) values ('p' || :a) returning id",
    "replace into parent(name) values ('p' || :a)",
    "insert into parent(name) values ('p' || :a) on conflict(name) do update set n = n + 1",
    "insert into child(n, parent) select :a * 5, id from parent",
    "insert or fail into child(n) values (:a), (:a * 9), (:b)",
    "insert into child(n, parent) values (:a, :b) returning *",
    "insert into child(id) values (null), ('text')",
    "insert into late values (:a, (select max(id) from parent) + :b / 18)",
    "delete from late where n < :a",
    "delete from parent where id % 7 = :a returning name",
    "update or rollback parent set name = 'p' || (id % :a)",
    "update parent set n = double(n + :a) % 100 where id % 3 = :b % 3",
    "with few as (select id from child limit 2) delete from child where id in few",
    "insert into noise(value) values (randomblob(:a)), (datetime('now', 'localtime'))",
    "insert into noise(value) values (last_insert_rowid() || ' ' || changes())",
    "delete from noise where random() % 2",
    "update audit set n = abs(-9223372036854775807 - (n = :a))",
    "select * from child",
    "select missing from child",
    "create table if not exists extra(n)",
    "insert into extra values (:a)",
    "drop table extra",
    "savepoint one",
    "savepoint two",
    "release one",
    "release two",
    "rollback to one",
    "rollback to two",
]
SEARCHES = [
    "insert into notes values ('word ' || :a)",
    "delete from notes where rowid in (select rowid from notes('p' || :a))",
    "select * from notes('word') order by rank",
]
TABLES = ["parent", "child", "late", "audit"]


def double(number):
    if number % 17 == 16:
        raise ValueError(number)
    return 2 * number


def random_steps(rng, statements):
    def row():
        return {"a": rng.randrange(20), "b": rng.randrange(20)}

    steps = []
    for sql in rng.choices(statements, k=rng.randrange(1, 9)):
        is_many = sql.startswith(("insert", "update")) and rng.random() < 0.3
        # Without rows, `sqlite3` notices a dropped table only if it has not cached the statement.
        fewest = 1 if "extra" in sql else 0
        rows = [row() for _ in range(rng.randrange(fewest, 4))] if is_many else row()
        steps.append((sql, rows, rng.random() < 0.5))
    return steps


def run(db, steps, pause):
    """Return all that the command sees. It reads its cursors only at the end."""

    def lazily(rows):
        for row in rows:
            pause()
            yield row

    db.create_function("double", 1, double)
    cursors = []
    for sql, rows, is_lazy in steps:
        pause()
        try:
            if isinstance(rows, dict):
                cursors.append(db.execute(sql, rows))
            elif isinstance(db, sqlite3.Connection) and "returning" in sql:  # a limit of `sqlite3`
                for row in rows:
                    db.execute(sql, row).fetchall()
            else:
                db.executemany(sql, lazily(rows) if is_lazy else rows)
        except sqlite3.Error as error:
            cursors.append([type(error).__name__])
        if isinstance(db, sqlite3.Connection) or sql.startswith("select"):
            cursors[-1:] = map(list, cursors[-1:])
    return [list(cursor) for cursor in cursors]


def run_plainly(plain, steps):
    plain.execute("begin")
    steps = [(sql.replace("or rollback", "or abort"), *rest) for sql, *rest in steps]
    seen = run(plain, steps, lambda: None)
    try:
        plain.execute("commit")
    except sqlite3.IntegrityError:
        plain.execute("rollback")
        return None
    return seen


@pytest.mark.parametrize("number", range(12))
def test_random_commands_have_the_same_effects_everywhere(tmp_path, number):
    seed = 12 * SEED + number
    rng = random.Random(seed)
    schema = SCHEMA + (SEARCH if seed % 2 else "")
    statements = STATEMENTS + (SEARCHES if seed % 2 else [])
    with (
        closing(Pair(tmp_path)) as pair,
        closing(sqlite3.connect(":memory:", isolation_level=None)) as plain,
    ):

        def pause():
            if rng.random() < 0.15:
                pair.leader.suspend()

        pair.migrate(schema)
        plain.executescript(f"pragma foreign_keys = on; {schema}")
        for _ in range(60):
            steps = random_steps(rng, statements)
            seen = None
            with suppress(sqlite3.IntegrityError):
                seen = pair.do(lambda db, steps=steps: run(db, steps, pause))
            assert seen == run_plainly(plain, steps), (seed, steps)
            for table in TABLES:
                select = f"select rowid, * from {table}"
                assert pair.rows(select) == plain.execute(select).fetchall(), (seed, steps)
            rng.choice([pair.leader.commit, pair.follower.reconnect, list, list])()
        pair.leader.commit()
        pair.follower.commit()
