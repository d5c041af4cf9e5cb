"""What a node tells its operator about memory: figures, warnings, and advice if it cannot start."""

import asyncio
import logging
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any, Final

from paxos._engine.capacity.headroom import Headroom
from paxos._engine.capacity.quota import mebibytes, memory_for
from paxos._engine.log_service import LogService, controls_of
from paxos._wire.reports import MemoryReport
from paxos.errors import FaultError
from paxos.runtime._capacity.memory_report import describe_memory
from paxos.runtime._capacity.process_memory import MemoryLimit
from paxos.state_machine._calls.combined import Combined
from paxos.state_machine._errors import causes_of
from paxos.timing import NEVER

WARNING_SHARE: Final = 0.8
CHECK_INTERVAL: Final = 1.0
WARNING_INTERVAL: Final = 600.0
"""Seconds between two checks, and between two warnings."""

MAX_LISTED: Final = 5
MAX_NAME_LENGTH: Final = 256

log = logging.getLogger("paxos.runtime")


class MemoryMonitor:
    """Reports the memory of a running node."""

    def __init__(self, service: LogService[Any], limit: MemoryLimit) -> None:
        self._service = service
        self._limit = limit
        self._clock = asyncio.get_running_loop().time
        self._check_at = -NEVER

    def report(self) -> MemoryReport:
        """Return the current figures."""
        machine = self._service.replica.machine
        if not isinstance(machine, Combined):
            return MemoryReport(self._limit.used(), self._limit.size, 0, 0, {})
        quota = self._service.quota
        sizes = machine.largest_objects(MAX_LISTED)
        largest = {name[:MAX_NAME_LENGTH]: size for name, size in sizes.items()}
        usage = quota.usage()
        return MemoryReport(
            used_bytes=self._limit.used(),
            limit_bytes=self._limit.size,
            objects_bytes=quota.used(),
            objects_limit_bytes=quota.limit,
            largest_objects=largest,
            objects=usage.objects,
            empty_objects=usage.empty_objects,
        )

    @property
    def headroom(self) -> Headroom | None:
        """This node's latest measurement, if its state is large enough to need one."""
        has_reported = controls_of(self._service).schedule.has_reported
        return self._service.quota.headroom.own if has_reported else None

    def check(self) -> None:
        """Log a warning if the objects or the process are close to their limit."""
        now = self._clock()
        if now < self._check_at:
            return
        self._check_at = now + CHECK_INTERVAL
        quota = self._service.quota
        if _is_near(quota.used(), quota.limit) or _is_near(self._limit.used(), self._limit.size):
            self._check_at = now + WARNING_INTERVAL
            log.warning(
                "%s is running out of memory: delete data, or give the nodes more memory (%s)",
                self._service.node.node_id,
                describe_memory(self.report()),
            )


def _is_near(used: int, limit: int) -> bool:
    return 0 < WARNING_SHARE * limit <= used


@contextmanager
def advising_on_memory(snapshot_bytes: int, log_bytes: int, limit: int) -> Generator[None]:
    """Say how much memory a node needs if this block, which loads its state, runs out of it."""
    needed = max(memory_for(snapshot_bytes + log_bytes), 2 * limit)
    advice = (
        f"this process may use {mebibytes(limit)}. Give it at least {mebibytes(needed)}. "
        "Its data is intact"
    )
    if 0 < limit < 2 * snapshot_bytes + log_bytes:  # the kernel kills without an error to catch
        log.warning("the state may not fit into memory: %s", advice)
    try:
        yield
    except (FaultError, MemoryError) as error:
        if not any(isinstance(cause, MemoryError) for cause in causes_of(error)):
            raise
        kind = type(error) if isinstance(error, FaultError) else FaultError
        raise kind(f"the state does not fit into memory: {advice} ({error!r})") from error
