"""The thread for the user's code ends when it is given up, whatever that code does."""

import asyncio
import os
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from itertools import accumulate

import pytest

from paxos._engine.events import CodeJob
from paxos.runtime._driver import code_thread
from paxos.runtime._driver.abandoning import TOOL
from paxos.runtime._driver.code_thread import SHORT_SWITCH_INTERVAL, CodeThread, Pacing
from paxos.state_machine import MachineError
from runtime.event_loop import TIMEOUT

USUAL_INTERVAL = sys.getswitchinterval()


class Job(CodeJob):
    def __init__(self, code):
        self.code = code
        self.began = threading.Event()
        self.thread = None

    def perform(self, must_stop):
        self.thread = threading.current_thread()
        self.began.set()
        self.code()

    def has_thread_ended(self):
        self.thread.join(TIMEOUT)
        return not self.thread.is_alive()


class Runner:
    """A `CodeThread`, which is closed after the block."""

    def __init__(self, wait=0.0):
        self.done = asyncio.Queue()
        self.thread = CodeThread(
            "code", Pacing(wait), lambda *end: self.done.put_nowait(end), lambda _: None
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.thread.close()

    def start(self, code):
        job = Job(code)
        self.thread.start(job)
        assert job.began.wait(TIMEOUT)
        return job

    async def next_done(self):
        return await asyncio.wait_for(self.done.get(), TIMEOUT)


def uvloop_factory():
    return pytest.importorskip("uvloop").new_event_loop()


@pytest.fixture(params=[asyncio.new_event_loop, uvloop_factory], ids=["asyncio", "uvloop"])
def run(request):
    yield lambda test: asyncio.run(test(), loop_factory=request.param)
    assert sys.getswitchinterval() == USUAL_INTERVAL


def spin():
    while True:
        pass


def spin_and_catch_errors():
    while True:
        with suppress(Exception):
            sum(range(100))


def retry_after_anything():
    while True:
        try:
            spin()
        except:  # noqa: E722, S112 - the mistake that is tested
            continue


def retry_in_two_levels():
    for _ in iter(int, 1):
        with suppress(BaseException):
            retry_after_anything()


def poll_and_catch_anything():
    while True:
        try:  # noqa: SIM105 - as people write it
            time.sleep(0.01)
        except:  # noqa: E722, S110 - the mistake that is tested
            pass


ENDLESS = [
    spin,
    spin_and_catch_errors,
    retry_after_anything,
    retry_in_two_levels,
    poll_and_catch_anything,
]


def test_a_quick_job_ends_before_start_returns(run):
    async def test():
        with Runner(wait=TIMEOUT) as runner:
            job = runner.start(int)
            assert runner.done.get_nowait() == (job, None)

    run(test)


def test_a_slow_job_wakes_the_event_loop_with_its_error(run):
    may_end = threading.Event()

    def fail():
        may_end.wait()
        sys.exit(3)

    async def test():
        with Runner() as runner:
            runner.start(fail)
            assert sys.getswitchinterval() == pytest.approx(SHORT_SWITCH_INTERVAL)
            may_end.set()
            _, error = await runner.next_done()
            assert isinstance(error, SystemExit)

    run(test)


@pytest.mark.parametrize("code", ENDLESS)
def test_an_abandoned_job_ends_and_the_next_one_runs(run, code):
    async def test():
        with Runner() as runner:
            endless = runner.start(code)
            runner.thread.abandon(endless)
            job = runner.start(int)
            assert await runner.next_done() == (job, None)
            assert await asyncio.to_thread(endless.has_thread_ended)

    run(test)
    assert sys.monitoring.get_tool(TOOL) is None


@pytest.mark.parametrize("code", [int, *ENDLESS])
def test_no_thread_outlives_its_node(run, code):
    async def test():
        with Runner(wait=0.01) as runner:
            return runner.start(code)

    assert run(test).has_thread_ended()


def test_an_abandoned_job_cleans_up(run):
    steps = []
    is_inside = threading.Event()

    def code():
        try:
            is_inside.set()
            spin()
        finally:
            steps.append("closed")

    async def test():
        with Runner() as runner:
            job = runner.start(code)
            is_inside.wait()
            runner.thread.abandon(job)
            assert job.has_thread_ended()

    run(test)
    assert steps == ["closed"]


def test_a_blocked_job_delays_no_other_and_reports_nothing(run):
    may_end = threading.Event()

    async def test():
        with Runner() as runner:
            blocked = runner.start(may_end.wait)
            runner.thread.abandon(blocked)
            job = runner.start(int)
            assert await runner.next_done() == (job, None)
            may_end.set()
            assert blocked.has_thread_ended()
            job = runner.start(int)
            assert await runner.next_done() == (job, None)

    run(test)


def test_a_node_stops_before_blocked_threads_pile_up(run, monkeypatch):
    monkeypatch.setattr(code_thread, "MAX_ABANDONED", 2)
    lock = threading.Lock()

    def block():
        with lock:
            pass

    async def test():
        with Runner(wait=0.1) as runner, lock:
            runner.thread.abandon(runner.start(block))
            with pytest.raises(MachineError, match="give their I/O a timeout"):
                runner.thread.abandon(runner.start(block))

    run(test)


def test_a_job_is_interrupted_after_ctrl_c_has_ended_the_wait_for_it(run, monkeypatch):
    job = Job(spin)

    def interrupted_wait(*_):
        job.began.wait()
        raise KeyboardInterrupt

    monkeypatch.setattr(code_thread._Worker, "wait", interrupted_wait)

    async def test():
        with Runner() as runner, pytest.raises(KeyboardInterrupt):
            runner.thread.start(job)

    run(test)
    assert job.has_thread_ended()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_child_that_is_forked_during_a_slow_job_has_the_usual_switch_interval():
    async def test():
        with Runner() as runner:
            runner.start(spin)
            if not (child := os.fork()):
                os._exit(sys.getswitchinterval() != USUAL_INTERVAL)
            return child

    _, status = os.waitpid(asyncio.run(test()), 0)
    assert status == 0


class SimulatedJobs:
    """Stands in for the clock, and for the lock at which the event loop waits for a worker."""

    PACING = Pacing(wait=1 / 512, batch_wait=1 / 64)

    def __init__(self, worker):
        self.now = 0.0
        self._worker = worker
        self._ends = deque()
        worker._ended = self

    def blocked_by(self, durations):
        """Return for how many seconds the event loop waits for a job with such calls."""
        began = self.now
        self._ends = deque(began + end for end in accumulate(durations))
        self._worker._finished_calls = 0
        self._worker.wait(self.PACING, lambda: None)
        return self.now - began

    def acquire(self, timeout=0.0, **_):
        self.now = min(self.now + timeout, self._ends[-1])
        while self._ends and self._ends[0] <= self.now:
            self._ends.popleft()
            self._worker._must_stop()
        return not self._ends


@pytest.fixture
def jobs(monkeypatch):
    worker = code_thread._Worker("code", turn=1.0)
    simulated = SimulatedJobs(worker)
    monkeypatch.setattr(code_thread, "perf_counter", lambda: simulated.now)
    yield simulated
    worker.close()
    worker.join()


QUICK = 1 / 8192


def test_the_event_loop_waits_for_a_whole_batch_of_quick_calls(jobs):
    assert jobs.blocked_by([QUICK] * 64) == 64 * QUICK


def test_the_event_loop_waits_only_for_a_moment_for_slow_calls(jobs):
    assert jobs.blocked_by([0.003] * 4) == jobs.PACING.wait


def test_the_event_loop_stops_waiting_for_a_long_batch(jobs):
    assert jobs.blocked_by([QUICK] * 1000) == jobs.PACING.batch_wait


def test_the_event_loop_is_free_for_as_long_as_it_has_waited_for_a_batch(jobs):
    jobs.blocked_by([QUICK] * 64)
    jobs.now += 60 * QUICK
    assert jobs.blocked_by([QUICK] * 64) == pytest.approx(jobs.PACING.wait)
    jobs.now += 64 * QUICK
    assert jobs.blocked_by([QUICK] * 64) == pytest.approx(64 * QUICK)
