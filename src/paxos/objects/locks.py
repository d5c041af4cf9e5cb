# pyright: reportUnusedImport=false
"""Holding locks, leaderships and queue items.

Each of them is acquired by an `async with` block. The block either gives it back on exit, or passes
it on to one of the `handles`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from contextvars import ContextVar
from functools import partial
from inspect import isawaitable, signature
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from paxos._compat import compatible
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects._machine.store import LARGEST
from paxos.objects.contexts import ReusableContext, timed
from paxos.objects.ephemeral_keys import CustomWrite, Ephemeral, KeyWrite, Put
from paxos.objects.handles import AcquiredLock, Hold
from paxos.objects.handles import OnLost as OnLost  # noqa: PLC0414 - 0.4.0 had it here
from paxos.objects.lease_client import RETRY_DELAY, LeaseClient, claim_of
from paxos.objects.lease_driver import (
    IDENTIFY_TIMEOUT,  # noqa: F401 - 0.4.0 had it here
    RELEASE_TIMEOUT,
    LeaseDriver,
)
from paxos.objects.lease_requests import BatchRequest, LockRequest
from paxos.objects.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects.machine import Objects
from paxos.objects.queue_hints import QueueHints
from paxos.objects.records import PLAIN, READ, WRITE, Claim, Retry, Taken, Terms
from paxos.objects.serializers import Timeout, check_seconds, check_text
from paxos.objects.signals import observe_shutdown
from paxos.runtime.log_client import OverloadedError, answers

if TYPE_CHECKING:
    from paxos.objects.client import ObjectClient

R = TypeVar("R")

LEASE_DURATION: Final = 10.0
"""How many seconds after its last successful renewal a client loses its locks, by default."""

GRACE: Final = 2.0
"""The minimum seconds between a client giving up its locks and their expiry in the log."""

MAX_LOCKS: Final = 500
"""How many locks one client holds or waits for at a time. The same limit applies to queue items,
but separately, so that a block that has an item can always ask for a lock.
"""

MAX_JOBS: Final = 10_000
"""How many jobs of `receive` one client holds or claims at a time."""

CONFIRM_TIMEOUT: Final = 1.0
"""How many seconds past its timeout a waiter waits for confirmation that the lock is busy."""

CANCEL_TIMEOUT: Final = 4.0
"""Seconds that `close` waits for a task that holds a lock, after each of two cancellations."""

CLOSE_BATCH: Final = 100
"""How many handles `close` gives back at a time. Each batch gets `RELEASE_TIMEOUT` seconds."""

LOCK: Final = "the lock"
ITEM: Final = "the hold on an item of the queue"
JOB: Final = "a job of the queue"
CLOSED: Final = "the cluster was closed before this lock was free"

CALLING_THREAD: ContextVar[object] = ContextVar("asking", default=None)
"""The thread on whose behalf a task requests a lock. None if the task requests it for itself."""

log = logging.getLogger("paxos.objects")


class TakenItem(NamedTuple):
    """An encoded queue item that this client holds."""

    data: bytes
    attempt: int | None
    """The attempt's number. It is 0 without retry options, and None if the item must be skipped."""

    hold: Hold
    is_redelivery: bool = False


