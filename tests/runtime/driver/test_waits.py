"""A cluster serves while a disk, a reply or a client is slow, silent or failing.

`test_sick_hosts` has the same for connections and links, and `test_dial` for name servers.
"""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest

from paxos import Timing
from paxos._wire import rpc
from paxos.errors import FaultError
from paxos.log.entries import Limits
from paxos.runtime import serve_log
from paxos.runtime._net.connection import Connection
from paxos.runtime._sockets import listen, protocol
from paxos.store._archive import Archive
from paxos.store._log_store import LogStore
from runtime.event_loop import in_event_loop, in_real_time, until
from runtime.log_loopback import Ledger, leader_of
from runtime.sockets.test_log_invalid_input import CLIENT, Library
from runtime.virtual_disk import WouldHangError

pytestmark = [pytest.mark.long, pytest.mark.parametrize("how", ["slow", "silent", "failing"])]

TEA = Ledger.add.call("tea")
DELAYS = {"slow": 0.2, "silent": 1000.0}


class Nodes:
    """Nodes that can fail one by one."""

    def __init__(self, log):
        self.log = log.with_cluster(timing=Timing())
        self.servers = {}
        self.tasks = {}

    def start(self, name):
        self.tasks[name] = asyncio.create_task(self._run(name))

    async def stop(self, name):
        task = self.tasks.pop(name)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    async def _run(self, name):
        async with self.log.serve(name) as self.servers[name]:
            try:
                await asyncio.Event().wait()
            finally:
                del self.servers[name]


@asynccontextmanager
async def running(log):
    """Yield three nodes, and a client that has written once."""
    nodes = Nodes(log)
    for name in "ABC":
        nodes.start(name)
    try:
        async with nodes.log.client() as client:
            await client.call(TEA)
            yield nodes, client
    finally:
        for name in list(nodes.tasks):
            await nodes.stop(name)


def disturb(patch, owner, method, how, is_sick):
    """Disturb the disk calls of the objects for which `is_sick` is true. Return their starts."""
    real = getattr(owner, method)
    starts = []
    ended = []

    def call(target, *arguments):
        if is_sick(target):
            now = asyncio.get_running_loop().time()
            if len(starts) == len(ended):
                starts.append(now)
            if how == "failing":
                raise FaultError("the disk has failed")
            if now < starts[-1] + DELAYS[how]:
                raise WouldHangError
            ended.append(now)
        return real(target, *arguments)

    patch.setattr(owner, method, call)
    return starts


@in_event_loop
async def test_writes_succeed_despite_the_disk_writes_of_the_leader(log_of_three, monkeypatch, how):
    async with running(log_of_three) as (nodes, client):
        leader = leader_of(nodes.servers)
        with monkeypatch.context() as patch:
            disturb(patch, LogStore, "save", how, lambda store: store.owner.node_id == leader)
            for count in range(2, 8):
                assert await client.call(TEA, timeout=5) == count
                await asyncio.sleep(1)
            assert (leader_of(nodes.servers) == leader) == (how == "slow")
            assert nodes.tasks[leader].done() == (how == "failing")


@in_event_loop
async def test_a_peer_catches_up_despite_the_disk_reads_of_the_leader(
    log_of_three, monkeypatch, how
):
    async with running(log_of_three) as (nodes, client):
        leader = leader_of(nodes.servers)
        lagging = min(set("ABC") - {leader})
        await nodes.stop(lagging)
        for _ in range(Limits().reach + 1):  # too far behind to vote
            count = await client.call(TEA)
        with monkeypatch.context() as patch:
            reads = disturb(
                patch, Archive, "entries_for", how, lambda it: it.store.owner.node_id == leader
            )
            nodes.start(lagging)
            await until(lambda: reads)
            assert await client.call(TEA) == count + 1
            await nodes.servers[lagging].read_barrier()
            assert nodes.tasks[leader].done() == (how == "failing")


@in_event_loop
async def test_a_write_is_applied_once_whatever_becomes_of_its_reply(
    log_of_three, monkeypatch, how
):
    async with running(log_of_three) as (nodes, client):
        connections = nodes.servers[leader_of(nodes.servers)].world._connections
        sick = {connection for connection in connections._open if connection.is_client}
        disturbed = []

        def write(connection, data, real=Connection._write):
            if connection not in sick:
                real(connection, data)
                return
            disturbed.append(data)
            if how == "slow":
                asyncio.get_running_loop().call_later(DELAYS[how], real, connection, data)
            elif how == "failing":
                connection.abort()

        monkeypatch.setattr(Connection, "_write", write)
        assert [await client.call(TEA, timeout=5) for _ in range(2)] == [2, 3]
        assert disturbed


@pytest.mark.skipif(sys.platform != "linux", reason="it needs TCP_USER_TIMEOUT")
@in_real_time
async def test_a_client_that_does_not_read_delays_no_other(log_of_one, monkeypatch, how):
    if how == "silent":
        monkeypatch.setattr(listen, "LOST_TIMEOUT", 1)
    book = Library.book.call()
    queries = [protocol.encode(rpc.Ask(number, book.payload, True)) for number in range(300)]
    async with serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Library) as server:
        await server.read_barrier()
        opened = server.world._connections._open
        async with log_of_one.speaking("A", CLIENT, *queries) as sick, log_of_one.client() as other:
            await until(lambda: any(each._is_slow for each in opened))
            assert await other.query(book.payload)
            if how == "slow":
                assert len({(await sick.hear()).number for _ in queries}) == len(queries)
            elif how == "failing":
                sick.writer.transport.abort()
            await until(lambda: not any(each._is_slow for each in opened))
