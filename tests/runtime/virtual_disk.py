"""Runs the disk work of nodes in virtual time. Their files are real."""

import asyncio
from collections import deque
from contextlib import contextmanager
from inspect import unwrap

import pytest

from paxos.cli._host import node
from paxos.runtime import serve_log
from paxos.runtime._decision import server
from paxos.runtime._driver import disk_thread
from paxos.runtime._driver.cleanup import run_to_completion
from paxos.runtime._metrics import prometheus as metrics
from paxos.testing._virtual_threads import SYNC_SECONDS, VirtualDiskThread

RETRY_DELAY = 0.01
"""Seconds after which a task that hangs is tried again."""


class WouldHangError(Exception):
    """Raised by a disk task that cannot finish yet, because waiting would block the event loop."""


class VirtualDisk(VirtualDiskThread):
    """A virtual disk thread whose tasks can hang."""

    def __init__(self, close, data_dir):
        super().__init__(close, data_dir)
        self.data_dir = data_dir
        self._backlog = deque()

    @property
    def _pending(self):
        return len(self._backlog)

    def perform(self, work, done):
        self._backlog.append((work, done))
        if self._pending == 1:
            self._start_next()

    def _start_next(self):
        work, _ = self._backlog[0]
        super().perform(work, self._finish)

    def _finish(self, result, error):
        if isinstance(error, WouldHangError):
            self._loop.call_later(RETRY_DELAY, self._start_next)
            return
        _, done = self._backlog.popleft()
        if self._backlog:
            self._start_next()
        done(result, error)

    async def close(self, timeout):
        await run_to_completion(self._until_closed(timeout))

    async def _until_closed(self, timeout):
        async with asyncio.timeout(timeout):
            while self._backlog:  # noqa: ASYNC110 - polling is free in virtual time
                await asyncio.sleep(SYNC_SECONDS)
        self._close_store()


def refuse_thread(_):
    pytest.fail("virtual time does not wait for a real disk thread: use @in_real_time")


@contextmanager
def virtual_disks():
    """Give a `VirtualDisk` to every node that starts in the block."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(unwrap(serve_log).__kwdefaults__, "worker", VirtualDisk)
        patch.setattr(server, "DiskThread", VirtualDisk)
        patch.setattr(server, "off_the_loop", VirtualDisk.run_blocking)
        patch.setattr(metrics, "off_the_loop", VirtualDisk.run_blocking)
        patch.setattr(node, "InlineDisk", VirtualDisk)
        patch.setattr(disk_thread, "_start_thread", refuse_thread)
        yield
