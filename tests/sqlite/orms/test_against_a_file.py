"""Random steps of several connections and sessions leave the same rows as in an SQLite file."""

import re
import sqlite3
from contextlib import ExitStack, closing, suppress
from functools import partial
from random import Random

import pytest
from sqlalchemy import NullPool, StaticPool, create_engine, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from paxos.errors import MisuseError, PaxosError
from paxos.sqlite import SQLiteStateMachine, connect
from paxos.state_machine import command, query
from paxos.testing import LocalCluster
from support.seeds import seed_for

TABLE = "create table items(id integer primary key, changes integer not null default 0)"
SELECT = "select * from items order by id"

REFUSALS = "this rollback is too late|is refused with autocommit=False"
"""The only differences that are allowed, for steps that a file accepts."""

OPTIONS = [{}, {"isolation_level": None}, {"autocommit": True}, {"autocommit": False}]


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)


def statement(sql):
    return lambda user, n: user.execute(sql.format(n=n, name="ab"[n % 2])).fetchall()


def assignment(name, value):
    return lambda user, _: setattr(user, name, value)


def in_session(sql):
    return lambda session, n: session.execute(text(sql.format(n=n))).close()


def end_savepoint(method):
    def end(session, _):
        if session.in_nested_transaction():
            getattr(session.get_nested_transaction(), method)()

    return end


INSERT = "insert into items(id) values ({n})"
UPDATE = "update items set changes = changes + {n}"
DELETE = "delete from items where id = (select min(id) from items)"

DIRECT_STEPS = {
    "insert": statement(INSERT),
    "update": statement(UPDATE),
    "delete": statement(DELETE),
}

CONNECTION_STEPS = DIRECT_STEPS | {
    "insert many": lambda user, n: user.executemany(INSERT.format(n="?"), [[n], [-n]]),
    "insert twice": lambda user, n: user.executemany(INSERT.format(n="?"), [[n], [n]]),
    "insert with WITH": statement(f"with unused as (select 1) {INSERT}"),
    "script": lambda user, n: user.executescript(INSERT.format(n=n)),
    "read": statement(SELECT),
    "BEGIN": statement("begin"),
    "COMMIT": statement("commit"),
    "ROLLBACK": statement("rollback"),
    "SAVEPOINT": statement("savepoint {name}"),
    "RELEASE": statement("release savepoint {name}"),
    "ROLLBACK TO": statement("rollback transaction to {name}"),
    "commit": lambda user, _: user.commit(),
    "rollback": lambda user, _: user.rollback(),
    "no isolation": assignment("isolation_level", None),
    "isolation": assignment("isolation_level", ""),
    "autocommit": assignment("autocommit", True),
    "no autocommit": assignment("autocommit", False),
    "legacy": assignment("autocommit", sqlite3.LEGACY_TRANSACTION_CONTROL),
    "close": lambda user, _: user.close(),
}

SESSION_STEPS = {
    "add": lambda session, n: session.add(Item(id=n)),
    "insert": in_session(INSERT),
    "update": in_session(UPDATE),
    "delete": in_session(DELETE),
    "read": in_session(SELECT),
    "flush": lambda session, _: session.flush(),
    "begin": lambda session, _: session.in_transaction() or session.begin(),
    "SAVEPOINT": lambda session, _: session.begin_nested(),
    "RELEASE": end_savepoint("commit"),
    "ROLLBACK TO": end_savepoint("rollback"),
    "commit": lambda session, _: session.commit(),
    "rollback": lambda session, _: session.rollback(),
    "close": lambda session, _: session.close(),
}

WEIGHTS = {"insert": 4, "add": 3, "SAVEPOINT": 3, "RELEASE": 2, "ROLLBACK TO": 2, "commit": 2}

STEPS = {"direct": DIRECT_STEPS, "connection": CONNECTION_STEPS, "session": SESSION_STEPS}


def plan(seed, omitted=()):
    """Return the kind and the options of each user, and the steps."""
    random = Random(seed)
    users = [(random.choice(["connection", "session"]), random.choice(OPTIONS)) for _ in range(3)]
    users.append(("direct", {"isolation_level": None}))
    steps = []
    user = 0
    for _ in range(30):
        if random.random() < 0.4:
            user = random.choices(range(4), [3, 3, 3, 1])[0]
        names = [name for name in STEPS[users[user][0]] if name not in omitted]
        steps.append((user, random.choices(names, [WEIGHTS.get(it, 1) for it in names])[0]))
    steps += [(user, "commit") for user in random.sample(range(3), 2)]
    steps += [(user, "close") for user in random.sample(range(3), 3)]
    return users, [(user, name, number) for number, (user, name) in enumerate(steps, start=1)]


def new_session(open_connection, options, pool):
    engine = create_engine("sqlite://", creator=partial(open_connection, **options), poolclass=pool)
    if "isolation_level" in options:  # the recipe for savepoints
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    return Session(engine)


