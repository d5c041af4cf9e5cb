"""A bare class under `serve_log` shares directories and clusters with nodes that have objects."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from cli.test_members import log_of
from paxos.objects import with_objects
from paxos.runtime import LogClient, find_cluster, serve_log
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query
from paxos.state_machine._replica.replica import Replica, is_at_rest
from runtime.event_loop import in_event_loop, until
from state_machine.replicas import replica_of, run


class Orders(SQLiteStateMachine):
    migrations = ("create table orders(item)", "create index by_item on orders(item)")

    @command
    def place(self) -> None:
        self.db.execute("insert into orders values ('tea')")

    @query
    def count(self) -> int:
        return self.db.execute("select count(*) from orders").fetchone()[0]


@asynccontextmanager
async def running(cluster, tmp_path, bare):
    servers = {}
    stop = asyncio.Event()

    async def serve(node):
        make = Orders if node in bare else with_objects(Orders)
        async with serve_log(cluster, tmp_path / f"db-{node}", make, node_id=node) as servers[node]:
            await stop.wait()

    async with asyncio.TaskGroup() as tasks:
        for node in "AB":
            tasks.create_task(serve(node))
        yield servers
        stop.set()


@pytest.mark.long
@pytest.mark.parametrize("writes", [1, 110])
@pytest.mark.parametrize("phases", [("", "A", "AB", ""), ("A", "", "AB")], ids=str)
@in_event_loop
async def test_nodes_switch_between_the_two(tmp_path, phases, writes):
    cluster = replace(find_cluster(log_of(tmp_path, "AB")), snapshot_entries=100)
    for number, bare in enumerate(phases, start=1):
        async with running(cluster, tmp_path, bare) as servers, LogClient(cluster) as client:
            for _ in range(writes):
                await client.call(Orders.place.call(), timeout=60)
            for server in servers.values():
                await server.read_barrier()
            await until(lambda: all(is_at_rest(server.replica) for server in servers.values()))
            assert servers["A"].replica.state_digest() == servers["B"].replica.state_digest()
            for node in bare:
                assert isinstance(servers[node].machine, Orders)
                assert servers[node].replica.machine.count() == number * writes


def test_a_new_member_loads_a_snapshot_with_objects():
    source = replica_of(Orders)
    run(source, Orders.place.call())
    snapshot = source.snapshot()
    chunks = list(snapshot)
    bare = Replica(Orders)
    bare.restore(snapshot.description, chunks)
    assert bare.state_digest() == source.state_digest()
