"""Behavior beyond the contract: segments, spares, the reserve, and error messages."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path

import pytest

from durable.stores import OWNER, SECRET
from paxos import durable
from paxos.durable import (
    Answer,
    BrokenError,
    CorruptError,
    FullError,
    LockedError,
    segment_files,
    write_ahead_log,
)
from paxos.durable.errors import DiskError, ForeignError
from paxos.durable.segments import PAYLOAD_BYTES
from paxos.durable.write_ahead_log import WriteAheadLog
from paxos.errors import MisuseError
from paxos.proof.sim.disk_state import DiskState, old
from paxos.proof.sim.simulated_disk import SimulatedDisk

DIRECTORY = Path("/log")
SECTOR = 512
SEGMENT_BYTES = 16 * SECTOR
FULL_BATCH = bytes(15 * PAYLOAD_BYTES)


def segment(number: int) -> Path:
    return DIRECTORY / f"segment-{number:08d}"


def made(secret: bytes = SECRET, segment_bytes: int = SEGMENT_BYTES) -> SimulatedDisk:
    """A disk with a log that was never appended to."""
    disk = SimulatedDisk()
    write_ahead_log.init(
        DIRECTORY,
        OWNER,
        secret=secret,
        label=b"label",
        segment_bytes=segment_bytes,
        manifest_bytes=4096,
        disk=disk,
    )
    return disk


def opened(disk: SimulatedDisk) -> tuple[WriteAheadLog, dict[int, bytes]]:
    """Open the log, and return it with all that it holds, by position."""
    found: dict[int, bytes] = {}
    return write_ahead_log.open(DIRECTORY, replay=found.__setitem__, disk=disk), found


def log_with(*batches: bytes) -> SimulatedDisk:
    """A disk with a log of these batches."""
    disk = made()
    with opened(disk)[0] as log:
        for batch in batches:
            log.append(batch)
    return disk


def found_in(disk: SimulatedDisk) -> list[bytes]:
    log, found = opened(disk)
    log.close()
    return list(found.values())


def full(method: str) -> int | None:
    """The fault of a disk on which nothing new has room."""
    return errno.ENOSPC if method == "create_file" else None


def test_an_append_is_one_write_and_one_sync() -> None:
    disk = log_with(b"first")
    log, _ = opened(disk)
    before = log.sync_count
    with disk.recorded() as record:
        log.append(b"x" * 3000)
    assert record.methods == ["write_at", "sync"]
    assert log.sync_count == before + 1


def test_part_of_a_batch_can_be_read_back() -> None:
    disk = log_with()
    log, _ = opened(disk)
    content = bytes(range(256)) * 12
    position = log.append(content)
    for start, length in ((0, 1), (487, 3), (488, 488), (100, 2000), (len(content) - 1, 1)):
        assert log.read(position + start, length) == content[start : start + length]


def test_the_first_batch_of_a_segment_follows_the_head() -> None:
    disk = made()
    log, _ = opened(disk)
    positions = [log.append(bytes([n]) * 4000, b"head %d" % n) for n in range(3)]
    assert log.segments == range(1, 4)
    assert [log.read(position, 4000)[0] for position in positions] == [0, 1, 2]
    log.close()
    assert [batch[:6] for batch in found_in(disk)] == [b"head 0", b"head 1", b"head 2"]


def test_a_head_is_written_only_at_the_start_of_a_segment() -> None:
    disk = made()
    with opened(disk)[0] as log:
        for number in range(3):
            log.append(b"%d" % number, b"head ")
    assert found_in(disk) == [b"head 0", b"1", b"2"]


def test_a_head_record_survives_trimming_of_earlier_segments() -> None:
    disk = log_with(b"one")
    log, _ = opened(disk)
    log.append(FULL_BATCH[4:], b"head")
    log.commit(b"new label", first=2)
    assert (log.segments, log.label) == (range(2, 3), b"new label")
    log.close()
    assert segment(1) not in disk.state.paths
    assert found_in(disk) == [b"head" + FULL_BATCH[4:]]


@pytest.mark.parametrize("first", [0, 3])
def test_only_existing_segments_can_be_dropped(first: int) -> None:
    log, _ = opened(log_with(b"one"))
    with pytest.raises(MisuseError, match="the log cannot start at segment"):
        log.commit(b"", first=first)
    log.append(b"two")


def test_an_oversized_label_is_refused_without_effect() -> None:
    disk = log_with(b"one")
    log, _ = opened(disk)
    with pytest.raises(MisuseError, match=r"exceeds the limit of \d+ bytes: init the log"):
        log.commit(bytes(4096))
    log.append(b"two")
    assert log.label == b"label"


def test_an_oversized_batch_is_refused_without_effect() -> None:
    disk = log_with(b"one")
    log, _ = opened(disk)
    assert log.capacity == len(FULL_BATCH)
    with pytest.raises(MisuseError, match="Append less at a time"):
        log.append(FULL_BATCH, b"head")
    log.append(FULL_BATCH)
    log.close()
    assert found_in(disk) == [b"one", FULL_BATCH]


@pytest.mark.parametrize("segment_bytes", [4096 - 512, 4096 + 1, 1 << 31])
def test_an_invalid_segment_size_is_refused(segment_bytes: int) -> None:
    with pytest.raises(MisuseError, match="a segment must be a multiple of 512 bytes"):
        made(segment_bytes=segment_bytes)


def test_a_position_outside_of_the_log_cannot_be_read() -> None:
    log, _ = opened(log_with(b"one"))
    with pytest.raises(MisuseError, match="is not part of the log"):
        log.read(9 << 32, 1)


def test_few_segments_are_kept_open_for_reading() -> None:
    disk = made()
    log, _ = opened(disk)
    positions = [log.append(FULL_BATCH) for _ in range(40)]
    before = disk.open_handles
    for position in positions + positions:
        assert log.read(position, 1) == b"\0"
    assert disk.open_handles <= before + 16
    log.commit(b"", first=40)
    log.close()
    assert disk.open_handles == 0


def test_bit_rot_is_detected_on_read() -> None:
    disk = log_with(b"one")
    log, found = opened(disk)
    disk.state = disk.state.flip(segment(1), SECTOR + 100)
    with pytest.raises(CorruptError, match="a sector is damaged") as caught:
        log.read(next(iter(found)), 1)
    assert (caught.value.path, caught.value.offset) == (segment(1), SECTOR)


# A full disk


def test_only_the_reserve_is_left_if_a_spare_segment_does_not_fit() -> None:
    disk = made()
    log, _ = opened(disk)
    disk.fault = full
    log.append(b"begins the spare, and no other can be made")
    assert isinstance(log.full, FullError)
    before = disk.state
    with pytest.raises(FullError):
        log.append(b"refused")
    assert disk.state == before
    log.append(b"from the reserve", from_reserve=True)
    log.close()
    disk.fault = None
    assert found_in(disk)[1:] == [b"from the reserve"]


def test_a_disk_full_error_at_sync_keeps_the_reserve() -> None:
    disk = made()
    log, _ = opened(disk)
    unfinished = DIRECTORY / "segment.new"
    disk.fault = lambda method: (
        errno.ENOSPC if method == "sync" and unfinished in disk.state.paths else None
    )
    log.append(b"one")
    assert log.full is not None
    log.append(b"from the reserve", from_reserve=True)
    log.close()
    disk.fault = None
    assert found_in(disk) == [b"one", b"from the reserve"]


class FillsUp(SimulatedDisk):
    """A disk on which no file can grow beyond so many bytes. A write takes what still fits."""

    room = 1000

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        fits = data[: max(self.room, self.size(file)) - offset]
        if not fits:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().write_at(file, offset, fits)


def test_a_disk_that_fills_up_during_a_write_keeps_the_reserve() -> None:
    disk = FillsUp(made().state)
    disk.room = SEGMENT_BYTES
    log, _ = opened(disk)
    disk.room = 1000
    log.append(b"one")
    assert isinstance(log.full, FullError)
    log.append(b"from the reserve", from_reserve=True)
    log.close()
    log, found = opened(disk)
    assert list(found.values()) == [b"one", b"from the reserve"]
    with pytest.raises(FullError):
        log.write_snapshot().add(bytes(1 << 16))


@pytest.fixture
def in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """A spare has eight pieces."""
    for module in (segment_files, write_ahead_log):
        monkeypatch.setattr(module, "PIECE_BYTES", SEGMENT_BYTES // 8)


@pytest.mark.usefixtures("in_pieces")
def test_a_spare_segment_is_preallocated_incrementally_between_batches() -> None:
    """All of it at once would keep a batch waiting, and that on all nodes in the same moment."""
    disk = made()
    log, _ = opened(disk)
    written: list[int] = []
    for _ in range(8):  # a little more than half of the segment
        with disk.recorded() as record:
            log.append(b"x")
        written.append(record.methods.count("write_at"))
    assert written == [4, 2, 2, 2, 2, 2, 2, 1]  # the first one writes the manifest, too


def test_small_batches_seldom_wait_for_preallocation() -> None:
    """On a slow disk, a second sync for each batch would double the time of every vote."""
    log, _ = opened(made(segment_bytes=4 << 20))
    log.append(b"begins the first segment")
    before = log.sync_count
    for _ in range(20):
        log.append(b"x")
    assert log.sync_count - before == 20


@pytest.mark.usefixtures("in_pieces")
def test_a_batch_that_needs_the_spare_segment_waits_for_its_preallocation() -> None:
    disk = made()
    log, _ = opened(disk)
    for batch in (b"one", FULL_BATCH, b"three"):
        log.append(batch)
    disk.kill()  # while the next one is being made
    assert found_in(disk) == [b"one", FULL_BATCH, b"three"]


@pytest.mark.usefixtures("in_pieces")
def test_a_disk_that_fills_up_during_preallocation_keeps_the_reserve() -> None:
    disk = FillsUp(made().state)
    disk.room = SEGMENT_BYTES
    log, _ = opened(disk)
    disk.room = SEGMENT_BYTES // 2
    log.append(b"one")
    assert log.full is None
    log.append(two := bytes(4 * PAYLOAD_BYTES))
    assert log.full is not None
    assert DIRECTORY / "segment.new" not in disk.state.paths
    with pytest.raises(FullError):
        log.append(b"refused")
    log.append(b"from the reserve", from_reserve=True)
    log.close()
    assert found_in(disk) == [b"one", two, b"from the reserve"]


def test_the_reserve_ends_where_the_segment_ends() -> None:
    disk = made()
    log, _ = opened(disk)
    disk.fault = full
    log.append(FULL_BATCH)
    with pytest.raises(FullError):
        log.append(b"x", from_reserve=True)


def test_the_log_recovers_when_space_is_freed() -> None:
    disk = made()
    log, _ = opened(disk)
    disk.fault = full
    log.append(FULL_BATCH)
    with pytest.raises(FullError):
        log.append(b"refused")
    disk.fault = None
    log.append(b"taken")
    assert log.full is None
    log.close()
    assert found_in(disk) == [FULL_BATCH, b"taken"]


def test_a_spare_segment_that_did_not_fit_is_removed() -> None:
    disk = made()
    log, _ = opened(disk)
    written = [0]

    def fills_up(method: str) -> int | None:
        written[0] += method == "write_at"
        return errno.ENOSPC if written[0] > 2 and method == "write_at" else None

    disk.fault = fills_up
    log.append(FULL_BATCH)
    assert log.full is not None
    assert DIRECTORY / "segment.new" not in disk.state.paths


def test_a_full_disk_does_not_keep_the_log_from_opening() -> None:
    disk = made()
    log, _ = opened(disk)
    disk.fault = full
    log.append(b"one")
    log.close()
    log, found = opened(disk)
    assert list(found.values()) == [b"one"]
    assert log.full is not None
    disk.fault = None
    log.append(b"two")


# What opening finds


def test_a_log_that_was_never_appended_to_is_fresh() -> None:
    report = write_ahead_log.inspect(DIRECTORY, disk=made())
    assert (report.answer, report.label, report.batches) == (Answer.FRESH, b"label", 0)
    log, _ = opened(made())
    assert log.report.answer is Answer.FRESH


def test_inspect_reports_the_contents_and_changes_nothing() -> None:
    disk = log_with(FULL_BATCH, b"two")
    before = disk.state
    report = write_ahead_log.inspect(DIRECTORY, disk=disk)
    assert (report.answer, report.batches, report.segments) == (Answer.SOUND, 2, 2)
    assert report.owner == OWNER
    assert disk.state == before


def test_inspect_reports_lost_corrupt_and_foreign_logs() -> None:
    assert write_ahead_log.inspect(DIRECTORY, disk=SimulatedDisk()).answer is Answer.LOST
    disk = log_with(b"one")
    rotten = SimulatedDisk(disk.state.flip(segment(1), SECTOR))
    report = write_ahead_log.inspect(DIRECTORY, disk=rotten)
    assert report.answer is Answer.CORRUPT
    assert f"{segment(1)}: damaged at byte 512" in report.what
    store = SimulatedDisk()
    durable.init(DIRECTORY, OWNER, initial=b"a state", disk=store)
    assert write_ahead_log.inspect(DIRECTORY, disk=store).answer is Answer.FOREIGN


def test_a_store_that_is_not_a_log_is_left_alone() -> None:
    disk = SimulatedDisk()
    durable.init(DIRECTORY, OWNER, initial=b"a state", disk=disk)
    before = disk.state
    with pytest.raises(ForeignError, match="does not belong to a write-ahead log"):
        opened(disk)
    assert disk.state == before


def test_a_log_in_another_format_reports_its_version() -> None:
    disk = SimulatedDisk()
    state = b"PaxosLog" + (2).to_bytes(2, "big") + bytes(100)
    durable.init(DIRECTORY, OWNER, initial=state, disk=disk)
    with pytest.raises(ForeignError, match="has format 2, but this release reads 1"):
        opened(disk)


def other_log(*batches: bytes) -> DiskState:
    """A log of the same node before it lost its disk."""
    disk = SimulatedDisk()
    owner = durable.Owner(OWNER.cluster, OWNER.node_id, "an earlier life")
    secret = bytes(16)
    write_ahead_log.init(DIRECTORY, owner, secret=secret, segment_bytes=SEGMENT_BYTES, disk=disk)
    with write_ahead_log.open(DIRECTORY, disk=disk) as log:
        for batch in batches:
            log.append(batch)
    return disk.state


def test_a_segment_of_another_log_is_foreign() -> None:
    other = other_log(b"one").content(segment(1))
    disk = SimulatedDisk(log_with(b"one").state.with_content(segment(1), other))
    with pytest.raises(ForeignError, match="this segment was renamed"):
        opened(disk)


def test_a_sector_from_another_log_is_corrupt() -> None:
    other = other_log(b"one").content(segment(1))[SECTOR : 2 * SECTOR]
    disk = SimulatedDisk(log_with(b"one").state.damage(segment(1), SECTOR, other))
    with pytest.raises(CorruptError):
        opened(disk)


@pytest.mark.parametrize("number", [1, 2])
def test_a_missing_segment_is_reported_as_corruption(number: int) -> None:
    disk = SimulatedDisk(log_with(FULL_BATCH, b"two").state.without(segment(number)))
    with pytest.raises(CorruptError, match="this segment of the log is missing"):
        opened(disk)


def test_a_mismatched_segment_header_is_foreign() -> None:
    state = log_with(b"one").state
    for start, what in ((4, "not a segment of a log"), (12, "has format 9")):
        sector = bytearray(state.content(segment(1))[:SECTOR])
        sector[start : start + 2] = b"\0\x09"
        sector[:4] = __import__("zlib").crc32(bytes(sector[4:])).to_bytes(4, "big")
        disk = SimulatedDisk(state.damage(segment(1), 0, bytes(sector)))
        with pytest.raises(ForeignError, match=what):
            opened(disk)


def test_files_that_a_crash_left_behind_are_removed() -> None:
    disk = log_with(FULL_BATCH, FULL_BATCH, b"three")
    log, _ = opened(disk)
    with disk.recorded() as record:
        log.commit(b"", first=3)
    committed = next(
        state
        for state, after in zip(record.moments, record.after, strict=True)
        if after == 2  # of the manifest: written, synced; of the segments: nothing removed
    )
    disk = SimulatedDisk(committed.flush())
    assert segment(1) in disk.state.paths
    assert found_in(disk) == [b"three"]
    assert segment(1) not in disk.state.paths
    assert segment(2) not in disk.state.paths


def test_a_damaged_spare_segment_is_recreated() -> None:
    disk = log_with(b"one")
    for offset in (0, SEGMENT_BYTES - 1):
        disk = SimulatedDisk(disk.state.flip(segment(2), offset))
        log, _ = opened(disk)
        log.append(FULL_BATCH)
        log.close()
        assert found_in(disk)[-1] == FULL_BATCH
        disk = log_with(b"one")


def test_a_spare_segment_whose_rename_was_never_synced_is_renamed_again() -> None:
    disk = made()
    disk.fault = lambda method: (
        errno.EIO if method == "sync_folder" and segment(1) in disk.state.paths else None
    )
    with pytest.raises(DiskError):
        opened(disk)
    disk.fault = None
    disk.kill()
    assert segment(1) in disk.state.paths  # as long as the power is on
    log, _ = opened(disk)
    log.append(b"acknowledged")
    disk.power_cut(old)
    assert found_in(disk) == [b"acknowledged"]


def test_a_torn_batch_is_reported_and_left_out() -> None:
    disk = log_with(b"one")
    log, _ = opened(disk)
    torn = disk.moments_of(lambda: log.append(bytes(3000)))[2].flush()
    report = write_ahead_log.inspect(DIRECTORY, disk=SimulatedDisk(torn))
    assert (report.torn, report.batches) == (True, 1)
    assert report.what == "a write was cut off before it was acknowledged"


def test_damage_after_the_last_batch_is_reported_and_repaired() -> None:
    place = 10 * SECTOR
    disk = SimulatedDisk(log_with(b"one").state.flip(segment(1), place))
    log, _ = opened(disk)
    assert log.report.bad == (place,)
    log.close()
    assert write_ahead_log.inspect(DIRECTORY, disk=disk).bad == ()


# Trouble


def test_a_failed_sync_is_final() -> None:
    disk = log_with(b"one")
    log, _ = opened(disk)
    disk.fault = lambda method: errno.EIO if method == "sync" else None
    with pytest.raises(DiskError):
        log.append(b"two")
    disk.fault = None
    calls: list[Callable[[], object]] = [
        lambda: log.append(b"two"),
        lambda: log.commit(b""),
        lambda: log.read(1 << 32, 1),
        log.write_snapshot,
        log.snapshot,
    ]
    with disk.recorded() as record:
        for call in calls:
            with pytest.raises(BrokenError, match="an earlier save failed"):
                call()
    assert not record.calls
    assert not log.is_usable
    log.close()
    assert disk.open_handles == 0


def test_a_closed_log_rejects_appends_and_can_be_closed_again() -> None:
    log, _ = opened(log_with(b"one"))
    log.close()
    log.close()
    with pytest.raises(MisuseError, match="this log is closed"):
        log.append(b"two")


def test_concurrent_calls_are_rejected() -> None:
    class Reentrant(SimulatedDisk):
        log: WriteAheadLog | None = None

        def sync(self, file: int) -> None:
            if self.log is not None:
                with pytest.raises(MisuseError, match="in progress"):
                    self.log.append(b"second")
                with pytest.raises(MisuseError, match="in progress"):
                    self.log.close()
            super().sync(file)

    disk = Reentrant(log_with(b"one").state)
    log, _ = opened(disk)
    disk.log = log
    log.append(b"first")


def test_a_log_that_is_open_elsewhere_is_locked() -> None:
    disk = log_with(b"one")
    log, _ = opened(disk)
    with pytest.raises(LockedError, match="another process has this store open"):
        opened(disk)
    assert write_ahead_log.inspect(DIRECTORY, disk=disk).locked
    log.close()


def test_a_log_is_locked_before_it_is_read() -> None:
    """Otherwise another process could append to it in between."""
    disk = log_with(b"one")
    with disk.recorded() as record:
        opened(disk)
    assert record.methods.index("lock") < record.methods.index("read_at")
