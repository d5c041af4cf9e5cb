"""Signal handlers and background maintenance for Celery workers."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

import logging
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from celery import bootsteps
lazy from celery.worker.consumer import Mingle

from paxos import blocking
from paxos._history.celery import delete_unowned_bodies, report_unprefixed_tasks
from paxos.contrib.celery._backend import PaxosBackend, worker_apps
from paxos.contrib.celery._channel import Channel
from paxos.contrib.celery._client import CONNECTION_ERRORS
from paxos.contrib.celery._revocations import Revocations
from paxos.contrib.celery._store import CeleryStore
from paxos.contrib.celery._tasks import check_results_of
from paxos.objects._integrations import unfenced

_PERIOD: Final = 3.0
"""Seconds between two rounds of maintenance."""

_REST_FACTOR: Final = 20
"""After checking a chord, a worker rests this many times as long, which bounds the load."""

_ORPHAN_REST_FACTOR: Final = 100
"""The same for a search for orphaned bodies and abandoned queues, which may list whole queues."""

log = logging.getLogger("paxos.contrib.celery")


def prepare_worker(sender: Any, **_: Any) -> None:
    """Handle the signal `worker_init`."""
    Mingle.compatible_transports.add("paxos")  # a new worker asks the others what is revoked
    worker_apps.add(sender.app)
    sender.app.steps["consumer"].add(Maintenance)
    for task in sender.app.tasks.values():
        check_results_of(task)


def note_late_acknowledgment(request: Any, **_: Any) -> None:
    """Handle the signal `task_received`. Only an early acknowledgment promises a single run."""
    channel = request.message.channel
    if isinstance(channel, Channel) and request.task.acks_late:
        channel.allow_background_ack(request.message.delivery_tag)


class Maintenance(bootsteps.StartStopStep):
    """Maintains queues, revocations, large bodies and chords while the worker is connected."""

    # `Control` subscribes to revocations, so that none falls between that and the stored ones.
    requires = ("celery.worker.consumer.tasks:Tasks", "celery.worker.consumer.control:Control")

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
            revocations = Revocations(consumer.channel.store)
            revoked = parent.controller.state.revoked
            revoked.update(revocations.task_ids())
            consumer.channel.serve_worker(on_revoked=revoked.add)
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
                chunks = store.large_bodies(name).chunks
                delete_unowned_bodies(chunks, partial(store.may_need_bodies, name))
                yield
        consumer.channel.lifetimes.end_expired()
        start = time.monotonic()
        if start >= self._next_orphan_search:
            store.delete_orphans()
            consumer.channel.lifetimes.end_abandoned()
            elapsed = time.monotonic() - start
            self._next_orphan_search = start + _ORPHAN_REST_FACTOR * elapsed
        yield from Revocations(store).prune()


@unfenced()  # a task's generator may hold a lock of a given cluster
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
