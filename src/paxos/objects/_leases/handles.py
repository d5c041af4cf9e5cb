"""Locks and jobs that are held without an `async with` block."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Never, TypeAlias

from paxos.errors import MisuseError
from paxos.objects._client.fences import Scope
from paxos.objects._leases.holds import Hold, Holds
from paxos.objects._leases.lock_handle import HeldLock
from paxos.state_machine._types.durations import milliseconds

OnLost: TypeAlias = Callable[[], object] | None


@dataclass(frozen=True, slots=True, weakref_slot=True)
class AcquiredLock(HeldLock):
    """A lock that is held until you `release` it, as `ObjectCluster.acquire` returns it."""

    _locks: Holds = field(kw_only=True, repr=False, compare=False)
    _hold: Hold = field(kw_only=True, repr=False, compare=False)
    _scope: Scope = field(kw_only=True, repr=False, compare=False)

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
        hold = self._hold
        if hold.is_returned:
            return
        fence = self._scope.fence
        is_sent = self._locks.begin_release(hold)
        try:
            fence.begin_leaving(was_lost=hold.was_lost or hold.request.is_lost)
            if is_sent:
                await self._locks.finish_release(hold)
        finally:
            fence.end(was_lost=hold.was_lost or hold.request.is_lost)
            self._scope.leave()
        if hold.was_lost:
            raise self.lost()


class ReceivedJob[V]:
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
        self, locks: Holds, hold: Hold, item: V, attempt: int, redelivered: bool = False
    ) -> None:
        """Take over a hold. Only `receive` calls this."""
        self.item = item
        self.queue = hold.request.lock
        self.attempt = attempt
        self.redelivered = redelivered or attempt > 1
        self._locks = locks
        self._hold = hold

    def __repr__(self) -> str:
        return f"<ReceivedJob of {self.queue!r}>"  # no item, which may be secret

    def __reduce__(self) -> Never:
        raise MisuseError(
            "a job cannot be passed to a child process: pass its `item`, and acknowledge it here"
        )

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
            LockLostError: The job was lost, and may be delivered again. If the lease has only just
                expired, the acknowledgment may still remove it.
            MisuseError: You have already called `release` or `fail`.
        """
        self._check_not_returned()
        if wait:
            await self._locks.acknowledge(self._hold)
        else:
            self._locks.begin_acknowledgment(self._hold)

    def _check_not_returned(self) -> None:
        if self._hold.is_returned:
            raise MisuseError(
                f"this job cannot be acknowledged: it was returned to the queue {self.queue!r}"
            )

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
