"""Taking a channel's jobs from the cluster, only while somebody waits for them.

`drain_events` takes them itself. An event loop must not block, so a thread takes them for it.
"""

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, zip_longest
from typing import Any, Final, Protocol

from paxos import FaultError, blocking
from paxos.contrib.celery._client import OUTAGE_ERRORS
from paxos.contrib.celery._messages import delay_of, peek
from paxos.contrib.celery._names import EVENTS, is_private
from paxos.contrib.celery._store import CeleryStore

RECEIVE_TIMEOUT: Final = 1.0
"""Seconds after which a waiting receiver checks whether it was stopped, or has lost its session."""

_MAX_BATCH: Final = 100

_LINGER: Final = 0.05
"""Seconds that a worker waits for room for its `min_batch`, and collects acknowledgments."""

log = logging.getLogger("paxos.contrib.celery")


class _Channel(Protocol):
    """What a receiver needs of its channel."""

    store: CeleryStore
    queue_order: str
    min_batch: int
    is_worker: bool

    @property
    def qos(self) -> Any: ...
    def sources(self, queue: str) -> list[str]: ...
    def acknowledges(self) -> bool: ...
    def check_session(self) -> None: ...
    def has_expired(self, queue: str, job: blocking.ReceivedJob[str], max_age: float) -> bool: ...
    def deliver(self, queue: str, job: blocking.ReceivedJob[str]) -> bool: ...


class Receiver:
    """Receives the jobs of a channel's queues, and passes them to the thread that drains events.

    It is at most one batch ahead of that thread. It waits through outages, because Celery responds
    to an error by closing the connection, which would redeliver the tasks that are still running.
    """

    def __init__(
        self,
        channel: _Channel,
        names: list[str],
        call_in_drain: Callable[[Callable[[], bool]], None],
    ) -> None:
        self._channel = channel
        self.store = channel.store
        self._qos = channel.qos
        self._call_in_drain = call_in_drain
        if channel.queue_order == "sorted":
            names = sorted(names)
        self._sources = {
            name: list(map(channel.store.queue, channel.sources(name))) for name in names
        }
        """The stored queues of each queue. The first queue has the next turn."""

        self._name_of = {source.name: name for name in names for source in self._sources[name]}
        self._is_private = all(
            name.startswith(EVENTS) or all(map(is_private, channel.sources(name))) for name in names
        )
        """Whether no other consumer could want the messages, so that batches do no harm."""

        self.scheduled_in: list[str] = []
        """The stored queues whose scheduled tasks this consumer gets at once, as with Redis."""

        if not channel.is_worker and not self._is_private:
            self.scheduled_in = [source for name in names for source in channel.sources(name)]
        self.served_at = -math.inf
        self._thread: threading.Thread | None = None
        self._changed = threading.Condition()
        self._undelivered: deque[blocking.ReceivedJob[str]] = deque()
        self._finished: list[blocking.ReceivedJob[str]] = []
        """The jobs whose acknowledgments will be sent together, to share an entry of the log."""

        self._flush_timer: threading.Timer | None = None
        self._is_lingering = False
        self._is_delivery_pending = False
        self._is_delivering = False
        self._is_stopped = False
        self._is_unavailable = False
        self._last_empty = -math.inf
        """Every message that is still in the queues was sent after this monotonic time."""

        self._batch_sent_after = -math.inf

    def start_thread(self) -> None:
        """Receive jobs in the background, until `stop`."""
        if self._thread is None:
            name = "paxos-celery-receiver"
            self._thread = threading.Thread(target=self._run, name=name, daemon=True)
            self._thread.start()

    def _run(self) -> None:
        try:
            while not self._is_stopped:
                self.check_session()
                if self._wait_for_room():
                    receive_for([self], RECEIVE_TIMEOUT)
        except Exception as error:  # noqa: BLE001 - the draining thread raises it
            self._call_in_drain(partial(self._raise, error))

    def check_session(self) -> None:
        """Raise `LockLostError` if the channel has lost its unacknowledged messages."""
        self._channel.check_session()

    def _wait_for_room(self) -> bool:
        with self._changed:
            self._drop_expired()
            if not self._changed.wait_for(self.has_room, RECEIVE_TIMEOUT):
                return False
            self._is_lingering = True
            if not self.has_room():
                self._changed.wait_for(self.has_room, _LINGER)
                self._send_acknowledgments()  # along with the request for the next batch
            self._is_lingering = False
            return self.has_room() and not self._is_stopped

    def has_room(self) -> bool:
        """Whether the channel can take another message."""
        if self._undelivered or (self._is_delivering and self._thread is not None):
            return False
        room: int | None = self._qos.can_consume_max_estimate()
        needed = self._channel.min_batch if self._is_lingering else 1
        return room is None or room >= min(needed, self._qos.prefetch_count)

    def acknowledge_soon(self, job: blocking.ReceivedJob[str]) -> None:
        """Acknowledge a job in the background."""
        with self._changed:
            self._finished.append(job)
            if self._thread is None or self._is_private or self._is_stopped:
                self._send_acknowledgments()
            elif self._flush_timer is None:
                self._flush_timer = threading.Timer(_LINGER, self._send_acknowledgments)
                self._flush_timer.daemon = True
                self._flush_timer.start()

    def _send_acknowledgments(self) -> None:
        with self._changed:
            if self._flush_timer is not None:
                self._flush_timer.cancel()
                self._flush_timer = None
            for job in self._finished:
                job.ack(wait=False)
            self._finished.clear()

    def queues(self) -> list[blocking.Queue[str]]:
        """Return the stored queues, in the order in which to serve them."""
        by_priority = chain.from_iterable(zip_longest(*self._sources.values()))
        return [queue for queue in by_priority if queue is not None]

    def limit(self) -> int:
        """Return how many jobs the consumers have asked for."""
        room: int | None = self._qos.can_consume_max_estimate()
        if room and (self._is_private or self._channel.acknowledges()):
            return min(room, _MAX_BATCH)
        return _MAX_BATCH if self._is_private else 1

    def note_outage(self, error: FaultError) -> None:
        """Log the start of an outage."""
        if not self._is_unavailable:
            log.warning("no answer about new tasks, retrying: %s", error)
        self._is_unavailable = True

    def accept(
        self, jobs: list[blocking.ReceivedJob[str]], empty_at: float | None
    ) -> list[blocking.ReceivedJob[str]]:
        """Take over the jobs of this channel's queues, and return the others."""
        self._is_unavailable = False
        self._batch_sent_after = self._last_empty
        if empty_at is not None:
            self._last_empty = empty_at
        own = [job for job in jobs if job.queue in self._name_of]
        if own:
            self.served_at = time.monotonic()
        if self._channel.queue_order == "round_robin":
            for job in own:
                name = self._name_of[job.queue]
                self._sources[name] = self._sources.pop(name)  # move it to the end
        self._hand_over(own)
        return [job for job in jobs if job.queue not in self._name_of]

    def _hand_over(self, jobs: list[blocking.ReceivedJob[str]]) -> None:
        with self._changed:
            self._undelivered += jobs
            if jobs and not self._is_stopped:
                self.check_session()  # or else a task could return as it is finishing
            self._schedule_delivery()
        if self._is_stopped:
            self.stop()  # it was stopped while it waited, so return these jobs too

    def _schedule_delivery(self) -> None:
        if self._undelivered and not self._is_delivery_pending:
            self._is_delivery_pending = True
            self._call_in_drain(self._deliver)

    def _drop_expired(self) -> None:
        # A consumer that keeps up drops nothing, even if a sender's clock is behind.
        max_age = time.monotonic() - self._batch_sent_after
        while self._undelivered:
            job = self._undelivered[0]
            if not self._channel.has_expired(self._name_of[job.queue], job, max_age):
                return
            self._undelivered.popleft()
            job.ack(wait=False)

    def _deliver(self) -> bool:
        with self._changed:
            self._is_delivery_pending = False
            self._drop_expired()
            if self._is_stopped or not self._undelivered:
                self._changed.notify()
                return False
            job = self._undelivered.popleft()
            self._is_delivering = True
            self._schedule_delivery()
        try:
            return self._channel.deliver(self._name_of[job.queue], job)
        finally:
            self._is_delivering = False
            self.wake()

    def _raise(self, error: Exception) -> bool:
        if self._is_stopped:
            return False
        raise error

    def wake(self) -> None:
        """Check again whether the channel has room for a message."""
        with self._changed:
            if not self.has_room():
                return
            self._changed.notify()
        if self._thread is None:
            self._call_in_drain(_deliver_nothing)

    def stop(self) -> None:
        """Deliver nothing more. A thread ends by itself."""
        with self._changed:
            self._is_stopped = True
            self._is_lingering = False
            self._send_acknowledgments()
            self._changed.notify()
            jobs = list(self._undelivered)
            self._undelivered.clear()
        for job in reversed(jobs):  # each goes to the front of its queue
            put_back(job)


