"""The task that keeps the entries of a mirror current, through outages and forks."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

from paxos.errors import FaultError, PaxosError
from paxos.objects._client.client import ObjectClient
from paxos.objects._machine.structs import Watched
from paxos.objects._mirror.entries import LocalEntries
from paxos.objects._waiting.reader import RETRY_DELAY, ObjectReader, Step, Steps
from paxos.runtime._client.client_driver import connection_problems
from paxos.runtime._errors import UnreachableError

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
        self._error: PaxosError | None = None
        """Why the latest attempt failed."""

        self._settled = asyncio.Event()
        """Set once this process's task catches up, stops, or gets an error that needs a fix."""

    @property
    def is_connected(self) -> bool:
        """Whether this process is following the changes, and its latest request did not fail."""
        return self._process == os.getpid() and self._is_current

    def check_loaded(self) -> None:
        """Raise `UnreachableError` if the dict has never been read."""
        if self.entries.number is None:
            cause = self._error or self._connection_problems() or "the cluster has not answered"
            raise UnreachableError(f"the mirror of {self._name!r} is not loaded yet: {cause}")

    def _connection_problems(self) -> str:
        """Name a cause such as a failed TLS handshake, long before an attempt times out."""
        return connection_problems(self._cluster.client)

    async def start(self) -> None:
        """Read the whole dict, and then follow it in the background."""
        self._cluster.poller.check_open()
        steps = self._new_reader().mirror(self.entries)
        first_poll = await self._catch_up(steps)
        self._start_task(steps, first_poll)

    async def start_within(self, seconds: float) -> None:
        """Read and follow the dict in the background, and wait at most this long for the read.

        This raises only errors that waiting does not fix, such as a wrong type or token.
        """
        self._cluster.poller.check_open()
        self._start_task(self._new_reader().mirror(self.entries), None)
        try:
            await self._wait_until_settled(seconds)
            self._cluster.poller.check_open()
            if self._error is not None and not isinstance(self._error, FaultError):
                raise self._error
        except BaseException:
            self.stop()
            raise
        problems = self._connection_problems()
        if problems and self._error is None and self.entries.number is None:
            log.warning("%r: mirror is not loaded yet, retrying: %s", self._name, problems)

    async def resume(self) -> None:
        """Follow the dict in a forked child too, and briefly wait until it has caught up."""
        if self._process != os.getpid():
            self._is_current = False
            self._settled = asyncio.Event()
            steps = self._new_reader().mirror(self.entries)
            self._start_task(steps, None)
            self._process = os.getpid()
        await self._wait_until_settled(RESUME_TIMEOUT)

    async def _wait_until_settled(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._settled.wait()

    def stop(self) -> None:
        """Cancel the task. The garbage collector may call this in any thread."""
        task = self._task
        if task is not None and self._process == os.getpid():
            with suppress(RuntimeError):  # the loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _start_task(self, steps: Steps[NoReturn], poll: Watched | None) -> None:
        self._task = self._cluster.poller.start_watcher(partial(self._run, steps, poll))
        self._task.add_done_callback(self._on_stopped)
        if poll is not None:
            self._is_current = True
            self._settled.set()

    def _on_stopped(self, _: object) -> None:
        self._is_current = False
        self._settled.set()

    async def _run(self, steps: Steps[NoReturn], poll: Watched | None) -> None:
        delay = RETRY_DELAY
        while True:
            try:
                await self._cluster._find_first_leader()  # pyright: ignore[reportPrivateUsage] - a method would be public
                changes = None if poll is None else await self._perform(poll)
                poll = await self._catch_up(steps, changes)
            except PaxosError as error:  # even a wrong type or a refusal may be temporary
                self._is_current = False
                is_new = type(error) is not type(self._error)
                self._error = error
                if not isinstance(error, FaultError):
                    self._settled.set()
                if is_new:
                    log.warning("%r: mirror is disconnected, retrying: %s", self._name, error)
                await asyncio.sleep(delay)
                delay = min(2 * delay, MAX_RETRY_DELAY)
                # A long poll would not show that the cluster is back, so begin with a read.
                steps = self._new_reader().mirror(self.entries)
                poll = None
            else:
                delay = RETRY_DELAY
                self._is_current = True
                self._error = None
                self._settled.set()

    async def _catch_up(self, steps: Steps[NoReturn], result: object = None) -> Watched:
        """Perform the steps up to the next long poll, and return that."""
        while True:
            step = steps.send(result)
            if isinstance(step, Watched):
                return step
            result = await self._perform(step)
