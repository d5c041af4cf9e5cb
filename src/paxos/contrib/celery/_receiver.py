"""The thread that takes a channel's jobs from the cluster."""

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import chain, zip_longest
from typing import Any, Final, Protocol

from paxos import blocking
from paxos.contrib.celery._store import CeleryStore

_RECEIVE_TIMEOUT: Final = 1.0
"""Seconds after which a waiting receiver checks whether it was stopped, or has lost its session."""

_MAX_BATCH: Final = 100

_LINGER: Final = 0.05
"""Seconds that a busy worker waits for room for its `min_batch`. Its acknowledgments wait too."""

log = logging.getLogger("paxos.contrib.celery")


class _Channel(Protocol):
    """What a receiver needs of its channel."""

    store: CeleryStore
    queue_order: str
    min_batch: int

    @property
    def qos(self) -> Any: ...
    def sources(self, queue: str) -> list[str]: ...
    def check_session(self) -> None: ...
    def has_expired(self, queue: str, job: blocking.ReceivedJob[str], max_age: float) -> bool: ...
    def deliver(self, queue: str, job: blocking.ReceivedJob[str]) -> bool: ...


class Receiver(threading.Thread):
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
        super().__init__(name="paxos-celery-receiver", daemon=True)
        self._channel = channel
        self._qos = channel.qos
        self._call_in_drain = call_in_drain
        if channel.queue_order == "sorted":
            names = sorted(names)
        self._sources = {
            name: list(map(channel.store.queue, channel.sources(name))) for name in names
        }
        """The stored queues of each queue. The first queue has the next turn."""

        self._name_of = {source.name: name for name in names for source in self._sources[name]}
        is_private = channel.store.declared_temporary.issuperset(names)
        self._default_batch = _MAX_BATCH if is_private else 1
        """Without a prefetch count, a batch could take jobs away from idle consumers."""

        self._changed = threading.Condition()
        self._undelivered: deque[blocking.ReceivedJob[str]] = deque()
        self._finished: list[blocking.ReceivedJob[str]] = []
        """The jobs whose acknowledgments are sent along with the request for the next batch."""

        self._is_lingering = False
        self._is_delivery_pending = False
        self._is_delivering = False
        self._is_stopped = False
        self._is_unavailable = False
        self._last_empty = -math.inf
        """Every message that is still in the queues was sent after this monotonic time."""

        self._batch_sent_after = -math.inf

    def run(self) -> None:
        """Receive jobs until `stop`."""
        try:
            while not self._is_stopped:
                self._channel.check_session()
                if self._wait_for_room():
                    self._hand_over(self._receive())
        except Exception as error:  # noqa: BLE001 - the draining thread raises it
            self._call_in_drain(partial(self._raise, error))

    def _wait_for_room(self) -> bool:
        with self._changed:
            self._drop_expired()
            if not self._changed.wait_for(self._has_room, _RECEIVE_TIMEOUT):
                return False
            self._is_lingering = True
            self._changed.wait_for(self._has_room, _LINGER)
            self._is_lingering = False
            self._send_acknowledgments()
            return self._has_room() and not self._is_stopped

    def _has_room(self) -> bool:
        if self._undelivered or self._is_delivering:
            return False
        room: int | None = self._qos.can_consume_max_estimate()
        needed = self._channel.min_batch if self._is_lingering else 1
        return room is None or room >= min(needed, self._qos.prefetch_count)

    def acknowledge_soon(self, job: blocking.ReceivedJob[str]) -> None:
        """Acknowledge a job in the background."""
        with self._changed:
            self._finished.append(job)
            if not self._is_lingering:
                self._send_acknowledgments()

    def _send_acknowledgments(self) -> None:
        for job in self._finished:
            job.ack(wait=False)
        self._finished.clear()

    def _receive(self) -> list[blocking.ReceivedJob[str]]:
        by_priority = chain.from_iterable(zip_longest(*self._sources.values()))
        queues = [queue for queue in by_priority if queue is not None]
        limit = min(self._qos.can_consume_max_estimate() or self._default_batch, _MAX_BATCH)
        cluster = self._channel.store.cluster
        start = time.monotonic()
        try:
            jobs = cluster.receive_many(queues, limit, timeout=_RECEIVE_TIMEOUT, ordered=True)
        except blocking.UnavailableError as error:
            if not self._is_unavailable:
                log.warning("no answer about new tasks, retrying: %s", error)
            self._is_unavailable = True
            return []
        except TimeoutError, blocking.OverloadedError:
            jobs = []
        self._is_unavailable = False
        self._batch_sent_after = self._last_empty
        if len(jobs) < limit / 2:  # the size limit can shorten a batch too
            self._last_empty = start
        if self._channel.queue_order == "round_robin":
            for job in jobs:
                name = self._name_of[job.queue]
                self._sources[name] = self._sources.pop(name)  # move it to the end
        return jobs

    def _hand_over(self, jobs: list[blocking.ReceivedJob[str]]) -> None:
        with self._changed:
            self._undelivered += jobs
            if jobs and not self._is_stopped:
                self._channel.check_session()  # or else a task could return as it is finishing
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
            if self._has_room():
                self._changed.notify()

    def stop(self) -> None:
        """Deliver nothing more. The thread ends by itself."""
        with self._changed:
            self._is_stopped = True
            self._is_lingering = False
            self._send_acknowledgments()
            self._changed.notify()
            jobs = list(self._undelivered)
            self._undelivered.clear()
        for job in reversed(jobs):  # each goes to the front of its queue
            job.release()
