"""The node of `join(shared=True)`, which one of a host's processes runs at a time.

Each process keeps trying to reserve the data directory's lock. The winner holds it from before the
node's first step until after its last, so no two processes ever race for a file or a port. The
kernel releases the lock of a process that dies.
"""

import asyncio
import gc
import logging
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from pathlib import Path
from typing import Final

from paxos.durable.disk import Directory, Reservation, real_disk
from paxos.durable.errors import LockedError
from paxos.errors import MisuseError, PaxosError
from paxos.runtime._capacity.allocator import release_free_memory
from paxos.runtime._driver.cleanup import run_to_completion
from paxos.runtime._driver.disk_thread import off_the_loop
from paxos.runtime._server.log_server import LogServer
from paxos.state_machine._errors import words
from paxos.state_machine._privacy import for_log, stand_in

POLL_INTERVAL: Final = 0.25
"""Seconds between two attempts to get the lock."""

FIRST_RETRY_DELAY: Final = 1.0
"""Seconds until a process competes again after its node has failed. This doubles each time."""

MAX_RETRY_DELAY: Final = 30.0

STABLE_AFTER: Final = 300.0
"""Seconds without a failure after which the delay begins at `FIRST_RETRY_DELAY` again."""

log = logging.getLogger("paxos.runtime")


class SharedNode:
    """Runs the host's node in the background, whenever no other process does."""

    def __init__(
        self,
        node_id: str,
        directory: Path,
        serve: Callable[[], AbstractAsyncContextManager[LogServer]],
        is_closing: Callable[[], bool],
    ) -> None:
        """`serve` runs the node. Once `is_closing` is true, this process no longer takes over."""
        self._node_id = node_id
        self._directory = directory
        self._serve = serve
        self._is_closing = is_closing
        self._disk = real_disk()
        self._has_directory = False
        self._stop: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.server: LogServer | None = None
        """The node, while it serves in this process."""

        self.failure = ""
        """Why this process last failed to run the node, unless one has served here since."""

    @asynccontextmanager
    async def competing(self) -> AsyncGenerator[None]:
        """Compete for the node during the block. If it runs here at the end, stop it cleanly."""
        task = asyncio.create_task(self._compete(), name=f"paxos node {self._node_id}")
        try:
            yield
        finally:
            self._stop.set_result(None)
            if self.server is None:  # it is waiting, or still starting
                task.cancel()
            await run_to_completion(asyncio.wait([task]))

    async def _compete(self) -> None:
        clock = asyncio.get_running_loop().time
        delay = FIRST_RETRY_DELAY
        while self._may_take_over():
            began_at = clock()
            try:
                await self._take_over()
            except LockedError as error:  # by a tool, or by a process that does not share
                log.info("%s waits for its data directory: %s", self._node_id, str(error))
                await self._pause(FIRST_RETRY_DELAY)
                continue
            except Exception as error:  # noqa: BLE001 - the client still uses the other nodes
                if clock() - began_at > STABLE_AFTER:
                    delay = FIRST_RETRY_DELAY
                self._report(error, delay)
            else:
                return
            await _free_failed_node()  # only now that the error and its frames are gone
            await self._pause(delay)
            delay = min(2 * delay, MAX_RETRY_DELAY)

    def _may_take_over(self) -> bool:
        return not self._stop.done() and not self._is_closing()

    async def _pause(self, seconds: float) -> None:
        await asyncio.wait([self._stop], timeout=seconds)

    async def _take_over(self) -> None:
        """Wait for the lock, and then run the node until this process closes."""
        while self._may_take_over():
            reservation = await off_the_loop(self._reserve, _release)
            if reservation is None:
                await self._pause(POLL_INTERVAL)
                continue
            with closing(reservation):
                if self._may_take_over():
                    await self._run_node()

    def _reserve(self) -> Reservation | None:
        """Create the directory only once: if it vanishes later, the node must not start empty."""
        if not self._has_directory:
            parent = self._directory.parent
            if not parent.exists():
                raise MisuseError(f"there is no directory {parent}: create it first")
            Directory.make(self._disk, self._directory)
            self._has_directory = True
        return Reservation.take(self._directory)

    async def _run_node(self) -> None:
        log.info("process %d takes over node %s", os.getpid(), self._node_id)
        try:
            async with self._serve() as self.server:
                self.failure = ""
                await asyncio.wait([self._stop])
        finally:
            self.server = None

    def _report(self, error: Exception, delay: float) -> None:
        self.failure = for_log(words(error), error)
        is_expected = isinstance(error, PaxosError) and error.__cause__ is None
        log.error(
            "node %s cannot run: %s. Process %d uses the other nodes, and retries in %g s",
            self._node_id,
            self.failure,
            os.getpid(),
            delay,
            exc_info=None if is_expected else stand_in(error),
        )


async def _free_failed_node() -> None:
    """Free the state that a node has loaded, or each retry would add a copy to this process."""
    await asyncio.sleep(0)  # the step that has delivered the error still refers to it
    gc.collect()  # a node has reference cycles, and an idle process may never collect them
    release_free_memory()


def _release(reservation: Reservation | None) -> None:
    if reservation is not None:
        reservation.close()
