"""One client for all of a process's connections and backends that have the same settings."""

# Celery has no type annotations.
# mypy: disable-error-code="import-untyped, no-untyped-call"
# pyright: basic

import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Hashable
from contextlib import contextmanager, suppress
from typing import Any, Final
from weakref import WeakSet, WeakValueDictionary

from celery import _state as celery_state

from paxos import FaultError, blocking
from paxos.contrib.celery._finished import finished_messages
from paxos.contrib.celery._options import Options, seconds_of
from paxos.objects._integrations import unfenced

FATAL_ERRORS: Final = blocking.ClusterMismatchError, blocking.SessionExpiredError
"""The errors after which only a new client can continue."""

CONNECTION_ERRORS: Final = (FaultError, *FATAL_ERRORS)
"""The errors after which Celery should connect again."""

OUTAGE_ERRORS: Final = (
    blocking.OverloadedError,
    blocking.UnavailableError,
    blocking.UnknownOutcomeError,
    blocking.UnreachableError,
)
"""The errors that end once the cluster responds again."""

_CHORE_PERIOD: Final = 10.0
"""The minimum seconds between two runs of a chore."""

_OUTAGE_TTL: Final = 5.0
"""Seconds for which a call that timed out is evidence of an outage."""

_PROBE_WAIT: Final = 0.1
"""Seconds that a new connection waits for the end of a known outage."""

_RETRY_DELAY: Final = 1.0
_MAX_RETRY_DELAY: Final = 10.0
"""The longest delay between attempts of a cleanup, in seconds."""

_MAX_CLEANUPS: Final = 10_000
"""How many cleanups wait for the end of an outage. The rest is left to the end of the lease."""

log = logging.getLogger("paxos.contrib.celery")

_clients: WeakValueDictionary[Hashable, SharedClient] = WeakValueDictionary()
_locks: dict[int, threading.RLock] = {}
_is_worker = threading.Event()


def _lock() -> threading.RLock:
    """Return this process's lock for `_clients`. The parent's may have been held at the fork."""
    return _locks.setdefault(os.getpid(), threading.RLock())


def acquire_client(user: object, url: str, options: Options) -> SharedClient:
    """Return the client for these settings. It stays open until its last user releases it."""
    given: blocking.ObjectCluster | None = options.get("cluster")
    timeouts: dict[str, Any] = {}
    for name in ("timeout", "session_ttl"):
        if name in options:
            timeouts[name] = seconds_of(name, options[name])
    key = given or (url, os.environ.get("PAXOS_TOKEN"), *timeouts.items())
    with _lock():
        client = _clients.get(key)
        if client is None or not client.is_usable:
            cluster = given or blocking.connect(url, **timeouts)
            client = SharedClient(cluster, is_owner=given is None)
            _clients[key] = client
            if _is_worker.is_set():
                cluster.use_reserve()
        client.users.add(user)
        return client


def use_reserve(**_: Any) -> None:
    """Let this process, which is a worker, store results and send tasks in a full cluster."""
    with _lock():
        _is_worker.set()
        for client in _clients.values():
            client.cluster.use_reserve()


def running_task() -> Any:
    """Return the task that a worker runs in this thread, or None."""
    task: Any = celery_state.get_current_worker_task()
    return None if task is None or task.request.is_eager else task


