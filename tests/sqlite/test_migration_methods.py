"""`@migration`: a command with a transaction of its own."""

import asyncio
import random
import sqlite3
from contextlib import closing

import peewee
import pytest
from playhouse.migrate import SqliteMigrator, migrate

from paxos.errors import MisuseError
from paxos.sqlite import SQLiteStateMachine, connect, migration
from paxos.state_machine import CommandError, Timers, command, query
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time
from sqlite.contents import contents_on

REBUILD = """
    create table new(id integer primary key, runs);
    insert into new select id, runs + 1 from parent;
    drop table parent;
    alter table new rename to parent;
"""
TABLES = """
    create table parent(id integer primary key, runs);
    create table child(id integer primary key, parent references parent on delete cascade, data);
    insert into parent values (1, 0);
    insert into child values (1, 1, null);
"""


class Store(SQLiteStateMachine):
    migrations = (TABLES,)
    timers: Timers

    @migration
    def run(self, script: str, fails: bool = False) -> None:
        connect(autocommit=True).executescript(script)
        if fails:
            raise CommandError("failed")

    @migration
    def run_directly(self, script: str) -> None:
        self.db.executescript(script)

    @migration
    def fill(self, mebibytes: int) -> None:
        self.db.executescript(REBUILD)
        for _ in range(mebibytes):
            self.db.execute("insert into child values (null, 1, ?)", [bytes(1 << 20)])

    @migration(max_seconds=0.2)
    def spin(self, in_sql: bool) -> None:
        self.db.executescript(REBUILD)
        if in_sql:
            self.db.execute("with n as (select 1 union all select 1 from n) select count(*) from n")
        while True:
            pass

    @migration
    def elsewhere(self) -> None:
        with closing(sqlite3.connect(":memory:")) as other:
            other.execute("create table t(a)")

    @migration
    def never_commit(self) -> None:
        with closing(connect()) as connection:
            connection.execute("update parent set runs = 9")

    @command
    def add(self) -> None:
        self.db.execute("insert into child values (null, 1, null)")

    @command
    def orphan(self) -> None:
        self.db.execute("insert into child values (null, 7, null)")

    @command
    def inner(self) -> None:
        self.run(REBUILD)

    @command
    def later(self) -> None:
        self.timers.set("t", 1, Store.run.call(REBUILD))

    @command
    def tick(self) -> None:
        self.add()
        self.timers.set("tick", 0.01, Store.tick.call())

    @query
    def state(self) -> tuple[int, int]:
        """How often the parent was rebuilt, and how many children it has."""
        select = "select (select runs from parent), (select count(*) from child)"
        return self.db.execute(select).fetchone()


@pytest.fixture(params=["cluster", "plain"])
def call(request):
    if request.param == "plain":
        store = Store()
        yield lambda name, *arguments: getattr(store, name)(*arguments)
        return
    with LocalCluster(Store) as cluster:

        def send(name, *arguments):
            use = cluster.ask if name == "state" else cluster.call
            return use(getattr(Store, name).call(*arguments))

        yield send
        first, *others = [contents_on(cluster, node, Store) for node in cluster.running]
        assert others == [first, first]


@pytest.mark.parametrize("method", ["run", "run_directly"])
def test_a_rebuild_keeps_the_children_and_then_the_keys_return(call, method):
    call(method, f"pragma foreign_keys = off; begin; {REBUILD} commit; analyze; vacuum")
    assert call("state") == (1, 1)
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        call("orphan")


@pytest.mark.parametrize(
    ("name", "arguments", "message"),
    [
        ("run", [REBUILD, True], "failed"),
        ("run", [REBUILD + "select nothing_like_it"], "no such column"),
        ("run", ["delete from parent"], "child has no parent"),
        ("run", ["drop table parent"], "child has no parent"),
        ("run", ["drop table parent; create table parent(id, runs)"], "mismatch.*unique index"),
        ("run", ["drop table _paxos"], "refused"),
        ("run", ["vacuum into ':memory:'"], "refused|cannot VACUUM"),
        pytest.param("fill", [33], "limit is 32 MiB", marks=pytest.mark.long),
        ("elsewhere", [], "has not used"),
        ("never_commit", [], "rolled back its last write"),
        ("inner", [], "transaction of its own"),
    ],
)
def test_a_failure_changes_nothing(call, name, arguments, message):
    call("add")
    with pytest.raises((CommandError, MisuseError, sqlite3.Error), match=message):
        call(name, *arguments)
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        call("orphan")
    call("add")
    assert call("state") == (0, 3)


