"""Under a plain `serve_log`, the leader tries a migration before it proposes it."""

# ruff: noqa: S608 - the tests build their own SQL

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from cli.test_members import log_of
from paxos._engine.storage.database_checks import _Requester
from paxos._wire import rpc
from paxos.runtime import LogClient, RefusedError, UnknownOutcomeError, find_cluster, serve_log
from paxos.sqlite._scripts import may_fail_on_rows
from paxos.sqlite._storage import SQLiteStorage
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    CommandError,
    MachineError,
    Replica,
    encode_request,
)
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.scripted import MigrationTrial
from paxos.state_machine._disk.storage import Place
from runtime.event_loop import in_event_loop, until
from sqlite.solo import App, app
from state_machine.replicas import run, submit

TABLE = "create table t(x)"
UNIQUE = "create unique index i on t(x)"
INSERT = App.run.call("insert into t values (1)")


@asynccontextmanager
async def running(cluster, tmp_path, *migrations):
    machine = app(*migrations)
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
    async with running(cluster, tmp_path, TABLE) as (client, _):
        await client.call(INSERT)
    async with running(cluster, tmp_path, TABLE, script) as (client, servers):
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
    async with running(cluster, tmp_path, TABLE) as (_, servers):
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


def depose_by_first_trial(monkeypatch, servers, write=None):
    """Make the first trial slow, and put a write in the slot of its entry. Return the trials."""
    tried = []
    try_activation = SQLiteStorage.try_activation

    def slowly(storage, version):
        tried.append(storage)
        if len(tried) == 1:
            lose_next_entry(next(server for server in servers if server.leads)._service)
        return try_activation(storage, version)._replace(seconds=10)

    def lose_next_entry(service):
        def refuse(client, call):
            del service._propose
            service._reply(client, service._refusal(call.number))
            if write is not None:
                request = encode_request(ClientRequest(None, 0, 0, write.payload))
                service._propose(_Requester(None, service.replica), rpc.Submit(0, request))

        service._propose = refuse

    monkeypatch.setattr(SQLiteStorage, "try_activation", slowly)
    return tried


@pytest.mark.long
@pytest.mark.parametrize(("script", "write"), [(UNIQUE, None), ("create index i on t(x)", INSERT)])
@in_event_loop
async def test_a_slow_trial_is_not_repeated_while_it_holds(tmp_path, monkeypatch, script, write):
    async with deployed(tmp_path, script) as (_, client, servers):
        tried = depose_by_first_trial(monkeypatch, servers, write)
        await client.activate_version(2)
        assert len(tried) == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "write", "remedy"),
    [
        (UNIQUE, INSERT, "delete from t"),
        ("create index i on t(x)", App.run.call("create table i(x)"), "drop table i"),
    ],
)
@in_event_loop
async def test_a_conflict_after_a_slow_trial_refuses_only_that_activation(
    tmp_path, monkeypatch, script, write, remedy
):
    async with deployed(tmp_path, script) as (_, client, servers):
        depose_by_first_trial(monkeypatch, servers, write)
        with pytest.raises(RefusedError, match="Pause the writes"):
            await client.activate_version(2)
        await client.call(App.run.call(remedy))
        await client.activate_version(2)


@pytest.mark.long
@in_event_loop
async def test_an_activation_that_waits_for_its_batch_ends_with_the_term(tmp_path, monkeypatch):
    async with deployed(tmp_path) as (_, client, servers):
        leader = next(server for server in servers if server.leads)
        admission = leader._service._admission
        monkeypatch.setattr(admission, "batches", lambda *_, **__: ())
        activation = asyncio.create_task(client.activate_version(2, timeout=60))
        await until(lambda: admission.has_commands)
        others = [server for server in servers if server is not leader]
        while leader.leads:
            await client.transfer_leadership(others[0]._service.node.node_id)
        await until(lambda: not admission.has_commands)
        await activation


@pytest.mark.parametrize(
    ("script", "may_fail"),
    [
        ("create index i on t(x desc, y collate nocase); -- the end", False),
        ("create table u(x unique); create view v as select 1; drop index i", False),
        ("create trigger g after insert on t begin delete from u; end; drop view v", False),
        (UNIQUE, True),
        ("create index i on t(json(x))", True),
        ("create index i on t(x ->> 'a')", True),
        ("create index i on t(x) where x like y", True),
        ("create table u as select json(x) from t", True),
        ("create table u as values (json('{'))", True),
        ("create index i on t(x || y)", True),
        ("create index i on t(x) where x", True),
        ("create view v as select 1; update t set x = 1", True),
        ("alter table t add y check (x > 0)", True),
        ("drop table t", True),
    ],
)
def test_which_scripts_depend_on_the_rows(script, may_fail):
    assert may_fail_on_rows(script) == may_fail


@pytest.mark.long
@in_event_loop
async def test_a_resent_request_gets_the_failure_of_its_first_trial(tmp_path):
    async with deployed(tmp_path) as (_, client, _):
        await client.call(INSERT)
        for _ in range(2):
            reply = await client._request(rpc.AskToActivate(0, 2, request_id=7), 10)
            assert "UNIQUE" in reply.reason
            await client.call(App.run.call("delete from t"))
        await client.activate_version(2)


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


@pytest.mark.long
@in_event_loop
async def test_a_cluster_that_a_migration_has_stopped_starts_without_its_script(
    tmp_path, monkeypatch
):
    """Its leader has given up the trial, as one of an earlier release could."""
    monkeypatch.setattr(SQLiteStorage, "try_activation", lambda *_: MigrationTrial())
    cluster = find_cluster(log_of(tmp_path, "ABC"))
    async with running(cluster, tmp_path, TABLE) as (client, _):
        await client.call(INSERT)
        await client.call(INSERT)
    errors = await activate_until_stopped(cluster, tmp_path)
    assert all('replace it with ""' in error for error in errors)
    async with running(cluster, tmp_path, TABLE, "") as (client, servers):
        await client.call(INSERT)
        await assert_all_serve(servers, rows=3)
        assert {server.machine.active_version for server in servers} == {2}


async def activate_until_stopped(cluster, tmp_path):
    """Return the errors of the nodes, once a quorum has stopped."""
    errors = []

    async def serve(node):
        try:
            async with serve_log(
                cluster, tmp_path / f"db-{node}", app(TABLE, UNIQUE), node_id=node
            ):
                await asyncio.Event().wait()
        except* MachineError as group:
            errors.append(str(group.exceptions[0]))

    async def activate():
        async with LogClient(cluster) as client:
            while True:
                with suppress(RefusedError, UnknownOutcomeError):  # a node is not connected
                    await client.activate_version(2, timeout=60)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work) for work in [*map(serve, "ABC"), activate()]]
        await until(lambda: len(errors) >= 2)
        for task in tasks:
            task.cancel()
    return errors
