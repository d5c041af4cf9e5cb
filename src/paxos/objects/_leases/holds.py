"""The life cycle that locks and queue items share: waiting, holding, losing and giving back."""

import asyncio
import logging
import os
import socket
import time
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.objects._client.deadlines import (
    deadline_after,
    give_up_time,
    moving_timeout,
    not_past,
    time_until,
)
from paxos.objects._client.fences import unfenced
from paxos.objects._client.signals import callers_error
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.lease_driver import CallSender, LeaseDriver
from paxos.objects._leases.lease_requests import BatchRequest, ClaimState, LockRequest
from paxos.objects._leases.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.runtime._errors import OverloadedError
from paxos.timing import NEVER

GRACE: Final = 2.0
"""The minimum seconds between a client giving up its locks and their expiry in the log."""

LOCK: Final = "the lock"
ITEM: Final = "the hold on an item of the queue"
JOB: Final = "a job of the queue"
CLOSED: Final = "the cluster was closed before this lock was free"

CALLING_THREAD: ContextVar[object] = ContextVar("asking", default=None)
"""The thread on whose behalf a task requests a lock. None if the task requests it for itself."""

log = logging.getLogger("paxos.objects")


@dataclass(eq=False, slots=True)
class Hold:
    """A granted lock or queue item. Both handles and blocks are built on it."""

    request: LockRequest
    held: HeldLock
    what: str
    guard: asyncio.Timeout | None
    """Cancels `task` when the lock is lost. It is set while that task is in a block."""

    task: asyncio.Task[Any] | None
    thread: object
    """The thread for which the task holds the lock, or None if the task runs the block itself."""

    on_lost: Callable[[], object] | None = None
    is_returned: bool = False
    """Whether the user has called `release` or `fail`, even after a loss."""

    was_lost: bool = False
    """Whether the user was told of a loss. Unlike the claim's state, no late reply changes it."""

    is_unreachable: bool = False
    """Whether the cluster stopped responding before the block could start."""

    earlier_error: BaseException | None = None
    """The exception that the caller was already handling. This job cannot have caused it."""

    is_redelivery: bool = False
    """Whether the item was delivered before."""

    leave_by: float = NEVER
    """When to stop waiting for the release of an item that the user never got."""

    @property
    def is_lost(self) -> bool:
        """Whether the hold ended without a release or acknowledgment. Thread-safe."""
        if self.was_lost:
            return True
        try:
            self.held.check()
        except LockLostError:
            return not (self.is_returned or self.request.is_acknowledged)
        return False


