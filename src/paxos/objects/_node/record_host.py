"""Connects the records of a user's class with the timers, queues and locks of the objects."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from operator import itemgetter
from typing import override

from paxos.objects._machine.calls import LATEST_TIME
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import SAFE_DEFAULTS, Timer
from paxos.objects._machine.timers import CALL
from paxos.objects._node.effect_host import change, queues_of, why_not_put
from paxos.state_machine._declarations.effects import effect_attributes
from paxos.state_machine._fenced_calls import Fences
from paxos.state_machine._once.host import RecordHost, Surroundings
from paxos.state_machine._once.records import (
    DueTimer,
    JobPut,
    StoredEffect,
    TimerCanceled,
    TimerSet,
)


class ObjectsHost(RecordHost):
    """The host of a machine that runs beside the shared objects."""

    def __init__(self, objects: Objects, cls: type) -> None:
        self._objects = objects
        self._attributes = [attribute.name for attribute in effect_attributes(cls)]
        self._queues = queues_of(cls)
        self._has_timers = len(self._attributes) > len(self._queues)

    @property
    def _is_active(self) -> bool:
        return self._objects.active_version >= SAFE_DEFAULTS

    @override
    def surroundings(self, names: Mapping[str, str]) -> Surroundings:
        return Surroundings(names, self._queues, self._obstacles(names))

    def _obstacles(self, names: Mapping[str, str]) -> Mapping[str, str]:
        if not self._is_active:
            reason = (
                "Timers and Outbox need the shared objects, which this cluster has never used. "
                "Start all its members with this class, and the leader activates them"
            )
            return dict.fromkeys(self._attributes, reason)
        obstacles: dict[str, str] = {}
        for attribute, queue in self._queues.items():
            if reason := why_not_put(self._objects, names[attribute], queue.kind):
                obstacles[attribute] = reason
        return obstacles

    @override
    def is_in_use(self, attribute: str, name: str) -> bool:
        objects = self._objects
        if attribute in self._queues:
            return name in objects.sizes.queues
        return name in map(itemgetter(1), chain(objects.calls, objects.failed_timers))

    @override
    def pending_timers(self) -> Iterator[DueTimer]:
        for (_, name, key), call in self._objects.calls.items():
            yield DueTimer(name, key, call)

    @override
    def all_timers(self) -> Iterator[DueTimer]:
        yield from self.pending_timers()
        for (_, name, key), (call, _) in self._objects.failed_timers.items():
            yield DueTimer(name, key, call)

    @override
    def read_clock(self, clock: Callable[[], float]) -> int:
        if not self._has_timers:
            return 0
        unix_time = int(clock() * 1000)
        return unix_time if 0 < unix_time <= LATEST_TIME else 0

    @override
    def has_due_timers(self) -> bool:
        return bool(self._objects.due_calls) and self._is_active

    @override
    def due_timers(self, limit: int) -> list[DueTimer]:
        objects = self._objects
        due = islice(objects.due_calls, limit)
        return [DueTimer(timer[1], timer[2], objects.calls[timer]) for timer in due]

    @override
    def unix_time(self) -> int:
        return self._objects.unix_time

    @override
    def record_time(self, unix_time: int) -> None:
        objects = self._objects
        if objects.unix_time < unix_time <= LATEST_TIME and self._is_active:
            change(objects, self._advance_time, unix_time)

    def _advance_time(self, unix_time: int) -> None:
        self._objects.unix_time = unix_time
        self._objects.leader_time = unix_time  # so that a needless reset changes nothing

    @override
    def check_fences(self, fences: Fences) -> None:
        self._objects.check_fences(fences)

    @override
    def may_store(self, effects: Iterable[StoredEffect]) -> bool:
        jobs = [effect for effect in effects if isinstance(effect, JobPut)]
        is_refused = any(why_not_put(self._objects, job.queue, job.kind) for job in jobs)
        return self._is_active and not is_refused

    @override
    def store(self, effects: Iterable[StoredEffect]) -> None:
        for effect in effects:
            change(self._objects, self._store_one, effect)

    def _store_one(self, effect: StoredEffect) -> None:
        match effect:
            case TimerSet(attribute, key, delay_ms, call):
                self._objects.set_call((CALL, attribute, key), delay_ms, call)
            case TimerCanceled(attribute, key):
                self._objects.cancel_call((CALL, attribute, key))
            case JobPut(queue, kind, job):
                self._objects.append(queue, kind, job)

    @override
    def end_timer(self, timer: DueTimer) -> bool:
        objects = self._objects
        stored = _stored(timer)
        if stored not in objects.due_calls or objects.calls[stored] != timer.call:
            return False
        change(objects, objects.cancel_call, stored)
        return True

    @override
    def rewrite_calls(self, rewrite: Callable[[bytes], bytes]) -> Iterator[None]:
        objects = self._objects
        for timer in [*objects.calls, *objects.failed_timers]:
            change(objects, self._rewrite_call, timer, rewrite)
            yield

    def _rewrite_call(self, timer: Timer, rewrite: Callable[[bytes], bytes]) -> None:
        objects = self._objects
        if timer in objects.calls:
            old = objects.calls[timer]
            objects.calls[timer] = new = rewrite(old)
            objects.sizes.replace_call(timer[2], old, new)
        else:
            old, reason = objects.failed_timers[timer]
            new = rewrite(old)
            objects.failed_timers[timer] = new, reason
            objects.failed_bytes += len(new) - len(old)

    @override
    def keep_failed(self, timer: DueTimer, reason: bytes) -> None:
        objects = self._objects
        change(objects, objects.count_failed_call)
        change(objects, objects.add_failed_call, _stored(timer), timer.call, reason)


def _stored(timer: DueTimer) -> Timer:
    return CALL, timer.attribute, timer.key
