"""The `async with` blocks that hold locks, leaderships and queue items."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable, signature
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from paxos._compat import compatible
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects._machine.store import LARGEST
from paxos.objects.contexts import ReusableContext, timed
from paxos.objects.ephemeral_keys import KeyWrite
from paxos.objects.lease_client import RETRY_DELAY, LeaseClient, LockRequest, claim_of
from paxos.objects.lease_driver import RELEASE_TIMEOUT, LeaseDriver
from paxos.objects.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects.machine import Objects
from paxos.objects.records import PLAIN, READ, WRITE, Claim, Retry, Terms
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

CONFIRM_TIMEOUT: Final = 1.0
"""How many seconds past its timeout a waiter waits for confirmation that the lock is busy."""

CANCEL_TIMEOUT: Final = 4.0
"""Seconds that `close` waits for a task that holds a lock, after each of two cancellations."""

OnLost: TypeAlias = Callable[[], object] | None

LOCK: Final = "the lock"
ITEM: Final = "the hold on an item of the queue"
CLOSED: Final = "the cluster was closed before this lock was free"

CALLING_THREAD: ContextVar[object] = ContextVar("asking", default=None)
"""The thread on whose behalf a task requests a lock. None if the task requests it for itself."""

log = logging.getLogger("paxos.objects")


@dataclass(eq=False, slots=True)
class _Block:
    """A running block that holds a lock or a queue item."""

    held: HeldLock
    what: str
    guard: asyncio.Timeout
    """Cancels the block when the lock is lost."""

    task: asyncio.Task[Any] | None
    thread: object
    """The thread for which the task holds the lock, or None if the task runs the block itself."""

    on_lost: OnLost = None
    is_reported: bool = False


class Locks:
    """The locks, taken items and ephemeral keys of one client."""

    def __init__(self, cluster: ObjectClient, duration: float = LEASE_DURATION) -> None:
        """Start without locks. The lease lasts `duration` seconds."""
        self._cluster = cluster
        process = socket.gethostname(), os.getpid()
        self._holder = LeaseClient(duration, cluster.client.rng, GRACE, process)
        self.lease = LeaseDriver(cluster, self._holder, self._update, self._fail_waiters)
        self._slots = {what: asyncio.Semaphore(MAX_LOCKS) for what in (LOCK, ITEM)}
        self._waiting: dict[LockRequest, asyncio.Future[None]] = {}
        """The requests that wait to be granted."""

        self._ending: dict[LockRequest, asyncio.Future[None]] = {}
        """The requests that wait for the answer to their release or acknowledgment."""

        self._blocks: dict[LockRequest, _Block] = {}
        self._callbacks: set[asyncio.Task[None]] = set()
        self._is_closing = False

    def block(self, usage: str, *arguments: Any) -> ReusableContext[HeldLock]:
        """Return a reusable context manager for `hold`. Misuse errors quote `usage`."""
        return ReusableContext(partial(self.hold, *arguments), f"{usage} as held")

    @asynccontextmanager
    async def hold(
        self, lock: str, note: str | None, timeout: Timeout, on_lost: OnLost, terms: Terms = PLAIN
    ) -> AsyncGenerator[HeldLock]:
        """Acquire a lock, and hold it for the block."""
        if note is None:
            server = self._cluster.server
            note = "" if server is None else server.identity.node_id
        check_text("the name of a lock", lock)
        check_text("a note", note)
        self._cluster.check_size(claim_of(lock, note, terms, LARGEST, LARGEST))
        check_on_lost(on_lost)
        self._check_usable()
        timeout = check_seconds(timeout, is_strict=terms != PLAIN)
        caller = CALLING_THREAD.get() or asyncio.current_task()
        may_nest = timeout is not None or 1 < terms.limit < READ.limit  # a semaphore
        if not may_nest and any(
            request.lock == lock and block.what == LOCK and (block.thread or block.task) is caller
            for request, block in self._blocks.items()
        ):
            log.warning(
                "the lock %r is not reentrant, and the caller already holds it: "
                "remove the nested block",
                lock,
            )
        want = partial(self._holder.want, lock, note, terms)
        async with self._holding(want, timeout, LOCK, on_lost) as (_, held):
            yield held

    @asynccontextmanager
    async def take(
        self, queue: str, kind: str, timeout: float | None, retry: Retry | None = None
    ) -> AsyncGenerator[tuple[bytes, int | None]]:
        """Wait for an item of a queue, and acknowledge it if the block exits normally.

        The block gets the item and its attempt number. That is 0 without `retry`, and None if the
        item has no attempts left.
        """
        self._check_usable()
        is_shutdown = None if retry is None else observe_shutdown()
        make_request = partial(self._holder.take, queue, kind, retry)
        async with self._holding(make_request, timeout, ITEM) as (request, _):
            claim = request.lease, request.number
            read = partial(self._cluster.read, Objects.item.call(*claim))
            request.is_refundable = retry is not None  # unless the block starts and fails
            left = max(0.0, request.deadline - asyncio.get_running_loop().time())
            try:
                async with asyncio.timeout(None if timeout is None else left + CONFIRM_TIMEOUT):
                    # A claim keeps its item, so any node that has applied the grant may answer.
                    item = await _retrying(partial(read, stale=True)) or await _retrying(read)
                    if item is None:
                        raise self._report_loss(self._blocks[request])
                    attempt = 0 if retry is None else await self._begin_attempt(*claim, retry)
            except TimeoutError:
                raise self._unavailable(f"{ITEM} {queue!r}") from None
            try:
                yield item, attempt  # any exception skips the acknowledgment
            except BaseException as error:
                if is_shutdown is not None:
                    request.is_refundable = self._is_closing or is_shutdown(error)
                raise
            self._holder.acknowledge(request)
            await self._wait_for_release(request, None)
            if not request.is_acknowledged:
                raise self._report_loss(self._blocks[request])

    async def _begin_attempt(self, lease: int, number: int, retry: Retry) -> int | None:
        call = Objects.attempt.call(lease, number, retry)
        return await _retrying(partial(self._cluster.change, call, timeout=NEVER))

    async def write_key(self, write: KeyWrite) -> bool:
        """Set an ephemeral key, and return whether the log accepted it."""
        self._check_usable()
        return await self.lease.write_key(write)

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
    ) -> AsyncGenerator[tuple[LockRequest, HeldLock]]:
        if self._slots[what].locked():
            timeout = await self._wait_for_slot(what, timeout)
        else:
            await self._slots[what].acquire()
        request, is_reachable = make_request(), True
        try:
            await self._wait_for_grant(request, timeout, f"{what} {request.lock!r}")
            async with self._guarding(request, what, on_lost) as block:
                yield request, block.held
        except UnavailableError:
            is_reachable = request.is_there  # true if the block raised the error
            raise
        finally:
            self._slots[what].release()
            self._waiting.pop(request, None)
            self._blocks.pop(request, None)
            self._holder.give_back(request)
            self.lease.step()
            if request.releases and is_reachable and not request.is_lost:
                await self._wait_for_release(request, RELEASE_TIMEOUT)
        if request.is_lost and not request.is_acknowledged:  # the release did not find the claim
            raise self._report_loss(block)

    async def _wait_for_slot(self, what: str, timeout: float | None) -> float | None:
        """Wait until this client has fewer than `MAX_LOCKS` claims. Return the remaining timeout.

        The wait always has a limit, because the other claims may depend on this one.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + (self._cluster.timeout if timeout is None else timeout)
        try:
            async with asyncio.timeout_at(deadline):
                await self._slots[what].acquire()
        except TimeoutError:
            claims = "locks" if what == LOCK else "queue items"
            raise OverloadedError(
                f"this client already holds or waits for {MAX_LOCKS} {claims}, which is the limit: "
                "retry later, or spread the work over more clients"
            ) from None
        if self._is_closing:
            self._slots[what].release()
            raise MisuseError(CLOSED)
        return None if timeout is None else max(0.0, deadline - now())

    async def _wait_for_grant(self, request: LockRequest, timeout: float | None, what: str) -> None:
        """Wait for a lock or an item. A plain `TimeoutError` means the log confirmed it is busy."""
        loop = asyncio.get_running_loop()
        granted = self._waiting[request] = loop.create_future()
        request.deadline = NEVER if timeout is None else loop.time() + timeout
        self.lease.step()
        if timeout:
            await asyncio.wait([granted], timeout=timeout)
            self.lease.step()
        try:
            async with asyncio.timeout(None if timeout is None else CONFIRM_TIMEOUT):
                await granted
        except TimeoutError:
            if not request.is_there:  # otherwise, only `_identify` is late
                raise self._unavailable(what) from None
        if self._is_closing:
            raise MisuseError(CLOSED)
        if not request.is_there:
            raise TimeoutError(f"{what} was not granted in time")

    async def _wait_for_release(self, request: LockRequest, timeout: float | None) -> None:
        """Wait for the answer to a release or an acknowledgment, which continues in any case."""
        answered = self._ending[request] = asyncio.get_running_loop().create_future()
        try:
            self.lease.step_soon()
            await asyncio.wait([answered], timeout=timeout)
        finally:
            del self._ending[request]

    def _unavailable(self, what: str) -> UnavailableError:
        refusal = self._cluster.refusal and f", or {self._cluster.refusal}"
        return UnavailableError(
            f"{what} was not granted in time, because the cluster did not respond: check "
            f"that a quorum of its nodes is running and reachable{refusal}"
        )

    @asynccontextmanager
    async def _guarding(
        self, request: LockRequest, what: str, on_lost: OnLost
    ) -> AsyncGenerator[_Block]:
        """Cancel the block when the lock is lost, and raise `LockLostError`."""
        thread, now = CALLING_THREAD.get(), asyncio.get_running_loop().time

        def is_lost() -> bool:
            return not request.token or now() >= self._holder.good_until

        def must_stop() -> bool:
            return is_lost() or (self._is_closing and thread is not None)

        held = HeldLock(request.lock, request.token, must_stop, what)
        guard = asyncio.timeout_at(self._holder.good_until)
        block = _Block(held, what, guard, asyncio.current_task(), thread, on_lost)
        try:
            async with guard:
                self._blocks[request] = block
                held.check()
                yield block
        except TimeoutError:
            if not guard.expired():
                raise
        finally:
            was_lost = (guard.expired() or is_lost()) and not request.is_acknowledged
            if was_lost:
                self._holder.lose(request)
                self._report_loss(block)
        if was_lost:
            raise held.lost()

    def _report_loss(self, block: _Block) -> LockLostError:
        """Log the loss of a block's lock and call `on_lost`, once. Return the error to raise."""
        if not block.is_reported:
            block.is_reported = True
            log.warning(
                "%s %r was lost: somebody else may have it by now", block.what, block.held.lock
            )
            if block.on_lost is not None:
                callback = asyncio.create_task(_call_back(block.on_lost))
                self._callbacks.add(callback)
                callback.add_done_callback(self._callbacks.discard)
        return block.held.lost()

    def begin_closing(self) -> None:
        """Stop granting locks, wake all waiters, and make `held.check()` raise in threads."""
        self._is_closing = True
        for granted in self._waiting.values():
            if not granted.done():
                granted.set_result(None)

    def _running(self, closer: object) -> dict[LockRequest, _Block]:
        """Return the blocks that may still be running, except those of the closing task."""
        return {
            request: block
            for request, block in self._blocks.items()
            if block.task is not None and block.task is not closer and not block.task.done()
        }

    async def close(self, closer: object, *, cancel_holders: bool) -> None:
        """Cancel and await the tasks that hold locks, except `closer`, and then end the lease.

        The lock of a block that is still running afterward is not released. It expires.
        """
        for is_second_try in (False, True) if cancel_holders else ():
            blocks = self._running(closer).values()
            tasks = dict.fromkeys(b.task for b in blocks if b.task and b.thread is None)
            for task in tasks:
                if is_second_try or not task.cancelling():  # do not interrupt its cleanup
                    task.cancel()
            if tasks:
                await asyncio.wait(tasks, timeout=CANCEL_TIMEOUT)
        running = self._running(closer)
        for request in self._holder.requests:
            if request not in running:
                self._holder.give_back(request)
        self.lease.step()
        if pending := [it for it in (*self.lease.calls, *self._callbacks) if it is not closer]:
            await asyncio.wait(pending, timeout=RELEASE_TIMEOUT)
        await self.lease.close()

    def _update(self, now: float) -> None:
        """Wake the waiters, and cancel the blocks that have lost their locks."""
        is_closed = self.lease.is_closed
        for request, answered in self._ending.items():
            if (is_closed or not request.releases) and not answered.done():
                answered.set_result(None)
        if is_closed:
            self._fail_waiters(MisuseError(CLOSED), None)
            return
        for request, granted in self._waiting.items():
            is_granted = request.is_there and not self._holder.is_identifying
            if (is_granted or request.is_busy) and not granted.done():
                granted.set_result(None)
        for request, block in self._blocks.items():
            if request.is_lost:
                self._report_loss(block)
            when = now if request.is_lost else self._holder.good_until
            if when != block.guard.when() and not block.guard.expired():
                block.guard.reschedule(when)

    def _fail_waiters(self, error: PaxosError, about: object) -> bool:
        """Raise this error in the waiter for `about`, or all for None. Return if there was one."""
        has_waiter = False
        for request, granted in self._waiting.items():
            if about in {None, request} and not granted.done():
                granted.set_exception(error)
                has_waiter = True
        return has_waiter


async def _retrying(call: Callable[[], Awaitable[R]]) -> R:
    """Repeat an idempotent call until it has a result. Losing the lease cancels this."""
    while True:
        try:
            return await call()
        except FaultError as error:
            log.warning("no answer about a taken item, retrying: %s", error)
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
        if isawaitable(result := on_lost()):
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
                before, leader = leader, next(iter(call.decode(line)), None)
                if leader != before:
                    yield None if leader is None else leader.note
