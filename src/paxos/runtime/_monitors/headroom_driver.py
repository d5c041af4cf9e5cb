"""Measures a node's free memory and disk space, and reports its headroom to its peers."""

import asyncio
import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from paxos._engine.capacity.headroom import MEMORY, Free, Headroom, report_of
from paxos._engine.events import FilesChanged, Measured
from paxos._engine.log_service import LogService, controls_of
from paxos._forks import delaying_forks
from paxos.durable.store import STATE_FILE
from paxos.durable.write_ahead_log import SEGMENT_BYTES
from paxos.runtime._capacity import allocator, process_memory
from paxos.runtime._capacity.free_memory import free_addresses, free_pages, resident_bytes
from paxos.runtime._capacity.memory_report import describe_shortage
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._sockets import log_protocol as wire
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.store._archive import Archive
from paxos.timing import NEVER

OBSERVE_INTERVAL: Final = 0.05
"""Seconds between two checks of the size of the state."""

TRIM_INTERVAL: Final = 1.0
"""Seconds between two walks over the allocator's free lists, while memory is low."""

WARNING_INTERVAL: Final = 600.0

RESERVED_INODES: Final = 1
"""For the next snapshot."""

log = logging.getLogger("paxos.runtime")


class HeadroomDriver:
    """The timers, measurements and messages of a `SnapshotSchedule`."""

    def __init__(
        self,
        world: AsyncioWorld[Any, Any],
        service: LogService[Any],
        archive: Archive,
    ) -> None:
        self._world = world
        self._clock = asyncio.get_running_loop().time
        self._service = service
        self._archive = archive
        self._table = service.quota.headroom
        self._schedule = controls_of(service).schedule
        self._storage_files = 0
        """The size of the machine's own files, as of the last measurement."""

        self._observe_at = -NEVER
        self._trim_at = -NEVER
        self._warn_at = -NEVER

    def check(self) -> None:
        """Do what is due. Call this after each step of the node."""
        now = self._clock()
        if now < self._observe_at or self._world.is_closed:
            return
        self._observe_at = now + OBSERVE_INTERVAL
        if not self._schedule.is_settled:
            writing = self._archive.writing
            written = 0 if writing is None else writing.wanted
            self._world.feed(FilesChanged(self._archive.file_bytes, written))
        if now >= self._schedule.measure_at:
            self._world.background.start(self, self._measure)

    def stop(self) -> None:
        """Stop measuring."""
        self._observe_at = NEVER

    async def _measure(self) -> None:
        disk = self._world.disk
        # The node's files may change during the call, so take the larger of two sizes.
        own_files = self._archive.file_bytes
        free_space = None
        with suppress(RuntimeError, MemoryError):  # no thread can be started
            measure = partial(_measure_disk, disk.data_dir)
            free_space, self._storage_files = await disk.run_blocking(measure)
        own_files = max(own_files, self._archive.file_bytes)
        root = process_memory.ROOT
        addresses = free_addresses(root)
        free = Free(
            pages=free_pages(root),
            addresses=addresses,
            in_allocator=0 if addresses is None else allocator.free_bytes(),
            resident=resident_bytes(root),
            disk=free_space,
            own_files=own_files,
            segment=SEGMENT_BYTES,
            storage_files=self._storage_files,
        )
        now = self._world.now()
        if now >= self._trim_at and MEMORY in self._schedule.headroom_with(free).low:
            self._trim_at = now + TRIM_INTERVAL
            allocator.release_free_memory()  # its free pages count as used
            free = free._replace(pages=free_pages(root), resident=resident_bytes(root))
        self._world.feed(Measured(free))
        report = self._schedule.report
        if report is not None:
            self._report(report)
            self._warn_if_low(report)

    def _report(self, headroom: Headroom) -> None:
        self._world.peers.send_to_all(wire.part_body(report_of(headroom)))

    def _warn_if_low(self, headroom: Headroom) -> None:
        now = self._world.now()
        if headroom.low and self._service.quota.limit and now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL
            log.warning(
                "%s is running out of room: %s. Writes that add data are refused once too few "
                "members have room. Delete data, or add memory, disk space or inodes",
                self._service.node.node_id,
                describe_shortage(headroom),
            )


def _measure_disk(data_dir: Path) -> tuple[int | None, int]:
    """Return the free space, and the size of the machine's own files."""
    storage_files = 0
    with suppress(OSError), delaying_forks():  # most machines have no such directory
        for path in (data_dir / STORAGE_DIR).iterdir():
            with suppress(FileNotFoundError):
                storage_files += path.stat().st_size
    return free_space_of(data_dir), storage_files


def free_space_of(data_dir: Path) -> int | None:
    """Return the bytes that this process may still write there, or None if that is unknown."""
    if not hasattr(os, "statvfs"):
        return None
    try:
        volume = os.statvfs(data_dir / STATE_FILE)  # it is missing if the disk is not the real one
    except OSError:
        return None
    if not volume.f_blocks:  # some network file systems report no size
        return None
    blocks = volume.f_bfree if _may_use_reserved_blocks() else volume.f_bavail
    space = blocks * volume.f_frsize
    if not volume.f_files:  # the file system has no limit on inodes
        return space
    # The log needs an inode for each segment.
    return min(space, max(volume.f_favail - RESERVED_INODES, 0) * SEGMENT_BYTES)


def _may_use_reserved_blocks() -> bool:
    """Whether this process runs as the host's root, and not just as that of a user namespace."""
    if os.geteuid() != 0:
        return False
    try:
        with delaying_forks():
            id_ranges = (process_memory.ROOT / "proc/self/uid_map").read_text().splitlines()
    except OSError:  # this system has no user namespaces
        return True
    # Each line starts with an ID inside the namespace, and the same user's ID outside of it.
    return any(line.split()[:2] == ["0", "0"] for line in id_ranges)
