"""How the items of queues reach a worker: into the block of `take`, or as a `ReceivedJob`."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.msgpack import encode

from paxos.errors import FaultError, MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.deadlines import (
    NO_WAIT,
    HasClient,
    OneTry,
    deadline_after,
    give_up_time,
    moving_timeout,
    not_past,
    now,
    time_until,
    wait_of,
)
from paxos.objects._leases.handles import ReceivedJob
from paxos.objects._leases.lease_requests import BatchRequest
from paxos.objects._leases.lock_handle import LockLostError, UnavailableError
from paxos.objects._leases.locks import TakenItem, retrying
from paxos.objects._leases.pending_call import RETRY_DELAY
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queues import MAX_BATCH
from paxos.objects._machine.state import LARGEST
from paxos.objects._machine.structs import Retry, Source
from paxos.objects._queues.queue_hints import MAX_REMEMBERED, QueueHint
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._waiting.semaphore import FifoSemaphore
from paxos.objects._waiting.waits import Subject
from paxos.runtime._client.client_driver import answer_timeout
from paxos.state_machine._classes.application import Call
from paxos.state_machine._errors import CommandError
from paxos.timing import NEVER

UNREADABLE_DELAY: Final = 1.0
"""Seconds that a worker waits after it has failed to decode every item of a queue."""

WAIT_IN_LINE: Final = 0.25
"""Seconds that a receiver of several queues waits at the one whose item another worker got first.