class SharedClient:
    """An open cluster, and what its users have learned about an outage."""

    def __init__(self, cluster: blocking.ObjectCluster, *, is_owner: bool) -> None:
        self.cluster = cluster
        self.users = WeakSet[object]()
        self.is_usable = True
        self._is_owner = is_owner
        self._failure = ""
        self._failed_at = 0.0
        self._probe: threading.Thread | None = None
        self._background: threading.Thread | None = None
        self._cleaner: threading.Thread | None = None
        self._cleanups: deque[Callable[[], object]] = deque(maxlen=_MAX_CLEANUPS)
        self._chores_due: dict[str, float] = {}

    def release(self, user: object) -> None:
        """Close the cluster if this was its last user. This is idempotent.

        In an outage, it stays open for kombu's retries, until nothing refers to it.
        """
        with _lock():
            self.users.discard(user)
            if self.users or not self._is_owner or self._is_down():
                return
            self.is_usable = False
        self.cluster.close()

    def retire(self, error: Exception) -> None:
        """Have `acquire_client` replace this client after a fatal error."""
        self.is_usable = False
        if isinstance(error, blocking.ClusterMismatchError):
            finished_messages.clear()  # a restored backup may have them, but not their results

    @contextmanager
    def observing(self) -> Generator[None]:
        """Learn from the calls in this block whether the cluster responds."""
        try:
            with unfenced():  # the caller may hold a lock of a given cluster
                yield
        except FATAL_ERRORS as error:
            self.retire(error)
            raise
        except (blocking.UnreachableError, blocking.UnknownOutcomeError) as error:
            self._failure = str(error)
            self._failed_at = time.monotonic()
            raise
        self._failure = ""

    def call[T](self, call: Callable[[], T]) -> T:
        """Make a call of the broker. A task waits out an outage, or else its workflow is lost."""
        while True:
            try:
                with self.observing():
                    return call()
            except OUTAGE_ERRORS as error:
                task = running_task()
                if task is None or not task.app.conf.task_publish_retry:
                    raise
                log.warning("no answer from the broker, retrying: %s", error)
            time.sleep(_RETRY_DELAY)

    def _is_down(self) -> bool:
        is_recent = time.monotonic() < self._failed_at + _OUTAGE_TTL or _is_running(self._probe)
        return bool(self._failure) and is_recent

    def fail_if_down(self, read: Callable[[], object]) -> None:
        """Act as a circuit breaker, so that kombu's retries fail fast during an outage."""
        if not self._is_down():
            return
        if not _is_running(self._probe):
            self._probe = _start_thread(lambda: self._attempt(read))
            has_just_failed = time.monotonic() < self._failed_at + _PROBE_WAIT
            if not has_just_failed:
                self._probe.join(_PROBE_WAIT)
        if self._failure:
            raise blocking.UnavailableError(f"the cluster is still unavailable: {self._failure}")

    def clean_up(self, call: Callable[[], object]) -> None:
        """Make an idempotent call. In an outage, continue in the background."""
        if not self._is_down() and self._attempt(call):
            return
        with _lock():
            if not _is_running(self._cleaner):
                self._cleanups.clear()  # after a fork, they are the parent's
                self._cleaner = _start_thread(self._run_cleanups)
            self._cleanups.append(call)

    def _run_cleanups(self) -> None:
        while True:
            with _lock():
                if not self._cleanups:
                    self._cleaner = None
                    return
                call = self._cleanups.popleft()
            try:
                self._retry_until_done(call)
            except Exception:  # one cleanup must not hold up the others
                log.exception("a temporary queue could not be removed")

    def _retry_until_done(self, call: Callable[[], object]) -> None:
        delay = _RETRY_DELAY
        while not self._attempt(call):
            time.sleep(delay)
            delay = min(2 * delay, _MAX_RETRY_DELAY)

    def try_in_background(self, call: Callable[[], object]) -> None:
        """Start a call that may be slow and may be skipped, unless the previous one still runs."""
        if not _is_running(self._background):
            self._background = _start_thread(lambda: self._attempt(call))

    def try_now_and_then(self, name: str, chore: Callable[[], object]) -> None:
        """Start a chore in the background, unless this client is new or has done so recently."""
        now = time.monotonic()
        if now >= self._chores_due.setdefault(name, now + _CHORE_PERIOD):
            self._chores_due[name] = now + _CHORE_PERIOD
            self.try_in_background(chore)

    def _attempt(self, call: Callable[[], object]) -> bool:
        """Make a call. Return False if it failed, but may succeed later."""
        try:
            with suppress(blocking.ClosedError, *FATAL_ERRORS), self.observing():
                call()
        except FaultError:
            return False
        return True


def _is_running(thread: threading.Thread | None) -> bool:
    return thread is not None and thread.is_alive()


def _start_thread(target: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=target, name="paxos-celery", daemon=True)
    with suppress(RuntimeError):  # the interpreter is exiting, which ends the lease anyway
        thread.start()
    return thread