class Holds:
    """Connects the claims of one client's lease to the tasks and handles that depend on them."""

    def __init__(self, cluster: CallSender, duration: float, limits: dict[str, int]) -> None:
        """Start without claims. `limits` has the maximum number for each category."""
        self._cluster = cluster
        process = socket.gethostname(), os.getpid()
        self._lease_client = LeaseClient(duration, cluster.client.rng, GRACE, process)
        self.lease = LeaseDriver(cluster, self._lease_client, self._update, self._fail_waiters)
        self._limits = limits
        self._capacity = {what: asyncio.Semaphore(limit) for what, limit in self._limits.items()}
        """The free capacity for each category of claim."""

        self._waiting: dict[LockRequest, asyncio.Future[None]] = {}
        """The requests that wait to be granted."""

        self._batches: dict[BatchRequest, asyncio.Future[None]] = {}
        """The batches that wait for their answer."""

        self._ending: dict[asyncio.Future[None], LockRequest] = {}
        """The requests that wait for the answer to their release or acknowledgment."""

        self._holds: dict[LockRequest, Hold] = {}
        """The holds that have not been released, oldest first."""

        self._waits: dict[asyncio.Timeout, None] = {}
        """The timeouts of the blocks of `waiting_until`."""

        self._background_tasks: set[asyncio.Task[Any]] = set()
        self._is_closing = False
        self._clock: Callable[[], float] = time.monotonic
        """The clock of the event loop, once a lock has been granted. Threads may read it."""

    def _check_usable(self) -> None:
        self._cluster.client.check_loop()
        if self._is_closing:
            raise MisuseError("the cluster is closed: use it inside its `async with` block")

    async def _acquire(
        self,
        make_request: Callable[[], LockRequest],
        timeout: float | None,
        what: str,
        on_lost: Callable[[], object] | None = None,
        max_wait: float = NEVER,
    ) -> Hold:
        """Wait for a lock or an item. `what` is its category: `LOCK`, `ITEM` or `JOB`.

        `max_wait` shortens the wait for other holders, but not the wait for a slow cluster. A
        negative `timeout` says how much of `CONFIRM_TIMEOUT` the call has already used.
        """
        timeout = await self._reserve(what, timeout)
        request = make_request()
        try:
            request.deadline = asyncio.get_running_loop().time() + max_wait
            await self._wait_for_grant(request, timeout, f"{what} {request.lock!r}")
            del self._waiting[request]
            hold = self._new_hold(request, what, on_lost)
            if self._has_expired(request):
                self._lose(hold)
                hold.held.check()
        except BaseException as error:
            self._waiting.pop(request, None)
            wait = not isinstance(error, UnavailableError)
            await self._leave(request, what, wait=wait, until=request.give_up_at)
            raise
        return hold

    @asynccontextmanager
    async def _block(self, hold: Hold) -> AsyncGenerator[None]:
        """Run a block that depends on a hold, and give the hold back on exit."""
        try:
            async with self._cancel_on_loss(hold):
                yield
        finally:
            await self._leave(
                hold.request, hold.what, wait=not hold.is_unreachable, until=hold.leave_by
            )
        if hold.request.is_lost:  # the release did not find the claim
            raise self._report_loss(hold)

    async def _leave(
        self, request: LockRequest, what: str, *, wait: bool, until: float = NEVER
    ) -> None:
        """Give back a claim at once. With `wait`, wait briefly for the log to confirm that."""
        self._give_back(request, what)
        self.lease.step()
        if wait:
            await self._wait_for_release(request, self.lease.release_timeout, until)

    async def _reserve(self, category: str, timeout: float | None) -> float | None:
        """Wait until this client is below its limit of claims. Return the remaining timeout.

        The wait always has a limit, because the other claims may depend on this one.
        """
        if not self._capacity[category].locked():
            await self._capacity[category].acquire()  # returns at once
            return timeout
        deadline = deadline_after(self._cluster.timeout if timeout is None else timeout)
        try:
            async with asyncio.timeout_at(deadline):
                await self._capacity[category].acquire()
        except TimeoutError:
            claims = "locks" if category == LOCK else "queue items"
            raise OverloadedError(
                f"this client already holds or waits for {self._limits[category]} {claims}, which "
                "is the limit: retry later, or spread the work over more clients"
            ) from None
        if self._is_closing:
            self._capacity[category].release()
            raise MisuseError(CLOSED)
        return None if timeout is None else time_until(deadline)

    async def _wait_for_grant(
        self, request: LockRequest, timeout: float | None, description: str
    ) -> None:
        """Wait for a lock or an item. A plain `TimeoutError` means the log confirmed it is busy."""
        loop = asyncio.get_running_loop()
        decided: asyncio.Future[None] = loop.create_future()
        self._waiting[request] = decided
        deadline = deadline_after(timeout)
        request.deadline = min(request.deadline, deadline)
        self.lease.step()
        if timeout is not None and timeout > 0:
            await asyncio.wait([decided], timeout=timeout)
            deadline = not_past(deadline)  # a blocked event loop is not an outage
            self.lease.step()
        gives_up_at = give_up_time(self._cluster, deadline)
        try:
            # `decided` completes when the request is granted, or the log confirms that it is busy.
            async with moving_timeout(gives_up_at):
                await decided
        except TimeoutError:
            # `is_there` means that it was granted. In that case, only the optional call that
            # records this client's host and process ID is late.
            if not request.is_there:
                raise self.unavailable(description) from None
        finally:
            request.give_up_at = gives_up_at()
        if self._is_closing:
            raise MisuseError(CLOSED)
        if not request.is_there:
            raise TimeoutError(f"{description} was not granted in time")

    async def _wait_for_release(
        self, request: LockRequest, timeout: float, until: float = NEVER
    ) -> None:
        """Wait for the answer to a release or an acknowledgment, which continues in any case."""
        if self._is_release_over(request):
            return
        loop = asyncio.get_running_loop()
        answered: asyncio.Future[None] = loop.create_future()
        self._ending[answered] = request
        # A timer, because `asyncio.wait` would take an extra iteration of the event loop.
        timer = loop.call_later(min(timeout, until - loop.time()), _wake, answered)
        try:
            await answered
        finally:
            timer.cancel()
            del self._ending[answered]

    def _is_release_over(self, request: LockRequest) -> bool:
        """Whether the release or acknowledgment was answered, or its answer no longer matters."""
        return self.lease.is_closed or request.is_lost or request.releases == 0

    def unavailable(self, what: str) -> UnavailableError:
        """Return the error for a wait that timed out without an answer from the cluster."""
        refusal = self._cluster.refusal and f", or {self._cluster.refusal}"
        return UnavailableError(
            f"{what} was not granted in time, because the cluster did not respond: check "
            f"that a quorum of its nodes is running and reachable{refusal}"
        )

    @asynccontextmanager
    async def _cancel_on_loss(self, hold: Hold) -> AsyncGenerator[None]:
        """Cancel the block when the lock is lost, and raise `LockLostError`."""
        # `_update` postpones this timeout when the lease is renewed, and fires it after a loss.
        guard = asyncio.timeout_at(self._lease_client.good_until)
        try:
            async with guard:
                hold.guard = guard
                yield
        except TimeoutError:
            if not guard.expired():
                raise
        finally:
            hold.guard = None
            has_expired = guard.expired() or self._has_expired(hold.request)
            is_lost = has_expired and not hold.request.is_acknowledged
            if is_lost:
                self._lose(hold)
        if is_lost:
            raise hold.held.lost()

    def _new_hold(
        self, request: LockRequest, category: str, on_lost: Callable[[], object] | None
    ) -> Hold:
        thread = CALLING_THREAD.get()
        self._clock = asyncio.get_running_loop().time
        must_stop = partial(self._must_stop, request, thread)
        held = HeldLock(request.lock, request.fencing_token, must_stop, category)
        task = asyncio.current_task()
        hold = Hold(request, held, category, guard=None, task=task, thread=thread, on_lost=on_lost)
        if category == JOB:
            hold.earlier_error = callers_error()
        self._holds[request] = hold
        return hold

    def _has_expired(self, request: LockRequest) -> bool:
        return not request.fencing_token or self._clock() >= self._lease_client.good_until

    def _must_stop(self, request: LockRequest, thread: object) -> bool:
        """Whether `held.check()` raises. That is how closing stops a thread."""
        return self._has_expired(request) or (self._is_closing and thread is not None)

    def _lose(self, hold: Hold) -> None:
        self._lease_client.lose(hold.request)
        self._report_loss(hold)

    def _report_loss(self, hold: Hold) -> LockLostError:
        """Log the loss of a lock and call `on_lost`, once. Return the error to raise."""
        if not hold.was_lost:
            log.warning(
                "%s %r was lost: somebody else may have it by now",
                hold.what,
                hold.held.lock,
                extra={"error_type": LockLostError},
            )
            self._mark_lost(hold)
        return hold.held.lost()

    def _mark_lost(self, hold: Hold) -> None:
        hold.was_lost = True
        if hold.on_lost is not None:
            self.in_background(_call_back(hold.on_lost))

    def in_background[R](self, work: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Start a task for which `close` waits briefly."""
        task = asyncio.create_task(work)
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)
        return task

    def begin_acknowledgment(self, hold: Hold) -> bool:
        """Start removing a taken item from its queue. Return False if already removed or lost."""
        if hold.request.is_acknowledged or hold.was_lost:
            return False
        self._cluster.client.check_loop()
        self._lease_client.acknowledge(hold.request)
        self.lease.step_promptly()
        return True

    async def acknowledge(self, hold: Hold) -> None:
        """Remove a taken item from its queue. Raises `LockLostError` if it was lost instead."""
        if self.begin_acknowledgment(hold):
            await self._wait_for_release(hold.request, NEVER)
        if not hold.request.is_acknowledged:
            raise self._report_loss(hold)

    def begin_release(self, hold: Hold, *, delay: int = 0, has_failed: bool = False) -> bool:
        """Start to give back what a handle holds. Return False if it holds nothing."""
        request = hold.request
        if hold.is_returned or request.is_finishing:  # already released or acknowledged
            return False
        if request not in self._holds:  # it was lost
            hold.is_returned = True
            return False
        self._cluster.client.check_loop()
        if self._has_expired(request):
            self._lease_client.lose(request)
        hold.is_returned = True
        request.return_delay = delay
        if has_failed:
            request.is_refundable = False
        self._end_handle(hold)
        return True

    async def release(self, hold: Hold, *, delay: int = 0, has_failed: bool = False) -> None:
        """Give back what a handle holds. An item is ready again after `delay` milliseconds."""
        if self.begin_release(hold, delay=delay, has_failed=has_failed):
            await self.finish_release(hold)

    async def finish_release(self, hold: Hold) -> None:
        """Wait briefly for the answer to `begin_release`."""
        await self._wait_for_release(hold.request, self.lease.release_timeout, hold.leave_by)
        if hold.request.is_lost:
            self._report_loss(hold)

    def _end_handle(self, hold: Hold) -> None:
        hold.earlier_error = None  # its frames may keep a discarded client open
        if hold.request.is_lost:
            hold.request.is_refundable = False
        self._give_back(hold.request, hold.what)
        self.lease.step_soon()

    def _give_back(self, request: LockRequest, what: str) -> None:
        self._holds.pop(request, None)
        self._capacity[what].release()
        self._lease_client.give_back(request)

    @asynccontextmanager
    async def waiting_until(self, deadline: Callable[[], float]) -> AsyncGenerator[None]:
        """Like `moving_timeout`, but also raise `MisuseError` once the cluster is closing."""
        self._check_usable()
        try:
            async with moving_timeout(deadline) as limit:
                self._waits[limit] = None
                try:
                    yield
                finally:
                    del self._waits[limit]
        except TimeoutError:
            self._check_usable()
            raise

    def _update(self, now: float) -> None:
        """Wake the waiters, and cancel the blocks that have lost their locks."""
        for answered, request in self._ending.items():
            if self._is_release_over(request):
                _wake(answered)
        if self.lease.is_closed:
            self._fail_waiters(MisuseError(CLOSED), about=None)
            return
        for request, granted in self._waiting.items():
            # `is_there` means granted. The waiter also waits until the log has its process ID.
            is_granted = request.is_there and not self._lease_client.is_identifying
            if is_granted or request.is_busy:
                _wake(granted)
        for batch, answered in self._batches.items():
            if batch.is_done and not self._lease_client.is_identifying:
                _wake(answered)
        self._update_holds(now)

    def _update_holds(self, now: float) -> None:
        """Report losses. A block is then cancelled, and any other hold ends at once."""
        held = ClaimState.HELD
        due = [hold for hold in self._holds.values() if hold.guard or hold.request.state != held]
        lost_jobs = 0
        for hold in due:
            is_lost = hold.request.is_lost
            if is_lost and hold.what == JOB and hold.guard is None:
                self._mark_lost(hold)
                lost_jobs += 1  # there may be thousands, so log them together
            elif is_lost:
                self._report_loss(hold)
            if hold.guard is not None:
                cancel_at = now if is_lost else self._lease_client.good_until
                if cancel_at != hold.guard.when() and not hold.guard.expired():
                    hold.guard.reschedule(cancel_at)
            elif is_lost or hold.request.is_acknowledged:
                self._end_handle(hold)
        if lost_jobs:
            log.warning("%d received jobs were lost: other workers may have them by now", lost_jobs)

    def _fail_waiters(self, error: Exception, about: object) -> bool:
        """Raise this error in the waiter for `about`, or all for None. Return if there was one."""
        has_waiter = False
        for request, granted in (*self._waiting.items(), *self._batches.items()):
            if about in {None, request} and not granted.done():
                granted.set_exception(error)
                has_waiter = True
        return has_waiter


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


async def _call_back(on_lost: Callable[[], object]) -> None:
    try:
        with unfenced():
            result = on_lost()
            if isawaitable(result):
                await result
    except Exception:
        log.exception("the on_lost callback of a lock raised an exception")
