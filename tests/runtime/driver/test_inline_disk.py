"""Saves on the event loop itself: when they happen, and what a hung one does."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from paxos import Quorums, Timing
from paxos._engine.pacing.defaults import SILENCE_TIMEOUTS
from paxos.durable.errors import NoHandleError
from paxos.runtime import Cluster, LogClient, create_store, write_cluster_file
from paxos.runtime._driver import disk_thread
from paxos.runtime._driver.disk_thread import InlineDisk
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import TIMEOUT, end_of_disk_threads, in_real_time, until
from runtime.loopback import free_addresses
from runtime.server.test_log_processes import leader, until_equal
from runtime.slow_store import DISK_FAILED, Clock
from support.hosts import poll


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(disk_thread, "perf_counter", Clock())
    monkeypatch.setattr(disk_thread, "SLOW", TIMEOUT)
    monkeypatch.setattr(disk_thread, "SAMPLE", 1)
    return disk_thread.perf_counter


def fail(_, error):
    raise AssertionError(f"an unexpected callback, with {error!r}")


@asynccontextmanager
async def busy_disk(timeout=TIMEOUT, on_hang=bool):
    """A fast disk that has just finished a save."""
    disk = InlineDisk(lambda: None, Path("/disk/A"))
    disk.on_hang = timeout, on_hang
    try:
        assert disk.perform_soon(bool, fail)
        yield disk
    finally:
        await disk.close(TIMEOUT)
        await end_of_disk_threads()


def runs_inline(disk):
    threads = []
    assert disk.perform_soon(lambda: threads.append(threading.get_ident()), fail)
    return threads == [threading.get_ident()]


@in_real_time
async def test_frequent_saves_run_on_the_event_loop():
    async with busy_disk() as disk:
        assert disk.is_quick
        assert runs_inline(disk)


@in_real_time
async def test_the_first_save_after_a_pause_runs_on_the_thread(clock):
    async with busy_disk() as disk:
        clock.now += TIMEOUT
        assert [runs_inline(disk), runs_inline(disk)] == [False, True]


@pytest.mark.parametrize("seconds", [0.002, 0.019, 0.02, 5.0])
@in_real_time
async def test_a_slow_disk_goes_back_to_the_thread(clock, monkeypatch, seconds):
    def work():
        clock.now += seconds

    async with busy_disk() as disk:
        monkeypatch.setattr(disk_thread, "SLOW", 0.02)
        ended = []
        if not disk.perform_soon(work, lambda *_: ended.append(True)):
            await until(lambda: ended)
        assert bool(ended) == (seconds >= 0.02)  # the callback raises the alarm for slow saves
        assert not disk.is_quick


@in_real_time
async def test_no_save_runs_on_the_event_loop_while_the_thread_has_a_job():
    begun, go_on, ended = threading.Event(), threading.Event(), []
    async with busy_disk() as disk:
        disk.perform(bool, lambda *_: ended.append(disk.is_quick))
        disk.perform(lambda: (begun.set(), go_on.wait()), lambda *_: ended.append(disk.is_quick))
        begun.wait()
        await until(lambda: ended)
        go_on.set()
        await until(lambda: len(ended) == 2)
    assert ended == [False, True]


@in_real_time
async def test_an_error_on_the_event_loop_goes_to_the_callback():
    def work():
        raise DISK_FAILED

    errors = []
    async with busy_disk() as disk:
        assert not disk.perform_soon(work, lambda _, error: errors.append(error))
        await until(lambda: errors)
    assert errors == [DISK_FAILED]


@in_real_time
async def test_a_save_without_a_file_descriptor_moves_to_the_thread():
    attempts = []

    def work():
        attempts.append(disk.is_inline)
        if disk.is_inline:
            raise NoHandleError(Path("/disk/A"), "too many open files")

    async with busy_disk() as disk:
        assert disk.perform_soon(work, fail)
    assert attempts == [True, False]


@in_real_time
async def test_a_hung_save_is_reported_from_the_thread(clock):
    reported = threading.Event()

    def hang():
        clock.now += 0.01
        assert reported.wait(TIMEOUT)

    async with busy_disk(0.01, reported.set) as disk:
        assert disk.perform_soon(hang, fail)


@in_real_time
async def test_a_pause_of_the_process_is_not_reported_as_a_hung_save(clock, monkeypatch):
    reported = []

    def pause():
        monkeypatch.setattr(disk_thread, "SLOW", 0.02)
        clock.now += 40
        poll(lambda: reported or disk._watched_until > clock.now)

    async with busy_disk(0.01, lambda: reported.append(True)) as disk:
        disk.perform_soon(pause, lambda *_: None)
    assert not reported


@contextmanager
def nodes_that_can_freeze(tmp_path):
    """Run three processes. Yield their cluster, and the processes by node ID."""
    nodes = {}
    with free_addresses(3) as addresses, ExitStack() as stack:
        cluster = Cluster(
            "shop",
            dict(zip("ABC", addresses, strict=True)),
            Quorums.majority("ABC"),
            timing=Timing(window=2.0),
            is_log=True,
        )
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        for name in "ABC":
            create_store(cluster, name, tmp_path / name)
            command = [
                sys.executable,
                Path(__file__).parents[1].joinpath("frozen_node.py"),
                "node",
                name,
            ]
            output = stack.enter_context((tmp_path / f"{name}.log").open("w"))
            node = nodes[name] = subprocess.Popen(
                command, cwd=tmp_path, stdout=output, stderr=output
            )
            stack.enter_context(node)
            stack.callback(node.kill)
        yield cluster, nodes


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_a_node_whose_sync_never_returns(tmp_path, number):
    with nodes_that_can_freeze(tmp_path) as (cluster, nodes):
        name, _ = asyncio.run(asyncio.wait_for(freeze_the_leader(cluster, tmp_path), 90))
        nodes[name].send_signal(number)
        assert nodes[name].wait(30) == 1
    log = (tmp_path / f"{name}.log").read_text()
    assert f"saving to {tmp_path.resolve() / name} has hung for" in log


@pytest.mark.long
def test_a_frozen_leader_loses_its_clients_and_returns_after_the_thaw(tmp_path):
    with nodes_that_can_freeze(tmp_path) as (cluster, _):
        name, longest = asyncio.run(asyncio.wait_for(freeze_the_leader(cluster, tmp_path), 90))
        (tmp_path / f"{name}.frozen").unlink()
        asyncio.run(asyncio.wait_for(until_equal(cluster), 90))
    assert cluster.timing.window / 2 < longest < SILENCE_TIMEOUTS * cluster.timing.window


async def freeze_the_leader(cluster, root):
    """Write until the leader has reported its frozen disk. Return it, and the longest write."""
    name, longest = await leader(cluster), 0.0
    frozen, log = root / f"{name}.frozen", root / f"{name}.log"
    async with LogClient(cluster) as client:
        await client.call(KeyValues.put.call("tea", "cold"))
        await until_equal(cluster)  # a follower turns clients away until it knows the cluster ID
        frozen.touch()
        while f"event loop of {root.resolve() / name} blocked" not in log.read_text():
            started = time.monotonic()
            await client.call(KeyValues.put.call("tea", "hot"))
            longest = max(longest, time.monotonic() - started)
    assert "a hung disk sync is blocking this node" in log.read_text()
    assert " in sync (" in log.read_text()
    return name, longest


@pytest.mark.parametrize("is_quick", [False, True])
@pytest.mark.parametrize("change", [{}, {"code": None}])
@in_real_time
async def test_results_skip_the_queue_only_if_they_need_no_sync_and_the_disk_is_quick(
    log_of_one, monkeypatch, change, is_quick
):
    async with log_of_one.serve("A") as server:
        driver = server._monitor_driver
        await until(lambda: server.leads and not server.world.disk._pending)
        record = driver.monitor.replay.take_unsaved()._replace(**change)
        record.page.results[1000] = (7, ())
        saved = asyncio.Event()
        with monkeypatch.context() as patch:
            patch.setattr(disk_thread.DiskThread, "is_quick", is_quick)
            driver.save(record, saved.set)
        assert saved.is_set() == (is_quick and not change)
        await saved.wait()
        assert driver._files._file.read().page.results[1000] == (7, ())
