"""A stand-in for a process whose event loop is blocked. All nodes share one real loop."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from contextvars import Context
from unittest.mock import patch

from paxos.testing._virtual_network import CURRENT_HOST

_run_handle = asyncio.Handle._run


class Stalls:
    """Holds back the callbacks of a blocked host, and whatever it sends after it was blocked."""

    def __init__(self, network):
        self._network = network
        self._ends = {}
        self._held = defaultdict(list)

    def time_on(self, host):
        """Return the time that the code which is blocking a host has reached."""
        return self._ends.get(host, self._network.loop.time())

    def block(self, host, seconds):
        end = self.time_on(host) + seconds
        self._ends[host] = end
        for pipe in self._network.pipes:
            if pipe.host is host:
                pipe._last_arrival = end
        self._network.loop.call_at(end, self._resume, host, end, context=Context())

    def _resume(self, host, end):
        if self._ends[host] == end:
            del self._ends[host]
            for handle in self._held.pop(host, ()):
                self._run_or_hold(handle)

    def _run_or_hold(self, handle):
        host = handle._context.get(CURRENT_HOST)
        if host in self._ends:
            self._held[host].append(handle)
        elif not handle.cancelled():
            _run_handle(handle)

    @asynccontextmanager
    async def enabled(self):
        """Allow `block`, and finally wait until all hosts run again."""

        def run(handle):
            self._run_or_hold(handle)

        with patch.object(asyncio.Handle, "_run", run):
            yield self
            while self._ends:  # noqa: ASYNC110 - in virtual time
                await asyncio.sleep(1)
