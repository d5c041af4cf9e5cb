"""The conformance suite for a write-ahead log. It extends the contract of a store.

A log holds a label, and batches of bytes in the order in which they were appended. The contract of
`paxos.testing.store` applies to its newest batch. In addition:

1. `append` returns once the batch is on stable storage. After a crash at any point, the log holds
   all acknowledged batches in order, possibly followed by the complete batch that was being
   appended, and nothing else.
2. A torn batch is dropped without an error, and the next batch takes its place.
3. Damage to any retained batch either raises an error or loses nothing. The log is never silently
   truncated.
4. `trim` never loses a batch that it must keep, even in a crash. The label changes atomically with
   the trim.
5. After a failed append, the earlier batches are intact, and the log refuses further calls.
"""

import errno
from collections.abc import Sequence
from typing import ClassVar, Final, Protocol
from zlib import crc32

import pytest

from paxos.durable import Disk
from paxos.proof.sim.disk_state import SECTOR_BYTES, DiskState
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.testing._contract import check
from paxos.testing._store_bench import Acceptable
from paxos.testing.store import StoreSuite

__all__ = ["LogUnderTest", "WriteAheadLogSuite"]

CHECKSUM_BYTES: Final = 4


class LogUnderTest(Protocol):
    """The interface that the suite requires of an open log."""

    @property
    def label(self) -> bytes:
        """The label given at creation, or to the last `trim`."""
        ...

    @property
    def batches(self) -> Sequence[bytes]:
        """All batches in the log, oldest first, including those appended since it was opened."""
        ...

    def append(self, batch: bytes) -> None:
        """Append a batch, and return once it is on stable storage."""
        ...

    def trim(self, keep: int, label: bytes) -> None:
        """Set the label, and discard old batches. At least the newest `keep` must remain."""
        ...

    def close(self) -> None:
        """Close the log, and release its lock."""
        ...


class LogAsStore:
    """Adapts a log to a store, whose state is the newest batch, or the label if there is none.

    Each batch starts with a checksum of the previous one, so opening detects any lost, duplicated
    or reordered batch.
    """

    def __init__(self, log: LogUnderTest) -> None:
        self._log = log
        previous = log.label
        for number, batch in enumerate(log.batches):
            follows_previous = batch[:CHECKSUM_BYTES] == _checksum(previous)
            check(follows_previous, f"batch {number} does not follow the batch before it")
            previous = batch
        self._newest = previous

    @property
    def state(self) -> bytes:
        """The newest batch without its checksum, or the label."""
        if not self._log.batches:
            return self._newest
        return self._newest[CHECKSUM_BYTES:]

    def save(self, state: bytes) -> None:
        """Append the state as a batch."""
        batch = _checksum(self._newest) + state
        self._log.append(batch)
        self._newest = batch

    def close(self) -> None:
        """Close the log."""
        self._log.close()


def _checksum(batch: bytes) -> bytes:
    return crc32(batch).to_bytes(CHECKSUM_BYTES, "big")