Meanwhile it gets the next item directly, so that not every item makes all idle workers write.
"""

WAIT_IN_ONLY_LINE: Final = 5.0
"""The same for a receiver of one queue. It has a limit, because a claim needs lease renewals."""

SKIP_GRACE: Final = 0.5
"""How many seconds past its timeout a worker keeps skipping items, to find one that may run."""

SKIP_ANSWERS: Final = 10
"""On a slow network, a call with a timeout of 0 keeps skipping for this many answer timeouts."""

BUSY_HINT_TTL: Final = 1.0
"""Seconds for which a queue that had items left is assumed to be non-empty."""

MAX_SOURCES: Final = 32
"""The maximum number of queues in one batch, because their names are written to the log."""

MIN_POLL_SECONDS: Final = 0.5
"""With less time left, a receiver reads before it polls, because a poll ends at the deadline."""

NONE_READY: Final = encode([])

log = logging.getLogger("paxos.objects")


class _SkipError(Exception):
    """An item cannot be processed, and must be given back without an acknowledgment."""


@dataclass(eq=False)
class Consumer[V]:
    """Gets one item that this client can decode from one queue."""

    cluster: ObjectClient
    name: str
    kind: str
    coder: StoredCoder[V]
    retry: Retry | None
    given_name: str | None = None

    resume_at: float = field(default=-NEVER, init=False)
    """When to try again, after no item of the queue could be decoded."""

    _skips_left: int = field(default=0, init=False)
    """How many more items may be ahead of the decodable one that `is_stuck` has seen."""

    _logged: set[int] = field(default_factory=set[int], init=False)
    """The hashes of the items that have been logged as undecodable."""

    @property
    def shown_name(self) -> str:
        """The name as the program gave it, which may be an enum member."""
        return self.name if self.given_name is None else self.given_name

    @property
    def source(self) -> Source:
        """The queue and its options, in the form that commands take."""
        return Source(self.name, self.kind, self.retry)

    @property
    def hint(self) -> QueueHint:
        """What this client remembers about the queue."""
        return self.cluster.locks.hints.of(self.name)

    @asynccontextmanager
    async def take(self, timeout: float | None) -> AsyncGenerator[tuple[V, int]]:
        """Wait for an item, and hold it for the block, which also gets the attempt's number."""
        deadline = deadline_after(wait_of(timeout))
        if timeout is not None and timeout <= 0:
            await self._check_not_empty()
        while True:
            while await self.is_stuck(deadline):
                if now() >= deadline:
                    raise TimeoutError(f"the queue {self.name!r} has no item that can be decoded")
                await asyncio.sleep(min(self.resume_at, deadline) - now())
                deadline = not_past(deadline)  # a blocked event loop is not an outage
            with suppress(_SkipError):
                async with self.cluster.locks.hold_item(self.source, time_until(deadline)) as taken:
                    delivery = self.decode(taken)
                    if delivery is not None:
                        yield delivery
                        return
                    taken.hold.leave_by = give_up_time(self.cluster, deadline)()
                    raise _SkipError
            if _must_stop_skipping(self.cluster, deadline):
                raise TimeoutError(f"no item of the queue {self.name!r} could be started in time")

    async def try_receive(self, timeout: float | None, max_wait: float) -> ReceivedJob[V] | None:
        """Claim an item, and return it as a job. Return None if the item had to be skipped.

        Raises:
            TimeoutError: The queue was empty after `max_wait` or `timeout` seconds.
        """
        locks = self.cluster.locks
        with suppress(_SkipError, LockLostError):
            return await locks.receive_item(self.source, timeout, max_wait, self.job_of)
        return None

    def job_of(self, taken: TakenItem) -> ReceivedJob[V]:
        """Like `decode`, but return a job, or raise `_SkipError`."""
        delivery = self.decode(taken)
        if delivery is None:
            raise _SkipError
        item, attempt = delivery
        job = ReceivedJob(self.cluster.locks, taken.hold, item, attempt, taken.hold.is_redelivery)
        job.queue = self.shown_name
        return job

    def decode(self, taken: TakenItem) -> tuple[V, int] | None:
        """Return the item and its attempt's number, or None if the caller has to release it."""
        if taken.attempt is None:
            return None
        try:
            return self.coder.decode(taken.data), taken.attempt
        except MisuseError as error:
            if self._has_dead_letters:
                item = _describe(taken.data)
                log.warning("%s: attempt at %s failed: %s", self._label, item, error)
                return None
            if hash(taken.data) not in self._logged:
                self._logged.add(hash(taken.data))
                self.log_move(taken.data, error)
            taken.hold.request.goes_to_back = True
            self.hint.has_undecodable = True
            self.hint.last_reported = hash(taken.data)
            self._skips_left -= 1
            return None

    def log_move(self, data: bytes, error: MisuseError) -> None:
        """Log that an undecodable item goes to the end of the queue."""
        log.warning("%s: moving the item %s to the end: %s", self._label, _describe(data), error)

    async def is_stuck(self, deadline: float) -> bool:
        """Whether the queue has only items that cannot be decoded. If so, set `resume_at`.

        This only reads, so that such items are moved only to reach one behind them.
        """
        if self._has_dead_letters or not self.hint.has_undecodable or self._skips_left > 0:
            return False
        end = None
        while end != 0:
            call = Objects.page.call(self.name, self.kind, end, 0)
            page = await self._read(partial(self.cluster.read, call), deadline)
            if page is None or not page.entries or await self._can_decode_any(page.entries):
                self.hint.has_undecodable = False
                self._skips_left = 0 if page is None else page.start + len(page.entries)
                return False
            if end is None:
                _, newest = page.entries[0]
                self._report_once(newest)
            if _must_stop_skipping(self.cluster, deadline):
                return False  # the remaining pages may have a decodable item
            end = page.start
        self.resume_at = now() + UNREADABLE_DELAY
        return True

    def _report_once(self, data: bytes) -> None:
        if hash(data) != self.hint.last_reported:
            self.hint.last_reported = hash(data)
            item = _describe(data)
            log.warning("%s: leaving the undecodable item %s in the queue", self._label, item)

    async def _can_decode_any(self, entries: list[tuple[bytes, bytes]]) -> bool:
        for _, data in entries:
            try:
                self.coder.decode(data)
            except MisuseError:
                await asyncio.sleep(0)  # a page may have thousands of items
            except Exception:  # noqa: BLE001 - it is raised once that item is taken
                return True
            else:
                return True
        return False

    async def _read[R](self, read: Callable[[], Awaitable[R]], deadline: float) -> R:
        return await _read_with_retries(deadline, self.cluster, read, f"the queue {self.name!r}")

    @property
    def _has_dead_letters(self) -> bool:
        return self.retry is not None and self.retry.max_attempts is not None

    async def _check_not_empty(self) -> None:
        """Raise what `take(timeout=0)` raises if the queue is empty, without any write."""
        try:
            async with moving_timeout(give_up_time(self.cluster, deadline_after(NO_WAIT))):
                if await self._size_of(self.name):
                    return
                if self.retry is not None and self.retry.dead_letters is not None:
                    await self._size_of(self.retry.dead_letters)  # this checks its type
        except (FaultError, TimeoutError) as error:
            raise UnavailableError(
                f"the queue {self.name!r} could not be read, because the cluster did not respond: "
                "check that a quorum of its nodes is running and reachable"
            ) from error
        raise TimeoutError(f"the queue {self.name!r} is empty")

    async def _size_of(self, name: str) -> int:
        return await self.cluster.read(Objects.size.call(name, self.kind))

    @property
    def _label(self) -> str:
        return f"<{self.kind} {self.name!r}>"


def _must_stop_skipping(cluster: HasClient, deadline: float) -> bool:
    """Whether it is too late to try another item. A positive timeout never grows."""
    grace = SKIP_GRACE
    if isinstance(deadline, OneTry):
        grace = SKIP_ANSWERS * answer_timeout(cluster.client, SKIP_GRACE / SKIP_ANSWERS)
    return now() >= deadline + grace


