"""Native chords: each task records its outcome, and the last one sends the callback."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

import logging
import math
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from hashlib import sha256
from typing import Any, Final, NamedTuple, TypeAlias

from celery import states
from celery.canvas import maybe_signature, signature
from celery.exceptions import ChordError
from celery.result import ResultSet
from kombu.exceptions import EncodeError, OperationalError
from kombu.utils.encoding import ensure_bytes
from kombu.utils.functional import maybe_list

from paxos import FaultError, MisuseError
from paxos.contrib.celery._chord_state import ChordState, chord_sizes
from paxos.contrib.celery._messages import IS_CALLBACK
from paxos.contrib.celery._options import Options, seconds_of
from paxos.contrib.celery._store import CeleryStore
from paxos.objects._integrations import unfenced

_DAY: Final = 86_400.0
_TIME_TO_START: Final = 30 * _DAY
"""How long a chord may wait for its first part, behind a backlog or a countdown."""

_Header: TypeAlias = list["str | _Header"]
"""The task IDs of a chord, with a list for each nested group."""

CALLED_ERRBACKS: Final = ContextVar[tuple[str, ...]]("called_errbacks", default=())
"""The digests of a nested chord's errbacks while it fails. Its result stores them by this name."""

log = logging.getLogger("paxos.contrib.celery")


class _Plan(NamedTuple):
    """What is known when a chord is sent. It is stored as a list."""

    header: _Header
    """The task IDs. The list is empty if the header is a generator."""

    callback: Any = None
    broker: str = ""
    has_earlier_results: bool = False
    """Whether the task IDs were used before, so that a stored result proves nothing."""


class _Part(NamedTuple):
    """The outcome of one task. It is stored as a list."""

    task_id: str
    position: int | None
    state: str
    result: Any


