"""How the items of queues reach a worker: into the block of `take`, or as a `ReceivedJob`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Generic, TypeVar

from msgspec.msgpack import encode

from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import NEVER
from paxos.objects.client import ObjectClient
from paxos.objects.handles import ReceivedJob
from paxos.objects.lock_handle import LockLostError, UnavailableError
from paxos.objects.locks import CONFIRM_TIMEOUT, TakenItem, retrying
from paxos.objects.machine import Objects
from paxos.objects.orders import RETRY_DELAY
from paxos.objects.records import Retry
from paxos.objects.serializers import Coder
from paxos.state_machine.application import Call

V = TypeVar("V")

UNREADABLE_DELAY: Final = 1.0
"""Seconds that a worker waits after it has failed to decode every item of a queue."""

WAIT_IN_LINE: Final = 0.25
"""Seconds that a receiver of several queues waits at the one whose item another worker got first.

Meanwhile it gets the next item directly, so that not every item makes all idle workers write.
"""

MAX_REMEMBERED: Final = 10_000
"""For how many queues a client remembers when it last served them."""

NONE_READY: Final = encode([])

log = logging.getLogger("paxos.objects")


class _SkipError(Exception):
    """Leaves the block of an item that cannot be processed, without acknowledging it."""


class _RequeuedError(Exception):
    """An item could not be decoded. It was appended again, so it has to be acknowledged."""


@dataclass(eq=False)
class Consumer(Generic[V]):
    """Gets one item that this client can decode from one queue."""

    cluster: ObjectClient
    name: str
    kind: str
    coder: Coder[V]
    retry: Retry | None

    resume_at: float = field(default=-NEVER, init=False)
    """When to try again, after no item of the queue could be decoded."""

    _requeued: int = field(default=0, init=False)
    _logged: set[int] = field(default_factory=set[int], init=False)
    """The hashes of the items that have been logged as undecodable."""

    @asynccontextmanager
    async def take(self, timeout: float | None) -> AsyncGenerator[tuple[V, int]]:
        """Wait for an item, and hold it for the block, which also gets the attempt's number."""
        if timeout is not None and timeout <= 0:
            await self._check_not_empty()
        locks = self.cluster.locks
        deadline = _deadline_after(timeout)
        while True:
            taking = locks.take_item(self.name, self.kind, _time_until(deadline), self.retry)
            try:
                async with taking as taken:
                    try:
                        delivery = await self._decode(taken)
                    except _RequeuedError:
                        pass  # leave the block normally, which acknowledges the item
                    else:
                        yield delivery
                        return
            except _SkipError:
                continue
            # The item could not be decoded. Pause after each pass through a queue of such items.
            if await self._has_requeued_all():
                if _now() >= deadline:
                    raise TimeoutError(f"the queue {self.name!r} has no item that can be decoded")
                await asyncio.sleep(min(UNREADABLE_DELAY, deadline - _now()))

    async def try_receive(self, timeout: float | None, max_wait: float) -> ReceivedJob[V] | None:
        """Claim an item, and return it as a job. Return None if the item had to be skipped.

        Raises:
            TimeoutError: The queue was empty after `max_wait` or `timeout` seconds.
        """
        locks = self.cluster.locks
        taking = locks.take_item(
            self.name, self.kind, timeout, self.retry, for_handle=True, max_wait=max_wait
        )
        try:
            async with taking as taken:
                with suppress(_RequeuedError):
                    item, attempt = await self._decode(taken)
                    # The job now owns the item, so leaving this block does not end the claim.
                    taken.hold.has_handle = True
                    return ReceivedJob(locks, taken.hold, item, attempt)
        except (_SkipError, LockLostError):
            return None
        # The item could not be decoded. Pause after each pass through a queue of such items.
        if await self._has_requeued_all():
            self.resume_at = _now() + UNREADABLE_DELAY
        return None

    async def _decode(self, taken: TakenItem) -> tuple[V, int]:
        """Return the item and its attempt's number, or raise `_SkipError` or `_RequeuedError`."""
        if taken.attempt is None:
            raise _SkipError
        try:
            return self.coder.decode(taken.data), taken.attempt
        except MisuseError as error:
            if self.retry is not None and self.retry.max_attempts is not None:
                log.warning("%s: attempt at %.200r failed: %s", self._label, taken.data, error)
                raise _SkipError from None
            is_logged = hash(taken.data) in self._logged
            await self.requeue(taken.data, None if is_logged else error)
            self._logged.add(hash(taken.data))
            raise _RequeuedError from None

    async def requeue(self, data: bytes, error: MisuseError | None) -> None:
        """Append an item that this client cannot decode, and log `error`, if given."""
        if error is not None:
            log.warning("%s: moving the item %.200r to the end: %s", self._label, data, error)
        await self.cluster.change(Objects.append.call(self.name, self.kind, data))

    async def _has_requeued_all(self) -> bool:
        """Count a requeued item. Return whether that completes a pass through the queue."""
        self._requeued += 1
        if self._requeued < await self._size_of(self.name):
            return False
        self._requeued = 0
        return True

    async def _check_not_empty(self) -> None:
        """Raise what `take(timeout=0)` raises if the queue is empty, without any write."""
        try:
            async with asyncio.timeout(CONFIRM_TIMEOUT):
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


