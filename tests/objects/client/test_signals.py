"""SIGTERM shuts down a process that uses objects, and releases its locks."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from multiprocessing import Pipe, get_context
from pathlib import Path

import pytest

from paxos import Quorums
from paxos.objects import connect, join
from paxos.runtime import Cluster, write_cluster_file
from runtime.event_loop import TOO_LONG, in_real_time
from runtime.loopback import free_addresses
from variants import first_quick

HOLDS_A_LOCK = """
import asyncio
from paxos.objects import join

async def main():
    async with join("cluster.toml", "A") as cluster, cluster.lock("invoices"):
        print("ready", flush=True)
        try:
            await asyncio.sleep(60)
        finally:
            print("tidied up")

asyncio.run(main())
"""

HOLDS_A_LOCK_IN_A_THREAD = """
import signal, sys, time
from paxos.blocking import join

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with join("cluster.toml", "A") as cluster, cluster.lock("invoices"):
    try:
        print("ready", flush=True)
        time.sleep(60)
    finally:
        print("tidied up")
"""

HOLDS_A_LOCK_IN_A_TASK = """
import asyncio
from paxos.objects import join

async def hold(cluster):
    async with cluster.lock("invoices"):
        print("ready", flush=True)
        try:
            await asyncio.sleep(60)
        finally:
            await cluster.counter("hits").add()
            print("tidied up")

async def fail():
    await asyncio.sleep(0.01)
    raise KeyError

async def main():
    async with join("cluster.toml", "A") as cluster:
        try:  # before Python 3.13, this leaves `cancelling()` above 0
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(fail())
        except* KeyError:
            pass
        task = asyncio.create_task(hold(cluster))
        await asyncio.sleep(600)

asyncio.run(main())
"""

HOLDS_A_LOCK_IN_A_DAEMON_THREAD = """
import signal, sys, threading, time
from paxos.blocking import join

def hold():
    with cluster.lock("invoices"):
        print("ready", flush=True)
        time.sleep(60)

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with join("cluster.toml", "A") as cluster:
    try:
        threading.Thread(target=hold, daemon=True).start()
        time.sleep(60)
    finally:
        print("tidied up")
"""

RAISES_THE_SIGNAL_AGAIN = """
import asyncio, signal
from paxos.objects import join

async def main():
    async with join("cluster.toml", "A") as cluster:
        await cluster.dict[str, int]("alive").set("web", 1, ephemeral=True)
        stopped = []
        before = signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))  # as uvicorn does
        print("ready", flush=True)
        while not stopped:
            await asyncio.sleep(0.01)
        print("tidied up")
        signal.signal(signal.SIGTERM, before)
        signal.raise_signal(signal.SIGTERM)

asyncio.run(main())
"""

HAS_MORE_BLOCKS = """
import asyncio
from contextlib import nullcontext
from paxos.objects import connect

async def work(number):
    async with connect("cluster.toml"):
        if number == 2:
            print("ready", flush=True)
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(0.1 * number)
            print("left", number)

async def main():
    async with OUTER, asyncio.TaskGroup() as tasks:
        tasks.create_task(work(1))
        tasks.create_task(work(2))

asyncio.run(main())
"""

TIDIES_UP_FOR_LONG = """
import asyncio
from paxos.objects import connect

async def main():
    async with connect("cluster.toml"):
        print("ready", flush=True)
        try:
            await asyncio.sleep(60)
        finally:
            print("tidies up", flush=True)
            await asyncio.sleep(60)

asyncio.run(main())
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Generator[Cluster]:
    """Write the cluster file for a single node."""
    with free_addresses(1) as (address,):
        cluster = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        yield cluster


@contextmanager
def stopped(program: str, directory: Path) -> Generator[subprocess.Popen[str]]:
    """Run a program, and send it SIGTERM when it is ready."""
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=directory, text=True, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "ready\n"
            process.send_signal(signal.SIGTERM)
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("program", "code"),
    [
        (HOLDS_A_LOCK, -signal.SIGTERM),
        pytest.param(HOLDS_A_LOCK_IN_A_THREAD, 0, marks=pytest.mark.long),
        pytest.param(HOLDS_A_LOCK_IN_A_TASK, -signal.SIGTERM, marks=pytest.mark.long),
        pytest.param(HOLDS_A_LOCK_IN_A_DAEMON_THREAD, 0, marks=pytest.mark.long),
        pytest.param(RAISES_THE_SIGNAL_AGAIN, -signal.SIGTERM, marks=pytest.mark.long),
    ],
    ids=["asyncio", "blocking", "background task", "daemon thread", "web server"],
)
@in_real_time
async def test_a_terminated_process_releases_its_locks(
    program: str, code: int, tmp_path: Path, cluster: Cluster
) -> None:
    with stopped(program, tmp_path) as process:
        assert process.communicate()[0] == "tidied up\n"
        assert process.returncode == code
    async with join(cluster, "A", data_dir=tmp_path / "shop-A") as again:
        assert await again.contenders("invoices") == []
        assert await again.dict[str, int]("alive").copy() == {}


@pytest.mark.long
@pytest.mark.parametrize("outer", first_quick(["nullcontext()", 'connect("cluster.toml")']))
@pytest.mark.usefixtures("cluster")
def test_all_blocks_end_before_the_process_does(outer: str, tmp_path: Path) -> None:
    with stopped(HAS_MORE_BLOCKS.replace("OUTER", outer), tmp_path) as process:
        assert process.communicate()[0] == "left 1\nleft 2\n"
        assert process.returncode == -signal.SIGTERM


@pytest.mark.long
@pytest.mark.usefixtures("cluster")
def test_a_second_signal_terminates_the_process_immediately(tmp_path: Path) -> None:
    with stopped(TIDIES_UP_FOR_LONG, tmp_path) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "tidies up\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait() == -signal.SIGTERM


@in_real_time
async def test_a_forked_child_terminates_immediately(cluster: Cluster) -> None:
    here, there = Pipe()

    def work() -> None:
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [])
        there.send((signal.getsignal(signal.SIGTERM), blocked))
        there.recv()  # nothing comes

    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        async with connect(cluster):
            child = get_context("fork").Process(target=work)
            child.start()
            assert await asyncio.to_thread(here.recv) == (signal.SIG_DFL, set())
            child.terminate()
            await asyncio.to_thread(child.join, TOO_LONG)
            ended = child.exitcode
            child.kill()
            assert ended == -signal.SIGTERM
    finally:
        signal.signal(signal.SIGTERM, before)


@in_real_time
async def test_an_existing_handler_is_kept(cluster: Cluster) -> None:
    def own(*_: object) -> None: ...

    before = signal.signal(signal.SIGTERM, own)
    try:
        async with connect(cluster):
            assert signal.getsignal(signal.SIGTERM) is own
    finally:
        signal.signal(signal.SIGTERM, before)


@in_real_time
async def test_the_default_handler_is_restored_after_the_last_block(cluster: Cluster) -> None:
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        async with connect(cluster):
            async with connect(cluster):
                pass
            assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    finally:
        signal.signal(signal.SIGTERM, before)