class Receiver[V]:
    """One call of `receive`. It only reads until one of its queues has an item."""

    def __init__(
        self,
        consumers: Sequence[Consumer[V]],
        timeout: float | None,
        *,
        is_ordered: bool = False,
    ) -> None:
        self._consumers = consumers
        self._cluster = consumers[0].cluster
        self._locks = self._cluster.locks
        self._deadline = deadline_after(wait_of(timeout))
        self._is_ordered = is_ordered

    async def receive(self) -> ReceivedJob[V]:
        """Return one job."""
        (job,) = await self.receive_many(1)
        return job

    async def receive_many(self, limit: int) -> list[ReceivedJob[V]]:
        """Return at least one job."""
        await self._cluster.waits.pace()
        self._deadline = not_past(self._deadline)  # a busy event loop is not an outage
        queues = tuple((queue.name, queue.kind) for queue in self._consumers)
        turns = self._cluster.waits.receivers_of(queues)
        has_turn = await self._wait_for_turn(turns)
        try:
            return await self._receive(limit)
        finally:
            if has_turn:
                turns.release()

    async def _wait_for_turn(self, turns: FifoSemaphore) -> bool:
        """Return False at the deadline. The call then tries once without a turn."""
        limit = nullcontext() if turns.free else self._idling(self._deadline)
        try:
            async with limit:
                await turns.acquire()
        except TimeoutError:
            return False
        return True

    @asynccontextmanager
    async def _idling(self, until: float) -> AsyncGenerator[None]:
        """Limit a wait. If a blocked event loop ends it late, the cluster still gets its time."""
        try:
            async with self._locks.waiting_until(lambda: until):
                yield
        finally:
            self._deadline = not_past(self._deadline)

    async def _receive(self, limit: int) -> list[ReceivedJob[V]]:
        while True:
            ready = self._probably_ready() or await self._wait_until_ready()
            usable = [queue for queue in ready if not await queue.is_stuck(self._deadline)]
            jobs = await self._take(self._in_serving_order(usable), limit) if usable else []
            if jobs:
                return jobs
            if not ready or _must_stop_skipping(self._cluster, self._deadline):
                raise TimeoutError(f"no job arrived in time in {self._names()}")

    def _probably_ready(self) -> list[Consumer[V]]:
        """Return the queues that had items left a moment ago, if a batch covers the others too."""
        if len(self._consumers) > MAX_SOURCES:
            return []
        if any(consumer.hint.has_undecodable for consumer in self._consumers):
            return []
        return [consumer for consumer in self._consumers if now() < consumer.hint.busy_until]

    def _in_serving_order(self, consumers: list[Consumer[V]]) -> list[Consumer[V]]:
        if self._is_ordered:
            return consumers
        return sorted(consumers, key=lambda consumer: self._locks.turns.get(consumer.name, 0))

    def _mark_served(self, queue: str) -> None:
        turns = self._locks.turns
        latest = next(reversed(turns.values()), 0)
        turns.pop(queue, None)
        turns[queue] = latest + 1
        if len(turns) > MAX_REMEMBERED:
            del turns[next(iter(turns))]

    async def _take(self, ready: list[Consumer[V]], limit: int) -> list[ReceivedJob[V]]:
        """Take a batch. Fall back to a single claim, which can wait, and has no size limit."""
        asked = ready[:MAX_SOURCES]
        if len(self._consumers) <= MAX_SOURCES:  # the others may have items by now
            active = [queue for queue in self._consumers if queue.resume_at <= now()]
            asked = self._in_serving_order(active)
        for consumer in asked:
            consumer.hint.busy_until = -NEVER
        if _have_conflicting_types(asked):
            return await self._take_one(ready)

        batch = self._batch_for(asked, limit)
        timeout = time_until(self._deadline)
        items = await self._locks.take_batch(batch, timeout, f"a job of {self._names()}")
        remaining = [queue for queue in asked if queue.name in batch.ready]
        if not items:
            are_all_empty = not remaining and len(batch.sources) == len(asked)
            may_wait = self._max_wait() > 0 and now() < self._deadline
            if are_all_empty and not may_wait:
                return []
            return await self._take_one(remaining or ready)
        for consumer in remaining:
            consumer.hint.busy_until = now() + BUSY_HINT_TTL
        jobs = self._jobs_of(items, asked)
        if not jobs:
            items[-1].hold.leave_by = give_up_time(self._cluster, self._deadline)()
            await self._locks.finish_release(items[-1].hold)
        return jobs

    def _batch_for(self, consumers: list[Consumer[V]], limit: int) -> BatchRequest:
        """Return a request for as many of these queues as fit into one command."""
        sources = [queue.source for queue in consumers]
        batch = BatchRequest(sources, self._is_ordered, min(limit, MAX_BATCH))
        while len(sources) > 1 and not self._cluster.fits(batch.command(LARGEST, LARGEST)):
            sources.pop()
        return batch

    def _jobs_of(self, items: list[TakenItem], asked: list[Consumer[V]]) -> list[ReceivedJob[V]]:
        """Decode a batch, and release the items that cannot be decoded."""
        by_name = {consumer.name: consumer for consumer in reversed(asked)}
        jobs: list[ReceivedJob[V]] = []
        for taken in items:
            name = taken.hold.request.lock
            self._mark_served(name)
            try:
                jobs.append(by_name[name].job_of(taken))
            except _SkipError:
                self._locks.begin_release(taken.hold, has_failed=True)
            except BaseException:  # raised by user code, such as a validator
                for other in reversed(items):
                    self._locks.begin_release(other.hold, has_failed=other is taken)
                raise
        return jobs

    async def _take_one(self, ready: list[Consumer[V]]) -> list[ReceivedJob[V]]:
        for consumer in ready:
            self._mark_served(consumer.name)
            # Wait only at the last queue, so that an empty one does not hold up the others.
            max_wait = self._max_wait() if consumer is ready[-1] else 0.0
            try:
                job = await consumer.try_receive(time_until(self._deadline), max_wait)
            except UnavailableError:
                raise
            except TimeoutError:  # another worker was faster
                if _must_stop_skipping(self._cluster, self._deadline):
                    break
            else:
                return [] if job is None else [job]
        return []

    def _max_wait(self) -> float:
        if len(self._consumers) == 1:
            return WAIT_IN_ONLY_LINE
        return 0.0 if self._is_ordered else WAIT_IN_LINE

    async def _wait_until_ready(self) -> list[Consumer[V]]:
        """Return the consumers whose queues have items. There may be none after the deadline."""
        # A poll also finds the items that are there already, but only a read proves their absence.
        must_read = self._deadline - now() < MIN_POLL_SECONDS
        while True:
            # Skip the consumers that are pausing after items that could not be decoded.
            active: list[Consumer[V]] = []
            wake_at = self._deadline
            for consumer in self._consumers:
                if consumer.resume_at <= min(now(), self._deadline):
                    active.append(consumer)
                else:
                    wake_at = min(wake_at, consumer.resume_at)
            call = Objects.ready_queues.call([(queue.name, queue.kind) for queue in active])
            if must_read:
                ready_indexes = await self._read(call)
                if ready_indexes or now() >= self._deadline:
                    break
            ready_indexes = await self._poll(call, wake_at)
            if ready_indexes:
                break
            must_read = True
        return [active[index] for index in ready_indexes]

    async def _read(self, call: Call[list[int]]) -> list[int]:
        async def read() -> list[int]:
            return await self._cluster.waits.in_turn(partial(self._cluster.read, call))

        return await _read_with_retries(self._deadline, self._cluster, read, self._names())

    async def _poll(self, call: Call[list[int]], until: float) -> list[int]:
        """Wait until a queue has items. Return an empty list at `until`, or after an error."""
        subjects = [Subject(queue.name, queue.kind) for queue in self._consumers]
        try:
            async with self._idling(until):
                while True:
                    result = await self._cluster.waits.poll_keys(call, NONE_READY, subjects)
                    if result is not None:
                        return call.decode(result)
        except TimeoutError:
            return []
        except FaultError, CommandError:  # the next read reports it, if it persists
            await asyncio.sleep(RETRY_DELAY)
            return []

    def _names(self) -> str:
        names = ", ".join(repr(consumer.name) for consumer in self._consumers)
        noun = "queue" if len(self._consumers) == 1 else "queues"
        return f"the {noun} {names:.200}"


def _have_conflicting_types[V](consumers: Sequence[Consumer[V]]) -> bool:
    """Whether one of these queues gets the dead letters of one with another type.

    A batch could create that queue, and then fail on its type after it has taken other items.
    """
    return any(
        other.name == queue.retry.dead_letters and other.kind != queue.kind
        for queue in consumers
        if queue.retry is not None
        for other in consumers
    )


async def _read_with_retries[R](
    deadline: float, cluster: ObjectClient, read: Callable[[], Awaitable[R]], queues: str
) -> R:
    """Retry a read until it succeeds. Raises `UnavailableError` shortly after the deadline."""
    try:
        async with cluster.locks.waiting_until(give_up_time(cluster, deadline)):
            return await retrying(read, queues)
    except TimeoutError:
        raise cluster.locks.unavailable(f"a job of {queues}") from None


def _describe(data: bytes) -> str:
    """Describe an item for the log, without its contents, which may be secret."""
    return f"<{len(data)} bytes>"
