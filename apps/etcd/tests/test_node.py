"""How a node in this process handles failures of its own work."""

import asyncio
import gc
from contextlib import AsyncExitStack

import pytest

from paxos import Timing
from paxos.log.events import ReadReady
from paxos.runtime import LogClient, read_cluster_file, serve_log
from paxos.state_machine import RequestError
from paxos_etcd import errors
from paxos_etcd.commands import Renew
from paxos_etcd.errors import EtcdError
from paxos_etcd.leases import LeaseClock
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Store
from paxos_etcd.node import StoreNode
from paxos_etcd.server import serve_store
from runtime.event_loop import until
from runtime.log_loopback import leader_of, log_loopback
from runtime.loopback import free_addresses


@pytest.fixture
def addresses():
    with free_addresses(2) as addresses:
        yield addresses


@pytest.fixture
def cluster(tmp_path, addresses):
    file = tmp_path / "cluster.toml"
    file.write_text(f'cluster = "etcd"\nmode = "log"\n[nodes.A]\naddress = "{addresses[0]}"\n')
    return read_cluster_file(file)


def failing(error):
    async def fail(*_, **__):
        raise error

    return fail


def test_a_node_stops_if_its_periodic_maintenance_fails(cluster, addresses, tmp_path, monkeypatch):
    monkeypatch.setattr(StoreNode, "write", failing(ZeroDivisionError))
    serving = serve_store(cluster, "A", tmp_path / "A", addresses[1], url="http://A")
    with pytest.raises(ZeroDivisionError):
        asyncio.run(asyncio.wait_for(serving, 60))


def test_a_lost_result_is_reported_as_an_unknown_outcome(cluster, tmp_path, monkeypatch):
    async def write():
        async with serve_log(cluster, tmp_path / "A", Store, node_id="A") as server:
            monkeypatch.setattr(LogClient, "command", failing(RequestError("too large")))
            node = StoreNode(server, LeaseClock(), "", Limits())
            try:
                await node.write(Renew(1))
            finally:
                await node.sessions.close()

    with pytest.raises(EtcdError, match=errors.TIMED_OUT):
        asyncio.run(write())


def test_a_barrier_that_fails_after_its_reader_left_logs_nothing(cluster, tmp_path, caplog):
    async def read():
        async with serve_log(cluster, tmp_path / "A", Store, node_id="A") as server:
            store = StoreNode(server, LeaseClock(), "", Limits())
        failed = asyncio.Event()
        barrier = server.read_barrier

        async def barrier_of_a_stopped_node(timeout):
            reading.cancel()
            await asyncio.wait([reading])
            failed.set()
            await barrier(timeout=timeout)

        server.read_barrier = barrier_of_a_stopped_node
        reading = asyncio.create_task(store.linearize())
        await failed.wait()

    asyncio.run(read())
    gc.collect()
    assert [record for record in caplog.records if record.name == "asyncio"] == []


def test_the_has_leader_flag_is_cleared_without_a_quorum(tmp_path):
    async def lose_leader(log):
        async with serve_log(log.cluster, log.data_dir("A"), Store) as server:
            node = StoreNode(server, LeaseClock(), "", Limits())
            assert node.has_leader  # an election may still succeed
            await node.is_leaderless.wait()
            assert not node.has_leader

    with log_loopback(tmp_path, "AB") as log:
        asyncio.run(asyncio.wait_for(lose_leader(log), 60))


def test_a_follower_with_a_watcher_keeps_reading_so_that_no_entry_is_delayed(tmp_path):
    async def watch(log):
        async with AsyncExitStack() as stack:
            servers = {
                name: await stack.enter_async_context(
                    serve_log(log.cluster, log.data_dir(name), Store)
                )
                for name in "AB"
            }
            await until(lambda: leader_of(servers))
            follower = next(server for server in servers.values() if not server.leads)
            node = StoreNode(follower, LeaseClock(), "", Limits())
            stack.push_async_callback(node.sessions.close)
            events = []
            follower.watch(events.append)
            node.hub.watchers.add("a watcher")
            running = asyncio.create_task(node.run())
            await until(lambda: sum(isinstance(event, ReadReady) for event in events) >= 4)
            running.cancel()
            await asyncio.wait([running])

    with log_loopback(tmp_path, "AB") as log:
        asyncio.run(asyncio.wait_for(watch(log.with_cluster(timing=Timing(window=2.0))), 60))
