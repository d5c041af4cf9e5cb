"""`paxos activate` for a class that runs once: the leader runs a migration, and logs its SQL."""

# ruff: noqa: S608 - the tests build their own SQL

import asyncio
import logging
import sqlite3
import zlib
from contextlib import asynccontextmanager

import pytest
from msgspec import msgpack

from boundary.kit import stage_of
from paxos import Timing
from paxos._wire import rpc
from paxos.log.events import Append
from paxos.objects import with_objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime import LogClient, RefusedError, UnknownOutcomeError
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import ActivateVersion, MachineError, command, encode_request, query
from paxos.state_machine._calls.sessions import Migrate
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from runtime.event_loop import in_event_loop, in_real_time, until
from sqlite.earlier import ClassicSQLite
from sqlite.shop import open_shop

TABLE = "create table t(x); insert into t values (1)"
COLUMN = "alter table t add y default 2"
UNIQUE = "create unique index i on t(x)"
COUNTING = "with recursive n(i) as (select 1 union all select i + 1 from n) select i from n"
ENDLESS = f"{COLUMN}; update t set x = (select max(i) from ({COUNTING}))"


class Tables(SQLiteStateMachine):
    machine_name = "Tables"

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)

    @query
    def read(self, sql: str) -> str:
        return repr(self.db.execute(sql).fetchall())


def tables(*migrations, is_classic=False):
    bases = (Tables, ClassicSQLite) if is_classic else (Tables,)
    return type("Tables", bases, {"machine_name": "Tables", "migrations": migrations})


async def redeploy(shop, machine):
    names = list(shop.nodes)
    await shop.stop(names)
    await shop.start(names, machine)
    await until_connected(shop)


async def until_connected(shop):
    services = [node.server._service for node in shop.nodes.values()]
    await until(lambda: all(len(it._connected) == len(services) - 1 for it in services))
    await until(lambda: any(service.leads for service in services))


@asynccontextmanager
async def deployed(root, *scripts, **settings):
    """Yield a cluster that has run `TABLE`, and whose code has further scripts."""
    async with open_shop(root, machine=tables(TABLE), **settings) as shop:
        await run(shop, "")
        await redeploy(shop, tables(TABLE, *scripts))
        yield shop


async def run(shop, script, **options):
    await shop.nodes["A"].client.call(Tables.run.call(script), **options)


async def rows(shop, sql="select * from t"):
    """Return the rows, which all nodes must agree on."""
    nodes = shop.nodes.values()
    (text,) = {await node.read_local(Tables, lambda own: own.read(sql)) for node in nodes}
    return text


def activate(shop, version, **options):
    return shop.nodes["A"].client.activate_version(version, **options)


def leader_of(shop):
    return next(name for name, node in shop.nodes.items() if node.server.leads)


def versions(shop):
    return {node.server.machine.own.active_version for node in shop.nodes.values()}


@in_event_loop
async def test_all_nodes_get_the_random_values_of_the_leader(tmp_path):
    async with deployed(tmp_path, COLUMN, "update t set y = hex(randomblob(8))") as shop:
        await activate(shop, 3)
        assert await rows(shop, "select length(y) from t") == "[(16,)]"
        assert await rows(shop)
        assert versions(shop) == {3}


@in_event_loop
async def test_a_failure_undoes_its_batch_and_costs_one_call(tmp_path):
    async with deployed(tmp_path, COLUMN, UNIQUE) as shop:
        await run(shop, "insert into t values (1)")
        with pytest.raises(RefusedError, match=r"migration 3 would fail.*UNIQUE"):
            await activate(shop, 3)
        assert await rows(shop) == "[(1,), (1,)]"
        await run(shop, "delete from t where rowid = 2")
        await activate(shop, 3)
        assert await rows(shop) == "[(1, 2)]"


@in_event_loop
async def test_a_migration_that_records_too_many_results_costs_one_call(tmp_path, monkeypatch):
    monkeypatch.setattr("paxos.sqlite._writing.recording.MAX_CHANGE_BYTES", 10_000)
    async with deployed(tmp_path, "update t set x = datetime(x, 'unixepoch', 'localtime')") as shop:
        await run(shop, f"insert into t {COUNTING} limit 999")
        with pytest.raises(RefusedError, match=r"migration 2 would fail.*'localtime'.*the limit"):
            await activate(shop, 2)
        assert await rows(shop, "select count(*) from t where x < 1000") == "[(1000,)]"
        await run(shop, "delete from t where x > 10")
        await activate(shop, 2)


@in_event_loop
async def test_a_switch_of_the_foreign_keys_activates_the_migrations_before_it(tmp_path):
    async with deployed(tmp_path, COLUMN, f"pragma foreign_keys = off; {UNIQUE}") as shop:
        await run(shop, "insert into t values (1)")
        with pytest.raises(RefusedError, match="UNIQUE"):
            await activate(shop, 3)
        assert await rows(shop) == "[(1, 2), (1, 2)]"
        assert versions(shop) == {2}


