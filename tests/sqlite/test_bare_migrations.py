"""Under a plain `serve_log`, a failed migration costs one call."""

# ruff: noqa: S608 - the tests build their own SQL

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from cli.test_members import log_of
from paxos.runtime import LogClient, RefusedError, find_cluster, serve_log
from paxos.state_machine import (
    ActivateVersion,
    CommandError,
    MachineError,
    Replica,
)
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk import stored
from runtime.event_loop import in_event_loop, until
from sqlite.solo import App, app
from state_machine.replicas import run, submit

TABLE = "create table t(x)"
UNIQUE = "create unique index i on t(x)"
INSERT = App.run.call("insert into t values (1)")


@asynccontextmanager
async def running(cluster, tmp_path, machine):
    async with AsyncExitStack() as stack:
        servers = await asyncio.gather(
            *(
                stack.enter_async_context(
                    serve_log(cluster, tmp_path / f"db-{it}", machine, node_id=it)
                )
                for it in "ABC"
            )
        )
        client = await stack.enter_async_context(LogClient(cluster))
        await client.call(App.run.call(""), timeout=60)
        await until(lambda: all(len(server._service._connected) == 2 for server in servers))
        yield client, servers


@asynccontextmanager
async def deployed(tmp_path, script=UNIQUE):
    """Yield a cluster with one row, whose nodes have a second migration."""
    cluster = find_cluster(log_of(tmp_path, "ABC"))
    async with running(cluster, tmp_path, app(TABLE)) as (client, _):
        await client.call(INSERT)
    async with running(cluster, tmp_path, app(TABLE, script)) as (client, servers):
        yield cluster, client, servers


async def assert_all_serve(servers, rows):
    for server in servers:
        await server.read_barrier()
        assert server.machine.read("select count(*) from t") == f"[({rows},)]"


@pytest.mark.long
@in_event_loop
async def test_duplicates_refuse_the_activation_and_the_old_code_still_starts(tmp_path):
    async with deployed(tmp_path) as (cluster, client, servers):
        await client.call(INSERT)
        with pytest.raises(RefusedError, match="UNIQUE"):
            await client.activate_version(2)
        await assert_all_serve(servers, rows=2)
    async with running(cluster, tmp_path, app(TABLE)) as (_, servers):
        await assert_all_serve(servers, rows=2)


@pytest.mark.long
@pytest.mark.parametrize("delay", [-0.01, -0.001, 0, 0.001, 0.01])
@in_event_loop
async def test_of_a_duplicate_and_a_concurrent_activation_one_fails(tmp_path, delay):
    async def after(seconds, start):
        await asyncio.sleep(max(seconds, 0))
        return await start()

    async with deployed(tmp_path) as (_, client, servers):
        inserted, activated = await asyncio.gather(
            after(-delay, lambda: client.call(INSERT)),
            after(delay, lambda: client.activate_version(2)),
            return_exceptions=True,
        )
        assert isinstance(inserted, CommandError) != isinstance(activated, RefusedError)
        await assert_all_serve(servers, rows=1 if isinstance(inserted, CommandError) else 2)


@pytest.mark.long
@in_event_loop
async def test_steady_writes_and_an_activation_all_succeed(tmp_path):
    async def write(client, writer):
        for number in range(20):
            await client.call(App.run.call(f"insert into t values ('{writer} {number}')"))

    async with deployed(tmp_path) as (_, client, servers):
        writers = [write(client, writer) for writer in range(5)]
        await asyncio.gather(*writers, client.activate_version(2))
        await assert_all_serve(servers, rows=101)
        assert {server.machine.active_version for server in servers} == {2}


@pytest.mark.parametrize("replacement", ["", f"delete from t where rowid > 1; {UNIQUE}"])
def test_a_migration_that_has_stopped_a_node_can_be_replaced(tmp_path, replacement):
    """An earlier release has proposed it."""

    def replay(script):
        place = Place(str(tmp_path), "the owner")
        replica = Replica(lambda: stored.made_at(place, app(TABLE, script)))
        try:
            run(replica, INSERT)
            run(replica, INSERT)
            submit(replica, ActivateVersion(2, 0))
            return replica.machine.read("select count(*) from t")
        finally:
            stored.close(replica.machine)

    with pytest.raises(MachineError, match='replace it with ""'):
        replay(UNIQUE)
    assert replay(replacement) == ("[(1,)]" if replacement else "[(2,)]")