class WriteAheadLogSuite(StoreSuite):
    """Conformance tests for a write-ahead log.

    Subclass it, and implement `create_log` and `open_log`. The settings of `StoreSuite` apply too.
    """

    batch_sizes: ClassVar[tuple[int, ...]] = (1, 600, 0, 3000, 40, 1500, 488, 489)
    """The sizes of the appended batches in bytes, used in turn."""

    def create_log(self, disk: Disk, label: bytes) -> None:
        """Create an empty log in `folder`, with this label."""
        raise NotImplementedError("a log suite needs a method create_log(self, disk, label)")

    def open_log(self, disk: Disk) -> LogUnderTest:
        """Open the log in `folder` for exclusive use."""
        raise NotImplementedError("a log suite needs a method open_log(self, disk)")

    def create(self, disk: Disk, initial: bytes) -> None:
        """Create a log that acts as a store with this initial state."""
        self.create_log(disk, initial)

    def open(self, disk: Disk) -> LogAsStore:
        """Open the log as a store."""
        log = self.open_log(disk)
        try:
            return LogAsStore(log)
        except Exception:  # reading the batches may fail, too
            log.close()
            raise

    def batch(self, number: int) -> bytes:
        """Return a batch that is filled with its own number."""
        size = self.batch_sizes[number % len(self.batch_sizes)]
        word = b"%07d," % number
        content = word * (size // 8 + 1)
        return content[:size]

    def saved(self) -> tuple[DiskState, Acceptable]:
        """Return a disk for corruption tests, holding a log with batches of all sizes."""
        disk = self.created()
        store = self.open(disk)
        for number in range(9):
            store.save(self.batch(number))
        expected = {store.state: "acknowledged"}
        store.close()
        return disk.state.flush(), expected

    def test_a_crash_during_an_append_costs_nothing(self) -> None:
        """A crash during an append loses no acknowledged batch, whatever its size or position."""
        disk = self.created()
        for number in range(2 * len(self.batch_sizes)):
            crashes, acceptable = self._crashes_of_a_save(disk, self.batch(number))
            for crash in crashes:
                self.require(crash.state, acceptable, crash)
            if number in {1, 4}:
                self._require_next_save(crashes, acceptable)

    def test_damage_to_two_sectors_is_a_fault_or_costs_nothing(self) -> None:
        """Damage to two adjacent sectors either raises a fault or loses nothing."""
        state, expected = self.saved()
        garbage = b"\x55" * (2 * SECTOR_BYTES)
        for path, offset in self.sectors(state):
            size = len(state.content(path))
            damaged = state.damage(path, offset, garbage[: size - offset])
            scenario = f"Bit rot destroyed two sectors at byte {offset} of {path}."
            self.require(damaged, expected, scenario, or_fault=True)

    def test_trimming_never_loses_the_tail(self) -> None:
        """After any crash, the newest batches remain, and the label is the old or the new one."""
        for keep in (0, 1, 4):
            disk = self._log_with(12)
            log = self.open_log(disk)
            with disk.recorded() as record:
                log.trim(keep, b"trimmed")
            for crash in self.crashes("trim", record):
                self._require_tail(crash.state, keep, {b"label", b"trimmed"}, crash)
            self._require_tail(disk.state, keep, {b"trimmed"}, "trim returned.")
            log.append(self.batch(12))
            log.close()
            self._require_tail(disk.state, keep, {b"trimmed"}, "trim and append returned.", 13)

    @pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC], ids=["EIO", "ENOSPC"])
    def test_a_trim_whose_disk_fails_loses_no_tail(self, error: int) -> None:
        """A trim keeps the newest batches, whichever disk call fails."""
        before = self._log_with(12).state
        failures = self.failing(before, lambda log: log.trim(3, b"trimmed"), error, self.open_log)
        for failed in failures:
            for remaining in (failed.disk.state, *self.power_cuts(failed.disk.state)):
                self._require_tail(remaining, 3, {b"label", b"trimmed"}, failed.how)

    def test_a_log_that_is_trimmed_and_appended_to_stays_small(self) -> None:
        """Files that are no longer needed are removed."""
        disk = self._log_with(8)
        limit = 0
        for number in range(8, 60):
            log = self.open_log(disk)
            log.append(self.batch(number))
            log.trim(2, b"label")
            log.close()
            size = sum(len(disk.state.content(path)) for path in disk.state.paths)
            if not limit:
                limit = 3 * size  # of the first round
            taken = f"the log takes {size} bytes after {number} batches"
            check(size <= limit, f"{taken}, though only 2 are kept")

    def _log_with(self, count: int) -> SimulatedDisk:
        """Return a disk with a closed log of this many batches."""
        disk = SimulatedDisk()
        self.create_log(disk, b"label")
        log = self.open_log(disk)
        for number in range(count):
            log.append(self.batch(number))
        log.close()
        return disk

    def _require_tail(
        self, state: DiskState, keep: int, labels: set[bytes], scenario: object, count: int = 12
    ) -> None:
        """Require one of these labels, and at least the newest `keep` of `count` batches."""
        opened: list[LogUnderTest] = []  # receives the log, because `attempt` drops the result
        disk = SimulatedDisk(state)
        fault = self.attempt(f"{scenario}\nopen", lambda: opened.append(self.open_log(disk)))
        check(fault is None, f"{scenario}\nBut open raised {fault!r}")
        log = opened[0]
        label = log.label
        batches = log.batches
        check(label in labels, f"{scenario}\nThe label is {label!r}")
        check(
            len(batches) >= keep, f"{scenario}\n{keep} batches must remain; {len(batches)} are left"
        )
        newest = [self.batch(number) for number in range(count - len(batches), count)]
        check(
            list(batches) == newest,
            f"{scenario}\nThe batches that are left are not the newest ones",
        )