@in_event_loop
async def test_a_resent_request_gets_the_failure_of_its_first_run(tmp_path):
    async with deployed(tmp_path, UNIQUE) as shop:
        await run(shop, "insert into t values (1)")
        for _ in range(2):
            reply = await shop.nodes["A"].client._request(rpc.AskToActivate(0, 2, 7), 10)
            assert "UNIQUE" in reply.reason
            await run(shop, "delete from t")


@in_event_loop
async def test_a_migration_does_not_begin_after_its_timeout(tmp_path):
    async with deployed(tmp_path, COLUMN) as shop:
        request = rpc.AskToActivate(0, 2, 7, time_limit=0.0)
        reply = await shop.nodes["A"].client._request(request, 10)
        assert "before migration 2 could begin" in reply.reason
        await run(shop, "")
        assert await rows(shop) == "[(1,)]"


@in_event_loop
async def test_writes_around_two_activations_all_take_effect_once(tmp_path):
    async def write():
        for _ in range(20):
            await run(shop, "insert into t(x) values (0)")

    async with deployed(tmp_path, "update t set x = x + 1 where x > 0") as shop:
        await asyncio.gather(write(), activate(shop, 2), write(), activate(shop, 2))
        assert await rows(shop, "select count(*), sum(x) from t") == "[(41, 2)]"


@pytest.mark.parametrize(
    "sql", ["select y from t", "select * from u", "insert into t values (1, 2)"]
)
@in_event_loop
async def test_a_call_that_needs_a_migration_names_the_remedy(tmp_path, sql):
    async with deployed(tmp_path, f"{COLUMN}; create table u(x)") as shop:
        with pytest.raises(sqlite3.OperationalError, match="`paxos activate 2`"):
            await run(shop, sql)
        if sql.startswith("select"):
            with pytest.raises(RefusedError, match="`paxos activate 2`"):
                await shop.nodes["A"].ask(Tables.read.call(sql))
        await activate(shop, 2)
        await run(shop, sql)


@pytest.mark.parametrize("script", [ENDLESS, f"create table u as {COUNTING} where i < 0"])
@in_real_time
async def test_a_timeout_undoes_a_migration_that_never_ends(tmp_path, script):
    # The migration outlasts the election timeout, which a stall of a busy host does not.
    async with deployed(tmp_path, script, timing=Timing(window=1)) as shop:
        await run(shop, "")  # the first leader after a restart may still have a rival
        leader = leader_of(shop)
        with pytest.raises(RefusedError, match="within the timeout, and was undone"):
            await activate(shop, 2, timeout=1.5)
        await run(shop, "insert into t values (3)")
        assert await rows(shop) == "[(1,), (3,)]"
        assert leader_of(shop) == leader


@asynccontextmanager
async def migrating(root, caplog):
    """Yield a cluster whose leader runs an endless migration, and the task that waits for it."""
    caplog.set_level(logging.INFO, "paxos.runtime")
    # On a busy host, an election would undo the migration.
    async with deployed(root, ENDLESS, timing=Timing(window=2)) as shop:
        activation = asyncio.create_task(activate(shop, 2))
        await until(lambda: "`paxos activate 2 --timeout 1`" in caplog.text)
        yield shop, activation


@pytest.mark.long
@in_real_time
async def test_an_endless_migration_blocks_only_commands_until_a_timeout_is_given(tmp_path, caplog):
    async with migrating(tmp_path, caplog) as (shop, activation):
        write = asyncio.create_task(run(shop, "insert into t values (3)", timeout=60))
        await asyncio.wait([activation, write], timeout=12)
        await shop.nodes["A"].dict[str, int]("prices").set("tea", 3)
        assert await rows(shop) == "[(1,)]"
        assert not activation.done()
        assert caplog.text.count("running the migrations") == 1
        for waiting in activate(shop, 2, timeout=0.1), activation:
            with pytest.raises(RefusedError, match="was undone"):
                await waiting
        await write
        assert await rows(shop) == "[(1,), (3,)]"


@pytest.mark.long
@in_real_time
async def test_the_next_leader_takes_over_a_migration_that_the_last_one_undoes(tmp_path, caplog):
    async with migrating(tmp_path, caplog) as (shop, activation):
        follower = next(name for name in "ABC" if name != leader_of(shop))
        await shop.nodes["A"].client.transfer_leadership(follower)
        await until(lambda: caplog.text.count("running the migrations") > 1)
        for waiting in activate(shop, 2, timeout=0.1), activation:
            with pytest.raises(RefusedError, match="was undone"):
                await waiting
        await run(shop, "insert into t values (3)")
        assert await rows(shop) == "[(1,), (3,)]"


