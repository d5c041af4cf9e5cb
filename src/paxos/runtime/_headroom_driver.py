"""Measures a node's free memory and disk space, reports its headroom, and takes early snapshots."""

# pyright: reportPrivateUsage=false

import asyncio
import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from paxos._forks import delaying_forks
from paxos.durable.store import STATE_FILE
from paxos.durable.write_ahead_log import SEGMENT_BYTES
from paxos.engine._footprint import Footprint, Free
from paxos.engine._headroom import MEMORY, SMALL_STATE, Headroom, encode_headroom
from paxos.engine._storage_upkeep import is_partial
from paxos.engine.log_service import LogService
from paxos.heartbeat import NEVER
from paxos.machine import Tick
from paxos.runtime import _allocator, _process_memory
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._free_memory import free_addresses, free_pages, resident_bytes
from paxos.runtime._memory_report import describe_shortage
from paxos.runtime._net import log_protocol as wire
from paxos.state_machine._storage import STORAGE_DIR
from paxos.store.archive import Archive
from paxos.store.disk_tasks import DiskTask

MEASURED_FROM: Final = SMALL_STATE // 4
"""A node measures from this size on, so that its first report arrives before it matters."""

OBSERVE_INTERVAL: Final = 0.05
"""Seconds between two checks of the size of the state."""

URGENT_INTERVAL: Final = 0.25
ROUTINE_INTERVAL: Final = 2.0
"""Seconds between two measurements of the free memory and disk space."""

TRIM_INTERVAL: Final = 1.0
"""Seconds between two walks over the allocator's free lists, while memory is low."""

WARNING_INTERVAL: Final = 600.0

log = logging.getLogger("paxos.runtime")


class Trim(DiskTask):
    """Drop the entries that the snapshot covers."""

    now: float

    def __call__(self, archive: Archive) -> None:
        archive.trim(self.now)


