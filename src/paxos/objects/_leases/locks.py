"""Holding locks, leaderships and queue items.

Each is acquired as a `Hold`. With a handle, the user releases it explicitly. A block releases it on
exit, and is cancelled if the hold is lost.
"""

import asyncio
import logging
import sys
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from inspect import signature
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

from paxos.errors import FaultError, MisuseError
from paxos.objects._client.contexts import ReusableContext
from paxos.objects._client.deadlines import (
    OneTry,
    deadline_after,
    give_up_time,
    moving_timeout,
    time_until,
    wait_of,
)
from paxos.objects._client.fences import Fence, Fencing, Guard, Scope
from paxos.objects._client.names import lock_name, stored_text
from paxos.objects._client.signals import is_crash, observe_shutdown
from paxos.objects._client.thread_fences import pass_fences_to_threads
from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.handles import AcquiredLock, OnLost
from paxos.objects._leases.holds import CALLING_THREAD, ITEM, JOB, LOCK, Hold, Holds
from paxos.objects._leases.lease_client import claim_of
from paxos.objects._leases.lease_driver import CallSender
from paxos.objects._leases.lease_requests import BatchRequest, LockRequest
from paxos.objects._leases.lock_handle import HeldLock, UnavailableError
from paxos.objects._leases.pending_call import RETRY_DELAY
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST
from paxos.objects._machine.structs import PLAIN, READ, Retry, Source, Terms
from paxos.objects._queues.queue_hints import QueueHints
from paxos.objects._values.limits import check_name
from paxos.state_machine._errors import CommandError
from paxos.state_machine._types.serializers import Timeout, check_seconds
from paxos.timing import NEVER

LEASE_DURATION: Final = 10.0
"""How many seconds after its last successful renewal a client loses its locks, by default."""

MAX_LOCKS: Final = 500
"""How many locks one client holds or waits for at a time. The same limit applies to queue items,
but separately, so that a block that has an item can always ask for a lock.
"""

MAX_JOBS: Final = 10_000
"""How many jobs of `receive` one client holds or claims at a time."""

CANCEL_TIMEOUT: Final = 4.0
"""Seconds that `close` waits for a task that holds a lock, after each of two cancellations."""

CLOSE_BATCH: Final = 100
"""How many handles `close` gives back at a time. Each batch gets `RELEASE_TIMEOUT` seconds."""

log = logging.getLogger("paxos.objects")


class TakenItem(NamedTuple):
    """An encoded queue item that this client holds."""

    data: bytes
    attempt: int | None
    """The attempt's number. It is 0 without retry options, and None if the item must be skipped."""

    hold: Hold


class _Owner(CallSender, Protocol):
    """The `ObjectClient` of a `Locks`. In a forked child, it replaces both of these members."""

    locks: Locks
    _default_note: str


