"""A stand-in for the threads that run commands and queries, so that those can take virtual time."""

import asyncio
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from itertools import chain
from unittest.mock import patch

from operations.disks import DISKS
from operations.swarm.app import BREAK, ENVIRONMENT
from operations.swarm.threads import PausingThread
from paxos._engine.once.evaluate_on_rows import EvaluateOnRows
from paxos._engine.once.rows_upkeep import CommitRows
from paxos.runtime._driver import code_thread
from paxos.runtime._driver.abandoning import Abandoned, forget_thread
from paxos.state_machine._evaluation import evaluator
from paxos.testing._virtual_network import CURRENT_HOST, current_host

DELAYS = (0, 0, 0.001, 0.01, 0.15)
"""Seconds that an ordinary job takes on a slow host."""

BREAKS = (0, 0, 0, 0, 0, 0.001, 0.004, 0.06)
"""Seconds between two statements of a command there."""

LAGS = (0, 0, 0.01, 0.1, 0.4)
"""Seconds that a slow database needs to run the chosen steps."""


def _variables_of_process():
    """A call gets an empty context. But these variables stand for what its whole process has."""
    variables = Context()
    for variable, value in copy_context().items():
        if variable in {BREAK, CURRENT_HOST, DISKS, ENVIRONMENT}:
            variables.run(variable.set, value)
    return variables


class CodeJobs:
    """Decides how long each job takes, and where it ends early."""

    def __init__(self, rng, switches):
        self.slow_calls = {}
        """For the payload of each slow call, its seconds, and the hosts that have begun it."""

        self._rng = rng
        self._is_slow = "slow_code" in switches
        self._has_slow_rows = "slow_rows" in switches

    @contextmanager
    def in_virtual_time(self):
        with (
            patch.object(code_thread, "CodeThread", partial(_Thread, self)),
            patch.object(evaluator, "Variables", _variables_of_process),
        ):
            yield

    @contextmanager
    def taking(self, call, seconds):
        """Let each run of a call take this long. Yield a list with the host of each run."""
        hosts = []
        with patch.dict(self.slow_calls, {call.payload: (seconds, hosts)}):
            yield hosts

    def draw_delay(self):
        return self._rng.choice(DELAYS) if self._is_slow else 0

    def draw_break(self):
        return self._rng.choice(BREAKS) if self._is_slow else 0

    def draw_lag(self):
        return self._rng.choice(LAGS) if self._has_slow_rows else 0

    def is_turn_over(self):
        return self._is_slow and self._rng.random() < 0.3


class _Thread:
    def __init__(self, jobs, _name, _pacing, done, _low_on_memory):
        self._jobs = jobs
        self._done = done
        self._end = None
        self._paused = None

    def start(self, job):
        if isinstance(job, CommitRows):
            self._after(self._jobs.draw_lag(), self._perform, job, lambda: False)
            return
        if job.is_query:
            payloads, results = [query.payload for query in job.queries], job.results
        else:
            payloads, results = [task.command for task in job.tasks], job.runs
        slow_calls = self._jobs.slow_calls

        def must_stop():
            """A slow call always begins a job."""
            is_next_slow = len(results) < len(payloads) and payloads[len(results)] in slow_calls
            return bool(results) and (is_next_slow or self._jobs.is_turn_over())

        seconds = self._jobs.draw_delay()
        if payloads[0] in slow_calls:
            seconds, hosts = slow_calls[payloads[0]]
            hosts.append(current_host().name)
        if isinstance(job, EvaluateOnRows):
            self._start_with_breaks(job, must_stop, seconds)
            return
        if seconds:
            job.running = 0
            job.is_waiting = False
        self._after(seconds, self._perform, job, must_stop)

    def _after(self, seconds, callback, *arguments):
        if seconds:
            self._end = asyncio.get_running_loop().call_later(seconds, callback, *arguments)
        else:
            callback(*arguments)

    def _perform(self, job, must_stop):
        self._done(job, _error_of(job, must_stop))

    def _start_with_breaks(self, job, must_stop, seconds):
        """The first break lasts this long. The job may also begin late, and be reported late."""
        lengths = chain([seconds], iter(self._jobs.draw_break, None))
        errors = []

        def perform():
            BREAK.set(lambda: thread.pause(next(lengths)))
            with suppress(Abandoned):
                thread.pause(self._jobs.draw_break())
                errors.append(_error_of(job, must_stop))
            forget_thread()

        def resume():
            while (length := thread.resume()) == 0:
                pass
            if length is None:
                self._paused = None
                self._after(self._jobs.draw_break(), self._done, job, *errors)
            else:
                self._after(length, resume)

        thread = PausingThread(perform)
        self._paused = thread
        resume()

    def abandon(self, _job):
        self.close()

    def close(self):
        if self._end is not None:
            self._end.cancel()
        while self._paused is not None and self._paused.resume(Abandoned) is not None:
            pass
        self._paused = None


def _error_of(job, must_stop):
    try:
        job.perform(must_stop)
    except BaseException as error:  # noqa: BLE001 - the node handles it
        return error
    return None