class HeadroomDriver:
    """The timers, measurements and messages of a `Footprint`."""

    def __init__(
        self,
        world: AsyncioWorld[Any, Any],
        service: LogService[Any],
        archive: Archive,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._world = world
        self._service = service
        self._archive = archive
        self._tasks = tasks
        self._table = service.quota.headroom
        self._footprint = Footprint(has_marked_commands=service.quota.has_marked_commands)
        self._footprint.load(service.quota.usage(), archive.store.snapshot, log_bytes=0)
        self._machine_id = id(service.replica.machine)  # a reference would keep an old state alive
        self._measuring: asyncio.Task[None] | None = None
        self._capacity: int | None = None
        """The disk space that this node's files may take in all, as of the last measurement."""

        self._storage_files = 0
        """The size of the machine's own files, as of the last measurement."""

        self._settled_below = -1
        """While the state is small, `check` has nothing to do until this slot is applied."""

        self._measured_below = -1
        self._measured_at = -NEVER
        self._observe_at = -NEVER
        self._trim_at = -NEVER
        self._warn_at = -NEVER

    def check(self) -> None:
        """Do what is due. Call this after each step of the node."""
        applied_below = self._service.replica.applied_below
        if applied_below == self._settled_below:
            return
        now = self._world.now()
        if now < self._observe_at or self._world.is_closed:
            return
        self._observe_at = now + OBSERVE_INTERVAL
        self._observe()
        if not self._service._snapshot.in_progress and self._footprint.claim_shrinkage():
            self._hurry_snapshot()
        if self._capacity is not None:
            self._protect_disk(self._capacity)
        measure_at = self._measure_at()
        if measure_at == NEVER and not self._service._snapshot.in_progress:
            self._settled_below = applied_below
        elif self._measuring is None and now >= measure_at:
            self._measured_at = now
            self._measured_below = applied_below
            self._measuring = self._tasks.create_task(self._measure())
            self._measuring.add_done_callback(self._on_measured)

    def stop(self) -> None:
        """Stop measuring."""
        self._observe_at = NEVER
        if self._measuring is not None:
            self._measuring.cancel()

    def _observe(self) -> None:
        service = self._service
        store = self._archive.store
        usage = service.quota.usage()
        snapshot = store.snapshot
        upkeep = service._snapshot.storage
        if upkeep is not None and upkeep.is_active:
            self._footprint.storage = upkeep.receipts.storage.space()
            if snapshot is not None and not is_partial(snapshot):
                snapshot = None  # the size of a copy says nothing about the next snapshot
        if id(service.replica.machine) != self._machine_id:
            self._machine_id = id(service.replica.machine)
            self._footprint.load(usage, snapshot, store.log_bytes)
        is_taking = service._snapshot.in_progress
        self._footprint.observe(usage, snapshot, store.log_bytes, is_taking=is_taking)

    def _measure_at(self) -> float:
        own = self._table.own
        last_state = 0 if own is None else own.state
        if max(last_state, self._footprint.state) < MEASURED_FROM and not self._archive._is_tight:
            return NEVER
        has_changed = self._service.replica.applied_below != self._measured_below
        if own is None:
            is_urgent = has_changed
        else:
            is_urgent = bool(own.low) or (has_changed and not own.is_ample)
        return self._measured_at + (URGENT_INTERVAL if is_urgent else ROUTINE_INTERVAL)

    def _on_measured(self, _: asyncio.Task[None]) -> None:
        self._measuring = None

    async def _measure(self) -> None:
        disk = self._world.disk
        # The node's files may change during the call, so take the larger of two sizes.
        own_files = self._own_file_bytes()
        free_space = None
        with suppress(RuntimeError, MemoryError):  # no thread can be started
            measure = partial(_measure_disk, disk.data_dir)
            free_space, self._storage_files = await disk.run_blocking(measure)
        if self._world.is_closed:
            return
        own_files = max(own_files, self._own_file_bytes())
        self._observe()
        root = _process_memory.ROOT
        addresses = free_addresses(root)
        free = Free(
            pages=free_pages(root),
            addresses=addresses,
            in_allocator=0 if addresses is None else _allocator.free_bytes(),
            resident=resident_bytes(root),
            disk=free_space,
            own_files=own_files,
            segment=SEGMENT_BYTES,
            storage_files=self._storage_files,
        )
        is_alone = len(self._service.node.log.voters) == 1
        headroom = self._footprint.headroom(free, is_alone=is_alone)
        if MEMORY in headroom.low and self._world.now() >= self._trim_at:
            self._trim_at = self._world.now() + TRIM_INTERVAL
            _allocator.release_free_memory()  # its free pages count as used
            free = free._replace(pages=free_pages(root), resident=resident_bytes(root))
            headroom = self._footprint.headroom(free, is_alone=is_alone)
        self._report(headroom)
        if self._service.quota.limit:
            self._warn_if_low(headroom)
            if free_space is not None:
                self._capacity = free_space + own_files
            is_idle = not self._service._snapshot.in_progress
            if is_idle and self._footprint.claim_recount(headroom, free, self._world.now()):
                self._hurry_snapshot()

    def _own_file_bytes(self) -> int:
        """Return the space of the log, of its spare segment, and of all snapshots."""
        archive = self._archive
        store = archive.store
        size = (store.segments + 1) * store._log._manifest.segment_bytes
        snapshot = store.snapshot
        if snapshot is not None:
            size += snapshot.size
        for unfinished in (archive.writing, archive.fetching):
            if unfinished is not None:
                size += unfinished.wanted
        return size

    def _report(self, headroom: Headroom) -> None:
        self._table.record_own(self._service.node.node_id, headroom, self._world.now())
        body = wire.part_body(encode_headroom(headroom))
        for node_id in self._table.listeners:
            self._world.peers.send_control(node_id, body)

    def _warn_if_low(self, headroom: Headroom) -> None:
        now = self._world.now()
        if headroom.low and now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL
            log.warning(
                "%s is running out of room: %s. Writes that add data are refused once too few "
                "members have room. Delete data, or give the node more memory or disk space",
                self._service.node.node_id,
                describe_shortage(headroom),
            )

    def _protect_disk(self, capacity: int) -> None:
        """Compact the log before it fills the disk. Even writes that add no data enlarge it."""
        archive = self._archive
        space = capacity - self._own_file_bytes()
        writing = archive.writing
        written = 0 if writing is None else writing.wanted
        is_tight = self._footprint.is_tight(space, written, SEGMENT_BYTES)
        was_tight = archive._is_tight
        archive._is_tight = is_tight
        if is_tight and not was_tight:
            self._world.work(Trim(self._world.now()))
        elif is_tight and self._claim_compaction(space):
            self._hurry_snapshot()
        self._table.is_compacting = is_tight and self._service._snapshot.in_progress

    def _claim_compaction(self, space: int) -> bool:
        """Return True if a tight disk needs a new snapshot, or one that waits for its turn."""
        taking = self._service._snapshot
        if taking.in_progress:
            return taking.resume_at < NEVER
        return self._footprint.claim_compaction(space, SEGMENT_BYTES, self._storage_files)

    def _hurry_snapshot(self) -> None:
        try:
            self._service._hurry_snapshot()
        except Exception as error:  # noqa: BLE001 - raised where the server is awaited
            self._world.fail(error)
        self._world.feed_soon(Tick())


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
    return blocks * volume.f_frsize


def _may_use_reserved_blocks() -> bool:
    """Whether this process runs as the host's root, and not just as that of a user namespace."""
    if os.geteuid() != 0:
        return False
    try:
        with delaying_forks():
            id_ranges = (_process_memory.ROOT / "proc/self/uid_map").read_text().splitlines()
    except OSError:  # this system has no user namespaces
        return True
    # Each line starts with an ID inside the namespace, and the same user's ID outside of it.
    return any(line.split()[:2] == ["0", "0"] for line in id_ranges)
