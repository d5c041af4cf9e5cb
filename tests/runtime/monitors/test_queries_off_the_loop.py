"""A slow query of a class that runs once leaves its node working."""

import asyncio
import subprocess
import sys
import threading
from contextlib import AsyncExitStack

import pytest

from paxos import Quorums
from paxos.objects import with_objects
from paxos.runtime import Cluster, RefusedError, serve_log, write_cluster_file
from paxos.state_machine import TypedStateMachine, command, query
from paxos.testing import LocalCluster
from paxos.timing import Timing
from runtime.event_loop import TIMEOUT, in_real_time
from runtime.log_loopback import leader_of, log_loopback
from runtime.loopback import free_addresses

TIMING = Timing(interval=0.05, window=0.3)

runs = []
may_end = threading.Event()


class Shop(TypedStateMachine):
    sold: int = 0

    @command
    def sell(self) -> int:
        self.sold += 1
        return self.sold

    @query
    def report(self) -> int:
        runs.append(threading.current_thread())
        while not may_end.is_set():
            sum(range(100))
        return self.sold

    @query
    def count(self) -> int:
        return self.sold


@pytest.fixture(autouse=True)
def _reset():
    runs.clear()
    may_end.clear()
    yield
    may_end.set()


@pytest.mark.long
@pytest.mark.parametrize("asks_leader", [False, True])
@in_real_time
async def test_a_slow_query_runs_once_while_commands_go_on(tmp_path, asks_leader):
    with log_loopback(tmp_path, "ABC") as loopback:
        log = loopback.with_cluster(timing=TIMING, max_query_seconds=60)
        async with AsyncExitStack() as stack:
            servers = {}
            for name in "ABC":
                serving = serve_log(log.cluster, log.data_dir(name), with_objects(Shop))
                servers[name] = await stack.enter_async_context(serving)
            writer = await stack.enter_async_context(log.client())
            await writer.call(Shop.sell.call())
            leader = leader_of(servers)
            ballot = servers[leader].status().promised
            node = leader if asks_leader else min(set(servers) - {leader})
            reader = await stack.enter_async_context(log.client(node))
            report = asyncio.ensure_future(reader.ask(Shop.report.call(), timeout=60))
            while not runs:
                await asyncio.wait([report], timeout=0.01)
            for _ in range(30):  # for longer than a client waits for a silent node
                await writer.call(Shop.sell.call(), timeout=TIMEOUT)
                await asyncio.wait([report], timeout=0.1)
            may_end.set()
            assert (await report, len(runs)) == (1, 1)
            assert servers[leader].status().promised == ballot


@pytest.mark.long
@in_real_time
async def test_an_endless_query_is_refused_and_its_thread_ends(tmp_path):
    with log_loopback(tmp_path, "A") as loopback:
        log = loopback.with_cluster(timing=TIMING, max_query_seconds=0.5)
        async with serve_log(log.cluster, log.data_dir("A"), Shop) as server:
            async with server.client() as client:
                await client.call(Shop.sell.call())
                with pytest.raises(RefusedError, match=r"0\.5 s: .* max_query_seconds"):
                    await client.ask(Shop.report.call())
                assert await client.ask(Shop.count.call()) == 1
            (thread,) = runs
            await asyncio.to_thread(thread.join, TIMEOUT)
            assert not thread.is_alive()


@pytest.mark.long
@in_real_time
async def test_a_node_can_be_canceled_during_an_endless_query(tmp_path):
    async def serve():
        async with (
            serve_log(log.cluster, log.data_dir("A"), Shop) as server,
            server.client() as client,
        ):
            await client.call(Shop.sell.call())
            await client.ask(Shop.report.call())

    with log_loopback(tmp_path, "A") as log:
        node = asyncio.ensure_future(serve())
        while not runs and not node.done():
            await asyncio.wait([node], timeout=0.01)
        node.cancel()
        await asyncio.wait([node], timeout=TIMEOUT)
        assert node.cancelled()
        runs[0].join(TIMEOUT)
        assert not runs[0].is_alive()


@pytest.mark.long
def test_a_local_cluster_refuses_an_endless_query():
    with LocalCluster(Shop) as cluster:
        cluster.call(Shop.sell.call())
        with pytest.raises(RefusedError, match="max_query_seconds"):
            cluster.ask(Shop.report.call())
        assert cluster.ask(Shop.count.call()) == 1


PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

PROGRAM = """
import contextlib, threading, time
from paxos import blocking
from paxos.state_machine import CommandError, TypedStateMachine, command, query

def work(kind):
    while kind != "quick":
        if kind == "sleeps":
            time.sleep(0.01)

class Shop(TypedStateMachine):
    sold: int = 0

    @command
    def sell(self, kind: str) -> int:
        self.sold += 1
        time.sleep(0.01)
        work(kind)
        return self.sold

    @query
    def report(self, kind: str) -> int:
        work(kind)
        return self.sold

def fail(send, call):
    with contextlib.suppress(blocking.RefusedError, CommandError):
        send(call)
        return
    failures.append(call)

failures = []
with blocking.join("cluster.toml", "A", machine=Shop) as cluster:
    cluster.call(Shop.sell.call("quick"))
    for kind in "computes", "sleeps":
        for send, method in (cluster.ask, Shop.report), (cluster.call, Shop.sell):
            caller = threading.Thread(target=fail, args=(send, method.call(kind)))
            caller.start()
            writes = 0
            while caller.is_alive():
                writes += bool(cluster.counter("beats").add())
            assert writes > 3, (kind, writes)
    print(len(failures), cluster.call(Shop.sell.call("quick")))
"""


@pytest.mark.long
@pytest.mark.parametrize("library", PATCHES)
def test_endless_code_blocks_no_node_among_greenlets(tmp_path, library):
    with free_addresses(1) as (address,):
        limits = {"max_query_seconds": 1, "max_command_seconds": 1}
        cluster = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True, **limits)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        (tmp_path / "shop.py").write_text(PATCHES[library] + PROGRAM)
        ran = subprocess.run(
            [sys.executable, "shop.py"],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert (ran.returncode, ran.stdout) == (0, "4 2\n"), ran.stderr