class Locks:
    """The locks, taken items and ephemeral keys of one client."""

    def __init__(self, cluster: ObjectClient, duration: float = LEASE_DURATION) -> None:
        """Start without locks. The lease lasts `duration` seconds."""
        self._cluster = cluster
        process = socket.gethostname(), os.getpid()
        self._holder = LeaseClient(duration, cluster.client.rng, GRACE, process)
        self.lease = LeaseDriver(cluster, self._holder, self._update, self._fail_waiters)
        self.hints = QueueHints()
        self.has_crashed = False
        """Whether an exception closes the cluster, so that its received jobs use an attempt."""

        self._limits = {LOCK: MAX_LOCKS, ITEM: MAX_LOCKS, JOB: MAX_JOBS}
        self._slots = {what: asyncio.Semaphore(limit) for what, limit in self._limits.items()}
        """The free capacity for each category of claim. These are unrelated to log slots."""

        self._waiting: dict[LockRequest, asyncio.Future[None]] = {}
        """The requests that wait to be granted."""

        self._batches: dict[BatchRequest, asyncio.Future[None]] = {}
        """The batches that wait for their answer."""

        self._ending: dict[asyncio.Future[None], LockRequest] = {}
        """The requests that wait for the answer to their release or acknowledgment."""

        self._blocks: dict[LockRequest, Hold] = {}
        """What is held by a running `async with` block."""

        self._handles: dict[LockRequest, Hold] = {}
        """What has outlived its block, and is held by a handle."""

        self._waits: dict[asyncio.Timeout, None] = {}
        """The timeouts of the blocks of `waiting_until`."""

        self._callbacks: set[asyncio.Task[Any]] = set()
        self._is_closing = False
        self._clock: Callable[[], float] = time.monotonic
        """The clock of the event loop, once a lock has been granted. Threads may read it."""

    def block(
        self,
        usage: str,
        lock: str,
        note: str | None,
        timeout: Timeout,
        on_lost: OnLost,
        terms: Terms = PLAIN,
    ) -> ReusableContext[HeldLock]:
        """Return a reusable context manager for `hold`. Misuse errors quote `usage`."""

        def hold() -> AbstractAsyncContextManager[HeldLock]:
            locks = self._cluster.locks  # a forked child has its own
            return locks.hold(lock, note, timeout, on_lost, terms)

        return ReusableContext(hold, f"{usage} as held")

    @asynccontextmanager
    async def hold(
        self, lock: str, note: str | None, timeout: Timeout, on_lost: OnLost, terms: Terms = PLAIN
    ) -> AsyncGenerator[HeldLock]:
        """Acquire a lock, and hold it for the block."""
        async with self._locking(lock, note, timeout, on_lost, terms) as hold:
            yield hold.held

    async def acquire(
        self, lock: str, note: str | None, timeout: Timeout, on_lost: OnLost
    ) -> AcquiredLock:
        """Acquire a lock, and hold it until its handle is released."""
        timeout = check_seconds(timeout, is_strict=True)
        async with self._locking(lock, note, timeout, on_lost, PLAIN) as hold:
            hold.has_handle = True
        token = hold.held.fencing_token
        is_lost = partial(self._must_stop, hold.request, hold.thread)
        return AcquiredLock(lock, token, is_lost, _locks=self, _hold=hold)

    def _locking(
        self, lock: str, note: str | None, timeout: Timeout, on_lost: OnLost, terms: Terms
    ) -> AbstractAsyncContextManager[Hold]:
        """Check the arguments of a lock, and return the context manager that holds it."""
        if note is None:
            server = self._cluster.server
            note = "" if server is None else server.identity.node_id
        check_text("the name of a lock", lock)
        check_text("a note", note)
        # `LARGEST` stands for the lease and the claim number, which are not known yet.
        self._cluster.check_size(claim_of(lock, note, terms, LARGEST, LARGEST))
        check_on_lost(on_lost)
        self._check_usable()
        timeout = check_seconds(timeout, is_strict=terms != PLAIN)
        is_semaphore = 1 < terms.limit < READ.limit  # a read lock's limit is nearly infinite
        if timeout is None and not is_semaphore and self._is_in_block_of(lock):
            log.warning(
                "the lock %r is not reentrant, and the caller already holds it: "
                "remove the nested block",
                lock,
            )
        make_request = partial(self._holder.want, lock, note, terms)
        return self._holding(make_request, timeout, LOCK, on_lost)

    def _is_in_block_of(self, lock: str) -> bool:
        """Whether the calling task or thread is inside a block that holds this lock."""
        caller = CALLING_THREAD.get() or asyncio.current_task()
        for request, hold in self._blocks.items():
            owner = hold.thread or hold.task
            if request.lock == lock and hold.what == LOCK and owner is caller:
                return True
        return False

    @asynccontextmanager
    async def take(
        self, queue: str, kind: str, timeout: float | None, retry: Retry | None = None
    ) -> AsyncGenerator[tuple[bytes, int | None]]:
        """Like `take_item`, but the block gets only the item and its attempt number."""
        async with self.take_item(queue, kind, timeout, retry) as taken:
            yield taken.data, taken.attempt

    @asynccontextmanager
    async def take_item(
        self,
        queue: str,
        kind: str,
        timeout: float | None,
        retry: Retry | None,
        *,
        for_handle: bool = False,
        max_wait: float = NEVER,
    ) -> AsyncGenerator[TakenItem]:
        """Wait for an item, and acknowledge it if the block exits normally without a handle.

        `max_wait` shortens the wait at an empty queue, but not the wait for a slow cluster.
        """
        self._check_usable()
        clock = asyncio.get_running_loop().time
        deadline = NEVER if timeout is None else clock() + timeout
        # A shutdown refunds the attempt of a block that it interrupts. There is nothing to refund
        # without `retry`, and the job of a handle runs after this block.
        is_shutdown = None if retry is None or for_handle else observe_shutdown()

        def make_request() -> LockRequest:
            request = self._holder.take(queue, kind, retry)
            request.deadline = clock() + max_wait
            return request

        category = JOB if for_handle else ITEM
        async with self._holding(make_request, timeout, category) as hold:
            request = hold.request
            request.is_refundable = retry is not None  # unless the block starts and fails
            fetch_deadline = None if timeout is None else max(deadline, clock()) + CONFIRM_TIMEOUT
            try:
                async with asyncio.timeout_at(fetch_deadline):
                    taken = await self._fetch_item(hold, retry)
            except TimeoutError:
                hold.is_unreachable = True
                raise self.unavailable(f"{hold.what} {queue!r}") from None
            try:
                yield taken  # any exception skips the acknowledgment
            except BaseException as error:
                if is_shutdown is not None:
                    request.is_refundable = self._is_closing or is_shutdown(error)
                elif isinstance(error, Exception):  # the item cannot be decoded
                    request.is_refundable = False
                raise
            if not hold.has_handle:
                await self.acknowledge(hold)

    async def _fetch_item(self, hold: Hold, retry: Retry | None) -> TakenItem:
        """Read the item that a claim has taken, and count the attempt if there is a `retry`."""
        lease = hold.request.lease
        number = hold.request.number
        read = partial(self._read_item, hold, lease, number)
        # A claim keeps its item, so any node that has applied the grant may answer.
        taken = await retrying(partial(read, stale=True)) or await retrying(read)
        if taken is None:
            raise self._report_loss(hold)
        attempt = 0 if retry is None else await self._begin_attempt(lease, number, retry)
        return TakenItem(taken.item, attempt, hold, taken.is_redelivery)

    async def _read_item(
        self, hold: Hold, lease: int, number: int, *, stale: bool = False
    ) -> Taken | None:
        if self.hints.has_batches:
            return await self._cluster.read(Objects.delivery.call(lease, number), stale=stale)
        item = await self._cluster.read(Objects.item.call(lease, number), stale=stale)
        return None if item is None else Taken(hold.held.fencing_token, hold.held.lock, item)

    async def _begin_attempt(self, lease: int, number: int, retry: Retry) -> int | None:
        call = Objects.attempt.call(lease, number, retry)
        return await retrying(partial(self._cluster.change, call, timeout=NEVER))

    async def take_batch(
        self, batch: BatchRequest, timeout: float | None, description: str
    ) -> list[TakenItem]:
        """Take the items that are ready now. The caller must pass each to a handle, or end it."""
        self._check_usable()
        self._clock = asyncio.get_running_loop().time
        capacity = self._slots[JOB]
        timeout = await self._reserve(JOB, timeout)
        reserved = 1
        while reserved < batch.limit and not capacity.locked():
            await capacity.acquire()  # returns at once
            reserved += 1
        batch.limit = reserved
        try:
            await self._wait_for_batch(batch, timeout, description)
            reserved -= len(batch.granted)
        except BaseException as error:
            refunded = self._holder.cancel(batch)
            self.lease.step()
            if refunded and not isinstance(error, UnavailableError):
                await self._wait_for_release(refunded[0], RELEASE_TIMEOUT)
            raise
        finally:
            for _ in range(reserved):
                capacity.release()
        items: list[TakenItem] = []
        for request, taken in batch.granted.items():
            if self._has_expired(request):
                self._give_back(request, JOB)
                self.lease.step_soon()
                continue
            hold = self._new_hold(request, JOB, None)
            self._handles[request] = hold
            attempt = 0 if taken.retry is None else taken.attempts
            items.append(TakenItem(taken.item, attempt, hold, taken.is_redelivery))
        return items

    async def _wait_for_batch(
        self, batch: BatchRequest, timeout: float | None, description: str
    ) -> None:
        answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        deadline = NEVER if timeout is None else self._clock() + timeout + CONFIRM_TIMEOUT
        self._batches[batch] = answered
        self._holder.take_many(batch)
        try:
            self.lease.step_soon()
            async with self.waiting_until(deadline):
                await answered
        except TimeoutError:
            if not batch.is_done:
                raise self.unavailable(description) from None
        finally:
            del self._batches[batch]
        self._check_usable()

    def begin_acknowledgment(self, hold: Hold) -> bool:
        """Start to remove a taken item from its queue. Return False if its fate is known."""
        if hold.request.is_acknowledged or hold.was_lost:
            return False
        self._cluster.client.check_loop()
        self._holder.acknowledge(hold.request)
        self.lease.step_soon()
        return True

    async def acknowledge(self, hold: Hold) -> None:
        """Remove a taken item from its queue. Raises `LockLostError` if it was lost instead."""
        if self.begin_acknowledgment(hold):
            await self._wait_for_release(hold.request, None)
        if not hold.request.is_acknowledged:
            raise self._report_loss(hold)

    def begin_release(self, hold: Hold, *, delay: int = 0, has_failed: bool = False) -> bool:
        """Start to give back what a handle holds. Return False if it holds nothing."""
        request = hold.request
        if hold.is_returned or request.is_finishing:  # already released or acknowledged
            return False
        if request not in self._handles:  # it was lost
            hold.is_returned = True
            return False
        self._cluster.client.check_loop()
        if self._has_expired(request):
            self._holder.lose(request)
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
        if not hold.request.is_lost:
            await self._wait_for_release(hold.request, RELEASE_TIMEOUT)
        if hold.request.is_lost:
            self._report_loss(hold)

    def _end_handle(self, hold: Hold) -> None:
        del self._handles[hold.request]
        if hold.request.is_lost:
            hold.request.is_refundable = False
        self._give_back(hold.request, hold.what)
        self.lease.step_soon()

    def _give_back(self, request: LockRequest, what: str) -> None:
        self._slots[what].release()
        self._holder.give_back(request)

    @asynccontextmanager
    async def waiting_until(self, deadline: float) -> AsyncGenerator[None]:
        """Like `asyncio.timeout_at`, but also raise `MisuseError` once the cluster is closing."""
        self._check_usable()
        limit = asyncio.timeout_at(None if deadline == NEVER else deadline)
        try:
            async with limit:
                self._waits[limit] = None
                yield
        except TimeoutError:
            self._check_usable()
            raise
        finally:
            self._waits.pop(limit, None)

    async def write_key(self, write: KeyWrite) -> bool:
        """Set an ephemeral key, and return whether the log accepted it."""
        self._check_usable()
        return await self.lease.write_key(write)

    async def keep(self, name: str, key: bytes, put: Put) -> bool:
        """Like `write_key`, for a caller that builds the command itself, as in 0.4.0."""
        return await self.write_key(CustomWrite(name, key, put))

    async def forget(self, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Stop maintaining one ephemeral key, or all keys of an object, once their writes end.

        Return them for `remember`. The keys stay in the cluster until the lease ends.
        """
        self._cluster.client.check_loop()
        overwrite = self.lease.begin_overwrite([(name, key)])
        if overwrite is None:
            return []
        try:
            await self.lease.wait_for_turn(overwrite, self._cluster.timeout)
            return self._holder.forget(name, key)
        finally:
            self.lease.end_overwrite(overwrite, has_changed=False, may_have_removed=False)

    def remember(self, forgotten: list[Ephemeral]) -> None:
        """Resume maintaining the keys that `forget` has returned."""
        for ephemeral in forgotten:
            self._holder.remember(ephemeral)
        self.lease.step_soon()

    def _check_usable(self) -> None:
        self._cluster.client.check_loop()
        if self._is_closing:
            raise MisuseError("the cluster is closed: use it inside its `async with` block")

    @asynccontextmanager
    async def _holding(
        self,
        make_request: Callable[[], LockRequest],
        timeout: float | None,
        what: str,
        on_lost: OnLost = None,
    ) -> AsyncGenerator[Hold]:
        """Wait for a lock or an item, and give it back on exit, unless a handle takes over.

        `what` is the category of the claim: `LOCK`, `ITEM` or `JOB`.
        """
        timeout = await self._reserve(what, timeout)
        is_reachable = True
        request = make_request()
        try:
            await self._wait_for_grant(request, timeout, f"{what} {request.lock!r}")
            async with self._guarding(request, what, on_lost) as hold:
                yield hold
            if hold.has_handle:
                self._check_usable()
                self._handles[request] = hold
        except UnavailableError:
            # Unless the error came from the caller's block, waiting for the release is pointless.
            is_reachable = request in self._blocks and not self._blocks[request].is_unreachable
            raise
        finally:
            self._waiting.pop(request, None)
            self._blocks.pop(request, None)
            if request not in self._handles:
                self._give_back(request, what)
                self.lease.step()
                has_pending_release = request.releases > 0
                if has_pending_release and is_reachable and not request.is_lost:
                    await self._wait_for_release(request, RELEASE_TIMEOUT)
        if request.is_lost and not request.is_acknowledged:  # the release did not find the claim
            raise self._report_loss(hold)

    async def _reserve(self, category: str, timeout: float | None) -> float | None:
        """Wait until this client is below its limit of claims. Return the remaining timeout.

        The wait always has a limit, because the other claims may depend on this one.
        """
        if not self._slots[category].locked():
            await self._slots[category].acquire()  # returns at once
            return timeout
        clock = asyncio.get_running_loop().time
        deadline = clock() + (self._cluster.timeout if timeout is None else timeout)
        try:
            async with asyncio.timeout_at(deadline):
                await self._slots[category].acquire()
        except TimeoutError:
            claims = "locks" if category == LOCK else "queue items"
            raise OverloadedError(
                f"this client already holds or waits for {self._limits[category]} {claims}, which "
                "is the limit: retry later, or spread the work over more clients"
            ) from None
        if self._is_closing:
            self._slots[category].release()
            raise MisuseError(CLOSED)
        return None if timeout is None else max(0.0, deadline - clock())

    async def _wait_for_grant(
        self, request: LockRequest, timeout: float | None, description: str
    ) -> None:
        """Wait for a lock or an item. A plain `TimeoutError` means the log confirmed it is busy."""
        loop = asyncio.get_running_loop()
        decided: asyncio.Future[None] = loop.create_future()
        self._waiting[request] = decided
        if timeout is not None:
            request.deadline = min(request.deadline, loop.time() + timeout)
        self.lease.step()
        if timeout:
            await asyncio.wait([decided], timeout=timeout)
            self.lease.step()
        try:
            # `decided` completes when the request is granted, or the log confirms that it is busy.
            async with asyncio.timeout(None if timeout is None else CONFIRM_TIMEOUT):
                await decided
        except TimeoutError:
            # `is_there` means that it was granted. In that case, only the optional call that
            # records this client's host and process ID is late.
            if not request.is_there:
                raise self.unavailable(description) from None
        if self._is_closing:
            raise MisuseError(CLOSED)
        if not request.is_there:
            raise TimeoutError(f"{description} was not granted in time")

    async def _wait_for_release(self, request: LockRequest, timeout: float | None) -> None:
        """Wait for the answer to a release or an acknowledgment, which continues in any case."""
        answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._ending[answered] = request
        try:
            self.lease.step_soon()
            await asyncio.wait([answered], timeout=timeout)
        finally:
            del self._ending[answered]

    def unavailable(self, what: str) -> UnavailableError:
        """Return the error for a wait that timed out without an answer from the cluster."""
        refusal = self._cluster.refusal and f", or {self._cluster.refusal}"
        return UnavailableError(
            f"{what} was not granted in time, because the cluster did not respond: check "
            f"that a quorum of its nodes is running and reachable{refusal}"
        )

    @asynccontextmanager
    async def _guarding(
        self, request: LockRequest, category: str, on_lost: OnLost
    ) -> AsyncGenerator[Hold]:
        """Cancel the block when the lock is lost, and raise `LockLostError`."""
        hold = self._new_hold(request, category, on_lost)
        guard = hold.guard
        try:
            async with guard:
                self._blocks[request] = hold
                hold.held.check()
                yield hold
        except TimeoutError:
            if not guard.expired():
                raise
        finally:
            has_expired = guard.expired() or self._has_expired(request)
            was_lost = has_expired and not request.is_acknowledged
            if was_lost:
                self._holder.lose(request)
                self._report_loss(hold)
        if was_lost:
            raise hold.held.lost()

    def _new_hold(self, request: LockRequest, category: str, on_lost: OnLost) -> Hold:
        thread = CALLING_THREAD.get()
        self._clock = asyncio.get_running_loop().time
        must_stop = partial(self._must_stop, request, thread)
        held = HeldLock(request.lock, request.token, must_stop, category)
        # `_update` postpones this timeout when the lease is renewed, and fires it after a loss.
        guard = asyncio.timeout_at(self._holder.good_until)
        return Hold(request, held, category, guard, asyncio.current_task(), thread, on_lost)

    def _has_expired(self, request: LockRequest) -> bool:
        return not request.token or self._clock() >= self._holder.good_until

    def _must_stop(self, request: LockRequest, thread: object) -> bool:
        """Whether `held.check()` raises. That is how closing stops a thread."""
        return self._has_expired(request) or (self._is_closing and thread is not None)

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

    def in_background(self, work: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Start a task for which `close` waits briefly."""
        task = asyncio.create_task(work)
        self._callbacks.add(task)
        task.add_done_callback(self._callbacks.discard)
        return task

    def begin_closing(self) -> None:
        """Stop granting locks, wake all waiters, and make `held.check()` raise in threads."""
        self._is_closing = True
        for granted in self._waiting.values():
            if not granted.done():
                granted.set_result(None)
        for limit in self._waits:
            if not limit.expired():
                limit.reschedule(-NEVER)

    def _running(self, closer: object) -> dict[LockRequest, Hold]:
        """Return the blocks that may still be running, except those of the closing task."""
        running: dict[LockRequest, Hold] = {}
        for request, hold in self._blocks.items():
            task = hold.task
            if task is not None and task is not closer and not task.done():
                running[request] = hold
        return running

    async def _cancel_holders(self, closer: object, *, interrupt_cleanup: bool) -> None:
        """Cancel the tasks that run blocks, and wait for them. Threads cannot be cancelled."""
        tasks: dict[asyncio.Task[Any], None] = {}
        for hold in self._running(closer).values():
            if hold.task is not None and hold.thread is None:
                tasks[hold.task] = None
        for task in tasks:
            if interrupt_cleanup or not task.cancelling():
                task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=CANCEL_TIMEOUT)

    async def close(self, closer: object, *, cancel_holders: bool) -> None:
        """Cancel and await the tasks that hold locks, except `closer`, and then end the lease.

        The lock of a block that is still running afterward is not released. It expires.
        """
        if cancel_holders:
            # The first round lets the tasks clean up. The second interrupts those that still run.
            await self._cancel_holders(closer, interrupt_cleanup=False)
            await self._cancel_holders(closer, interrupt_cleanup=True)
        for batch in self._batches:
            self._holder.cancel(batch)
        await self._return_handles()
        running = self._running(closer)
        for request in self._holder.requests:
            if request not in running:
                self._holder.give_back(request)
        self.lease.step()
        pending = [task for task in (*self.lease.calls, *self._callbacks) if task is not closer]
        while pending:  # for as long as the cluster answers releases and acknowledgments
            before = self._holder.pending_releases
            await asyncio.wait(pending, timeout=RELEASE_TIMEOUT)
            if not 0 < self._holder.pending_releases < before:
                break
        await self.lease.close()

    async def _return_handles(self) -> None:
        """Give back all handles, newest first, because each item returns to the front.

        This goes on in batches for as long as the cluster answers. A job whose release has not
        arrived when the lease ends would lose an attempt.
        """
        is_answering = True
        while self._handles:
            batch = list(islice(reversed(self._handles.values()), CLOSE_BATCH))
            for hold in batch:
                if not hold.request.is_finishing:
                    self._mark_lost(hold)
                if self.has_crashed and hold.what == JOB:
                    self._holder.abandon(hold.request)
                self._end_handle(hold)
            if self._handles and is_answering:
                last = batch[-1].request
                await self._wait_for_release(last, RELEASE_TIMEOUT)
                is_answering = last.releases == 0  # none of its releases is still unanswered

    def _update(self, now: float) -> None:
        """Wake the waiters, and cancel the blocks that have lost their locks."""
        is_closed = self.lease.is_closed
        for answered, request in self._ending.items():
            has_ended = is_closed or request.is_lost or request.releases == 0
            if has_ended and not answered.done():
                answered.set_result(None)
        if is_closed:
            self._fail_waiters(MisuseError(CLOSED), about=None)
            return
        for request, granted in self._waiting.items():
            # `is_there` means granted. The waiter also waits until the log has its process ID.
            is_granted = request.is_there and not self._holder.is_identifying
            if (is_granted or request.is_busy) and not granted.done():
                granted.set_result(None)
        for batch, answered in self._batches.items():
            if batch.is_done and not (self._holder.is_identifying or answered.done()):
                answered.set_result(None)
        self._update_blocks(now)
        self._update_handles()

    def _update_blocks(self, now: float) -> None:
        for request, hold in self._blocks.items():
            if request.is_lost:
                self._report_loss(hold)
            cancel_at = now if request.is_lost else self._holder.good_until
            if cancel_at != hold.guard.when() and not hold.guard.expired():
                hold.guard.reschedule(cancel_at)

    def _update_handles(self) -> None:
        """End the handles that have been lost or acknowledged."""
        ended = [request for request in self._handles if request.is_lost or request.is_acknowledged]
        lost_jobs = 0
        for request in ended:
            hold = self._handles[request]
            if request.is_lost and hold.what == JOB:  # there may be thousands: log them together
                self._mark_lost(hold)
                lost_jobs += 1
            elif request.is_lost:
                self._report_loss(hold)
            self._end_handle(hold)
        if lost_jobs:
            log.warning("%d received jobs were lost: other workers may have them by now", lost_jobs)

    def _fail_waiters(self, error: PaxosError, about: object) -> bool:
        """Raise this error in the waiter for `about`, or all for None. Return if there was one."""
        has_waiter = False
        for request, granted in (*self._waiting.items(), *self._batches.items()):
            if about in {None, request} and not granted.done():
                granted.set_exception(error)
                has_waiter = True
        return has_waiter


