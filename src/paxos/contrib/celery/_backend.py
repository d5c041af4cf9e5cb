"""The result backend."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

import logging
import math
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias, cast
from weakref import WeakSet

from celery import Celery, exceptions, states
from celery.app.defaults import DEFAULTS
from celery.backends.base import KeyValueStoreBackend
from celery.utils.time import get_exponential_backoff_interval
from kombu.exceptions import EncodeError
from kombu.utils.encoding import bytes_to_str
from kombu.utils.functional import retry_over_time
from vine import promise

from paxos import FaultError, MisuseError
from paxos.contrib.celery._chords import CALLED_ERRBACKS, Chords
from paxos.contrib.celery._client import FATAL_ERRORS, running_task
from paxos.contrib.celery._options import (
    BACKEND_OPTIONS,
    checked_url,
    max_bytes,
    require_tls,
    seconds_of,
    warn_of_unused,
)
from paxos.contrib.celery._read_ahead import ReadAhead
from paxos.contrib.celery._store import CeleryStore
from paxos.contrib.celery._values import check_size
from paxos.contrib.celery._waiting import ResultWatcher
from paxos.objects._integrations import unfenced

_Meta: TypeAlias = dict[str, Any]
"""A task's state, with its result."""

log = logging.getLogger("paxos.contrib.celery")


worker_apps = WeakSet[Celery]()
"""The applications that have a worker in this process."""


class _FoundKey(str):
    """A key that `mget` has found. Airflow expects a list from it, and so decodes the keys."""

    __slots__ = ("data",)
    data: bytes

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)


