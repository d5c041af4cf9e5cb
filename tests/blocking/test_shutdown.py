"""Closing a cluster while threads wait for locks, or hold them."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress

import pytest

from paxos.blocking import ClosedError, LockLostError
from paxos.blocking._loop_thread import LoopThread
from paxos.testing import LocalCluster


def test_a_running_thread_keeps_its_item_until_it_leaves_the_block() -> None:
    entered, closed = threading.Event(), threading.Event()
    told = []

    def work() -> None:
        with worker.lock("invoices") as held, worker.queue[int]("jobs").take():
            entered.set()
            closed.wait()
            with pytest.raises(LockLostError):
                held.check()
            told.append("to stop")

    with LocalCluster(nodes="A") as local:
        local.queue[int]("jobs").put(7)
        worker = local.connect("worker")
        worker.dict[str, int]("alive").set("worker", 1, ephemeral=True)
        thread = threading.Thread(target=work)
        thread.start()
        entered.wait()
        worker.close()
        with pytest.raises(ClosedError):
            worker.counter("hits").add()
        assert (len(local.contenders("invoices")), local.queue[int]("jobs").copy()) == (1, [])
        closed.set()
        thread.join()
        assert told == ["to stop"]
        assert (local.contenders("invoices"), local.queue[int]("jobs").copy()) == ([], [])
        assert local.dict[str, int]("alive").copy() == {}


def test_closing_returns_the_item_of_a_block_that_was_never_left() -> None:
    with LocalCluster(nodes="A") as local:
        local.queue[int]("jobs").put(7)
        with local.connect("worker") as worker:
            worker.queue[int]("jobs").take().__enter__()
        assert local.queue[int]("jobs").copy() == [7]


def test_nested_blocks_of_one_take_acknowledge_their_own_items() -> None:
    with LocalCluster(nodes="A") as local:
        jobs = local.queue[int]("jobs")
        jobs.put(1)
        jobs.put(2)
        taking = jobs.take()
        with taking, suppress(KeyError), taking as failed:
            raise KeyError
        assert jobs.copy() == [failed] == [2]


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit, GeneratorExit])
def test_a_lost_lock_does_not_replace_an_interrupt(interrupt: type[BaseException]) -> None:
    def work() -> None:
        with local.lock("invoices"):
            local.force_release(*local.contenders("invoices"))
            local.sleep(4)
            raise interrupt

    with LocalCluster(nodes="A") as local, pytest.raises(interrupt):
        work()


def test_a_thread_that_fails_at_startup_raises_in_the_caller() -> None:
    def new_loop() -> asyncio.AbstractEventLoop:
        raise OSError("no file descriptors")

    thread = LoopThread(new_loop)
    with pytest.raises(OSError, match="no file descriptors"):
        thread.start()
    thread.close()


def test_an_interrupt_in_an_unawaited_call_does_not_hold_back_the_next(monkeypatch) -> None:
    def interrupted() -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    async def release() -> None:
        released.set()

    released = threading.Event()
    thread = LoopThread()
    thread.start()
    try:
        monkeypatch.setattr(thread, "_wake", interrupted)
        with pytest.raises(KeyboardInterrupt):
            thread.soon(asyncio.sleep(0))
        thread.soon(release())
        assert released.wait(5)
    finally:
        thread.close()
