"""Replicated queues, with delays, retries and dead letters."""

from collections.abc import AsyncGenerator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, ClassVar, TypedDict, cast

from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.contexts import ReusableContext
from paxos.objects._client.deadlines import one_deadline
from paxos.objects._client.names import stored_text
from paxos.objects._containers.base import SharedObject, paced
from paxos.objects._leases.handles import ReceivedJob
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queues import default_retry
from paxos.objects._machine.state import LARGEST
from paxos.objects._machine.structs import QueueStats, Retry
from paxos.objects._queues.delivery import Consumer, Receiver
from paxos.objects._queues.job_list import JobInfo, JobState, cancel_call, move_items, read_jobs
from paxos.objects._queues.popping import Popper
from paxos.objects._transactions.driver import unknown_fields_of
from paxos.objects._values.decoding import DecodeError, OnError, decode_item, report
from paxos.objects._values.limits import check_name
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.durations import milliseconds
from paxos.state_machine._types.serializers import Timeout, check_seconds


class QueueOptions(TypedDict, total=False):
    """The keyword arguments of `Queue`."""

    max_attempts: int | None
    retry_delay: float | timedelta | None
    dead_letters: str | None


class Queue[V](SharedObject):
    """A replicated first-in, first-out queue. Get one with `cluster.queue[str]("jobs")`.

    Items can have any supported type.
    """

    word: ClassVar[str] = "queue"

    def __init__(
        self,
        cluster: ObjectClient,
        name: str,
        *,
        max_attempts: int | None = None,
        retry_delay: float | timedelta | None = None,
        dead_letters: str | None = None,
    ) -> None:
        """Refer to the queue with this name. The options apply only to this handle.

        Args:
            cluster: An open cluster.
            name: The name of the queue.
            max_attempts: How many times an item is tried before it moves to `dead_letters`.
            retry_delay: Seconds until a failed item is ready again. This doubles with each attempt,
                up to one day. The default is 0.
            dead_letters: The name of another queue of the same type. Pass it together with
                `max_attempts`.
        """
        super().__init__(cluster, name)
        self._options = QueueOptions(
            max_attempts=max_attempts, retry_delay=retry_delay, dead_letters=dead_letters
        )
        if max_attempts is not None or dead_letters is not None:
            if dead_letters is not None:
                dead_letters = stored_text("`dead_letters`", dead_letters)
                check_name(dead_letters)
            if dead_letters is None or dead_letters == self._name:
                raise MisuseError("`max_attempts` requires `dead_letters`: name another queue")
            if type(max_attempts) is not int or not 0 < max_attempts <= LARGEST:
                raise MisuseError(f"`max_attempts` must be a positive int: {max_attempts!r:.100}")
        delay = 0  # in milliseconds
        self._retry = None if max_attempts is None else Retry(delay, max_attempts, dead_letters)
        if retry_delay is not None:
            delay = milliseconds("retry_delay", retry_delay, may_be_zero=True)
            self._retry = Retry(delay, max_attempts, dead_letters)

    async def put(
        self, item: V, *, delay: float | timedelta | None = None, holding: Holding = None
    ) -> None:
        """Append an item.

        This is not idempotent: a retry after `UnknownOutcomeError` may append the item twice.

        Args:
            item: The item to append.
            delay: Append it only after at least this many seconds.
            holding: Fence the write with this lock instead of those of the enclosing blocks, or
                with False, not at all.

        Raises:
            MisuseError: The item is too large, or would not be read back intact.
        """
        check_name(self._name)
        if delay is None and holding is None and self._put_at_once(item):
            return
        data = self._item.encode(item)
        delay_ms = 0 if delay is None else milliseconds("delay", delay, may_be_zero=True)
        # If the item was read with fields that this code does not know, keep them.
        if unknown_fields := unknown_fields_of(self._cluster):
            data = unknown_fields.write(
                self._name, key=None, coder=self._item, data=data, value=item
            )
        append_now = Objects.append.call(self._name, self.kind, data)
        command = append_now
        if delay_ms:
            command = Objects.append_later.call(self._name, self.kind, data, delay_ms)
        # The size limit of an item is the same with and without a delay.
        await self._cluster.change(command, holding, sized_as=append_now)

    def _put_at_once(self, item: V) -> bool:
        """Append in a transaction, from any thread. Return False if that takes `put`."""
        attempt = self._plain_attempt
        if attempt is None or attempt.unknown_fields.exist:
            return False
        attempt.run_at_once(Objects.append.call(self._name, self.kind, self._item.encode(item)))
        return True

    @one_deadline
    async def pop(self, *, holding: Holding = None) -> V | None:
        """Remove and return the first item, or return None if the queue is empty.

        Delivery is at most once: the item is lost if this process crashes before it has handled it.
        Use `take` to avoid that. Polling an empty queue writes nothing to the log. If this call
        raises or is cancelled, the client appends an item that it has removed again, as soon as it
        learns of it.

        Args:
            holding: Fence the write with this lock instead of those of the enclosing blocks, or
                with False, not at all.

        Raises:
            DecodeError: This client cannot decode the item. It is moved to the end of the queue.
            MisuseError: The item is None, which would look like an empty queue. It is kept.
        """
        return await self._popper.pop(holding)

    def take(self, *, timeout: Timeout = None) -> AbstractAsyncContextManager[V]:
        """Return a context manager that waits for the first item and holds it for the block.

        Only a normal exit of the block acknowledges the item. After an exception, a cancellation or
        a crash, the item returns to the front of the queue. From its third failure on, it goes to
        the end instead, after a delay that doubles from a second to a minute. Delivery is at least
        once, so make the work idempotent. An item can be lost to another worker in the same way as
        a lock: see `ObjectCluster.lock`.

        An item that this client cannot decode is logged and moved to the end of the queue.

        With retry options, the cluster counts an attempt just before the block starts. A failed
        item goes to the end of the queue after `retry_delay`, or to `dead_letters`. Only SIGTERM,
        SIGINT and closing the cluster refund the attempt. With `max_attempts`, an item that cannot
        be decoded fails too.

        Args:
            timeout: How many seconds to wait for an item. By default, there is no limit. With 0,
                an empty queue costs no write.

        Raises:
            TimeoutError: A quorum confirmed that the queue was still empty after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a subclass
                of `TimeoutError`.
            LockLostError: The item was returned to the queue while the block was running.
            CommandError: The queue or its dead-letter queue has another type.
        """
        return ReusableContext(partial(self._take, timeout), "queue.take(...) as item")

    def take_with_attempt(
        self, *, timeout: Timeout = None
    ) -> AbstractAsyncContextManager[tuple[V, int]]:
        """Hold an item for a block that gets `(item, attempt)`. The first attempt is 1.

        This behaves as `take` does with retry options, even if there are none: attempts are
        counted, and a failed item goes to the end of the queue, not to the front. Without
        options, it has the same delay as in `take` from its third failure on.
        """
        take = partial(self._attempt, timeout, self._retry or default_retry(self._name))
        return ReusableContext(take, "queue.take_with_attempt(...) as (item, attempt)")

    @asynccontextmanager
    async def _take(self, timeout: Timeout) -> AsyncGenerator[V]:
        async with self._attempt(timeout, self._retry) as (item, _):
            yield item

    def _attempt(
        self, timeout: Timeout, retry: Retry | None
    ) -> AbstractAsyncContextManager[tuple[V, int]]:
        seconds = check_seconds(timeout, is_strict=retry is not None)
        return self._consumer(retry).take(seconds)

    async def receive(self, *, timeout: Timeout = None) -> ReceivedJob[V]:
        """Wait for the first item, and return it as a job that you acknowledge later.

        This is `ObjectCluster.receive` for one queue, and has the same `timeout` and errors.
        """
        return await receive_from(self._cluster, [self], timeout)

    async def receive_many(self, limit: int, *, timeout: Timeout = None) -> list[ReceivedJob[V]]:
        """Wait for the first item, and return up to `limit` jobs at once.

        This is `ObjectCluster.receive_many` for one queue, and has the same arguments and errors.
        """
        return await receive_many_from(self._cluster, [self], limit, timeout)

    def _consumer(self, retry: Retry | None) -> Consumer[V]:
        return Consumer(self._cluster, self._name, self.kind, self._item, retry, self.name)

    async def copy(self, *, stale: bool = False, on_error: OnError = None) -> list[V]:
        """Return a snapshot of the ready items, in order. Delayed and taken items are omitted.

        Args:
            stale: Allow a result that misses recent writes. This needs no quorum.
            on_error: Omit items that cannot be decoded, and call this with each `DecodeError`. By
                default, the first one is raised.
        """
        entries = await self._read(stale=stale)
        items: list[V] = []
        async for key in paced(sorted(entries)):
            try:
                items.append(decode_item(self.name, self._item, entries[key]))
            except DecodeError as error:
                report(error, on_error)
        return items

    async def stats(self, *, stale: bool = False) -> QueueStats:
        """Return how many items are ready, delayed and in progress.

        Args:
            stale: Allow a result that misses recent writes. This needs no quorum.
        """
        return await self._cluster.read(Objects.stats.call(self._name, self.kind), stale=stale)

    async def jobs(
        self, state: JobState | None = None, *, on_error: OnError = None
    ) -> list[JobInfo[V]]:
        """Return the items with their states: those in progress, the ready and the delayed ones.

        Each group is in the order of delivery. The list is not a snapshot: a job whose state
        changes meanwhile may appear twice, or not at all.

        Args:
            state: Only jobs in this state: `"ready"`, `"delayed"` or `"in_progress"`.
            on_error: Omit items that cannot be decoded, and call this with each `DecodeError`. By
                default, the first one is raised.
        """
        jobs: list[JobInfo[V]] = []
        encoded_jobs: list[JobInfo[Any]] = await read_jobs(
            self._cluster, self._name, self.kind, state
        )
        async for job in paced(encoded_jobs):
            try:
                jobs.append(replace(job, item=decode_item(self.name, self._item, job.item)))
            except DecodeError as error:
                report(error, on_error)
        return jobs

    async def cancel(self, job: JobInfo[V] | str, *, holding: Holding = None) -> bool:
        """Remove a ready or delayed job.

        Args:
            job: A job that `jobs` has returned, or its `id`.
            holding: Fence the write with this lock instead of those of the enclosing blocks, or
                with False, not at all.

        Returns:
            Whether it was removed. False if it is in progress, or its state has changed since it
            was listed: for example, a delayed job has become ready.
        """
        if isinstance(job, JobInfo) and job.id is None:
            return False
        call = cancel_call(self._name, self.kind, job.id if isinstance(job, JobInfo) else job)
        return await self._cluster.change(call, holding)

    async def requeue_dead_letters(self, *, limit: int | None = None) -> int:
        """Move the items of the dead-letter queue to the end of this one, and return how many.

        Their attempts start again from zero. Each item moves atomically, so after an error it is in
        one of the two queues.

        Args:
            limit: Move at most this many, oldest first. By default, all that are there now.

        Raises:
            MisuseError: This handle has no `dead_letters`.
        """
        dead_letters = self._retry.dead_letters if self._retry else None
        if dead_letters is None:
            raise MisuseError(f"{self!r} was opened without `dead_letters`: pass that option")
        if limit is not None and (type(limit) is not int or limit < 0):
            raise MisuseError(f"`limit` must be a non-negative int, not {limit!r:.100}")
        return await move_items(self._cluster, dead_letters, self.kind, self._name, limit)

    async def delete_if_empty(self) -> bool:
        """Delete the queue atomically, unless it has a ready, delayed or taken item.

        Returns:
            Whether it was empty or missing.
        """
        return await self._cluster.change(Objects.delete_if_empty.call(self._name, self.kind))

    @cached_property
    def _popper(self) -> Popper[V]:
        return Popper(self._consumer(None))

    @cached_property
    def _item(self) -> StoredCoder[V]:
        return self._coders[0]


