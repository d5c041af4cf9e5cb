"""The task that keeps the entries of a mirror current, through outages and forks."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

from paxos.errors import PaxosError
from paxos.objects._mirror.entries import LocalEntries
from paxos.objects.client import ObjectClient
from paxos.objects.reader import RETRY_DELAY, ObjectReader, Step, Steps
from paxos.objects.records import Watched

MAX_RETRY_DELAY: Final = 2.0
"""The longest pause, in seconds, between two attempts to reconnect."""

RESUME_TIMEOUT: Final = 1.0
"""Seconds for which a forked child waits to catch up, before it reads what it has inherited."""

log = logging.getLogger("paxos.objects")


class Follower:
    """Drives `ObjectReader.mirror`. It does not refer to its mirror, which can thus be freed."""

    def __init__(
        self,
        name: str,
        cluster: ObjectClient,
        new_reader: Callable[[], ObjectReader],
        perform: Callable[[Step], Awaitable[object]],
    ) -> None:
        self.entries = LocalEntries()
        self._name = name
        self._cluster = cluster
        self._new_reader = new_reader
        self._perform = perform
        self._process = os.getpid()
        self._task: asyncio.Task[None] | None = None
        self._is_current = False
        self._caught_up: asyncio.Future[None] | None = None
        """Completes when the task of a forked child has caught up."""

    @property
    def is_connected(self) -> bool:
        """Whether this process is following the changes, and its latest request did not fail."""
        return self._process == os.getpid() and self._is_current

    async def start(self) -> None:
        """Read the whole dict, and then follow it in the background."""
        self._cluster.poller.check_open()
        steps = self._new_reader().mirror(self.entries)
        first_poll = await self._catch_up(steps)
        self._start_task(steps, first_poll)

    async def resume(self) -> None:
        """Follow the dict in a forked child too, and briefly wait until it has caught up."""
        if self._process != os.getpid():
            self._is_current = False
            self._caught_up = asyncio.get_running_loop().create_future()
            steps = self._new_reader().mirror(self.entries)
            self._start_task(steps, None)
            self._process = os.getpid()
        if self._caught_up is not None:
            await asyncio.wait([self._caught_up], timeout=RESUME_TIMEOUT)

    def stop(self) -> None:
        """Cancel the task. The garbage collector may call this in any thread."""
        task = self._task
        if task is not None and self._process == os.getpid():
            with suppress(RuntimeError):  # the loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _start_task(self, steps: Steps[NoReturn], poll: Watched | None) -> None:
        self._task = self._cluster.poller.start_watcher(partial(self._run, steps, poll))
        self._task.add_done_callback(self._on_stopped)
        self._is_current = poll is not None

    def _on_stopped(self, _: object) -> None:
        self._is_current = False

    async def _run(self, steps: Steps[NoReturn], poll: Watched | None) -> None:
        delay = RETRY_DELAY
        while True:
            try:
                changes = None if poll is None else await self._perform(poll)
                poll = await self._catch_up(steps, changes)
            except PaxosError as error:  # even a wrong type or a refusal may be temporary
                self._is_current = False
                if delay == RETRY_DELAY:
                    log.warning("%r: mirror is disconnected, retrying: %s", self._name, error)
                await asyncio.sleep(delay)
                delay = min(2 * delay, MAX_RETRY_DELAY)
                # A long poll would not show that the cluster is back, so begin with a read.
                steps = self._new_reader().mirror(self.entries)
                poll = None
            else:
                delay = RETRY_DELAY
                self._is_current = True
                if self._caught_up is not None and not self._caught_up.done():
                    self._caught_up.set_result(None)

    async def _catch_up(self, steps: Steps[NoReturn], result: object = None) -> Watched:
        """Perform the steps up to the next long poll, and return that."""
        while True:
            step = steps.send(result)
            if isinstance(step, Watched):
                return step
            result = await self._perform(step)