def put_back(job: blocking.ReceivedJob[str]) -> None:
    """Return a message to the front of its queue, or to its schedule."""
    job.release(delay=delay_of(peek(job.item)) or None)


def _deliver_nothing() -> bool:
    return False


def receive_for(receivers: Sequence[Receiver], timeout: float) -> bool:
    """Wait for one batch for some channels of a connection. Return whether it has a job."""
    limit = min(receiver.limit() for receiver in receivers)
    start = time.monotonic()
    try:
        jobs = _receive(receivers, limit, timeout)
    except OUTAGE_ERRORS as error:
        for receiver in receivers:
            receiver.note_outage(error)
        return False
    has_jobs = bool(jobs)
    empty_at = start if len(jobs) < limit / 2 else None  # the size limit can shorten a batch too
    for receiver in receivers:
        jobs = receiver.accept(jobs, empty_at)
    return has_jobs


def _receive(
    receivers: Sequence[Receiver], limit: int, timeout: float
) -> list[blocking.ReceivedJob[str]]:
    store = receivers[0].store
    queues = {queue.name: queue for receiver in receivers for queue in receiver.queues()}

    def take(seconds: float) -> list[blocking.ReceivedJob[str]]:
        try:
            return store.cluster.receive_many(queues.values(), limit, timeout=seconds, ordered=True)
        except blocking.UnavailableError:
            raise
        except TimeoutError, blocking.OverloadedError:
            return []

    scheduled_in = [name for receiver in receivers for name in receiver.scheduled_in]
    if scheduled_in:
        if jobs := take(0):
            return jobs
        store.hand_out_scheduled(scheduled_in, limit)
    return take(timeout)
