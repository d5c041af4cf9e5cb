"""Warns of what needs attention in a user's class: an inactive version, or a wrong time."""

import logging
from typing import Any, Final

from paxos._engine.log_service import LogService, controls_of
from paxos._wire.reports import ClassReport
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._monitors.class_report import (
    describe_frozen_time,
    describe_gap,
    describe_inactive,
)
from paxos.runtime._monitors.clock_exchange import ClockExchange, timed_machine
from paxos.state_machine._calls.combined import Combined, own_machine
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._disk.migrations import scripted_storage_of

log = logging.getLogger("paxos.runtime")

CHECK_INTERVAL: Final = 1.0


class ClassMonitor:
    """Runs only for a class that has several versions, or that runs with shared objects."""

    def __init__(
        self, world: AsyncioWorld[Any, Any], service: LogService[Any], clocks: ClockExchange
    ) -> None:
        self._world = world
        self._service = service
        self._clocks = clocks
        self._warned_version = 1
        self._was_frozen = False
        self._had_gap = False
        needs_time = isinstance(service.replica.machine, Combined)
        if needs_time or own_machine(service.replica.machine).version > 1:
            self._world.background.call_later(CHECK_INTERVAL, self._check)

    def report(self) -> ClassReport:
        """Return what needs attention now."""
        timed = timed_machine(self._service)
        storage = scripted_storage_of(self._service.replica.machine)
        gap_seconds, held_timers = self._unconfirmed_gap()
        crossing = controls_of(self._service).crossing
        return ClassReport(
            dropped=incidents_of(self._service.replica.machine).dropped,
            failed_timers=0 if timed is None else timed.count_kept_timers(),
            time_ahead_seconds=self._clocks.time_ahead(),
            index_sqlite=0 if storage is None else storage.index_release(),
            held_timers=held_timers,
            gap_seconds=gap_seconds,
            stage=crossing.stage,
            disagreement=crossing.disagreement,
        )

    def _unconfirmed_gap(self) -> tuple[float, int]:
        machine: object = self._service.replica.machine
        if not isinstance(machine, Combined):
            return 0.0, 0
        gap = machine.objects.unconfirmed_gap()
        return gap.milliseconds / 1000, gap.timers

    def _check(self) -> None:
        self._world.background.call_later(CHECK_INTERVAL, self._check)
        self._clocks.tick()
        if self._service.replica.is_blank:
            return
        if not self._service.not_ready_reason(self._world.now()):
            self._check_version()
            self._check_recorded_time()
            self._check_gap()

    def _check_gap(self) -> None:
        seconds, timers = self._unconfirmed_gap()
        if timers and not self._had_gap:
            log.error("%s", describe_gap(seconds, timers))
        self._had_gap = bool(timers)

    def _check_recorded_time(self) -> None:
        seconds = self._clocks.time_ahead()
        if seconds and not self._was_frozen:
            log.error("%s", describe_frozen_time(seconds))
        self._was_frozen = bool(seconds)

    def _check_version(self) -> None:
        own = own_machine(self._service.replica.machine)
        is_new = own.version > max(own.active_version, self._warned_version)
        if is_new and controls_of(self._service).may_activate(own.version):
            self._warned_version = own.version
            log.warning("%s", describe_inactive(own.version, own.active_version))