def perform(users, steps, openers, direct=None):
    """Yield each step's error, or "". The file of the last user is `direct`, if that is given."""
    with ExitStack() as stack:

        def open_user(user):
            kind, options = users[user]
            if kind == "session":
                pool = NullPool if direct is None else StaticPool
                return stack.enter_context(new_session(openers[user], options, pool))
            if kind == "direct" and direct is not None:
                return direct
            return stack.enter_context(closing(openers[user](**options)))

        opened = [open_user(user) for user in range(len(users))]
        for user, name, number in steps:
            kind, _ = users[user]
            try:
                STEPS[kind][name](opened[user], number)
            except (sqlite3.Error, DBAPIError) as error:
                yield str(getattr(error, "orig", error))
            else:
                yield ""
            if (kind, name) == ("connection", "close"):
                opened[user] = open_user(user)


class File:
    """A database in WAL mode, which never waits for a lock."""

    def __init__(self, path):
        self._path = path
        self.own = self.connect(isolation_level=None)
        self.own.executescript(f"pragma journal_mode = wal; {TABLE}")

    def connect(self, *, autocommit=sqlite3.LEGACY_TRANSACTION_CONTROL, **options):
        connection = sqlite3.connect(self._path, timeout=0, **options)
        connection.execute("pragma synchronous = off")
        connection.autocommit = autocommit
        return connection

    def take_rows(self):
        return sorted(self.own.execute("delete from items returning *"))


@pytest.fixture
def files(tmp_path):
    files = [File(tmp_path / f"{number}.sqlite") for number in range(4)]
    yield files
    for file in files:
        file.own.close()


def on_one_file(users, steps, file):
    """Drop the steps that find the file locked. Return the others, their errors, and the rows."""
    while True:
        errors = []
        with closing(perform(users, steps, 4 * [file.connect])) as outcomes:
            errors.extend(iter(partial(next, outcomes, "database is locked"), "database is locked"))
        rows = file.take_rows()
        if len(errors) == len(steps):
            return steps, errors, rows
        steps = steps[: len(errors)] + steps[len(errors) + 1 :]


class Items(SQLiteStateMachine):
    migrations = (TABLE,)

    @command
    def perform(self, seed: int, steps: list[tuple[int, str, int]]) -> list[str]:
        self.db.execute("delete from items")
        users, _ = plan(seed)
        return list(perform(users, steps, 4 * [connect], self.db))

    @query
    def rows(self) -> list[tuple[int, int]]:
        return self.db.execute(SELECT).fetchall()


def seeds(count):
    for number in range(count):
        seed = seed_for("steps", number)
        print("seed", seed)  # noqa: T201 - pytest shows it after a failure
        yield seed


COUNTS = [25, pytest.param(150, marks=pytest.mark.long)]


@pytest.mark.parametrize("count", COUNTS)
def test_steps_that_a_file_accepts_have_the_same_errors_and_rows(files, count):
    items = Items()
    refusals = []
    for seed in seeds(count):
        steps, errors, rows = on_one_file(*plan(seed), files[0])
        try:
            assert items.perform(seed, steps) == errors, steps
        except MisuseError as error:
            refusals.append(str(error))
            assert re.search(REFUSALS, str(error)), steps  # noqa: PT017 - it is optional
        else:
            assert items.rows() == rows, steps
    print("refused", len(refusals))  # noqa: T201 - the report
    assert len(refusals) < count


@pytest.mark.parametrize("count", COUNTS)
def test_writers_that_overlap_keep_exactly_what_each_commits_or_fail(files, count):
    """A file would be locked, so each user gets one of its own."""
    items = Items()
    refusals = []
    for seed in seeds(4 * count):
        users, steps = plan(seed, omitted={"update", "delete"})
        steps = steps[:12] + steps[-5:]  # few longer ones have no overlap that fails
        errors = list(perform(users, steps, [file.connect for file in files]))
        rows = sorted(row for file in files for row in file.take_rows())
        try:
            assert items.perform(seed, steps) == errors, steps
        except MisuseError as error:
            refusals.append(str(error))
            assert re.search(f"overlaps|{REFUSALS}", str(error)), steps  # noqa: PT017 - as above
        else:
            assert items.rows() == rows, steps
    print("refused", len(refusals))  # noqa: T201 - the report
    assert len(refusals) < 3 * count


def test_each_node_has_the_rows_of_the_file(files):
    with LocalCluster(Items) as cluster:
        for seed in seeds(10):
            steps, _, rows = on_one_file(*plan(seed), files[0])
            with suppress(PaxosError):  # the first test judges the refusals
                cluster.call(Items.perform.call(seed, steps))
                for node in "ABC":
                    assert cluster.program(node).read_local(Items, Items.rows) == rows, steps
