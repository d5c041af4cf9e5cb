"""The asyncio driver of a client's lease: locks, elections, taken items and ephemeral keys."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncGenerator, Callable, Iterator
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
from paxos.objects.lease_client import (
    RETRY_DELAY,
    Ephemeral,
    Holder,
    LockRequest,
    Order,
    claim_of,
    priority_of,
)
from paxos.objects.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects.machine import Objects
from paxos.objects.records import PLAIN, READ, WRITE, Claim, Retry, Terms
from paxos.objects.serializers import Timeout, check_seconds, check_text
from paxos.objects.signals import observe_shutdown
from paxos.runtime.log_client import answers
from paxos.state_machine._typed.versions import version_of
from paxos.state_machine.application import Call, UnknownCommandError

if TYPE_CHECKING:
    from paxos.objects.client import Calling

R = TypeVar("R")

LEASE_DURATION: Final = 10.0
"""How many seconds after its last successful renewal a client loses its locks, by default."""

GRACE: Final = 2.0
"""The minimum seconds between a client giving up its locks and their expiry in the log."""

IDENTIFY_TIMEOUT: Final = 0.5
"""Seconds to wait for the log to record the host and process ID before a block starts."""

MAX_LOCKS: Final = 500
"""How many locks one client may hold or wait for. Every renewal lists them all."""

CONFIRM_TIMEOUT: Final = 1.0
"""How many seconds past its timeout a waiter waits for confirmation that the lock is busy."""

RELEASE_TIMEOUT: Final = 1.0
"""How many seconds a block waits on exit for the release, which then continues in the background.
"""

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
    """The locks of one client. Sends the calls that its `Holder` requests."""

    def __init__(self, cluster: Calling, duration: float = LEASE_DURATION) -> None:
        """Start without locks. The lease lasts `duration` seconds."""
        self._cluster = cluster
        process = socket.gethostname(), os.getpid()
        self._holder = Holder(duration, cluster.client.rng, GRACE, process)
        self._waiting: dict[LockRequest | Ephemeral, asyncio.Future[None]] = {}
        self._blocks: dict[LockRequest, _Block] = {}
        self._calls: set[asyncio.Task[None]] = set()
        self._callbacks: set[asyncio.Task[None]] = set()
        self._puts: dict[asyncio.Task[None], Ephemeral] = {}
        """The writes of ephemeral keys that are in flight."""

        self._poller: asyncio.Task[None] | None = None
        """The long poll that waits for the log to grant a lock."""

        self._polled: bytes | None = None
        """The last result of the long poll."""

        self._is_closing = self._is_closed = self._is_step_scheduled = self._has_timer = False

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
            claim = self._holder.lease, request.number
            read = partial(self._cluster.read, Objects.item.call(*claim))
            request.is_refundable = retry is not None  # unless the block starts and fails
            begin = None if retry is None else Objects.attempt.call(*claim, retry)
            left = max(0.0, request.deadline - asyncio.get_running_loop().time())
            try:
                async with asyncio.timeout(None if timeout is None else left + CONFIRM_TIMEOUT):
                    # A claim keeps its item, so any node that has applied the grant may answer.
                    item = await read(stale=True) or await read()
                    if item is None:
                        raise self._report_loss(request)
                    attempt = await self._call_until_answered(begin) if begin else 0
            except TimeoutError:
                raise self._unavailable(f"{ITEM} {queue!r}") from None
            try:
                yield item, attempt  # any exception skips the acknowledgment
                request.is_finishing = True
                if not await self._call_until_answered(Objects.finish.call(*claim)):
                    raise self._report_loss(request)
            except BaseException as error:
                if is_shutdown is not None:
                    request.is_refundable = self._is_closing or is_shutdown(error)
                raise
            self._holder.finished(request)

    async def _call_until_answered(self, call: Call[R]) -> R:
        """Retry this command until it has a result. Losing the lease cancels this.

        The client resends the command under the same sequence number, and so gets the first result.
        A separate command could not detect that the first one had removed the item.
        """
        payload = self._cluster.marked(call).payload
        submit = self._cluster.client.submit
        while True:
            try:
                return call.decode(await submit(payload, NEVER, priority_of(call)))
            except FaultError as error:
                log.warning("no answer to %s, retrying: %s", call.name, error)
                await asyncio.sleep(RETRY_DELAY)

    async def keep(
        self, name: str, key: bytes, put: Callable[[int, list[int]], Call[bool | None]]
    ) -> bool:
        """Set an ephemeral key, and return whether the log accepted it.

        If it did not, or if this fails, an earlier ephemeral value is still maintained.
        """
        self._check_usable()
        earlier = await self.forget(name, key)
        ephemeral = self._holder.keep(name, key, put)
        is_set = self._waiting[ephemeral] = asyncio.get_running_loop().create_future()
        try:
            self._step()
            await is_set
        finally:
            del self._waiting[ephemeral]
            if not ephemeral.is_there:
                self._holder.drop(ephemeral)
                self.remember(earlier)
        return ephemeral.is_there

    async def forget(self, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Stop maintaining one ephemeral key, or all keys of an object, before they are written.

        This first waits for any in-flight writes of these keys, which could otherwise bring them
        back. If the caller's write fails, it must pass the result to `remember`.
        """
        self._cluster.client.check_loop()
        while in_flight := [
            ending
            for ephemeral, ending in self._being_set()
            if ephemeral.place[0] == name and key in {None, ephemeral.place[1]}
        ]:
            await asyncio.wait(in_flight)
        return self._holder.forget(name, key)

    def _being_set(self) -> Iterator[tuple[Ephemeral, asyncio.Future[None]]]:
        """Yield each key that is being set, with a future for the end of that write."""
        for ephemeral, is_set in self._waiting.items():
            if isinstance(ephemeral, Ephemeral):
                yield ephemeral, is_set
        for task, ephemeral in self._puts.items():
            yield ephemeral, task

    def remember(self, forgotten: list[Ephemeral]) -> None:
        """Resume maintaining these keys, because they were not changed."""
        for ephemeral in forgotten:
            self._holder.remember(ephemeral)
        if forgotten:
            self._step()

    def _check_usable(self) -> None:
        self._cluster.client.check_loop()
        if self._is_closing:
            raise MisuseError("the cluster is closed: use it inside its `async with` block")
        if len(self._waiting) >= MAX_LOCKS:
            raise MisuseError(f"a client can hold or await at most {MAX_LOCKS} locks: use fewer")

    @asynccontextmanager
    async def _holding(
        self,
        make_request: Callable[[], LockRequest],
        timeout: float | None,
        what: str,
        on_lost: OnLost = None,
    ) -> AsyncGenerator[tuple[LockRequest, HeldLock]]:
        request, is_reachable = make_request(), True
        try:
            await self._wait_for_grant(request, timeout, f"{what} {request.lock!r}")
            async with self._guarding(request, what, on_lost) as held:
                yield request, held
        except UnavailableError:
            is_reachable = request.is_there  # true if the block raised the error
            raise
        finally:
            self._waiting.pop(request, None)
            self._blocks.pop(request, None)
            self._holder.give_back(request)
            releasing = self._step()
            if releasing and is_reachable and not request.is_lost:
                await asyncio.wait(releasing, timeout=RELEASE_TIMEOUT)

    async def _wait_for_grant(self, request: LockRequest, timeout: float | None, what: str) -> None:
        """Wait for a lock or an item. A plain `TimeoutError` means the log confirmed it is busy."""
        loop = asyncio.get_running_loop()
        granted = self._waiting[request] = loop.create_future()
        request.deadline = NEVER if timeout is None else loop.time() + timeout
        self._step()
        if timeout:
            await asyncio.wait([granted], timeout=timeout)
            self._step()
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

    def _unavailable(self, what: str) -> UnavailableError:
        refusal = self._cluster.refusal and f", or {self._cluster.refusal}"
        return UnavailableError(
            f"{what} was not granted in time, because the cluster did not respond: check "
            f"that a quorum of its nodes is running and reachable{refusal}"
        )

    @asynccontextmanager
    async def _guarding(
        self, request: LockRequest, what: str, on_lost: OnLost
    ) -> AsyncGenerator[HeldLock]:
        """Cancel the block when the lock is lost, and raise `LockLostError`."""
        thread, now = CALLING_THREAD.get(), asyncio.get_running_loop().time

        def is_lost() -> bool:
            return not request.token or now() >= self._holder.good_until

        def must_stop() -> bool:
            return is_lost() or (self._is_closing and thread is not None)

        held = HeldLock(request.lock, request.token, must_stop, what)
        guard = asyncio.timeout_at(self._holder.good_until)
        try:
            async with guard:
                task = asyncio.current_task()
                self._blocks[request] = _Block(held, what, guard, task, thread, on_lost)
                held.check()
                yield held
        except TimeoutError:
            if not guard.expired():
                raise
        finally:
            was_lost = guard.expired() or is_lost()
            if was_lost:
                self._report_loss(request)
        if was_lost:
            raise held.lost()

    def _report_loss(self, request: LockRequest) -> LockLostError:
        """Log the loss of a block's lock and call `on_lost`, once. Return the error to raise."""
        block = self._blocks[request]
        if not block.is_reported:
            block.is_reported = True
            log.warning(
                "%s %r was lost: somebody else may have it by now", block.what, request.lock
            )
            if block.on_lost is not None:
                callback = asyncio.create_task(_call_back(block.on_lost))
                self._callbacks.add(callback)
                callback.add_done_callback(self._callbacks.discard)
        return block.held.lost()

    def begin_closing(self) -> None:
        """Stop granting locks, wake all waiters, and make `held.check()` raise in threads."""
        self._is_closing = True
        for request, granted in self._waiting.items():
            if isinstance(request, LockRequest) and not granted.done():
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
        self._step()
        if pending := [it for it in (*self._calls, *self._callbacks) if it is not closer]:
            await asyncio.wait(pending, timeout=RELEASE_TIMEOUT)
        self._is_closed = True
        self._step()
        ending = [*self._calls, *filter(None, [self._poller])]
        for task in ending:
            task.cancel()
        await asyncio.gather(*ending, return_exceptions=True)
        if (end := self._holder.end()) is not None:
            with suppress(PaxosError):  # the lease will expire instead
                client = self._cluster.client
                payload = self._cluster.marked(end).payload
                await client.submit(payload, RELEASE_TIMEOUT, priority_of(end))

    def _step(self) -> list[asyncio.Task[None]]:
        """Send the holder's calls, wake the waiters, and cancel the blocks that lost a lock."""
        self._is_step_scheduled = False
        if self._is_closed:
            self._fail_waiters(MisuseError(CLOSED))
            return []
        now = asyncio.get_running_loop().time()
        started = list(filter(None, map(self._send, self._holder.orders(now))))
        for request, granted in self._waiting.items():
            is_granted = request.is_there and not self._holder.is_identifying
            if (is_granted or request.is_busy) and not granted.done():
                granted.set_result(None)
        for request, block in self._blocks.items():
            if request.is_lost:
                self._report_loss(request)
            when = now if request.is_lost else self._holder.good_until
            if when != block.guard.when() and not block.guard.expired():
                block.guard.reschedule(when)
        if not (self._has_timer or self._holder.is_idle):
            asyncio.get_running_loop().call_later(RETRY_DELAY, self._on_timer)
            self._has_timer = True  # last, so that an interrupt cannot stop the renewals
        return started

    def _send(self, order: Order) -> asyncio.Task[None] | None:
        """Send a call, and return its task, unless it is the long poll."""
        task = asyncio.create_task(self._perform(order))
        if order.call.kind == "query":
            if self._poller is not None:
                self._poller.cancel()  # it polls an earlier lease
            self._poller = task
            return None
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)
        if isinstance(order.about, Ephemeral):
            self._puts[task] = order.about
            task.add_done_callback(self._puts.pop)
        return task

    def _on_timer(self) -> None:
        self._has_timer = False
        self._step()

    def _fail_waiters(
        self, error: PaxosError, about: LockRequest | Ephemeral | None = None
    ) -> None:
        """Raise this error in the waiter for `about`, or in all waiters."""
        for waiting, granted in self._waiting.items():
            if about in {None, waiting} and not granted.done():
                granted.set_exception(error)

    async def _perform(self, order: Order) -> None:
        perform = self._poll if order.call.kind == "query" else self._cluster.change
        is_optional = order.call.name == Objects.identify.name
        now = asyncio.get_running_loop().time
        try:
            result = await (self._identify if is_optional else perform)(order.call)
        except PaxosError as error:
            order.failed(now())
            if not is_optional:
                self._failed(order, error)
                return
        else:
            order.answered(result, now())
        if not self._is_step_scheduled:  # one step for all results that arrive together
            self._is_step_scheduled = True
            asyncio.get_running_loop().call_soon(self._step)

    async def _identify(self, call: Call[None]) -> None:
        """Record the host and process ID, if all nodes support that.

        The leader of a new cluster activates version 3 within a moment, but a lock may be faster.
        So this tries to activate it once. Unlike `change`, it does not wait for other nodes.
        """
        client, marked = self._cluster.client, self._cluster.marked(call)
        try:
            await client.call(marked, timeout=IDENTIFY_TIMEOUT)
        except UnknownCommandError:
            await client.activate_version(version_of(3, 1), timeout=IDENTIFY_TIMEOUT)
            await client.call(marked, timeout=IDENTIFY_TIMEOUT)

    def _failed(self, order: Order, error: PaxosError) -> None:
        """Report a failed call. Waiters for locks and items keep waiting through a fault."""
        about = order.about
        if not isinstance(error, FaultError):
            self._fail_waiters(error, about)
            if isinstance(about, Ephemeral):
                self._holder.drop(about)
        for waiting in self._waiting:
            if isinstance(waiting, Ephemeral) and (about is waiting or not self._holder.lease):
                self._fail_waiters(error, waiting)
        if isinstance(error, FaultError) or about not in self._waiting:
            log.warning("%s failed: %s", order.call.name, error)

    async def _poll(self, call: Call[Any]) -> Any:
        """Return the result of the holder's query when it changes, or when the poll expires."""
        changed = await self._cluster.read_when_changed(call, self._polled)
        self._polled = self._polled if changed is None else changed
        return None if self._polled is None else call.decode(self._polled)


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
    def __init__(self, cluster: Calling, name: str) -> None:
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
