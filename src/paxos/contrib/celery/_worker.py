"""Signal handlers and background maintenance for Celery workers."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

from celery import bootsteps

from paxos import blocking
from paxos._history.celery import delete_unowned_bodies, report_unprefixed_tasks
from paxos.contrib.celery._backend import PaxosBackend
from paxos.contrib.celery._channel import Channel
from paxos.contrib.celery._client import CONNECTION_ERRORS
from paxos.contrib.celery._messages import ETA_LEAD, delay_of, peek
from paxos.contrib.celery._store import CeleryStore
from paxos.contrib.celery._tasks import check_results_of

_PERIOD: Final = 3.0
"""Seconds between two rounds of maintenance."""

_REST_FACTOR: Final = 20
"""After checking a chord, a worker rests this many times as long, which bounds the load."""

_ORPHAN_REST_FACTOR: Final = 100
"""The same for a search for orphaned bodies, which may list whole queues."""

_MAX_LAG: Final = ETA_LEAD / 3
"""By how many seconds the log's clock may fall behind before delays are corrected."""

_DAY: Final = 86_400.0

log = logging.getLogger("paxos.contrib.celery")


def prepare_worker(sender: Any, **_: Any) -> None:
    """Handle the signal `worker_init`."""
    from celery.worker.consumer import Mingle  # noqa: PLC0415 - senders do not need the worker

    Mingle.compatible_transports.add("paxos")  # a new worker asks the others what is revoked
    sender.app.steps["consumer"].add(Maintenance)
    for task in sender.app.tasks.values():
        check_results_of(task)


def note_late_acknowledgment(request: Any, **_: Any) -> None:
    """Handle the signal `task_received`. Only an early acknowledgment promises a single run."""
    channel = request.message.channel
    if isinstance(channel, Channel) and request.task.acks_late:
        channel.allow_background_ack(request.message.delivery_tag)


class Maintenance(bootsteps.StartStopStep):
    """Maintains delayed tasks, large bodies and chords while the worker is connected."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, parent: Any, **options: Any) -> None:
        super().__init__(parent, **options)
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._reported: set[str] = set()
        self._next_orphan_search = 0.0

    def start(self, parent: Any) -> None:
        """Start the threads."""
        self._stopped = threading.Event()
        consumer = parent.task_consumer
        if isinstance(consumer.channel, Channel):
            if parent.prefetch_multiplier > 1:  # half of its tasks keep the whole pool busy
                consumer.channel.min_batch = parent.initial_prefetch_count // 2
            self._repeat(partial(self._check_queues, consumer), rest_factor=0)
        if isinstance(parent.app.backend, PaxosBackend):
            self._repeat(parent.app.backend._maintain, _REST_FACTOR)

    def stop(self, parent: Any) -> None:
        """Let the threads finish their current step."""
        self._stopped.set()
        while self._threads:
            self._threads.pop().join(_PERIOD)

    shutdown = stop

    def _repeat(self, steps: Callable[[], Iterator[None]], rest_factor: int) -> None:
        run = partial(_run_rounds, steps, rest_factor, self._stopped)
        thread = threading.Thread(target=run, name="paxos-celery-maintenance", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _check_queues(self, consumer: Any) -> Iterator[None]:
        store: CeleryStore = consumer.channel.store
        for queue in consumer.queues:
            if store.global_prefix and queue.name not in self._reported:
                stored = store.queue(queue.name).name
                if report_unprefixed_tasks(store.cluster, stored, store.global_prefix):
                    self._reported.add(queue.name)
            for name in consumer.channel.sources(queue.name):
                yield from correct_delays(store, name)
                chunks = store.large_bodies(name).chunks
                delete_unowned_bodies(chunks, partial(store.may_need_bodies, name))
                yield
        start = time.monotonic()
        if start >= self._next_orphan_search:
            store.delete_orphans()
            elapsed = time.monotonic() - start
            self._next_orphan_search = start + _ORPHAN_REST_FACTOR * elapsed


def _run_rounds(
    steps: Callable[[], Iterator[None]], rest_factor: int, stopped: threading.Event
) -> None:
    while not stopped.is_set():
        try:
            start = time.monotonic()
            for _ in steps():
                if stopped.wait(min(_PERIOD, rest_factor * (time.monotonic() - start))):
                    return
                start = time.monotonic()
        except blocking.ClosedError:
            return
        except CONNECTION_ERRORS as error:  # the receiver reports outages
            log.debug("maintenance failed, retrying: %s", error)
        except Exception:
            log.exception("maintenance failed, retrying")
        stopped.wait(_PERIOD)


def correct_delays(store: CeleryStore, name: str) -> Iterator[None]:
    """Keep the tasks of a stored queue on time. This yields after each one that it moves.

    Delays run on the log's clock, which stops while there is no leader. So does the TTL of a marker
    whose value is the wall-clock time at which it should expire. The difference is the lost time.
    """
    queue = store.queue(name)
    if not queue.stats().delayed:
        return
    markers = store.cluster.dict[str, float](f"{store.prefix}:clocks")
    time_left = markers.ttl(name)
    if time_left is not None:
        lag = time.time() + time_left - markers.get(name, 0.0)
        if lag < _MAX_LAG:
            return
    with suppress(TimeoutError), store.cluster.lock(queue.name, timeout=0) as held:
        # An expected time of 0 says that the correction is unfinished.
        start = time.time()
        markers.set(name, 0.0, ttl=_DAY)
        for job in queue.jobs("delayed"):
            delay = delay_of(peek(job.item))
            ready_in = (job.ready_in or 0.0) - (time.time() - start)
            if delay is not None and ready_in > delay + _PERIOD:
                queue.put(job.item, delay=delay, holding=held)  # first, so a crash loses nothing
                queue.cancel(job)
                yield
        markers.set(name, start + _DAY, ttl=_DAY, keep_ttl=True)