async def retrying(call: Callable[[], Awaitable[R]], subject: str = "a taken item") -> R:
    """Repeat an idempotent call until it has a result. The caller must limit the time."""
    while True:
        try:
            return await call()
        except FaultError as error:
            log.warning("no answer about %s, retrying: %s", subject, error)
            await asyncio.sleep(RETRY_DELAY)


def check_on_lost(on_lost: Any) -> None:
    """Raise `MisuseError` unless `on_lost` is None or can be called without arguments."""
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            if on_lost is not None:
                signature(on_lost, follow_wrapped=False).bind()  # a decorator may add arguments
    except TypeError as error:
        raise MisuseError(
            f"`on_lost` must be a function without arguments: {error!s:.99}"
        ) from None


async def _call_back(on_lost: Callable[[], object]) -> None:
    try:
        result = on_lost()
        if isawaitable(result):
            await result
    except Exception:
        log.exception("the on_lost callback of a lock raised an exception")


class _NamedLock:
    def __init__(self, cluster: ObjectClient, name: str) -> None:
        """Refer to the lock or election with this name."""
        self.name = check_text("a name", name)
        self._cluster = cluster


class ReadWriteLock(_NamedLock):
    """A lock for many readers or one writer. Get one with `cluster.rwlock("config")`.

    Readers and writers wait in one queue, so a reader that arrives after a waiting writer waits
    too. It is not reentrant, and a read lock cannot be upgraded. `read` and `write` have the same
    arguments and errors as `ObjectCluster.lock`.
    """

    def read(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that holds the lock for the block, along with other readers."""
        return self._cluster.locks.block("rwlock.read()", self.name, note, timeout, on_lost, READ)

    def write(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that holds the lock exclusively for the block."""
        return self._cluster.locks.block("rwlock.write()", self.name, note, timeout, on_lost, WRITE)


@compatible
class Election(_NamedLock):
    """A leader election. Get one with `cluster.election("scheduler")`.

    The leader holds the lock of the same name, and can publish a note, such as its address.
    """

    def lead(
        self, note: str | None = None, *, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that waits for the leadership and holds it for the block.

        The leadership can be lost in the same way as a lock: see `ObjectCluster.lock`.

        Args:
            note: What `leader` and `watch` return while this client leads. The default is the ID of
                this process's node, if it runs one.
            timeout: How many seconds to wait. By default, there is no limit.
            on_lost: A function to call if the leadership is lost, as for a lock.

        Raises:
            TimeoutError: A quorum confirmed that another client still led after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a subclass
                of `TimeoutError`.
            LockLostError: The leadership was lost while the block was running.
        """
        return self._cluster.locks.block("election.lead(...)", self.name, note, timeout, on_lost)

    async def leader(self) -> str | None:
        """Return the note of the current leader, or None if there is no leader."""
        line = await self._cluster.read_first_in_line(self.name)
        return line[0].note if line else None

    def watch(self, *, timeout: Timeout = None) -> AsyncGenerator[str | None]:
        """Yield the current leader's note, and then the new note whenever the leader changes.

        None means that there is no leader. Short-lived leaders may be skipped. During an outage,
        this logs warnings and retries.

        Args:
            timeout: Raise `TimeoutError` after this many seconds without a new leader, even in an
                outage. That ends the watch. By default, there is no limit.
        """
        return timed(self._leaders(), timeout)

    async def _leaders(self) -> AsyncGenerator[str | None]:
        call = Objects.first_in_line.call(self.name)
        leader: Claim | None = Claim(0, 0, "", 0)  # differs from every real result
        ask = partial(self._cluster.poll_first_in_line, self.name)
        async with aclosing(answers(ask, f"election {self.name!r}")) as lines:
            async for line in lines:
                previous = leader
                claims = call.decode(line)
                leader = claims[0] if claims else None
                if leader != previous:
                    yield None if leader is None else leader.note
