"""Calls share a timer, but each keeps its own deadline. The time is virtual."""

import asyncio
from contextvars import Context
from itertools import product

import pytest

from paxos.runtime import UnreachableError
from paxos.runtime._client import call_timers
from paxos.runtime._client.call_timers import CallTimers
from runtime.event_loop import in_event_loop


class Recorder:
    """Starts a call for each timeout, and records the second in which each times out."""

    def __init__(self, timeouts):
        self.clock = asyncio.get_running_loop().time
        self.started_at = self.clock()
        self.timed_out = []
        self.timers = CallTimers(self.record, Context())
        for call, timeout in enumerate(timeouts):
            self.timers.start(call, self.started_at + timeout)

    def record(self, call):
        self.timed_out.append((call, round(self.clock() - self.started_at, 2)))


@pytest.mark.parametrize("max_sharing", [1, 3])
@in_event_loop
async def test_a_call_times_out_once_at_its_deadline_unless_cancelled(max_sharing, monkeypatch):
    monkeypatch.setattr(call_timers, "MAX_SHARING", max_sharing)

    async def check(timeouts, cancelled, cancelled_at):
        recorder = Recorder(timeouts)
        await asyncio.sleep(cancelled_at)
        recorder.timers.cancel(cancelled)
        await asyncio.sleep(5)
        expected = list(enumerate(timeouts))
        if cancelled_at < timeouts[cancelled]:
            del expected[cancelled]
        assert sorted(recorder.timed_out) == expected

    all_timeouts = product((2, 4), repeat=3)
    cases = product(all_timeouts, range(3), (1, 3, 5))
    await asyncio.gather(*(check(*case) for case in cases))


@in_event_loop
async def test_no_call_times_out_after_closing():
    recorder = Recorder([1, 3])
    await asyncio.sleep(2)
    recorder.timers.start(2, recorder.started_at + 3)
    recorder.timers.close()
    await asyncio.sleep(2)
    assert recorder.timed_out == [(0, 1)]


@in_event_loop
async def test_calls_with_the_same_timeout_need_one_timer():
    scheduled = asyncio.get_running_loop()._scheduled
    before = len(scheduled)
    Recorder([10] * 100)
    assert len(scheduled) == before + 1


@in_event_loop
async def test_a_pending_call_fails_even_if_closing_its_client_is_cancelled(log_of_one):
    async def close_under_cancellation():
        async with log_of_one.client() as client:
            calls.append(asyncio.create_task(client.command(b"tea")))
            await asyncio.sleep(0)
            asyncio.current_task().cancel()

    calls = []
    await asyncio.wait([asyncio.create_task(close_under_cancellation())])
    with pytest.raises(UnreachableError):
        await asyncio.wait_for(calls[0], 1)
