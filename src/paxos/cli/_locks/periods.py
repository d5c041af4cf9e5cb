"""The claims with which `paxos lock --once-per` runs a command at most once per period."""

import asyncio
import os
import socket
import time
from collections.abc import AsyncGenerator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
    suppress,
)
from datetime import UTC, datetime
from typing import Final

from paxos.errors import FaultError
from paxos.objects import HeldLock, ObjectCluster
from paxos.objects._client.reserve import essential_writes
from paxos.runtime._client.client_driver import answer_timeout

CLAIM_TIMEOUT: Final = 2.0
"""How many seconds to wait for the claim of a host that may have just acquired the lock.

On a slow network, the wait is longer.
"""

MAX_SCHEDULE_SKEW: Final = 3600.0
"""The maximum difference in seconds between the times at which hosts start the same run."""


class AlreadyClaimedError(Exception):
    """Another process has claimed the period."""


class Period:
    """The period in which this process was started."""

    def __init__(self, cluster: ObjectCluster, name: str, seconds: float) -> None:
        """Find the current period of the job with this name."""
        self._cluster = cluster
        self._claims = cluster.dict[int, str](f"runs:{name}")
        self._seconds = seconds
        self._ttl = 2 * seconds
        self._number = int(time.time() // seconds)
        self._own_claim: str | None = None

    @asynccontextmanager
    async def lock_and_claim(
        self, lock: AbstractAsyncContextManager[HeldLock]
    ) -> AsyncGenerator[HeldLock]:
        """Acquire the lock, and only then claim the period, so that giving up claims nothing.

        Raises `AlreadyClaimedError` as soon as another process has claimed the period.
        """
        if await self._claims.get(self._number) is not None:
            raise AlreadyClaimedError
        async with AsyncExitStack() as stack:
            async with self._unless_claimed():
                held = await stack.enter_async_context(lock)
            await self._claim()
            yield held

    async def withdraw_claim(self) -> None:
        """Remove this process's claim, if it has made one and the cluster is available."""
        if self._own_claim is not None:
            with suppress(FaultError):
                await self._claims.compare_and_set(self._number, self._own_claim, None)

    async def describe_old_claim(self) -> str | None:
        """Describe the period's claim, unless it is so recent that it belongs to this same run."""
        claim = await self._claims.get(self._number)
        if claim is None:
            return None
        owner, _, timestamp = claim.partition(" at ")
        try:
            age = time.time() - datetime.fromisoformat(timestamp).timestamp()
        except ValueError:  # other programs may write any text
            time_left = await self._claims.ttl(self._number)
            age = self._ttl - (time_left or 0)
        if age < min(self._seconds / 2, MAX_SCHEDULE_SKEW):
            return None
        start = datetime.fromtimestamp(self._number * self._seconds, UTC)
        return f"{owner} has already claimed the period that began at {start:%Y-%m-%d %H:%M:%S} UTC"

    async def _claim(self) -> None:
        now = datetime.fromtimestamp(time.time(), UTC)
        self._own_claim = f"{socket.gethostname()}:{os.getpid()} at {now.isoformat()}"
        # Expecting None makes this succeed only if the period has no claim yet.
        with essential_writes():  # the job may be the one that cleans up a full cluster
            is_first = await self._claims.compare_and_set(
                self._number, None, self._own_claim, ttl=self._ttl
            )
        if not is_first:
            raise AlreadyClaimedError

    @asynccontextmanager
    async def _unless_claimed(self) -> AsyncGenerator[None]:
        """End the wait for the lock with `AlreadyClaimedError` when a claim appears."""
        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                watcher = asyncio.create_task(self._expire_when_claimed(timeout))
                try:
                    yield
                finally:
                    watcher.cancel()
        except FaultError:  # including `UnavailableError`, which is also a `TimeoutError`
            raise
        except TimeoutError:
            if not timeout.expired():
                # The lock is busy. Unless its holder now claims the period, this times out too.
                seconds = answer_timeout(self._cluster.client, CLAIM_TIMEOUT)
                await asyncio.wait_for(self._wait_for_claim(), seconds)
            raise AlreadyClaimedError from None

    async def _expire_when_claimed(self, timeout: asyncio.Timeout) -> None:
        with suppress(FaultError):  # the claim is checked again under the lock
            await self._wait_for_claim()
            timeout.reschedule(0)

    async def _wait_for_claim(self) -> None:
        async with aclosing(self._claims.watch()) as changes:
            async for change in changes:
                if change.key == self._number and change.value is not None:
                    return
