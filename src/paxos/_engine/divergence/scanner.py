"""Checksums a machine's own storage in the background, because its snapshots do not read it."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from paxos._engine.divergence.first_run import Sample
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._disk.stored import durable_receipts, is_ahead, is_export_late
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._replica.replica import Replica
from paxos.timing import NEVER

MIN_STRIDE: Final = 1 << 14
BYTES_PER_SLOT: Final = 1024
"""A scan starts at most once in so many slots, and reads at most this many bytes for each."""

BYTES_PER_SECOND: Final = 16 << 20
BYTES_PER_WRITTEN_BYTE: Final = 16
"""A scan reads at the higher of these two rates.

The storage must buffer all writes during a scan, and syncing a large backlog stalls the disk.
"""

EXPORT_DELAY: Final = 0.05
"""Seconds between two attempts to begin, while the storage is behind the slot of a read."""

FIRST_EXTRA_DELAY: Final = 10.0
MAX_EXTRA_DELAY: Final = 86_400.0
"""Seconds between two scans in pauses. A peer may never scan the same slot."""


class Scanner:
    """Starts each scan at a slot that all nodes share, and reads it one chunk at a time."""

    def __init__(self, replica: Replica[Any]) -> None:
        self._replica = replica
        self._stride = MIN_STRIDE
        """A power of two, so that nodes that know different sizes still share some slots."""

        self._chunks: Iterator[bytes] | None = None
        self._checksummer = Checksummer(replica.machine)
        self._applied_below = 0
        self._written_before = 0
        self._extra_at = -NEVER
        self._extra_delay = FIRST_EXTRA_DELAY
        self._extra_below: int | None = None
        """While there are doubts: the slot of the next scan, even if writes never pause."""

        self._wants_objects = False
        self._has_objects = False
        """Whether the next scan, and the latest one, include the shared objects."""

    @property
    def is_running(self) -> bool:
        """Whether `step` must be called."""
        return self._chunks is not None

    def start_if_due(self) -> None:
        """Call this after each entry. A requested scan replaces one that is running."""
        machine = self._replica.machine
        receipts = durable_receipts(machine)
        if receipts is None or not receipts.trust.may.commit:
            return
        is_due = receipts.is_scan_requested
        receipts.is_scan_requested = False
        below = self._replica.applied_below
        if (below % self._stride == 0 or below == self._extra_below) and not self.is_running:
            is_due = True
        if is_due:
            self._start()

    def plan_extra(self, doubts: Collection[int], *, with_objects: bool) -> None:
        """Scan at a power of two after each of these slots, as the peers do. That backs off."""
        below = self._replica.applied_below
        upcoming = [slot + (1 << (below - slot).bit_length()) for slot in doubts]
        self._extra_below = min(upcoming, default=None)
        self._wants_objects = with_objects
        if not doubts:
            self._extra_delay = FIRST_EXTRA_DELAY

    @property
    def wants_extra(self) -> bool:
        """Whether something is in doubt, and has not been scanned at the present slot."""
        if self._wants_objects and not self._has_objects:
            return True
        return self._extra_below is not None and self._replica.applied_below > self._applied_below

    def start_extra(self, now: float) -> None:
        """Scan the present slot, unless it is too soon after the last time."""
        if not self.is_running and now >= self._extra_at:
            self._extra_at = now + self._extra_delay
            self._extra_delay = min(2 * self._extra_delay, MAX_EXTRA_DELAY)
            self._start()

    def _start(self) -> None:
        machine = self._replica.machine
        receipts = durable_receipts(machine)
        if receipts is not None and receipts.applied and not is_ahead(machine):
            self._applied_below = self._replica.applied_below
            self._written_before = receipts.written_bytes
            self._checksummer = Checksummer(machine)
            self._has_objects = self._wants_objects
            scanned = machine if self._has_objects else own_machine(machine)
            self._chunks = self._checksummer.tap(scanned.snapshot())

    def step(self) -> Sample | float:
        """Return the result, or else the seconds until the next step. Raises `MachineError`."""
        if is_export_late(self._replica.machine):
            return EXPORT_DELAY
        chunks = self._chunks or iter(())
        self._chunks = None
        chunk = next(chunks, None)
        if chunk is not None:
            self._chunks = chunks
            return 0.0 if self._is_behind_writes() else len(chunk) / BYTES_PER_SECOND
        self._stride = MIN_STRIDE
        while self._stride * BYTES_PER_SLOT < self._read_bytes:
            self._stride *= 2
        return Sample(self._applied_below, self._checksummer.checksums)

    @property
    def _read_bytes(self) -> int:
        return sum(self._checksummer.sizes.values())

    def _is_behind_writes(self) -> bool:
        receipts = durable_receipts(self._replica.machine)
        written = receipts.written_bytes - self._written_before if receipts else 0
        return self._read_bytes < BYTES_PER_WRITTEN_BYTE * written

    def stop(self) -> None:
        """Abandon the scan, which releases the storage."""
        self._chunks = None
