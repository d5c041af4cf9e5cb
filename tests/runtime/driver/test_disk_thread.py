"""Saves run on their own thread, so a hung disk blocks nothing else."""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from pathlib import Path

import pytest

from paxos.runtime import SyncHungError
from paxos.runtime._driver import disk_thread
from paxos.runtime._driver.disk_thread import DiskThread
from runtime.event_loop import (
    TIMEOUT,
    disk_threads,
    end_of_disk_threads,
    in_real_time,
    turns,
    until,
)
from runtime.slow_store import DISK_FAILED, Clock, SlowStore

DIRECTORY = Path("/disk/A")


def thread_for(store: SlowStore) -> DiskThread:
    return DiskThread(store.close, DIRECTORY)


class Results:
    """What `done` was called with, and on which thread."""

    def __init__(self) -> None:
        self.all: asyncio.Queue[BaseException | None] = asyncio.Queue()
        self.threads: list[int] = []

    def done(self, _: object, error: BaseException | None) -> None:
        self.threads.append(threading.get_ident())
        self.all.put_nowait(error)


@in_real_time
async def test_a_save_runs_off_the_loop_and_completes_on_it() -> None:
    store, results = SlowStore(), Results()
    disk = thread_for(store)
    disk.perform(partial(store.save, b"a state"), results.done)
    await until(store.begun.is_set)
    assert results.all.empty()  # and the loop turns meanwhile
    store.go_on.set()
    assert await results.all.get() is None
    await disk.close(TIMEOUT)
    await end_of_disk_threads()
    here = threading.get_ident()
    assert results.threads == [here]
    assert store.state == b"a state"
    assert [call for call, _ in store.calls] == ["save", "close"]
    (there,) = {thread for _, thread in store.calls}
    assert there != here


@pytest.mark.parametrize("error", [DISK_FAILED, MemoryError(), KeyboardInterrupt()], ids=repr)
@in_real_time
async def test_the_outcome_of_a_save_is_delivered(error: BaseException) -> None:
    store, results = SlowStore(error=error), Results()
    store.go_on.set()
    disk = thread_for(store)
    disk.perform(partial(store.save, b"a state"), results.done)
    assert await results.all.get() is error
    await disk.close(TIMEOUT)
    await end_of_disk_threads()
    assert store.calls[-1][0] == "close"


@in_real_time
async def test_saves_keep_their_order() -> None:
    store, results = SlowStore(), Results()
    store.go_on.set()
    disk = thread_for(store)
    for number in range(20):
        disk.perform(partial(store.save, bytes([number])), results.done)
        assert await results.all.get() is None
        assert store.state == bytes([number])
    await disk.close(TIMEOUT)
    await end_of_disk_threads()


@in_real_time
async def test_closing_finishes_the_save_in_progress() -> None:
    store, results = SlowStore(), Results()
    disk = thread_for(store)
    disk.perform(partial(store.save, b"a state"), results.done)
    await until(store.begun.is_set)
    closing = asyncio.create_task(disk.close(TIMEOUT))
    await asyncio.sleep(0)
    assert not closing.done()
    store.go_on.set()
    await closing
    await end_of_disk_threads()
    assert store.state == b"a state"
    assert results.all.get_nowait() is None


@in_real_time
async def test_closing_outlasts_a_cancellation_of_all_tasks() -> None:
    """`asyncio.run` does that after Ctrl-C. The next run would find the store locked."""
    store = SlowStore()
    disk = thread_for(store)
    disk.perform(partial(store.save, b"a state"), Results().done)
    closing = asyncio.create_task(disk.close(TIMEOUT))
    await turns(10)
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await turns(10)
    was_waiting = not closing.done()
    store.go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await closing
    assert was_waiting


@pytest.mark.parametrize("error", [RuntimeError, KeyboardInterrupt])
@in_real_time
async def test_a_thread_that_cannot_start_leaves_no_store_open(
    error: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: threading.Thread) -> None:
        raise error

    closed = threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(error):
            DiskThread(closed.set, DIRECTORY)
    assert closed.is_set()


@in_real_time
async def test_a_failing_close_hides_no_interrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(_: threading.Thread) -> None:
        raise KeyboardInterrupt

    def close() -> None:
        raise OSError

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", interrupt)
        with pytest.raises(KeyboardInterrupt):
            DiskThread(close, DIRECTORY)


@in_real_time
async def test_closing_an_idle_disk_closes_its_store() -> None:
    store = SlowStore()
    await thread_for(store).close(TIMEOUT)
    await end_of_disk_threads()
    assert [call for call, _ in store.calls] == ["close"]


@in_real_time
async def test_a_hung_save_is_reported_on_close() -> None:
    store, results = SlowStore(), Results()
    disk = thread_for(store)
    disk.perform(partial(store.save, b"a state"), results.done)
    await until(store.begun.is_set)
    with pytest.raises(SyncHungError, match=r"saving to /disk/A has hung for \d+\.\d seconds"):
        await disk.close(0.01)
    (thread,) = disk_threads()
    assert thread.daemon  # so that Python does not wait for it at exit
    store.go_on.set()
    await end_of_disk_threads()


