"""Callers that are woken together share one turn of the event loop."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from types import ModuleType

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


def test_an_interrupted_call_is_canceled_before_the_next_one_begins(thread, monkeypatch):
    wait, events = Wakeup.wait, []
    began, may_resume = threading.Event(), threading.Event()
    woken = threading.Barrier(CALLERS + 1)

    async def endless():
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            events.append("canceled")

    async def following():
        events.append("next")

    def wait_while_others_resume(wakeup):
        if threading.current_thread() is not threading.main_thread():
            wait(wakeup)
            woken.wait()
            may_resume.wait()
        elif not others:
            began.wait()
            others.append(pool.submit(after_one_wakeup, thread, lambda: None))
            woken.wait()
            raise KeyboardInterrupt
        else:
            may_resume.set()
            wait(wakeup)

    others = []
    with monkeypatch.context() as patch, ThreadPoolExecutor(1) as pool:
        patch.setattr(_resuming, "MAX_WAIT", threading.TIMEOUT_MAX)
        patch.setattr(Wakeup, "wait", wait_while_others_resume)
        with pytest.raises(KeyboardInterrupt):
            thread.run(endless())
        thread.run(following())
    assert events == ["canceled", "next"]


def test_calls_end_while_another_thread_imports_gevent(thread, monkeypatch):
    monkeypatch.setitem(sys.modules, "gevent.monkey", ModuleType("not yet initialized"))
    assert after_one_wakeup(thread, lambda: "done") == ["done"] * CALLERS