class Locks(Holds):
    """The locks, taken items and ephemeral keys of one client."""

    def __init__(self, cluster: _Owner, duration: float = LEASE_DURATION) -> None:
        """Start without locks. The lease lasts `duration` seconds."""
        super().__init__(cluster, duration, {LOCK: MAX_LOCKS, ITEM: MAX_LOCKS, JOB: MAX_JOBS})
        self._owner = cluster
        self.fencing = Fencing()
        self.hints = QueueHints()
        self.turns: dict[str, int] = {}
        """When `receive` last served each queue, as a running number, oldest first."""

        self._crash: BaseException | None = None
        """The exception that closed the cluster, if any. It costs each received job an attempt."""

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
            return self._owner.locks.hold(lock, note, timeout, on_lost, terms)

        return ReusableContext(hold, f"{usage} as held", is_exclusive=terms.limit == 1)

    @asynccontextmanager
    async def hold(
        self, lock: str, note: str | None, timeout: Timeout, on_lost: OnLost, terms: Terms = PLAIN
    ) -> AsyncGenerator[HeldLock]:
        """Acquire a lock, and hold it for the block, whose writes it fences."""
        pass_fences_to_threads()
        hold = await self._acquire_lock(lock, note, timeout, on_lost, terms)
        fence = Fence(self.fencing, hold.request, hold.held)
        scope = Scope(fence)
        try:
            async with self._block(hold):
                try:
                    scope.enter(sys._getframe(1))  # pyright: ignore[reportPrivateUsage] - it is documented
                    yield replace(hold.held, _fence=fence)
                finally:
                    fence.begin_leaving(was_lost=hold.held.is_lost)
        finally:
            fence.end(was_lost=hold.was_lost or hold.request.is_lost)
            scope.leave()

    async def acquire(
        self,
        lock: str,
        note: str | None,
        timeout: Timeout,
        on_lost: OnLost,
        caller: asyncio.Task[Any] | None,
    ) -> AcquiredLock:
        """Acquire a lock until its handle is released. It fences this task, and `caller`."""
        pass_fences_to_threads()
        timeout = check_seconds(timeout, is_strict=True)
        hold = await self._acquire_lock(lock, note, timeout, on_lost, PLAIN)
        token = hold.held.fencing_token
        is_lost = partial(self._must_stop, hold.request, hold.thread)
        fence = Fence(self.fencing, hold.request, hold.held)
        scope = Scope(fence)
        handle = AcquiredLock(lock, token, is_lost, _locks=self, _hold=hold, _scope=scope)
        fence.handle = weakref.ref(handle)
        scope.enter(sys._getframe(1))  # pyright: ignore[reportPrivateUsage] - it is documented
        if caller is not None and _is_suspended(caller):
            caller.get_context().run(Scope(fence).enter, None)
        return handle

    async def send_fenced[R](self, send: Callable[[Guard], Awaitable[R]]) -> R:
        """Send a write under its default fences. Raises `LockLostError` after a loss."""
        write = self.fencing.begin_write()
        while True:
            try:
                return await send(write.guard())
            except CommandError as error:
                if not write.is_fenced_off(error):
                    raise
            deadline = deadline_after(self._cluster.timeout)
            for request in write.releases():
                await self._wait_for_release(request, NEVER, until=deadline)

    async def _acquire_lock(
        self, lock: str, note: str | None, timeout: Timeout, on_lost: OnLost, terms: Terms
    ) -> Hold:
        """Check the arguments of a lock, and wait for it."""
        if note is None:
            note = self._owner._default_note  # pyright: ignore[reportPrivateUsage] - not for applications
        name = lock_name(lock)
        check_name(name)
        note = stored_text("a note", note)
        # `LARGEST` stands for the lease and the claim number, which are not known yet.
        self._cluster.check_size(claim_of(name, note, terms, LARGEST, LARGEST))
        check_on_lost(on_lost)
        self._check_usable()
        timeout = check_seconds(timeout, is_strict=terms != PLAIN)
        is_semaphore = 1 < terms.limit < READ.limit  # a read lock's limit is nearly infinite
        if timeout is None and not is_semaphore and self._is_in_block_of(name):
            log.warning(
                "the lock %r is not reentrant, and the caller already holds it: "
                "remove the nested block",
                lock,
            )
        make_request = partial(self._lease_client.want, name, note, terms)
        hold = await self._acquire(make_request, wait_of(timeout), LOCK, on_lost)
        if lock is not name:  # the handle shows the name as it was given
            hold.held = replace(hold.held, lock=lock)
        return hold

    def _is_in_block_of(self, lock: str) -> bool:
        """Whether the calling task or thread is inside a block that holds this lock."""
        caller = CALLING_THREAD.get() or asyncio.current_task()
        blocks = [hold for hold in self._holds.values() if hold.guard and hold.what == LOCK]
        return caller in [hold.thread or hold.task for hold in blocks if hold.request.lock == lock]

    @asynccontextmanager
    async def hold_item(self, source: Source, timeout: float | None) -> AsyncGenerator[TakenItem]:
        """Wait for an item, and acknowledge it if the block exits normally."""
        self._check_usable()
        deadline = deadline_after(timeout)
        # A block that a shutdown interrupts has not failed.
        is_shutdown = observe_shutdown(may_wrap_handlers=source.retry is not None)
        taken = await self._take_if_ready(source, timeout)
        if taken is None:
            hold = await self._claim_item(source, time_until(deadline), ITEM)
        else:
            hold = taken.hold
        async with self._block(hold):
            if taken is None:
                taken = await self._fetch_item(hold, source.retry, deadline)
                self.hints.of(source.name).record_claim(hold.request, taken.data)
            try:
                yield taken
            except BaseException as error:
                hold.request.is_refundable = self._is_closing or is_shutdown(error)
                raise
            hold.request.is_refundable = False  # the job has run, even if it was lost meanwhile
            await self.acknowledge(hold)

    async def _take_if_ready(self, source: Source, timeout: float | None) -> TakenItem | None:
        """Try a batch of one, if the queue probably has an item.

        A batch needs one round trip, while a claim needs two or three. But only a claim can wait
        for an item to arrive.
        """
        hint = self.hints.of(source.name)
        if not hint.is_usually_ready:
            return None
        batch = BatchRequest([source], is_ordered=True, limit=1)
        items = await self.take_batch(batch, timeout, f"{ITEM} {source.name!r}", ITEM)
        if not items:
            hint.ready_streak = 0
            return None
        return items[0]

    async def _claim_item(
        self, source: Source, timeout: float | None, category: str, max_wait: float = NEVER
    ) -> Hold:
        make_request = partial(self._lease_client.take, source.name, source.kind, source.retry)
        return await self._acquire(make_request, timeout, category, max_wait=max_wait)

    async def receive_item[R](
        self,
        source: Source,
        timeout: float | None,
        max_wait: float,
        make_job: Callable[[TakenItem], R],
    ) -> R:
        """Wait for an item, and pass it to `make_job`. If that raises, the attempt has failed."""
        self._check_usable()
        deadline = deadline_after(timeout)
        hold = await self._claim_item(source, timeout, JOB, max_wait)
        try:
            async with self._cancel_on_loss(hold):
                taken = await self._fetch_item(hold, source.retry, deadline)
                try:
                    job = make_job(taken)
                except Exception:
                    hold.request.is_refundable = False
                    raise
            self._check_usable()
        except BaseException:
            request = hold.request
            await self._leave(request, JOB, wait=not hold.is_unreachable, until=request.give_up_at)
            raise
        return job

    async def _fetch_item(self, hold: Hold, retry: Retry | None, deadline: float) -> TakenItem:
        """Read the item that a claim has taken, and count the attempt if there is a `retry`."""
        lease = hold.request.lease
        number = hold.request.number
        read = partial(self._cluster.read, Objects.delivery.call(lease, number))

        def fixed_limit() -> float:
            return hold.request.give_up_at

        is_one_try = isinstance(deadline, OneTry)
        gives_up_at = give_up_time(self._cluster, deadline) if is_one_try else fixed_limit
        try:
            async with moving_timeout(gives_up_at):
                # A claim keeps its item, so any node that has applied the grant may answer.
                taken = await retrying(partial(read, stale=True)) or await retrying(read)
                if taken is None:
                    raise self._report_loss(hold)
                attempt = 0 if retry is None else await self._begin_attempt(lease, number, retry)
        except TimeoutError:
            hold.is_unreachable = True
            raise self.unavailable(f"{hold.what} {hold.held.lock!r}") from None
        hold.is_redelivery = taken.is_redelivery
        return TakenItem(taken.item, attempt, hold)

    async def _begin_attempt(self, lease: int, number: int, retry: Retry) -> int | None:
        call = Objects.attempt.call(lease, number, retry)
        return await retrying(partial(self._cluster.change, call, holding=False, timeout=NEVER))

    async def take_batch(
        self, batch: BatchRequest, timeout: float | None, description: str, category: str = JOB
    ) -> list[TakenItem]:
        """Take the items that are ready now. The caller must end each of their holds."""
        self._check_usable()
        self._clock = asyncio.get_running_loop().time
        capacity = self._capacity[category]
        timeout = await self._reserve(category, timeout)
        reserved = 1
        while reserved < batch.limit and not capacity.locked():
            await capacity.acquire()  # returns at once
            reserved += 1
        batch.limit = reserved
        gives_up_at = give_up_time(self._cluster, deadline_after(timeout))
        try:
            await self._wait_for_batch(batch, gives_up_at, description)
            reserved -= len(batch.granted)
        except BaseException as error:
            refunded = self._lease_client.cancel(batch)
            self.lease.step()
            if refunded and not isinstance(error, UnavailableError):
                await self._wait_for_release(refunded[0], self.lease.release_timeout, gives_up_at())
            raise
        finally:
            for _ in range(reserved):
                capacity.release()
        items: list[TakenItem] = []
        for request, taken in batch.granted.items():
            if self._has_expired(request):
                self._give_back(request, category)
                self.lease.step_soon()
                continue
            hold = self._new_hold(request, category, None)
            attempt = 0 if taken.retry is None else taken.attempts
            hold.is_redelivery = taken.is_redelivery
            items.append(TakenItem(taken.item, attempt, hold))
        return items

    async def _wait_for_batch(
        self, batch: BatchRequest, deadline: Callable[[], float], description: str
    ) -> None:
        answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._batches[batch] = answered
        self._lease_client.take_many(batch)
        try:
            self.lease.step_promptly()
            async with self.waiting_until(deadline):
                await answered
        except TimeoutError:
            if not batch.is_done:
                raise self.unavailable(description) from None
        finally:
            del self._batches[batch]
        self._check_usable()

    async def write_key(self, write: KeyWrite) -> bool:
        """Set an ephemeral key, and return whether the log accepted it."""
        self._check_usable()
        return await self.lease.write_key(write)

    def note_closing_error(self, error: BaseException | None) -> None:
        """Record the exception, if any, during which the cluster is closed. Threads may do this."""
        if self._crash is None and is_crash(error):
            self._crash = error

    @property
    def is_idle(self) -> bool:
        """Whether closing would take nothing away: no lock, job, key, or item to put back."""
        return self.lease.is_idle and not self._background_tasks

    @property
    def is_closing(self) -> bool:
        """Whether `begin_closing` has been called."""
        return self._is_closing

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
        for request, hold in self._holds.items():
            task = hold.task
            if hold.guard and task is not None and task is not closer and not task.done():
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
            self._lease_client.cancel(batch)
        await self._return_handles()
        running = self._running(closer)
        for request in self._lease_client.requests:
            if request not in running:
                self._lease_client.give_back(request)
        await self._finish_calls(closer)
        await self.lease.close()
        self.fencing.is_closed = True

    async def _finish_calls(self, closer: object) -> None:
        """Wait for pending batches, releases and acknowledgments while they make progress.

        `closer` is the task that closes the client, which must not wait for itself.
        """
        client = self._lease_client
        while True:
            self.lease.step()
            tasks = (*self.lease.calls, *self._background_tasks)
            pending = [task for task in tasks if task is not closer]
            if not pending:
                return
            batches_before = client.pending_batches
            releases_before = client.pending_releases
            await asyncio.wait(pending, timeout=self.lease.release_timeout)
            # The items of a batch that was answered just now still have to be given back.
            was_batch_answered = client.pending_batches < batches_before
            are_releases_draining = 0 < client.pending_releases < releases_before
            if not (was_batch_answered or are_releases_draining):
                return

    async def _return_handles(self) -> None:
        """Give back all handles, newest first, because each item returns to the front.

        This goes on in batches for as long as the cluster answers. A job whose release has not
        arrived when the lease ends would lose an attempt.
        """
        is_answering = True
        while batch := self._newest_handles():
            for hold in batch:
                if not hold.request.is_finishing:
                    self._mark_lost(hold)
                has_crashed = self._crash is not None and self._crash is not hold.earlier_error
                if has_crashed and hold.what == JOB:
                    self._lease_client.abandon(hold.request)
                self._end_handle(hold)
            if is_answering and self._newest_handles():
                last = batch[-1].request
                await self._wait_for_release(last, self.lease.release_timeout)
                is_answering = last.releases == 0  # none of its releases is still unanswered

    def _newest_handles(self) -> list[Hold]:
        handles = (hold for hold in reversed(self._holds.values()) if hold.guard is None)
        return list(islice(handles, CLOSE_BATCH))


def calling_task() -> asyncio.Task[Any] | None:
    """Return the current task, or None, even without an event loop."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


def _is_suspended(task: asyncio.Task[Any]) -> bool:
    """Whether nothing runs in the context of a task now, so that this code may enter it."""
    current = asyncio.current_task()
    if current is None or task.get_loop() is not current.get_loop():
        return False
    return task.get_context() is not current.get_context()


async def retrying[R](call: Callable[[], Awaitable[R]], subject: str = "a taken item") -> R:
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