async def receive_from[V](
    cluster: ObjectClient, queues: Iterable[Queue[V]], timeout: Timeout, *, ordered: bool = False
) -> ReceivedJob[V]:
    """Check the arguments of `receive`, and wait for a job."""
    return await _receiver(cluster, queues, timeout, ordered=ordered).receive()


async def receive_many_from[V](
    cluster: ObjectClient,
    queues: Iterable[Queue[V]],
    limit: int,
    timeout: Timeout,
    *,
    ordered: bool = False,
) -> list[ReceivedJob[V]]:
    """Check the arguments of `receive_many`, and wait for jobs."""
    if type(limit) is not int or limit < 1:
        raise MisuseError(f"`limit` must be a positive int, not {limit!r:.100}")
    return await _receiver(cluster, queues, timeout, ordered=ordered).receive_many(limit)


def _receiver[V](
    cluster: ObjectClient, queues: Iterable[Queue[V]], timeout: Timeout, *, ordered: bool
) -> Receiver[V]:
    seconds = check_seconds(timeout, is_strict=True)
    consumers = [_consumer_of(queue, cluster) for queue in _as_list(queues)]
    if not consumers:
        raise MisuseError("`receive` needs at least one queue")
    return Receiver(consumers, seconds, is_ordered=bool(ordered))


def _as_list[V](queues: Iterable[Queue[V]]) -> list[Queue[V]]:
    try:
        return list(queues)
    except TypeError:
        raise MisuseError(f"`receive` takes a list of queues, not {queues!r:.100}") from None


def _consumer_of[V](queue: Queue[V], cluster: ObjectClient) -> Consumer[V]:
    if not isinstance(cast("object", queue), Queue):
        raise MisuseError(
            f'`receive` takes queues, as in [cluster.queue[str]("jobs")], not {queue!r:.100}'
        )
    consumer = queue._consumer(queue._retry)  # pyright: ignore[reportPrivateUsage] - same module
    if consumer.cluster.locks is not cluster.locks:
        raise MisuseError(f"{queue!r} belongs to another client: get all queues from this one")
    return consumer