def test_a_rollback_may_undo_an_earlier_write_or_none():
    store = Store()
    store.run("begin; delete from child; rollback; update parent set runs = 4; begin; rollback")
    assert store.state() == (4, 1)


def test_its_settings_and_temporary_tables_end_with_it(call):
    call("run", "create temp table t(a); pragma legacy_alter_table = 1; update parent set runs = 5")
    call("run", "create temp table t(a); alter table parent rename to p; delete from t")
    call("run", "alter table p rename to parent")
    call("add")
    assert call("state") == (5, 2)


def test_it_can_create_a_full_text_index(call):
    call("run", "create virtual table f using fts5(t); insert into f values ('tea')")
    call("run", "update parent set runs = (select count(*) from f('tea'))")
    assert call("state") == (1, 1)


@pytest.mark.parametrize("in_sql", [False, True])
def test_it_is_undone_at_its_time_limit(in_sql):
    with LocalCluster(Store) as cluster:
        with pytest.raises(CommandError, match=r"more than 0\.2 s.*max_seconds"):
            cluster.call(Store.spin.call(in_sql))
        cluster.call(Store.add.call())
        assert cluster.ask(Store.state.call()) == (0, 2)


@pytest.mark.parametrize("seconds", [0, -1, float("inf"), float("nan"), None])
def test_its_time_limit_must_be_a_positive_number(seconds):
    with pytest.raises(MisuseError, match="max_seconds"):
        migration(max_seconds=seconds)


def test_it_cannot_be_async():
    with pytest.raises(MisuseError, match="cannot be async"):

        class Wrong(SQLiteStateMachine):
            @migration
            async def migrate(self) -> None: ...


def test_peewee_can_rebuild_a_parent():
    database = peewee.SqliteDatabase("unused", factory=connect)

    class WithPeewee(Store):
        @migration
        def require_runs(self) -> None:
            with database.atomic():
                migrate(SqliteMigrator(database).add_not_null("parent", "runs"))

    store = WithPeewee()
    store.run(
        "drop table parent; create table parent(id integer primary key, runs integer);"
        "insert into parent values (1, 0)"
    )
    store.require_runs()
    assert store.state() == (0, 1)
    with pytest.raises(sqlite3.IntegrityError, match="NOT NULL"):
        store.run("update parent set runs = null")


def test_a_timer_cannot_run_it():
    with LocalCluster(Store) as cluster:
        cluster.call(Store.later.call())
        cluster.advance(2)
        assert cluster.ask(Store.state.call()) == (0, 1)


def test_a_missing_table_names_it():
    with pytest.raises(sqlite3.OperationalError, match="a migration, such as migrate"):
        Empty().count()


class Empty(SQLiteStateMachine):
    @migration
    def migrate(self) -> None:
        self.db.execute("create table t(a)")

    @query
    def count(self) -> int:
        return self.db.execute("select count(*) from t").fetchone()[0]


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))]
)
def test_each_takes_effect_once_among_commands_timers_and_faults(seed):
    rng = random.Random(seed)

    async def main():
        entries = rng.choice([5, 100_000])
        async with AsyncLocalCluster(Store, seed=seed, snapshot_entries=entries) as cluster:

            async def send(call):
                await asyncio.sleep(rng.uniform(0, 0.01))
                await cluster.call(call, timeout=60)

            for done in range(1, 4):
                leader = await cluster.leader()
                calls = [Store.fill.call(1), Store.run.call(REBUILD), *[Store.add.call()] * 8]
                pending = asyncio.gather(*map(send, calls))
                await asyncio.sleep(rng.uniform(0, 0.03))
                if rng.random() < 0.5:
                    await cluster.crash(leader)
                    await pending
                    await cluster.start(leader)
                else:
                    cluster.cut(leader)
                    await pending
                    cluster.heal()
                assert await cluster.ask(Store.state.call()) == (2 * done, 1 + 9 * done)
            await cluster.call(Store.tick.call())
            await send(Store.run.call(REBUILD))
            await asyncio.sleep(0.2)
            for node in cluster.running:
                runs, _ = await cluster.program(node).read_local(Store, lambda it: it.state())
                assert runs == 7
            cluster.check_replicas()

    run_in_virtual_time(main())
