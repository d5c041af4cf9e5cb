"""Locks and elections: one program at a time. Also all else that ends with a program.

async with cluster.lock("invoices") as held:
    await stock.set("bolt", 4, holding=held)
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from paxos._compat import compatible
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects.contexts import Repeatable
from paxos.objects.lease_client import RETRY_DELAY, Ephemeral, Holder, LockRequest, Order
from paxos.objects.lock_handle import HeldLock, LockLostError, UnavailableError
from paxos.objects.machine import LARGEST, Objects
from paxos.objects.records import Claim
from paxos.objects.serializers import check_seconds, check_text
from paxos.runtime.log_client import answers
from paxos.state_machine.application import Call

if TYPE_CHECKING:
    from paxos.objects.client import Calling

LENGTH: Final = 10.0
"""After how many seconds without a sign of life a program loses its locks."""

MAX_LOCKS: Final = 500
"""How many locks one program may hold and wait for. Each renewal names them all."""

ASKING_TIMEOUT: Final = 1.0
"""How many seconds after its timeout a waiter gives the cluster to confirm that a lock is busy."""

RELEASE_TIMEOUT: Final = 1.0
"""How many seconds a block waits at its end until the lock is free. After that, the program goes on
to free it in the background."""

CANCEL_TIMEOUT: Final = 4.0
"""How many seconds `close` waits for a task that holds a lock, before and after a second cancel."""

LOCK: Final = "the lock"
ITEM: Final = "the hold on an item of the queue"

ASKING: ContextVar[object] = ContextVar("asking", default=None)
"""The thread that asks for a lock. None if the current task does."""

log = logging.getLogger("paxos.objects")


@dataclass(eq=False, slots=True)
class _Block:
    """A block that runs under a lock, or works on an item."""

    held: HeldLock
    what: str
    guard: asyncio.Timeout
    """Cancels the block when the lock is lost."""

    task: asyncio.Task[Any] | None
    thread: object
    """The thread for which the task holds the lock, or None if the task runs the block itself."""

    is_reported: bool = False


class Locks:
    """The locks of one connection to a cluster. Performs what a `Holder` orders."""

    def __init__(self, cluster: Calling, length: float = LENGTH) -> None:
        """Begin without any lock. After `length` seconds of silence, all are lost."""
        self._cluster = cluster
        self._holder = Holder(length, cluster.client.rng)
        self._waiting: dict[LockRequest | Ephemeral, asyncio.Future[None]] = {}
        self._blocks: dict[LockRequest, _Block] = {}
        self._calls: set[asyncio.Task[None]] = set()
        self._puts: dict[asyncio.Task[None], Ephemeral] = {}
        """Ephemeral keys that are being set."""

        self._question: asyncio.Task[None] | None = None
        """Waits until the log grants a lock."""

        self._heard: bytes | None = None
        """The last answer to it."""

        self._turning: asyncio.Task[None] | None = None
        self._is_closing = self._is_closed = self._will_turn = False

    @asynccontextmanager
    async def hold(
        self, lock: str, note: str | None, timeout: float | None
    ) -> AsyncGenerator[HeldLock]:
        """Wait for a lock, and hold it as long as the block lasts.

        See `ObjectCluster.lock`.
        """
        if note is None:
            server = self._cluster.server
            note = "" if server is None else server.identity.node_id
        check_text("the name of a lock", lock)
        check_text("a note", note)
        self._cluster.marked(Objects.claim.call(lock, LARGEST, LARGEST, note))  # or it is refused
        self._check_room()
        check_seconds(timeout)
        asking = ASKING.get() or asyncio.current_task()
        if timeout is None and any(
            wanted.lock == lock and block.what == LOCK and (block.thread or block.task) is asking
            for wanted, block in self._blocks.items()
        ):
            log.warning("the lock %r is held by the code that waits for it: use one block", lock)
        async with self._holding(partial(self._holder.want, lock, note), timeout) as (_, held):
            yield held

    @asynccontextmanager
    async def take(self, queue: str, kind: str, timeout: float | None) -> AsyncGenerator[bytes]:
        """Wait for an item of a queue. It is gone when the block ends well.

        Otherwise, it returns. Raises the errors of `hold`.
        """
        self._check_room()
        check_seconds(timeout)
        request = partial(self._holder.take, queue, kind)
        async with self._holding(request, timeout, ITEM) as (wanted, _):
            lease = self._holder.lease
            item = await self._cluster.read(Objects.item.call(lease, wanted.number))
            if item is None:
                raise self._report_loss(wanted)
            yield item  # an exception of any kind skips the acknowledgment
            if not await self._until_answered(Objects.finish.call(lease, wanted.number)):
                raise self._report_loss(wanted)
            self._holder.finished(wanted)

    async def _until_answered(self, call: Call[bool]) -> bool:
        """Repeat this command until the log answers, or the lease ends.

        The client repeats it under the same number, so it gets the first answer. A second command
        could not tell that the first one has removed the item.
        """
        marked = self._cluster.marked(call)
        while True:
            try:
                return await self._cluster.client.call(marked, timeout=NEVER)
            except FaultError as error:
                log.warning("no answer to %s, and trying again: %s", call.name, error)
                await asyncio.sleep(RETRY_DELAY)

    async def keep(
        self, name: str, key: bytes, put: Callable[[int, list[int]], Call[bool | None]]
    ) -> None:
        """Set a key of an object, and keep it as long as this program lives.

        Raises the errors of `LogClient`. Then an earlier value is kept.
        """
        self._check_room()
        earlier = await self.forget(name, key)
        ephemeral = self._holder.keep(name, key, put)
        is_set = self._waiting[ephemeral] = asyncio.get_running_loop().create_future()
        try:
            self._turn()
            await is_set
        finally:
            del self._waiting[ephemeral]
            if not ephemeral.is_there:
                self._holder.drop(ephemeral)
                self.remember(earlier)

    async def forget(self, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Keep this key no longer, or none of this object, because this program changes it.

        If it is just being set, first wait until that has ended: otherwise it could come back.
        Returns what was kept. If the change fails, give that to `remember`.
        """
        self._cluster.client.check_loop()
        while under_way := [
            ending
            for each, ending in self._being_set()
            if each.place[0] == name and key in {None, each.place[1]}
        ]:
            await asyncio.wait(under_way)
        return self._holder.forget(name, key)

    def _being_set(self) -> Iterator[tuple[Ephemeral, asyncio.Future[None]]]:
        """Yield each key that a task sets, or that is being set again, and what ends then."""
        for each, is_set in self._waiting.items():
            if isinstance(each, Ephemeral):
                yield each, is_set
        for task, each in self._puts.items():
            yield each, task

    def remember(self, forgotten: list[Ephemeral]) -> None:
        """Go on to keep these keys, because they were not changed."""
        for each in forgotten:
            self._holder.remember(each)
        if forgotten:
            self._turn()

    def _check_room(self) -> None:
        self._cluster.client.check_loop()
        if self._is_closing:
            raise MisuseError("the cluster is closed: use it inside the block of `join`, `connect`")
        if len(self._waiting) >= MAX_LOCKS:
            raise MisuseError(f"this program has {MAX_LOCKS} locks, or waits for them: use fewer")

    @asynccontextmanager
    async def _holding(
        self, request: Callable[[], LockRequest], timeout: float | None, what: str = LOCK
    ) -> AsyncGenerator[tuple[LockRequest, HeldLock]]:
        wanted, is_reachable = request(), True
        try:
            await self._until_granted(wanted, timeout, f"{what} {wanted.lock!r}")
            async with self._guarding(wanted, what) as held:
                yield wanted, held
        except UnavailableError:
            is_reachable = wanted.is_there  # or the error came from the block
            raise
        finally:
            self._waiting.pop(wanted, None)
            self._blocks.pop(wanted, None)
            self._holder.give_back(wanted)
            releasing = self._turn()
            if releasing and is_reachable and not wanted.is_lost:
                await asyncio.wait(releasing, timeout=RELEASE_TIMEOUT)

    async def _until_granted(self, wanted: LockRequest, timeout: float | None, what: str) -> None:
        """Wait for a lock or an item. Only the log's reply can make this a plain `TimeoutError`."""
        loop = asyncio.get_running_loop()
        granted = self._waiting[wanted] = loop.create_future()
        wanted.patient_until = NEVER if timeout is None else loop.time() + timeout
        self._turn()
        if timeout:
            await asyncio.wait([granted], timeout=timeout)
            self._turn()
        try:
            async with asyncio.timeout(None if timeout is None else ASKING_TIMEOUT):
                await granted
        except TimeoutError:
            raise UnavailableError(
                f"{what} was not granted in time, because the cluster did not respond: check that "
                "a quorum of its nodes is running and reachable"
            ) from None
        if self._is_closing:
            raise MisuseError("the cluster was closed before this lock was free")
        if not wanted.is_there:
            raise TimeoutError(f"{what} was not granted in time")

    @asynccontextmanager
    async def _guarding(self, wanted: LockRequest, what: str) -> AsyncGenerator[HeldLock]:
        """Cancel the block when the lock is lost, and raise `LockLostError`."""
        thread, now = ASKING.get(), asyncio.get_running_loop().time

        def is_lost() -> bool:
            return not wanted.token or now() >= self._holder.good_until

        def must_stop() -> bool:
            return is_lost() or (self._is_closing and thread is not None)

        held = HeldLock(wanted.lock, wanted.token, must_stop, what)
        guard = asyncio.timeout_at(self._holder.good_until)
        try:
            async with guard:
                self._blocks[wanted] = _Block(held, what, guard, asyncio.current_task(), thread)
                held.check()
                yield held
        except TimeoutError:
            if not guard.expired():
                raise
        finally:
            was_lost = guard.expired() or is_lost()
            if was_lost:
                self._report_loss(wanted)
        if was_lost:
            raise held.lost()

    def _report_loss(self, wanted: LockRequest) -> LockLostError:
        """Log once that a block has lost its lock, and return the error for it."""
        block = self._blocks[wanted]
        if not block.is_reported:
            block.is_reported = True
            log.warning("%s %r was lost: somebody else may have it by now", block.what, wanted.lock)
        return block.held.lost()

    def begin_closing(self) -> None:
        """Grant no more locks, wake all waiters, and let `held.check()` stop threads."""
        self._is_closing = True
        for wanted, granted in self._waiting.items():
            if isinstance(wanted, LockRequest) and not granted.done():
                granted.set_result(None)

    def _running(self, closer: object) -> dict[LockRequest, _Block]:
        """Return the blocks that may still be at work, apart from those of the closing task."""
        return {
            wanted: block
            for wanted, block in self._blocks.items()
            if block.task is not None and block.task is not closer and not block.task.done()
        }

    async def close(self, closer: object, *, cancel_holders: bool) -> None:
        """Cancel and await the tasks that hold locks, except `closer`, and then end the lease.

        If a block is still running in the end, its lock is not released, but expires.
        """
        for insists in (False, True) if cancel_holders else ():
            blocks = self._running(closer).values()
            tasks = dict.fromkeys(b.task for b in blocks if b.task and b.thread is None)
            for task in tasks:
                if insists or not task.cancelling():  # do not interrupt its cleanup
                    task.cancel()
            if tasks:
                await asyncio.wait(tasks, timeout=CANCEL_TIMEOUT)
        running = self._running(closer)
        for wanted in self._holder.requests:
            if wanted not in running:
                self._holder.give_back(wanted)
        self._turn()
        if self._calls:
            await asyncio.wait(self._calls, timeout=RELEASE_TIMEOUT)
        self._is_closed = True
        self._turn()
        ending = [*self._calls, *filter(None, [self._turning, self._question])]
        for task in ending:
            task.cancel()
        await asyncio.gather(*ending, return_exceptions=True)
        end = self._holder.end()
        if end is not None:
            with suppress(PaxosError):  # then it ends by itself, but later
                client = self._cluster.client
                await client.call(self._cluster.marked(end), timeout=RELEASE_TIMEOUT)

    def _turn(self) -> list[asyncio.Task[None]]:
        """Do what the holder orders now, and tell those who wait for a lock, or have lost one."""
        self._will_turn = False
        if self._is_closed:
            self._refuse(MisuseError("the cluster was closed before this lock was free"))
            return []
        now = asyncio.get_running_loop().time()
        begun = list(filter(None, map(self._begin, self._holder.orders(now))))
        for wanted, granted in self._waiting.items():
            is_busy = isinstance(wanted, LockRequest) and wanted.is_busy
            if (wanted.is_there or is_busy) and not granted.done():
                granted.set_result(None)
        for wanted, block in self._blocks.items():
            if wanted.is_lost:
                self._report_loss(wanted)
            when = now if wanted.is_lost else self._holder.good_until
            if when != block.guard.when() and not block.guard.expired():
                block.guard.reschedule(when)
        if self._turning is None or self._turning.done():
            self._turning = asyncio.create_task(self._turn_often())
        return begun

    def _begin(self, order: Order) -> asyncio.Task[None] | None:
        """Send a call. Return its task, unless it is the question, which waits for long."""
        task = asyncio.create_task(self._perform(order))
        if order.call.kind == "query":
            if self._question is not None:
                self._question.cancel()  # it is about an earlier lease
            self._question = task
            return None
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)
        if isinstance(order.about, Ephemeral):
            self._puts[task] = order.about
            task.add_done_callback(self._puts.pop)
        return task

    async def _turn_often(self) -> None:
        while not self._holder.is_idle:
            await asyncio.sleep(RETRY_DELAY)
            self._turn()

    def _refuse(self, error: PaxosError, about: LockRequest | Ephemeral | None = None) -> None:
        """Give this error to the one who waits for this, or to all who wait for anything."""
        for waiting, granted in self._waiting.items():
            if about in {None, waiting} and not granted.done():
                granted.set_exception(error)

    async def _perform(self, order: Order) -> None:
        perform = self._ask if order.call.kind == "query" else self._cluster.change
        now = asyncio.get_running_loop().time
        try:
            answer = await perform(order.call)
        except PaxosError as error:
            order.failed(now())
            self._failed(order, error)
        else:
            order.answered(answer, now())
            if not self._will_turn:  # once for all answers that come together
                self._will_turn = True
                asyncio.get_running_loop().call_soon(self._turn)

    def _failed(self, order: Order, error: PaxosError) -> None:
        """Tell whom it concerns. Only locks and items are waited for until a fault has passed."""
        about = order.about
        if not isinstance(error, FaultError):
            self._refuse(error, about)
            if isinstance(about, Ephemeral):
                self._holder.drop(about)
        for waiting in [each for each in self._waiting if isinstance(each, Ephemeral)]:
            if about is waiting or not self._holder.lease:
                self._refuse(error, waiting)
        if isinstance(error, FaultError) or about not in self._waiting:
            log.warning("%s failed: %s", order.call.name, error)

    async def _ask(self, call: Call[Any]) -> Any:
        """Return the answer to the holder's question when it changes, or after a moment."""
        news = await self._cluster.read_when_changed(call, self._heard)
        self._heard = self._heard if news is None else news
        return None if self._heard is None else call.decode(self._heard)


@compatible
class Election:
    """An election. Its leader holds a lock, and may leave a note for others: its address, say."""

    def __init__(self, cluster: Calling, name: str) -> None:
        """Use the election of this name."""
        self.name = check_text("a name", name)
        self._cluster = cluster

    def lead(
        self, note: str | None = None, *, timeout: float | None = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Wait until this program leads, and lead as long as the block lasts. See `Locks.hold`."""
        return Repeatable(
            partial(self._cluster.locks.hold, self.name, note, timeout),
            "election.lead(...) as held",
        )

    async def leader(self) -> str | None:
        """Return the note of the leader, or None if nobody leads."""
        line = await self._cluster.read(Objects.line.call(self.name))
        return line[0].note if line else None

    async def watch(self) -> AsyncGenerator[str | None]:
        """Yield the note of the leader, and again when another one leads, or nobody."""
        call = Objects.line.call(self.name)
        leader: Claim | None = Claim(0, 0, "", 0)  # another one than any answer has
        ask = partial(self._cluster.read_when_changed, call)
        async with aclosing(answers(ask, f"election {self.name!r}")) as lines:
            async for line in lines:
                before, leader = leader, next(iter(call.decode(line)), None)
                if leader != before:
                    yield None if leader is None else leader.note
