"""What the members check before a migration, and what its caller learns."""

import sqlite3
from random import Random

import pytest

from paxos._wire import rpc
from paxos.runtime import RefusedError
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop, until
from sqlite.shop import open_shop
from sqlite.solo import App, app, classic

TABLE = "create table t(x); insert into t values (1)"
INDEX = "create index i on t(x)"
UNIQUE = "create unique index i on t(x)"

pytestmark = pytest.mark.long


async def deploy(shop, **scripts):
    await shop.nodes["A"].call(App.run.call(""))
    await shop.stop("ABC")
    for name, script in scripts.items():
        await shop.start(name, app(TABLE, script))
    await shop.nodes["A"].call(App.run.call(""))
    services = [node.server._service for node in shop.nodes.values()]
    await until(lambda: all(len(service._connected) == 2 for service in services))
    return shop.nodes["A"].client


def follower_of(shop):
    return next(node.server for node in shop.nodes.values() if not node.server.leads)


@in_event_loop
async def test_members_with_different_scripts_activate_nothing(tmp_path):
    async with open_shop(tmp_path, machine=app(TABLE)) as shop:
        client = await deploy(shop, A=INDEX, B=UNIQUE, C=INDEX)
        with pytest.raises(RefusedError, match="script of migration 2 differs"):
            await client.activate_version(2)


@in_event_loop
async def test_a_script_that_one_members_sqlite_rejects_is_not_proposed(tmp_path):
    async with open_shop(tmp_path, machine=app(TABLE)) as shop:
        client = await deploy(shop, **dict.fromkeys("ABC", "update t set x = max(1, 2, 3)"))
        follower = follower_of(shop)
        storage = scripted_storage_of(follower.replica.machine)
        limited = storage._new_scratch()
        limited.connection.setlimit(sqlite3.SQLITE_LIMIT_FUNCTION_ARG, 2)
        storage._new_scratch = lambda: limited
        with pytest.raises(RefusedError, match=f"on {follower.identity.node_id}, .*too many arg"):
            await client.activate_version(2)


@in_event_loop
async def test_a_member_that_does_not_answer_is_named(tmp_path):
    async with open_shop(tmp_path, machine=app(TABLE)) as shop:
        client = await deploy(shop, **dict.fromkeys("ABC", INDEX))
        follower = follower_of(shop)
        follower._service._database.exists = False
        with pytest.raises(RefusedError, match=f"{follower.identity.node_id} did not confirm"):
            await client.activate_version(2)


@in_event_loop
async def test_a_client_without_unique_numbers_is_refused_too(tmp_path):
    async with open_shop(tmp_path, machine=app(TABLE)) as shop:
        client = await deploy(shop, **dict.fromkeys("ABC", UNIQUE))
        await client.call(App.run.call("insert into t values (1)"))
        reply = await client._request(rpc.AskToActivate(0, 2), 10)
        assert "UNIQUE" in reply.reason


def test_a_corrected_script_is_activated_after_a_refused_one():
    with LocalCluster(app(TABLE), seed=1) as cluster:
        cluster.call(App.run.call("insert into t values (1)"))
        cluster.crash(*"ABC")
        cluster.start(*"ABC", machine=app(TABLE, UNIQUE))
        with pytest.raises(RefusedError, match="UNIQUE"):
            cluster.activate(2)
        cluster.crash(*"ABC")
        cluster.start(*"ABC", machine=app(TABLE, INDEX))
        cluster.activate(2)
        assert cluster.ask(App.read.call("select x from t indexed by i")) == "[(1,), (1,)]"
        cluster.check_replicas()


@in_event_loop
async def test_a_script_above_value_bytes_is_refused_or_activated(tmp_path):
    large = f"{UNIQUE} -- {Random(1).randbytes(5000).hex()}"
    async with open_shop(tmp_path, machine=app(TABLE), value_bytes=3000) as shop:
        client = await deploy(shop, **dict.fromkeys("ABC", large))
        await client.call(App.run.call("insert into t values (1)"))
        with pytest.raises(RefusedError, match="UNIQUE"):
            await client.activate_version(2)
        await client.call(App.run.call("delete from t"))
        await client.activate_version(2)


@in_event_loop
async def test_a_record_carries_a_script_that_exceeds_an_entry(tmp_path):
    large = f"insert into t values ('{Random(1).randbytes(300_000).hex()}')"  # noqa: S608 - hex digits
    async with open_shop(tmp_path, machine=app(TABLE), value_bytes=3000) as shop:
        client = await deploy(shop, **dict.fromkeys("ABC", large))
        await client.activate_version(2)
        assert await client.ask(App.read.call("select max(length(x)) from t")) == "[(600000,)]"


@in_event_loop
async def test_no_migration_is_logged_while_a_member_keeps_the_class_classic(tmp_path):
    async with open_shop(tmp_path, machine=classic(TABLE)) as shop:
        await shop.nodes["A"].call(App.run.call(""))
        await shop.stop("ABC")
        await shop.start("AB", app(TABLE, INDEX))
        await shop.start("C", classic(TABLE, INDEX))
        await shop.nodes["A"].call(App.run.call(""))
        await shop.until_all_are_listed()
        with pytest.raises(RefusedError, match="not converted yet"):
            await shop.nodes["A"].client.activate_version(2, timeout=60)