class Chords:
    """The chords of one backend."""

    def __init__(self, backend: Any, options: Options) -> None:
        self._backend = backend
        self._app = backend.app
        self._is_ordered = options.get("result_chord_ordered", True)
        ttl = seconds_of("result_chord_expires", self._app.conf.get("result_chord_expires"))
        if ttl is None and backend.expires:
            ttl = max(backend.expires, _DAY)
        self._ttl = ttl or None
        """How long a chord may wait for its next part."""

        self._counts: dict[str, int] = {}
        """How many parts each chord had at the previous `repair`."""

    @property
    def _store(self) -> CeleryStore:
        store: CeleryStore = self._backend._store  # it is replaced after a fatal error
        return store

    def state_of(self, group_id: str) -> ChordState:
        """Return the stored state of a chord."""
        return ChordState(self._store, str(group_id))

    def start(self, group_id: str, results: Iterable[Any], callback: Any) -> None:
        """Open a chord, before its tasks are sent."""
        chord = self.state_of(group_id)
        chord.open(None if self._ttl is None else max(self._ttl, _TIME_TO_START))
        if chord.plans.get(chord.id) is not None:
            return
        is_lazy = type(results) not in (list, tuple)  # Celery wraps a generator in a list subclass
        header = [] if is_lazy else _header_of(results)
        has_earlier_results = bool(self._stored_parts(header, []))
        plan = _Plan(header, callback, self._broker(), has_earlier_results)
        try:
            data = self._encode(plan)
        except EncodeError:  # the callback needs the task serializer. Only `repair` will miss it
            data = self._encode(_Plan(header))
        chord.set_plan(data)

    def add_part(self, request: Any, state: str, result: Any) -> None:
        """Count a task that has returned, and end the chord if it was the last."""
        chord = self.state_of(request.group)
        callback: Any = maybe_signature(request.chord, app=self._app)
        if callback.immutable and state == states.SUCCESS:
            result = None

        def add(state: str, result: Any) -> bool:
            encoded = self._backend.encode_result(result, state)
            part = _Part(request.id, request.group_index, state, encoded)
            data = self._encode(part)
            if len(data) > self._backend._max_bytes:
                self._backend._check_result(encoded)
            # A header can contain one frozen signature twice, so the ID alone is not enough.
            return chord.add_part(f"{part.task_id}:{part.position}", data, self._ttl)

        try:
            is_last = add(state, result)
        except (MisuseError, EncodeError) as error:  # the result cannot be stored
            is_last = add(states.FAILURE, error)
        if is_last:
            self._finish(chord, callback)

    def repair(self) -> Iterator[None]:
        """End the chords that no task will end. This yields after each, to allow for a pause.

        A task can store its result without being counted: its worker may die in between.
        """
        previous = self._counts
        self._counts = {}
        for group_id in chord_sizes(self._store):
            chord = self.state_of(group_id)
            self._counts[group_id] = chord.parts.size()
            if self._counts[group_id] == previous.get(group_id):
                try:
                    self._repair(chord)
                except FaultError:
                    raise
                except Exception:  # one chord must not hold up the others
                    log.exception("the chord %s could not be checked", group_id)
            yield

    def _repair(self, chord: ChordState) -> None:
        if chord.is_closed() or chord.has_expired():
            with chord.lock() as held, unfenced():
                if chord.has_expired():
                    self._expire(chord)
                    chord.remove(held)
                elif chord.is_closed():
                    chord.remove(held)
            return
        plan = self._plan_of(chord)
        callback = self._callback_of(plan)
        if callback is not None and self._all_parts(chord, plan) is not None:
            self._finish(chord, callback)

    def _expire(self, chord: ChordState) -> None:
        reason = f"the chord {chord.id} made no progress within `result_chord_expires`"
        log.warning("%s", reason)
        callback = self._callback_of(self._plan_of(chord))
        if callback is not None:
            try:
                raise ChordError(reason)
            except ChordError as error:
                self._backend.chord_error_from_stack(callback, error)

    def _finish(self, chord: ChordState, callback: Any) -> None:
        with chord.lock() as held, unfenced():
            plan = self._plan_of(chord)
            parts = self._all_parts(chord, plan)
            if parts is None:  # another worker was faster
                return
            try:
                _send(callback, self._results_of(plan.header, parts))
            except ChordError as error:
                log.exception("the chord %s failed", chord.id)
                self._fail(callback, error, parts)
            chord.remove(held)

    def _fail(self, callback: Any, error: ChordError, parts: list[_Part]) -> None:
        """Fail a callback. Celery copies its errbacks to nested chords, which may have run them."""
        errbacks: Any = maybe_list(callback.options.get("link_error")) or []
        called = self._errbacks_called_by(parts) if errbacks else set()
        if called:
            callback = callback.clone()
            callback.options["link_error"] = [
                each for each in errbacks if _digest(each) not in called
            ]
        is_nested = bool(callback.options.get("chord"))
        token = CALLED_ERRBACKS.set(tuple(map(_digest, errbacks)) if is_nested else ())
        try:
            self._backend.chord_error_from_stack(callback, error)
        finally:
            CALLED_ERRBACKS.reset(token)

    def _errbacks_called_by(self, parts: list[_Part]) -> set[str]:
        failed = [part.task_id for part in parts if part.state == states.FAILURE]
        keys = [self._backend.get_key_for_task(task_id) for task_id in failed]
        called: set[str] = set()
        for data in self._backend.mget(keys).values():
            called.update(self._backend.decode(data).get(CALLED_ERRBACKS.name, ()))
        return called

    def _all_parts(self, chord: ChordState, plan: _Plan) -> list[_Part] | None:
        """Return the outcomes of all tasks, or None if the chord is incomplete or has ended."""
        counted = chord.parts.copy()
        uncounted: list[_Part] = []
        if not chord.is_complete_with(len(counted)):
            if not plan.has_earlier_results:
                task_ids = [key.rpartition(":")[0] for key in counted]
                uncounted = self._stored_parts(plan.header, task_ids)
            if not chord.is_complete_with(len(counted) + len(uncounted)):
                return None
        outcomes = chord.load(counted)  # only now, because they may be large
        if len(outcomes) < len(counted):
            return None
        return [_Part(*self._backend.decode(data)) for data in outcomes] + uncounted

    def _stored_parts(self, header: _Header, counted: list[str]) -> list[_Part]:
        """Return the outcomes of the tasks that have a final result, but were not counted."""
        counted_ids = set(map(str, counted))
        missing = {
            self._backend.get_key_for_task(task_id): (task_id, position)
            for position, task_id in enumerate(_task_ids(header))
            if str(task_id) not in counted_ids
        }
        parts: list[_Part] = []
        for key, data in self._backend.mget(list(missing)).items():
            meta = self._backend.decode(data)
            if meta["status"] in states.READY_STATES:
                parts.append(_Part(*missing[key], meta["status"], meta["result"]))
        return parts

    def _results_of(self, header: _Header, parts: list[_Part]) -> list[Any]:
        """Return the argument of the callback. Raises `ChordError` if a task has failed."""
        if self._is_ordered:
            parts.sort(key=lambda part: math.inf if part.position is None else part.position)
        for part in parts:
            if part.state in states.PROPAGATE_STATES:
                error = self._backend.exception_to_python(part.result)
                raise ChordError(f"Dependency {part.task_id} raised {error!r}") from error
        if all(isinstance(entry, str) for entry in header):
            return [part.result for part in parts]
        parts += self._stored_parts(header, [part.task_id for part in parts])
        try:
            return _nested(header, {part.task_id: part.result for part in parts})
        except KeyError as error:
            raise ChordError(f"Dependency {error} has no result") from None

    def _plan_of(self, chord: ChordState) -> _Plan:
        data = chord.plans.get(chord.id)
        return _Plan([]) if data is None else _Plan(*self._backend.decode(data))

    def _callback_of(self, plan: _Plan) -> Any:
        """Return a chord's callback, or None if it belongs to another application."""
        if plan.broker != self._broker():
            return None
        return maybe_signature(plan.callback, app=self._app)

    def _broker(self) -> str:
        """Describe where this application sends its tasks."""
        with self._app.connection_for_write() as connection:
            options = connection.transport_options
            prefix = f"{options.get('global_keyprefix') or ''}{options.get('key_prefix', 'celery')}"
            url = connection.as_uri()
            if url == self._backend.url:  # other processes may reach this cluster by other URLs
                url = "paxos://"
            return f"{url} {prefix} {self._app.conf.task_default_queue}"

    def _encode(self, record: _Plan | _Part) -> bytes:
        return bytes(ensure_bytes(self._backend.encode(list(record))))


def _send(callback: Any, results: list[Any]) -> None:
    token = IS_CALLBACK.set(True)
    try:
        callback.delay(results)
    except (FaultError, OperationalError) as error:  # the chord stays open for another attempt
        raise FaultError(f"the callback of a chord could not be sent: {error}") from error
    except Exception as error:
        raise ChordError(f"Callback error: {error!r}") from error
    finally:
        IS_CALLBACK.reset(token)


def _digest(errback: Any) -> str:
    errback = signature(errback)  # it may be only the name of a task
    call = errback["task"], list(errback["args"]), errback["kwargs"]
    return sha256(repr(call).encode()).hexdigest()


def _header_of(results: Iterable[Any]) -> _Header:
    return [_header_of(each) if isinstance(each, ResultSet) else each.id for each in results]


def _task_ids(header: _Header) -> Iterator[str]:
    for entry in header:
        if isinstance(entry, list):
            yield from _task_ids(entry)
        else:
            yield entry


def _nested(header: _Header, results: dict[str, Any]) -> list[Any]:
    return [_nested(each, results) if isinstance(each, list) else results[each] for each in header]
