"""A stand-in for the threads that run commands and queries, so that those can take virtual time."""

import asyncio
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from paxos.runtime._driver import code_thread
from paxos.testing._virtual_network import current_host

DELAYS = (0, 0, 0.001, 0.01, 0.15)
"""Seconds that an ordinary job takes on a slow host."""


class CodeJobs:
    """Decides how long each job takes, and where it ends early."""

    def __init__(self, rng, *, is_slow):
        self.slow_calls = {}
        """For the payload of each slow call, its seconds, and the hosts that have begun it."""

        self._rng = rng
        self._is_slow = is_slow

    def in_virtual_time(self):
        return patch.object(code_thread, "CodeThread", partial(_Thread, self))

    @contextmanager
    def taking(self, call, seconds):
        """Let each run of a call take this long. Yield a list with the host of each run."""
        hosts = []
        with patch.dict(self.slow_calls, {call.payload: (seconds, hosts)}):
            yield hosts

    def draw_delay(self):
        return self._rng.choice(DELAYS) if self._is_slow else 0

    def is_turn_over(self):
        return self._is_slow and self._rng.random() < 0.3


class _Thread:
    def __init__(self, jobs, _name, _pacing, done):
        self._jobs = jobs
        self._done = done
        self._end = None

    def start(self, job):
        if job.is_query:
            payloads, results = [query.payload for query in job.queries], job.results
        else:
            payloads, results = [task.command for task in job.tasks], job.runs
        slow_calls = self._jobs.slow_calls

        def must_stop():
            """A slow call always begins a job."""
            is_next_slow = len(results) < len(payloads) and payloads[len(results)] in slow_calls
            return is_next_slow or self._jobs.is_turn_over()

        seconds = self._jobs.draw_delay()
        if payloads[0] in slow_calls:
            seconds, hosts = slow_calls[payloads[0]]
            hosts.append(current_host().name)
        if seconds:
            job.running = 0
            loop = asyncio.get_running_loop()
            self._end = loop.call_later(seconds, self._perform, job, must_stop)
        else:
            self._perform(job, must_stop)

    def _perform(self, job, must_stop):
        try:
            job.perform(must_stop)
        except BaseException as error:  # noqa: BLE001 - the node handles it
            self._done(job, error)
        else:
            self._done(job, None)

    def abandon(self, _job):
        self.close()

    def close(self):
        if self._end is not None:
            self._end.cancel()
