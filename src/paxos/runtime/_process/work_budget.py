"""A limit on the time that tasks compute in one iteration of the event loop.

A node sends and answers heartbeats between iterations. An iteration runs every task that is ready,
so many short tasks delay heartbeats as much as one long task does, and can cause an election.
"""

import asyncio
import math
import time
from collections import OrderedDict
from itertools import islice

from paxos._engine.pacing.budget import Clock
from paxos.errors import MisuseError

MAX_WOKEN = 64
"""How many waiters are woken at once. Those that find no time left keep their place in line."""


def running_clock() -> Clock:
    """Return a clock for the running event loop that advances while a callback runs."""
    loop = asyncio.get_running_loop()
    # uvloop's clock does not advance during an iteration. asyncio's may be a virtual one.
    return loop.time if isinstance(loop, asyncio.BaseEventLoop) else time.monotonic


class WorkBudget:
    """Spreads the work of many tasks over iterations of the event loop.

    Call `await budget.wait()` before each piece of work. A piece is never interrupted, so keep it
    well below the election timeout. A budget belongs to the event loop on which it was created.

    Args:
        seconds: How long work may keep starting in one iteration.
    """

    def __init__(self, seconds: float = 0.01) -> None:
        if not seconds > 0:
            raise MisuseError(f"a work budget must be a positive number of seconds, not {seconds}")
        self._seconds = seconds
        self._loop = asyncio.get_running_loop()
        self._clock = running_clock()
        self._deadline: float | None = None
        """When the current time slice ends, or None if the budget is idle."""

        self._waiters = OrderedDict[asyncio.Event, None]()

    def has_time(self) -> bool:
        """Return whether more work may start in this iteration. The first call starts the clock."""
        if self._deadline is None:
            self._start_slice()
            return True
        return self._clock() < self._deadline

    async def wait(self) -> None:
        """Return at once if this iteration has time left. Otherwise, wait for a later one.

        Tasks that have to wait continue in the order in which they arrived. A task that is
        cancelled leaves the queue, and delays no other.
        """
        if self.has_time():
            return
        turn = asyncio.Event()
        self._waiters[turn] = None
        try:
            # `_end_slice` wakes many waiters at once, and earlier ones may use up the new slice.
            while not (turn.is_set() and self.has_time()):
                turn.clear()
                await turn.wait()
        finally:
            del self._waiters[turn]

    def _start_slice(self) -> None:
        self._deadline = self._clock() + self._seconds
        self._loop.call_soon(self._end_slice)

    def _end_slice(self) -> None:
        if not self._waiters:
            self._deadline = None
            return
        # The next slice starts right before the waiters run, so that newcomers cannot use it up.
        self._deadline = -math.inf
        self._loop.call_soon(self._start_slice)
        for turn in islice(self._waiters, MAX_WOKEN):
            turn.set()
