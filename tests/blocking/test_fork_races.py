"""A fork may come at any moment of a node's start or stop."""

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos import _forks
from paxos.durable.disk import Directory, real_disk
from runtime.loopback import free_addresses

PROGRAM = """
import os, socket, sys, threading
from contextlib import suppress
from paxos import blocking

statuses, threads, parent = [], [], os.getpid()

def holds_nothing():
    for number in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{number}").startswith(os.getcwd() + "/shop"):
                return False
            if socket.socket(fileno=number).family == socket.AF_INET:
                return False
    return True

def fork():
    if not (child := os.fork()):
        os._exit(not holds_nothing())
    statuses.append(os.waitpid(child, 0)[1])

def race():
    if os.getpid() == parent and not any(thread.is_alive() for thread in threads):
        thread = threading.Thread(target=fork)
        thread.start()
        threads.append(thread)
        thread.join(0.02)

def add_race(owner, name, is_before):
    real = getattr(owner, name)
    def call(*arguments, **options):
        for thread in threads if os.getpid() == parent else ():
            thread.join(0.1)
        if is_before:
            race()
        result = real(*arguments, **options)
        if not is_before:
            race()
        return result
    setattr(owner, name, call)

blocking.join("cluster.toml", "A").close()
add_race(os, "open", is_before=False)
add_race(os, "close", is_before=True)
add_race(socket.socket, "bind", is_before=True)
add_race(socket.socket, "close", is_before=True)
blocking.join("cluster.toml", "A").close()
for thread in threads:
    thread.join()
assert set(statuses) == {0}, statuses
"""


@pytest.mark.long
def test_a_child_gets_no_file_or_port_that_is_just_being_opened_or_closed(tmp_path):
    with free_addresses(1) as (address,):
        settings = f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n'
        (tmp_path / "cluster.toml").write_text(settings)
        subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, check=True, timeout=120)


def test_a_copy_of_its_handles_does_not_keep_a_closed_directory_locked(tmp_path):
    disk = real_disk()
    with Directory(disk, tmp_path) as directory:
        assert directory.lock()
        (handles,) = disk._lock_files.items()
        copies = [os.dup(handle) for handle in handles]
    with Directory(disk, tmp_path) as directory:
        assert directory.lock()
    for copy in copies:
        os.close(copy)


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_hung_disk_does_not_hang_a_fork(monkeypatch):
    monkeypatch.setattr(_forks, "MAX_FORK_DELAY", 0.01)

    def fork():
        if not (child := os.fork()):
            os._exit(0)
        os.waitpid(child, 0)

    with _forks.delaying_forks():
        thread = threading.Thread(target=fork)
        thread.start()
        thread.join(25)
        assert not thread.is_alive()


@pytest.fixture
def waits(monkeypatch):
    """A semaphore that is released whenever a fork or a block begins to wait."""
    waits = threading.Semaphore(0)
    wait_for_release = _forks._wait_for_release

    def report_waiting(lock, timeout):
        if timeout:
            waits.release()
        return wait_for_release(lock, timeout)

    monkeypatch.setattr(_forks, "_wait_for_release", report_waiting)
    return waits


@pytest.fixture
def start_fork(monkeypatch, waits):
    """Provide a function that starts a fork on another thread, and blocks until the fork waits.

    The function returns a future for the result of calling `probe` in the child.
    """

    def fork(probe):
        if not (child := os.fork()):
            os._exit(probe())
        _, status = os.waitpid(child, 0)
        return os.waitstatus_to_exitcode(status)

    def start(probe):
        in_child = pool.submit(fork, probe)
        assert waits.acquire(timeout=25)
        return in_child

    monkeypatch.setattr(_forks, "MAX_FORK_DELAY", 20)
    with ThreadPoolExecutor(1) as pool:
        yield start


def run_block(has_run):
    with _forks.delaying_forks():
        has_run.set()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_waiting_fork_goes_before_the_next_block(start_fork, monkeypatch):
    monkeypatch.setattr(_forks, "FORK_HEAD_START", 20)
    second_block = threading.Event()
    with _forks.delaying_forks():
        in_child = start_fork(second_block.is_set)
    run_block(second_block)
    assert not in_child.result()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_waiting_fork_goes_before_an_overlapping_block(start_fork, waits, monkeypatch):
    monkeypatch.setattr(_forks, "FORK_HEAD_START", 20)
    second_block = threading.Event()
    thread = threading.Thread(target=run_block, args=[second_block])
    with _forks.delaying_forks():
        in_child = start_fork(second_block.is_set)
        thread.start()
        assert waits.acquire(timeout=25)
    thread.join()
    assert not in_child.result()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_other_blocks_run_while_a_fork_waits_for_a_hung_one(start_fork):
    second_block = threading.Event()
    with _forks.delaying_forks():
        in_child = start_fork(second_block.is_set)
        thread = threading.Thread(target=run_block, args=[second_block])
        thread.start()
        thread.join()
    assert in_child.result()
