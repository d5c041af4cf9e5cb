"""A follower that lacks the memory for a snapshot frees what it has loaded, and tries again."""

import asyncio
import gc
import platform
from weakref import WeakSet

import pytest

from paxos.state_machine import StateMachine
from paxos.state_machine._replica import replica
from paxos.store import _log_store as log_store
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from support.hosts import Hosts

pytestmark = pytest.mark.long


class Tally(StateMachine):
    def __init__(self):
        self.count = 0
        self.itself = self  # only the garbage collector can free it

    def apply(self, command):
        self.count += 1
        return b""

    def snapshot(self):
        return [str(self.count).encode()]

    def restore(self, chunks):
        self.count = int(b"".join(chunks))


@pytest.fixture
def without_automatic_collection():
    """A node with a few large values allocates too few objects to start a full collection."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("without_automatic_collection")
@pytest.mark.parametrize("step", ["loading", "copying for undo"])
def test_a_failed_restore_leaves_no_machine_behind_for_the_next_one(step, monkeypatch, caplog):
    caplog.set_level("INFO")
    monkeypatch.setattr(log_store, "max_log_bytes", lambda _: 0)  # keep no tail for C
    loaded = WeakSet()
    machines_in_memory = []

    def fail_twice():
        machines_in_memory.append(len(loaded))
        if len(machines_in_memory) <= 2:
            raise MemoryError

    def restore(machine, chunks, real=Tally.restore):
        loaded.add(machine)
        real(machine, chunks)
        if step == "loading":
            fail_twice()

    def savepoint(*arguments, real=replica.Savepoint):
        if step == "copying for undo" and loaded:
            fail_twice()
        return real(*arguments)

    async def run():
        async with AsyncLocalCluster(Tally, snapshot_entries=20) as cluster:
            await cluster.command(b"")
            await cluster.crash("C")
            for _ in range(25):  # only full segments are trimmed
                await cluster.command(bytes(100_000))
            await asyncio.sleep(5)  # until the others have trimmed their logs
            monkeypatch.setattr(Tally, "restore", restore)
            monkeypatch.setattr(replica, "Savepoint", savepoint)
            await cluster.start("C")
            await asyncio.sleep(10)
            assert "C has installed a snapshot" in caplog.text
            assert machines_in_memory[:3] == [1, 1, 1]

    run_in_virtual_time(run())


PROBE = """
import os
from threading import Thread

def in_use():
    status = dict(line.split(":") for line in open("/proc/self/status"))
    return int(status["VmData"].split()[0]) >> 10

def allocate():
    return [bytes(100_000) for _ in range(400)]

def allocate_and_free():
    kept.append(allocate()[-1])  # the last one keeps the heap from shrinking

kept = []
thread = Thread(target=allocate_and_free)
thread.start()
thread.join()
before = in_use()
values = allocate()
os.write(1, b"%d" % (in_use() - before))  # `print` would only queue it
os._exit(0)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have no arenas")
def test_a_node_under_ulimit_reuses_the_memory_that_another_thread_has_freed(tmp_path):
    (tmp_path / "probe.py").write_text(PROBE)
    with Hosts.of(tmp_path, "A") as hosts:
        command = f"paxos node --node A --with {tmp_path}/probe.py:Probe"
        megabytes = hosts.run(f"ulimit -d 1000000; {command}", "A")
    assert int(megabytes) < 10
