"""Locks and jobs that threads hold without a `with` block.

Any thread may end a hold, even while the cluster is closing. A forked child cannot: the lock or job
remains its parent's.
"""

import os
import sys
import threading
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from inspect import currentframe
from typing import Any, Never

from paxos.blocking._loop_thread import ClosedError
from paxos.blocking._portal import Portal
from paxos.objects._client.fences import Scope
from paxos.objects._client.signals import CALLERS_ERROR
from paxos.objects._leases import handles
from paxos.objects._leases.holds import CALLING_THREAD
from paxos.objects._leases.lock_handle import HeldLock, LockLostError

type Request[H] = Callable[[], Coroutine[Any, Any, H]]
"""Starts `acquire` or `receive` of the asynchronous API."""


class _Settler:
    """Runs the calls that end one hold."""

    def __init__(self, portal: Portal) -> None:
        self._portal = portal
        self._process = os.getpid()
        self.is_done = False
        """Whether further calls have nothing to do or to report."""

    @property
    def is_inherited(self) -> bool:
        return os.getpid() != self._process

    def start(self, settle: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Like `try_run`, but without waiting for the call."""
        if not self.is_inherited:
            self._portal.soon(settle())

    def try_run(self, settle: Callable[[], Coroutine[Any, Any, None]]) -> bool:
        """Run a call. Return False if the cluster has been closed, or this is a forked child."""
        if self.is_inherited:
            return False
        try:
            self._portal.run_cleanup(settle())
        except ClosedError:
            return False
        return True


@dataclass(frozen=True, slots=True)
class AcquiredLock(HeldLock):
    """A lock that is held until you `release` it, as `ObjectCluster.acquire` returns it."""

    _inner: handles.AcquiredLock = field(kw_only=True, repr=False, compare=False)
    _settler: _Settler = field(kw_only=True, repr=False, compare=False)
    _scope: Scope = field(kw_only=True, repr=False, compare=False)

    @property
    def is_lost(self) -> bool:
        """Whether the lock was lost, or the cluster was closed, before you released it.

        This sends nothing. In a forked child, the lock counts as lost.
        """
        return self._inner.is_lost

    def check(self) -> None:
        """Raise `LockLostError` if the lock is no longer held, or this is a forked child."""
        self._inner.check()

    def release(self) -> None:
        """Release the lock. Any thread may call this, and later calls do nothing.

        After one second, the release continues in the background. In a forked child, this does
        nothing.

        Raises:
            LockLostError: The lock had been lost.
        """
        settler = self._settler
        if settler.is_done or settler.is_inherited:
            return
        try:
            has_run = settler.try_run(self._inner.release)
        except LockLostError:
            settler.is_done = True
            raise
        finally:
            if self._scope.is_left:  # an interrupt may have come before the release
                self._scope.leave()
        settler.is_done = True
        # If the cluster was closed first, the release did not run, and could not report a loss.
        if not has_run and self.is_lost:
            raise self.lost()


class ReceivedJob[V]:
    """An item that is held until you call `ack`, `release` or `fail`, as `receive` returns it.

    Any thread may call these methods. In a forked child, the job counts as lost.

    Attributes:
        item: The item.
        queue: The name of its queue.
        attempt: The number of this attempt, from 1. It is 0 if the queue was opened without retry
            options, because attempts are then not counted.
        redelivered: Whether a worker had taken the job before, so that it may have run already.
    """

    def __init__(self, inner: handles.ReceivedJob[V], portal: Portal) -> None:
        """Wrap an asynchronous job. Only `receive` calls this."""
        self.item = inner.item
        self.queue = inner.queue
        self.attempt = inner.attempt
        self.redelivered = inner.redelivered
        self._inner = inner
        self._settler = _Settler(portal)

    def __repr__(self) -> str:
        return repr(self._inner)

    def __reduce__(self) -> Never:
        self._inner.__reduce__()

    @property
    def is_lost(self) -> bool:
        """Whether the job was lost, or the cluster was closed, while you held it.

        Another worker may have it by now. This sends nothing.
        """
        return self._inner.is_lost

    def ack(self, *, wait: bool = True) -> None:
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
        if self._settler.is_done:
            return
        if not wait:
            self._inner._check_not_returned()  # pyright: ignore[reportPrivateUsage] - its wrapper
            self._settler.start(partial(self._inner.ack, wait=False))
        elif self._settler.try_run(self._inner.ack):
            self._settler.is_done = True
        elif self._settler.is_inherited:
            raise LockLostError("this job belongs to the process from which this one was forked")
        else:
            raise LockLostError(
                f"the cluster was closed, so this job of {self.queue!r} may be delivered again"
            )

    def release(self, *, delay: float | timedelta | None = None) -> None:
        """Return the job to the front of its queue, without counting the attempt.

        This does nothing if the job was lost, acknowledged or returned. After one second, the
        release continues in the background.

        Args:
            delay: Append it to the end of the queue instead, after at least this many seconds.
        """
        self._settler.try_run(partial(self._inner.release, delay=delay))

    def fail(self) -> None:
        """Like `release`, but the attempt counts, as after an exception in the block of `take`.

        So the queue's `retry_delay`, `max_attempts` and `dead_letters` apply.
        """
        self._settler.try_run(self._inner.fail)


def wait_for_lock(portal: Portal, request: Request[handles.AcquiredLock]) -> AcquiredLock:
    """Run an asynchronous `acquire`, and wrap its lock."""

    def wrap(inner: handles.AcquiredLock) -> AcquiredLock:
        scope = Scope(inner._scope.fence)  # pyright: ignore[reportPrivateUsage] - its wrapper
        scope.enter(currentframe())
        return AcquiredLock(
            inner.lock, inner.fencing_token, _inner=inner, _settler=_Settler(portal), _scope=scope
        )

    return _wait_for_handle(portal, request, wrap, handles.AcquiredLock.release)


def wait_for_job[V](portal: Portal, request: Request[handles.ReceivedJob[V]]) -> ReceivedJob[V]:
    """Run an asynchronous `receive`, and wrap its job."""

    def wrap(inner: handles.ReceivedJob[V]) -> ReceivedJob[V]:
        return ReceivedJob(inner, portal)

    return _wait_for_handle(portal, request, wrap, lambda job: job.release())


def wait_for_jobs[V](
    portal: Portal, request: Request[list[handles.ReceivedJob[V]]]
) -> list[ReceivedJob[V]]:
    """Run an asynchronous `receive_many`, and wrap its jobs."""

    def wrap(jobs: list[handles.ReceivedJob[V]]) -> list[ReceivedJob[V]]:
        return [ReceivedJob(job, portal) for job in jobs]

    async def release(jobs: list[handles.ReceivedJob[V]]) -> None:
        for job in reversed(jobs):  # each returns to the front
            await job.release()

    return _wait_for_handle(portal, request, wrap, release)


def _wait_for_handle[H, W](
    portal: Portal,
    request: Request[H],
    wrap: Callable[[H], W],
    release: Callable[[H], Coroutine[Any, Any, None]],
) -> W:
    """Run a request. If an interrupt comes too late to cancel it, release the handle instead."""
    caller = threading.current_thread()
    callers_error = sys.exception()
    arrived: list[H] = []  # holds the handle once the request has succeeded

    async def wait() -> H:
        CALLERS_ERROR.set(callers_error)
        CALLING_THREAD.set(caller)
        handle = await request()
        arrived.append(handle)
        return handle

    async def give_back() -> None:
        for handle in arrived:
            await release(handle)

    try:
        return wrap(portal.run(wait()))
    except BaseException:
        portal.soon(give_back())  # it runs after the cancellation
        raise
