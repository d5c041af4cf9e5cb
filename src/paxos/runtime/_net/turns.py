"""Shares the time that a node spends on clients in one iteration of the event loop."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable

from paxos.runtime._process.work_budget import WorkBudget


class Turns:
    """A queue of callbacks that ran out of time, and continue in later iterations.

    It has its own budget, so that the application's tasks and the clients cannot starve each other.
    """

    def __init__(self) -> None:
        self.has_time = WorkBudget().has_time
        """Returns whether more work may start in this iteration."""

        self._loop = asyncio.get_running_loop()
        self._queue = OrderedDict[Callable[[], None], None]()
        self._is_scheduled = False

    @property
    def is_contended(self) -> bool:
        """Whether any callback is waiting for its turn."""
        return bool(self._queue)

    def defer(self, callback: Callable[[], None]) -> None:
        """Call `callback` after those that are already waiting, unless it is one of them."""
        self._queue[callback] = None
        self._schedule()

    def _schedule(self) -> None:
        if self._queue and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        try:
            while self._queue and self.has_time():
                callback, _ = self._queue.popitem(last=False)
                callback()
        finally:
            self._is_scheduled = False
            self._schedule()