@in_real_time
async def test_closing_waits_while_a_slow_disk_makes_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store, is_closed, late = SlowStore(), threading.Event(), 0.0
    store.go_on.set()
    monkeypatch.setattr(store, "close", is_closed.wait)
    loop = asyncio.get_running_loop()
    clock = loop.time
    monkeypatch.setattr(loop, "time", lambda: clock() + late)

    def end(*_: object) -> None:
        nonlocal late
        late += 60.0

    disk = thread_for(store)
    for _ in range(2):
        disk.perform(partial(store.save, b"a state"), end)
    closing = asyncio.create_task(disk.close(100.0))
    await until(lambda: late > 100.0)
    await turns(3)
    assert not closing.done()
    is_closed.set()
    await closing
    await end_of_disk_threads()


@in_real_time
async def test_a_storage_fault_while_closing_is_ignored() -> None:
    class FailsToClose(SlowStore):
        def close(self) -> None:
            super().close()
            raise DISK_FAILED

    await thread_for(FailsToClose()).close(TIMEOUT)
    await end_of_disk_threads()


def test_a_save_that_outlives_its_loop_is_harmless() -> None:
    store, results = SlowStore(), Results()

    @in_real_time
    async def hang() -> None:
        disk = thread_for(store)
        disk.perform(partial(store.save, b"a state"), results.done)
        await until(store.begun.is_set)
        with pytest.raises(SyncHungError):
            await disk.close(0.01)

    hang()
    (thread,) = disk_threads()
    store.go_on.set()
    thread.join(TIMEOUT)
    assert not thread.is_alive()
    assert results.threads == []


@in_real_time
async def test_a_failed_close_is_not_reported_as_a_hang(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store, bug = SlowStore(), RuntimeError("a bug in close")

    def fail() -> None:
        raise bug

    monkeypatch.setattr(store, "close", fail)
    with pytest.raises(RuntimeError) as caught:
        await thread_for(store).close(TIMEOUT)
    assert caught.value is bug
    await end_of_disk_threads()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Tasks take only the time that the test adds, however busy the machine is."""
    stopped = Clock()
    monkeypatch.setattr(disk_thread, "perf_counter", stopped)
    return stopped


async def quick_disk(store: SlowStore) -> DiskThread:
    """A disk that was quick for a while."""
    store.go_on.set()
    disk, results = thread_for(store), Results()
    for _ in range(disk_thread.SAMPLE):
        assert not disk.is_quick
        disk.perform(partial(store.save, b""), results.done)
        assert await results.all.get() is None
    assert disk.is_quick
    return disk


@pytest.mark.usefixtures("clock")
@in_real_time
async def test_the_loop_waits_for_a_save_on_a_fast_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_thread, "SLOW", TIMEOUT)
    store, results = SlowStore(), Results()
    disk = await quick_disk(store)
    assert disk.perform_soon(partial(store.save, b"a state"), results.done)
    assert store.state == b"a state"
    store.error = DISK_FAILED
    assert not disk.perform_soon(partial(store.save, b"another"), results.done)
    assert await results.all.get() is DISK_FAILED
    await disk.close(TIMEOUT)
    await end_of_disk_threads()
    assert results.threads == [threading.get_ident()]


@in_real_time
async def test_a_fast_disk_that_hangs_does_not_block_the_loop(
    monkeypatch: pytest.MonkeyPatch, clock: Clock
) -> None:
    store, results = SlowStore(), Results()
    disk = await quick_disk(store)
    monkeypatch.setattr(disk_thread, "SLOW", 0.001)
    store.begun.clear()
    store.go_on.clear()
    assert not disk.perform_soon(partial(store.save, b"a state"), results.done)
    assert not disk.is_quick
    await until(store.begun.is_set)
    clock.now += 2 * disk_thread.SLOW
    store.go_on.set()
    assert await results.all.get() is None
    assert store.state == b"a state"
    assert not disk.is_quick
    await disk.close(TIMEOUT)
    await end_of_disk_threads()


@in_real_time
async def test_a_cancelled_call_finishes_before_the_cancellation_propagates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(disk_thread, "TIMEOUT", TIMEOUT)
    began, go_on, discarded = threading.Event(), threading.Event(), list[str]()

    def call() -> str:
        began.set()
        go_on.wait()
        return "late"

    waiting = asyncio.create_task(DiskThread.run_blocking(call, discarded.append))
    await until(began.is_set)
    waiting.cancel()
    await turns(5)
    assert not waiting.done()
    go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert discarded == ["late"]


@in_real_time
async def test_a_cancelled_call_that_hangs_is_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_thread, "TIMEOUT", 0.01)
    go_on = threading.Event()
    waiting = asyncio.create_task(DiskThread.run_blocking(go_on.wait, lambda _: None))
    await turns(5)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    go_on.set()
    await end_of_disk_threads()
