"""The event loop of a simulated site."""

import asyncio

from paxos.testing._virtual_loop import Pace, VirtualLoop


class SiteLoop(VirtualLoop):
    """Makes no system call unless it has a thread or a real socket. A site handles no signals."""

    def __init__(self):
        super().__init__()
        self._real_select = self._virtual_selector.select
        self._virtual_selector.select = self._select

    def _select(self, timeout):
        if timeout is None or self._deferred_calls or self._pace() is not Pace.SKIP:
            return self._real_select(timeout)
        self._virtual_selector.now += timeout
        return []


def run_site(main):
    """Run a coroutine on a new `SiteLoop`, and return its result."""
    with asyncio.Runner(loop_factory=SiteLoop) as runner:
        return runner.run(main)
