"""Callers that are woken together share one turn of the event loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import pytest

from paxos.blocking import _resuming
from paxos.blocking._green import Wakeup
from paxos.blocking._loop_thread import LoopThread

CALLERS = 4
CALLER = ContextVar("caller")


@pytest.fixture
def thread():
    thread = LoopThread()
    thread.start()
    yield thread
    thread.close()


def after_one_wakeup(thread, then):
    """End the calls of all callers in one step. Return the results of what they do next."""
    barrier = asyncio.Barrier(CALLERS)

    def caller(number):
        CALLER.set(number)
        thread.run(barrier.wait())
        return then()

    with ThreadPoolExecutor(CALLERS) as pool:
        return list(pool.map(caller, range(CALLERS)))


def test_a_call_that_shares_a_turn_keeps_its_context(thread):
    async def own_number():
        return CALLER.get()

    assert after_one_wakeup(thread, lambda: thread.run(own_number())) == [*range(CALLERS)]


def test_the_loop_goes_on_when_callers_make_no_further_call(thread, monkeypatch):
    monkeypatch.setattr(_resuming, "MAX_WAIT", threading.TIMEOUT_MAX)
    after_one_wakeup(thread, lambda: None)
    assert thread.run(asyncio.sleep(0, "done")) == "done"


def test_the_loop_goes_on_when_callers_are_interrupted_as_they_wake_up(thread, monkeypatch):
    wait = Wakeup.wait

    def interrupted(wakeup):
        wait(wakeup)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Wakeup, "wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            after_one_wakeup(thread, lambda: None)
    assert thread.run(asyncio.sleep(0, "done")) == "done"
