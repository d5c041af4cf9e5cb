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
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from paxos._compat import compatible
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects.contexts import Repeatable
from paxos.objects.lease_client import RETRY_DELAY, Ephemeral, Holder, LockRequest, Order
from paxos.objects.lock_handle import HeldLock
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
"""How many seconds a program waits at least to hear whether a lock is free."""

RELEASE_TIMEOUT: Final = 1.0
"""How many seconds a block waits at its end until the lock is free. After that, the program goes on
to free it in the background."""

ITEM: Final = "the hold on an item of the queue"

ASKING: ContextVar[object] = ContextVar("asking", default=None)
"""The thread that asks for a lock. None if the current task does."""

log = logging.getLogger("paxos.objects")


class Locks:
    """The locks of one connection to a cluster. Performs what a `Holder` orders."""

    def __init__(self, cluster: Calling, length: float = LENGTH) -> None:
        """Begin without any lock. After `length` seconds of silence, all are lost."""
        self._cluster = cluster
        self._holder = Holder(length, cluster.client.rng)
        self._waiting: dict[LockRequest | Ephemeral, asyncio.Future[None]] = {}
        self._guards: dict[LockRequest, asyncio.Timeout] = {}
        """Timeouts that cancel blocks whose locks are lost."""

        self._holders: dict[str, object] = {}
        """The task or thread that has each lock."""

        self._calls: set[asyncio.Task[None]] = set()
        self._puts: dict[asyncio.Task[None], Ephemeral] = {}
        """Ephemeral keys that are being set."""

        self._question: asyncio.Task[None] | None = None
        """Waits until the log grants a lock."""

        self._heard: bytes | None = None
        """The last answer to it."""

        self._turning: asyncio.Task[None] | None = None
        self._is_closed = self._will_turn = False

    @asynccontextmanager
    async def hold(
        self, lock: str, note: str | None, timeout: float | None
    ) -> AsyncGenerator[HeldLock]:
        """Wait for a lock, and hold it as long as the block lasts.

        By default, the note is the name of this program's node. Raises `TimeoutError` if that takes
        too long, and `LockLostError` if it is lost meanwhile.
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
        if timeout is None and self._holders.get(lock) is asking:
            log.warning("the lock %r is held by the code that waits for it: use one block", lock)
        async with self._holding(self._holder.want(lock, note), lock, timeout) as held:
            self._holders[lock] = asking
            try:
                yield held
            finally:
                self._holders.pop(lock, None)

    @asynccontextmanager
    async def take(self, queue: str, kind: str, timeout: float | None) -> AsyncGenerator[bytes]:
        """Wait for an item of a queue. It is gone when the block ends well.

        Otherwise, it returns. Raises the errors of `hold`.
        """
        self._check_room()
        check_seconds(timeout)
        wanted = self._holder.take(queue, kind)
        async with self._holding(wanted, queue, timeout, ITEM) as held:
            lease = self._holder.lease
            item = await self._cluster.read(Objects.item.call(lease, wanted.number))
            if item is None:
                raise held.lost()
            yield item
            if not await self._until_answered(Objects.finish.call(lease, wanted.number)):
                raise held.lost()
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
        if self._is_closed:
            raise MisuseError("the cluster is closed: use it inside the block of `join`, `connect`")
        if len(self._waiting) >= MAX_LOCKS:
            raise MisuseError(f"this program has {MAX_LOCKS} locks, or waits for them: use fewer")

    @asynccontextmanager
    async def _holding(
        self, wanted: LockRequest, name: str, timeout: float | None, what: str = "the lock"
    ) -> AsyncGenerator[HeldLock]:
        loop = asyncio.get_running_loop()
        granted = self._waiting[wanted] = loop.create_future()
        now = loop.time
        if timeout is not None:
            wanted.patient_until = now() + timeout
            timeout = max(timeout, ASKING_TIMEOUT)
        try:
            self._turn()
            await _until_granted(granted, timeout, f"{what} {name!r}")

            def is_lost() -> bool:
                return not wanted.token or now() >= self._holder.good_until

            held = HeldLock(name, wanted.token, is_lost, what)
            async with self._guarding(wanted, held):
                yield held
        finally:
            del self._waiting[wanted]
            self._holder.give_back(wanted)
            releasing = self._turn()
            if releasing and not wanted.is_lost:
                await asyncio.wait(releasing, timeout=RELEASE_TIMEOUT)

    @asynccontextmanager
    async def _guarding(self, wanted: LockRequest, held: HeldLock) -> AsyncGenerator[None]:
        """Cancel the block when the lock is lost, and raise `LockLostError`."""
        held.check()
        guard = asyncio.timeout_at(self._holder.good_until)
        try:
            async with guard:
                self._guards[wanted] = guard
                try:
                    yield
                finally:
                    del self._guards[wanted]
        except TimeoutError:
            if guard.expired():
                raise held.lost() from None
            raise
        held.check()

    async def close(self) -> None:
        """Let the last calls end. Tasks that wait for a lock hear that the cluster is closed.

        Locks of tasks that go on are lost when their lease ends.
        """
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
            if granted.done():
                continue
            if wanted.is_there:
                granted.set_result(None)
            elif isinstance(wanted, LockRequest) and wanted.in_line and now >= wanted.patient_until:
                granted.set_exception(TimeoutError())
        for wanted, guard in self._guards.items():
            when = now if wanted.is_lost else self._holder.good_until
            if when != guard.when() and not guard.expired():
                guard.reschedule(when)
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


async def _until_granted(granted: asyncio.Future[None], timeout: float | None, what: str) -> None:
    """Wait until somebody gets this. Raises `TimeoutError` if that takes too long."""
    try:
        async with asyncio.timeout(timeout):
            await granted
    except TimeoutError:
        raise TimeoutError(f"{what} was not granted in time") from None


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
