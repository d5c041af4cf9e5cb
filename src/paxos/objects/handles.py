"""Locks and jobs that are held without an `async with` block."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, TypeAlias, TypeVar

from paxos.errors import MisuseError
from paxos.objects.lease_requests import LockRequest
from paxos.objects.lock_handle import HeldLock, LockLostError
from paxos.objects.serializers import milliseconds

if TYPE_CHECKING:
    from paxos.objects.locks import Locks

V_co = TypeVar("V_co", covariant=True)

OnLost: TypeAlias = Callable[[], object] | None


@dataclass(eq=False, slots=True)
class Hold:
    """A granted lock or queue item. It starts in a block, which may pass it on to a handle."""

    request: LockRequest
    held: HeldLock
    what: str
    guard: asyncio.Timeout
    """Cancels the block when the lock is lost."""

    task: asyncio.Task[Any] | None
    thread: object
    """The thread for which the task holds the lock, or None if the task runs the block itself."""

    on_lost: OnLost = None
    has_handle: bool = False
    """Whether a handle takes over when the block exits normally."""

    is_returned: bool = False
    """Whether the user of the handle has given it back."""

    was_lost: bool = False
    is_unreachable: bool = False
    """Whether the cluster stopped responding before the block could start."""

    earlier_error: BaseException | None = None
    """The exception that the caller was already handling. This job cannot have caused it."""

    @property
    def is_lost(self) -> bool:
        """Whether it ended before its user ended it. This is safe to read from any thread."""
        if self.was_lost:
            return True
        try:
            self.held.check()
        except LockLostError:
            return not (self.is_returned or self.request.is_acknowledged)
        return False


@dataclass(frozen=True, slots=True)
class AcquiredLock(HeldLock):
    """A lock that is held until you `release` it, as `ObjectCluster.acquire` returns it."""

    _locks: Locks = field(kw_only=True, repr=False, compare=False)
    _hold: Hold = field(kw_only=True, repr=False, compare=False)

    @property
    def is_lost(self) -> bool:
        """Whether the lock was lost, or the cluster was closed, before you released it.

        This sends nothing, and is safe to read from any thread.
        """
        return self._hold.is_lost

    async def release(self) -> None:
        """Release the lock. Any task may call this, and later calls do nothing.

        After one second, or after a cancellation, the release continues in the background.

        Raises:
            LockLostError: The lock had been lost.
        """
        if self._hold.is_returned:
            return
        await self._locks.release(self._hold)
        if self._hold.was_lost:
            raise self.lost()


class ReceivedJob(Generic[V_co]):
    """An item that is held until you call `ack`, `release` or `fail`, as `receive` returns it.

    Any task may call these methods. If the call is cancelled, it still takes effect.

    Attributes:
        item: The item.
        queue: The name of its queue.
        attempt: The number of this attempt, from 1. It is 0 if the queue was opened without retry
            options, because attempts are then not counted.
        redelivered: Whether a worker had taken the job before, so that it may have run already.
    """

    def __init__(
        self, locks: Locks, hold: Hold, item: V_co, attempt: int, redelivered: bool = False
    ) -> None:
        """Take over a hold. Only `receive` calls this."""
        self.item = item
        self.queue = hold.request.lock
        self.attempt = attempt
        self.redelivered = redelivered or attempt > 1
        self._locks = locks
        self._hold = hold

    def __repr__(self) -> str:
        return f"<ReceivedJob {self.item!r:.100} of {self.queue!r}>"

    @property
    def is_lost(self) -> bool:
        """Whether the job was lost, or the cluster was closed, while you held it.

        Another worker may have it by now. This sends nothing, and is safe to read from any thread.
        """
        return self._hold.is_lost

    async def ack(self, *, wait: bool = True) -> None:
        """Remove the job from its queue, and wait until the cluster has confirmed that.

        Repeating this is harmless.

        Args:
            wait: With False, return at once. The acknowledgment is sent in the background, at the
                latest when the cluster is closed. If it fails, `is_lost` becomes true, and nothing
                is raised. If this process crashes first, the job is delivered again.

        Raises:
            LockLostError: The job was lost, and may be delivered again.
            MisuseError: You have already called `release` or `fail`.
        """
        self._check_not_returned()
        if wait:
            await self._locks.acknowledge(self._hold)
        else:
            self._locks.begin_acknowledgment(self._hold)

    def _check_not_returned(self) -> None:
        if self._hold.is_returned:
            raise MisuseError(f"{self!r} cannot be acknowledged: it was returned to its queue")

    async def release(self, *, delay: float | timedelta | None = None) -> None:
        """Return the job to the front of its queue, without counting the attempt.

        This does nothing if the job was lost, acknowledged or returned. After one second, the
        release continues in the background.

        Args:
            delay: Append it to the end of the queue instead, after at least this many seconds.
        """
        delay_ms = 0 if delay is None else milliseconds("delay", delay, may_be_zero=True)
        await self._locks.release(self._hold, delay=delay_ms)

    async def fail(self) -> None:
        """Like `release`, but the attempt counts, as after an exception in the block of `take`.

        So the queue's `retry_delay`, `max_attempts` and `dead_letters` apply.
        """
        await self._locks.release(self._hold, has_failed=True)
