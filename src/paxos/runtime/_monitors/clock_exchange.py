"""Exchanges wall clocks with the peers, and warns if this node's own is ahead."""

import logging
from typing import Any, Final

from paxos._engine.leadership.wall_clocks import WallClocks
from paxos._engine.log_service import LogService
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._sockets import log_protocol as wire
from paxos.state_machine._calls.combined import Combined
from paxos.timing import NEVER

log = logging.getLogger("paxos.runtime")

REPORT_INTERVAL: Final = 5.0
"""Seconds between two reports of a wall clock. One that has jumped is reported at once."""


def timed_machine(service: LogService[Any]) -> Combined | None:
    """Return the machine, if it needs the time. Do not keep it: loading a snapshot replaces it."""
    machine: object = service.replica.machine
    return machine if isinstance(machine, Combined) and machine.required_version else None


class ClockExchange:
    """Compares this node's wall clock with those of its peers, and with the time in the log."""

    def __init__(
        self, world: AsyncioWorld[Any, Any], service: LogService[Any], clocks: WallClocks
    ) -> None:
        self._world = world
        self._service = service
        self._clocks = clocks
        self._reported_time = -NEVER
        self._was_ahead = False

    def time_to_record(self) -> float:
        """Return the Unix time that this node records as the leader."""
        members = self._service.node.log.voters
        return self._clocks.time_to_record(members, self._recorded_time(), self._world.now())

    def time_ahead(self) -> float:
        """Return by how many seconds the log is ahead, unless a tolerated skew explains that."""
        recorded = self._recorded_time()
        members = self._service.node.log.voters
        majority = self._clocks.majority_time(members, recorded, self._world.now())
        has_clock = majority > 0
        is_ahead = recorded > majority + 2 * self._clocks.max_skew
        return recorded - majority if has_clock and is_ahead else 0.0

    def tick(self) -> None:
        """Report and check this node's clock, if it has shared objects."""
        if isinstance(self._service.replica.machine, Combined):
            self._report_clock()
            self._check_own_clock()

    def _recorded_time(self) -> float:
        timed = timed_machine(self._service)
        return 0.0 if timed is None else timed.recorded_time()

    def _report_clock(self) -> None:
        time = self._clocks.own()
        if 0 <= time - self._reported_time < REPORT_INTERVAL:
            return
        self._reported_time = time
        self._world.peers.send_to_all(wire.part_body(self._clocks.report()))

    def _check_own_clock(self) -> None:
        seconds = self._clocks.own() - self.time_to_record()
        is_ahead = seconds > self._clocks.max_skew
        if is_ahead and not self._was_ahead:
            log.warning(
                "the clock of %s is %.0f s ahead of its peers' clocks, so it records their time "
                "when it leads: correct the wrong clock",
                self._service.node.node_id,
                seconds,
            )
        self._was_ahead = is_ahead