@pytest.mark.long
@in_real_time
async def test_stopping_all_nodes_undoes_a_migration_and_ends_the_wait(tmp_path, caplog):
    async with migrating(tmp_path, caplog) as (shop, first), LogClient(shop.cluster) as client:
        first.cancel()
        activation = asyncio.create_task(client.activate_version(2))
        await asyncio.wait([activation], timeout=2)
        await shop.stop("ABC")
        with pytest.raises(UnknownOutcomeError):
            await activation
        await shop.start("ABC", tables(TABLE, COLUMN))
        assert await rows(shop) == "[(1,)]"


@pytest.mark.parametrize(
    "request_",
    [ActivateVersion(2, 7), Migrate(2, zlib.compress(msgpack.encode([UNIQUE])), 7)],
    ids=["plain", "with scripts"],
)
@in_event_loop
async def test_an_activation_from_before_the_boundary_changes_nothing(tmp_path, request_):
    async with open_shop(tmp_path, machine=tables(TABLE, is_classic=True)) as shop:
        await run(shop, "")
        await redeploy(shop, tables(TABLE, UNIQUE))
        await until(lambda: all(stage_of(it.server) == "converted" for it in shop.nodes.values()))
        service = shop.nodes[leader_of(shop)].server._service
        service._out.orders.append(Append((encode_request(request_),)))
        for _ in range(2):
            await run(shop, "insert into t values (1)")
        assert await rows(shop) == "[(1,), (1,), (1,)]"
        assert versions(shop) == {1}


@in_event_loop
async def test_a_class_that_is_added_to_a_log_of_objects_gets_its_tables(tmp_path):
    async with open_shop(tmp_path, machine=EmptyMachine) as shop:
        await shop.nodes["A"].dict[str, int]("prices").set("tea", 3)
        await redeploy(shop, tables(TABLE, f"insert into t values (1); {UNIQUE}"))
        with pytest.raises(RefusedError, match="UNIQUE"):
            await activate(shop, 2)
        await redeploy(shop, tables(TABLE, COLUMN))
        await activate(shop, 2)
        assert await rows(shop) == "[(1, 2)]"


@in_event_loop
async def test_the_first_migration_may_read_the_clock(tmp_path):
    script = "create table t as select unixepoch() > 0 as x, random() as y"
    async with open_shop(tmp_path, machine=tables(script)) as shop:
        await run(shop, "")
        assert await rows(shop, "select x from t") == "[(1,)]"


@in_event_loop
async def test_a_node_with_an_edited_migration_follows_the_log(tmp_path, caplog):
    async with open_shop(tmp_path, machine=tables(TABLE)) as shop:
        await run(shop, "")
        await redeploy(shop, tables("not SQL"))
        assert await rows(shop) == "[(1,)]"
        assert "migration 1 was edited" in caplog.text


@in_event_loop
async def test_code_that_lacks_an_active_migration_does_not_start(tmp_path):
    async with deployed(tmp_path, COLUMN) as shop:
        await activate(shop, 2)
        await rows(shop)
        await shop.stop("A")
        with pytest.raises(MachineError, match="lacks migration 2"):
            await shop.start("A", tables(TABLE))


@pytest.mark.parametrize(
    ("call", "warnings"),
    [("random()", 0), ("datetime('now', 'localtime')", 0), ("total_changes()", 1)],
)
@in_event_loop
async def test_a_trial_warns_only_of_calls_that_records_cannot_carry(tmp_path, call, warnings):
    async with open_shop(tmp_path, "A", tables(TABLE)) as shop:
        await run(shop, "")
    machine = tables(TABLE, f"create trigger g after delete on t begin select {call}; end")
    trial = try_deploy(tmp_path / "A", with_objects(machine))
    assert not trial.failed_migration
    assert sum("can make commands fail" in note for note in trial.notes) == warnings


@pytest.mark.parametrize("script", [f"insert into t values (1); {UNIQUE}", ENDLESS])
@in_real_time
async def test_a_new_cluster_recovers_once_its_script_is_corrected(tmp_path, script):
    async with open_shop(tmp_path, "A", tables(TABLE, script)) as shop:
        await shop.nodes["A"].dict[str, int]("prices").set("tea", 3)
        with pytest.raises((RefusedError, UnknownOutcomeError), match=r"UNIQUE|no answer in time"):
            await run(shop, "", timeout=0.5)
        await redeploy(shop, tables(TABLE, COLUMN))
        await run(shop, "")
        assert await rows(shop) == "[(1, 2)]"


@pytest.mark.long
def test_a_timeout_ends_a_migration_in_virtual_time():
    async def activate_endless():
        async with AsyncLocalCluster(tables(TABLE), seed=1) as cluster:
            await cluster.call(Tables.run.call(""))
            await cluster.stop(*"ABC")
            await cluster.start(*"ABC", machine=tables(TABLE, ENDLESS))
            await cluster.advance(2)
            with pytest.raises(RefusedError, match="was undone"):
                await cluster.client.activate_version(2, timeout=1)
            await cluster.call(Tables.run.call("insert into t values (3)"))
            cluster.check_replicas()

    run_in_virtual_time(activate_endless())