class Receiver(Generic[V]):
    """One call of `receive`. It only reads until one of its queues has an item."""

    def __init__(self, consumers: Sequence[Consumer[V]], timeout: float | None) -> None:
        self._consumers = consumers
        self._cluster = consumers[0].cluster
        self._locks = self._cluster.locks
        self._deadline = _deadline_after(timeout)

    async def receive(self) -> ReceivedJob[V]:
        """Return a job of the queue with ready items that was served least recently."""
        while True:
            ready = sorted(await self._wait_until_ready(), key=self._last_served)
            has_skipped = False
            for consumer in ready:
                self._mark_served(consumer)
                # Wait only at the last queue, so that an empty one does not hold up the others.
                max_wait = self._max_wait() if consumer is ready[-1] else 0.0
                try:
                    job = await consumer.try_receive(_time_until(self._deadline), max_wait)
                except UnavailableError:
                    raise
                except TimeoutError:  # another worker was faster
                    continue
                if job is not None:
                    return job
                has_skipped = True
            if _now() >= self._deadline and not has_skipped:
                raise TimeoutError(f"no job arrived in time in {self._names()}")

    def _max_wait(self) -> float:
        return NEVER if len(self._consumers) == 1 else WAIT_IN_LINE

    def _last_served(self, consumer: Consumer[V]) -> int:
        return self._locks.turns.get(consumer.name, 0)

    def _mark_served(self, consumer: Consumer[V]) -> None:
        turns = self._locks.turns
        latest = next(reversed(turns.values()), 0)
        turns.pop(consumer.name, None)
        turns[consumer.name] = latest + 1
        if len(turns) > MAX_REMEMBERED:
            del turns[next(iter(turns))]

    async def _wait_until_ready(self) -> list[Consumer[V]]:
        """Return the consumers whose queues have items. There may be none after the deadline."""
        while True:
            # Skip the consumers that are pausing after items that could not be decoded.
            active: list[Consumer[V]] = []
            wake_at = self._deadline
            for consumer in self._consumers:
                if consumer.resume_at <= min(_now(), self._deadline):
                    active.append(consumer)
                else:
                    wake_at = min(wake_at, consumer.resume_at)
            call = Objects.ready_queues.call([(queue.name, queue.kind) for queue in active])
            ready_indexes = await self._read(call)
            if ready_indexes or _now() >= self._deadline:
                break
            ready_indexes = await self._poll(call, wake_at)
            if ready_indexes:
                break
        return [active[index] for index in ready_indexes]

    async def _read(self, call: Call[list[int]]) -> list[int]:
        """Read which queues have items, through any outage that ends before the deadline."""
        limit = max(self._deadline, _now()) + CONFIRM_TIMEOUT
        try:
            async with self._locks.waiting_until(limit):
                return await retrying(partial(self._cluster.read, call), self._names())
        except TimeoutError:
            raise self._locks.unavailable(f"a job of {self._names()}") from None

    async def _poll(self, call: Call[list[int]], until: float) -> list[int]:
        """Wait until a queue has items. Return an empty list at `until`, or after a fault."""
        try:
            async with self._locks.waiting_until(until):
                while True:
                    result = await self._cluster.read_when_changed(call, NONE_READY)
                    if result is not None:
                        return call.decode(result)
        except TimeoutError:
            return []
        except FaultError:  # the next read reports it, if it persists
            await asyncio.sleep(RETRY_DELAY)
            return []

    def _names(self) -> str:
        names = ", ".join(repr(consumer.name) for consumer in self._consumers)
        noun = "queue" if len(self._consumers) == 1 else "queues"
        return f"the {noun} {names:.200}"


def _now() -> float:
    return asyncio.get_running_loop().time()


def _deadline_after(timeout: float | None) -> float:
    return NEVER if timeout is None else _now() + timeout


def _time_until(deadline: float) -> float | None:
    return None if deadline == NEVER else max(0.0, deadline - _now())