class PaxosBackend(KeyValueStoreBackend):
    """The result backend. Results are the keys of one dict, and expire after `result_expires`.

    The guide to Celery lists what `result_backend_transport_options` may contain.
    """

    key_t = str
    supports_autoexpire = True
    supports_failure_expires = True
    """Failures can expire after a different time than other results."""

    supports_native_join = True
    supports_result_compression = True
    """Results are stored as bytes, so they can be compressed."""

    implements_incr = False  # a counter would count a redelivered task of a chord twice

    def __init__(self, app: Celery, url: str | None = None, **options: Any) -> None:
        super().__init__(app, **options)
        conf: Any = app.conf
        transport_options = conf.result_backend_transport_options or {}
        self.url = checked_url(url or conf.result_backend, transport_options)
        if conf.redis_backend_use_ssl:
            require_tls("redis_backend_use_ssl", self.url, transport_options)
        warn_of_unused([*transport_options, *_redis_settings(conf)], BACKEND_OPTIONS)
        self.expires: float | None = seconds_of("result_expires", self.expires)
        self._failure_ttl = seconds_of("result_failure_expires", conf.get("result_failure_expires"))
        self._retry_policy = transport_options.get("retry_policy")
        self.thread_safe = True  # so all threads share one backend
        self._max_bytes = max_bytes({**(conf.broker_transport_options or {}), **transport_options})
        self._open_store = partial(CeleryStore, self.url, transport_options)
        self._store = self._open_store()
        self._chords = Chords(self, transport_options)
        self._read_ahead = ReadAhead()
        self._last_unfinished: dict[str, bytes] = {}
        """The latest state that this process has stored, unless it was a final one."""

    @property
    def always_retry(self) -> bool:
        """Whether calls wait out an outage. By default a worker's do, so that no result is lost."""
        if self._always_retry or self.app.conf.value_set_for("result_backend_always_retry"):
            return self._always_retry
        return self.app in worker_apps or running_task() is not None

    @always_retry.setter
    def always_retry(self, value: bool) -> None:
        self._always_retry = bool(value)

    def as_uri(self, include_password: bool = False) -> str:
        """Return the URL. It never contains a secret."""
        return self.url

    def close(self) -> None:
        """Release the connection. Otherwise, it stays open as long as the application exists."""
        self._store.close()

    # Results.

    def get(self, key: str) -> bytes | None:
        """Return an encoded result, or None."""
        key = _plain_key(key)
        return self._with_retry_policy(lambda: self._load(key, self._store.results.get(key)))

    def mget(self, keys: list[str]) -> dict[str, bytes]:
        """Return the encoded results, omitting missing keys."""
        keys = list(map(_plain_key, keys))
        stored = self._with_retry_policy(lambda: self._store.results.get_many(keys))
        results: dict[str, bytes] = {}
        for key, value in stored.items():
            data = self._with_retry_policy(partial(self._load, key, value))
            if data is not None:
                found = _FoundKey(key)
                found.data = data
                results[found] = data
        return results

    def decode(self, payload: Any) -> Any:
        """Decode a result. A key from `mget` stands for its value."""
        return super().decode(payload.data if isinstance(payload, _FoundKey) else payload)

    def set(self, key: str, value: str | bytes) -> None:
        """Store an encoded result."""
        data = _as_bytes(value)
        check_size("this result", len(data), self._max_bytes)
        self._with_retry_policy(partial(self._set, _plain_key(key), data, self.expires or None))

    def _set(self, key: str, data: bytes, ttl: float | None) -> None:
        self._read_ahead.discard(key)
        store = self._store
        with store.large_results.storing(store.results, key, data, ttl) as stored:
            store.results.set(key, stored, ttl=ttl)

    def delete(self, key: str) -> None:
        """Remove a result."""
        self._read_ahead.discard(key)
        stored = self._with_retry_policy(lambda: self._store.results.pop(_plain_key(key)))
        self._store.large_results.discard(stored)

    def _load(self, key: str, stored: bytes | None) -> bytes | None:
        return self._store.large_results.load(self._store.results, key, stored)

    def _check_result(self, result: Any, traceback: str | None = None) -> None:
        """Raise `MisuseError` if a result is too large, whatever metadata is stored with it."""
        with suppress(EncodeError):  # Celery reports this when it stores the result
            data = _as_bytes(self.encode([self.prepare_value(result), traceback]))
            check_size("this result", len(data), self._max_bytes)

    def store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: str | None = None,
        request: Any = None,
        **options: Any,
    ) -> Any:
        """Store a result. A failure that cannot be stored is replaced, so that its task fails."""
        try:
            return super().store_result(task_id, result, state, traceback, request, **options)
        except (EncodeError, MisuseError) as error:
            if state not in states.EXCEPTION_STATES:
                raise
            reason = error
        # Store the reason instead. With `result_extended`, the arguments may be at fault too.
        with suppress(EncodeError):
            return super().store_result(task_id, reason, state, None, request, **options)
        return super().store_result(task_id, reason, state, None, None, **options)

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: str | None = None,
        request: Any = None,
        **_: Any,
    ) -> Any:
        if type(self).set is not PaxosBackend.set:  # a subclass expects results to pass through it
            return super()._store_result(task_id, result, state, traceback, request)
        meta = self._get_result_meta(result, state, traceback, request)
        meta["task_id"] = bytes_to_str(task_id)
        if CALLED_ERRBACKS.get():
            meta[CALLED_ERRBACKS.name] = list(CALLED_ERRBACKS.get())
        data = _as_bytes(self.encode(meta))
        if len(data) > self._max_bytes:
            self._check_result(result, traceback)
        ttl = self.expires
        if state == states.FAILURE and self._failure_ttl is not None:
            ttl = self._failure_ttl
        key = self._key_of(task_id)
        stored = self._with_retry_policy(partial(self._set_state, key, data, ttl or None))
        self._last_unfinished = {} if state in states.READY_STATES else {key: stored}
        return result

    def _set_state(self, key: str, data: bytes, ttl: float | None) -> bytes:
        """Store a task's state, and return the value for its key."""
        self._read_ahead.discard(key)
        store = self._store
        with store.large_results.storing(store.results, key, data, ttl) as stored:
            unused = self._set_unless_successful(key, stored, ttl)
        store.large_results.discard(unused)
        return stored

    def _set_unless_successful(self, key: str, stored: bytes, ttl: float | None) -> bytes | None:
        """Replace a task's state. Return the discarded value, which may be the new one.

        A second run of the task must not overwrite its success.
        """
        results = self._store.results
        current = self._last_unfinished.get(key)
        while not results.compare_and_set(key, current, stored, ttl=ttl):
            current = results.get(key)
            data = self._load(key, current)
            meta: Any = data and self.decode(data)
            if meta and meta["status"] == states.SUCCESS:
                return stored
        return current

    def _key_of(self, task_id: str) -> str:
        return str(self.get_key_for_task(task_id))

    # Waiting.

    def on_task_call(self, producer: Any, task_id: str) -> dict[str, Any]:
        """Note a task that is about to be sent."""
        self._read_ahead.note_sent(self._key_of(task_id))
        return {}

    def wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_message: Callable[[_Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        callback: Callable[..., object] | None = None,
        propagate: bool = True,
    ) -> Any:
        """Wait for a task, and return its result. `AsyncResult.get` calls this."""
        meta = self.wait_for(result.id, timeout, interval, no_ack, on_interval, on_message)
        result._maybe_set_cache(meta)
        if meta["status"] in states.PROPAGATE_STATES and on_interval is not None:
            on_interval()  # it raises the error of a parent, which is the cause of this one
        return result.maybe_throw(propagate=propagate, callback=callback)

    def wait_for(
        self,
        task_id: str,
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_interval: Callable[[], object] | None = None,
        on_message: Callable[[_Meta], object] | None = None,
    ) -> _Meta:
        """Wait for a task, and return its final state."""
        self._ensure_not_eager()
        _, meta = next(self.get_many([task_id], timeout, interval, no_ack, on_message, on_interval))
        return meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_message: Callable[[_Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Collection[str] = states.READY_STATES,  # noqa: N803 - Celery's name
    ) -> Iterator[tuple[str, _Meta]]:
        """Yield each task's ID and final state as it arrives. `interval` paces `on_interval`."""
        id_of: dict[str, str] = {}
        for task_id in task_ids:
            cached = self._cache.get(task_id)
            if cached and cached["status"] in READY_STATES:
                yield task_id, cached
            else:
                id_of[self._key_of(task_id)] = task_id
        watcher = ResultWatcher(lambda: self._store.results, id_of, self._read_ahead)
        has_own_get = type(self).get is not PaxosBackend.get  # a subclass may transform results
        for key, stored in self._changes(watcher, timeout, interval, on_interval, max_iterations):
            if has_own_get:
                data = self.get(key)
            else:
                data = self._retrying(partial(self._load, key, stored))
            if not data:
                continue
            meta: Any = self.decode_result(data)
            if watcher.is_from_memory and meta["status"] != states.SUCCESS:  # only that is final
                watcher.pending[key] = None
                continue
            if on_message is not None:
                on_message(meta)
            if meta["status"] == states.SUCCESS:
                self._cache[id_of[key]] = meta
            if meta["status"] in READY_STATES:
                del watcher.pending[key]
                self._read_ahead.note_received(key, len(data))
                yield id_of[key], meta

    def _changes(
        self,
        watcher: ResultWatcher,
        timeout: float | None,
        interval: float | None,
        on_interval: Callable[[], object] | None,
        max_intervals: int | None,
    ) -> Iterator[tuple[str, bytes | None]]:
        """Yield each key with its new value, until none is pending."""
        period = 0.5 if interval is None else interval
        if not max_intervals and not _has_effect(on_interval):
            period = math.inf
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        until = min(deadline, time.monotonic() + period)
        intervals = 0
        while watcher.pending:
            yield from self._retrying(partial(watcher.next_changes, until), deadline).items()
            if watcher.pending and time.monotonic() >= until:
                if on_interval is not None:
                    on_interval()
                _check_deadline(deadline)
                intervals += 1
                if intervals == max_intervals:
                    return
                until = min(deadline, time.monotonic() + period)

    # Chords.

    def apply_chord(self, header_result_args: Any, body: Any, **options: Any) -> None:
        """Prepare for the tasks of a chord."""
        group_id, results = header_result_args
        self._while_sending(partial(self._chords.start, group_id, results, body))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Record the number of tasks. Celery calls this before it sends the last one."""
        self._while_sending(lambda: self._chords.state_of(group_id).set_size(chord_size))

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        """Make a running chord wait for one more task."""
        if not self._retrying(lambda: self._chords.state_of(chord_id).add_task(result.id)):
            log.warning("the chord %s is not open, so it does not wait for %s", chord_id, result.id)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        """Count a task of a chord, and send the callback after the last one."""
        if request.group and request.id:
            self._retrying(partial(self._chords.add_part, request, state, result))

    def repair_chords(self) -> Iterator[None]:
        """End the chords that no task will end, one per step.

        :meta private:
        """
        return self._chords.repair()

    def _maintain(self) -> Iterator[None]:
        """Do one round of a worker's maintenance, in steps."""
        self._with_reconnect(self._delete_orphans)
        yield
        yield from self.repair_chords()

    def _delete_orphans(self) -> None:
        self._store.large_results.delete_orphans()

    # Retries.

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        """Whether `result_backend_always_retry` applies. Every write here is idempotent."""
        return isinstance(exc, FaultError)

    @unfenced()  # the caller may hold a lock of a given cluster
    def _with_reconnect[T](self, call: Callable[[], T]) -> T:
        """Make a call, and repeat it with a new client if the old one cannot continue."""
        store = self._store
        try:
            return call()
        except FATAL_ERRORS as error:
            store.client.retire(error)
            if self._store is store:
                log.warning("the result backend connects again: %s", error)
                self._store = self._open_store()  # the old client ends with its last reference
        return call()

    def _with_retry_policy[T](self, call: Callable[[], T]) -> T:
        """Make a call, and retry it according to the `retry_policy` option."""
        call = partial(self._with_reconnect, call)
        if self._retry_policy is None:
            return call()
        result: Any = retry_over_time(call, FaultError, **self.retry_policy | self._retry_policy)
        return cast("T", result)

    def _while_sending[T](self, call: Callable[[], T]) -> T:
        """Make a call for `delay`, which fails in an outage, unless a workflow would be lost."""
        if self.app.current_worker_task is not None:
            return self._retrying(call)
        try:
            return self._with_reconnect(call)
        except FaultError as error:
            raise exceptions.OperationalError(str(error)) from error

    def _retrying[T](self, call: Callable[[], T], deadline: float = math.inf) -> T:
        """Apply `result_backend_always_retry` to a call to which Celery does not apply it."""
        retries = 0
        while True:
            try:
                return self._with_retry_policy(call)
            except FaultError as error:
                if not self.always_retry:
                    raise
                if retries >= self.max_retries:
                    raise exceptions.BackendGetMetaError(str(error)) from error
                log.warning("no answer about results, retrying: %s", error)
                _check_deadline(deadline)
            retries += 1
            milliseconds = get_exponential_backoff_interval(
                self.base_sleep_between_retries_ms,
                retries,
                self.max_sleep_between_retries_ms,
                full_jitter=True,
            )
            time.sleep(max(0.0, min(milliseconds / 1000, deadline - time.monotonic())))


def _plain_key(key: str) -> str:
    return str(key) if isinstance(key, _FoundKey) else key


def _as_bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value


def _check_deadline(deadline: float) -> None:
    if time.monotonic() >= deadline:
        raise exceptions.TimeoutError("The operation timed out.")


def _has_effect(on_interval: Any) -> bool:
    """Whether a callback does anything. `AsyncResult.get` always passes at least a promise."""
    if isinstance(on_interval, promise):
        return on_interval.fun is not None or any(on_interval.listeners)
    return on_interval is not None


def _redis_settings(conf: Any) -> list[str]:
    """Return the settings of the Redis backend that have been changed, except the one for TLS."""
    names = {name for name in DEFAULTS.keys() | conf.keys() if name.startswith("redis_")}
    names.discard("redis_backend_use_ssl")
    return sorted(name for name in names if conf.get(name) != DEFAULTS.get(name))
