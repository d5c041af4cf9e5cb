"""An open log restores the files that it still has open."""

import errno
import shutil
from contextlib import suppress
from random import Random

import pytest

from durable.stores import OWNER
from paxos.durable import segment_files, write_ahead_log
from paxos.durable._restoration import UNFINISHED_COPY
from paxos.durable.errors import CorruptError, LostError, StorageError
from paxos.proof.sim.disk_state import Drawn
from paxos.proof.sim.simulated_disk import FailingCall, SimulatedDisk

OPEN_FILES = ["state", "segment-00000001", "segment-00000002"]


def new_log(path, disk=None, secret=bytes(16), segment_bytes=8192):
    write_ahead_log.init(
        path, OWNER, secret=secret, segment_bytes=segment_bytes, manifest_bytes=4096, disk=disk
    )
    log = write_ahead_log.open(path, disk=disk)
    log.read(log.append(b"first"), 5)
    return log


def batches_in(path, disk=None):
    found = []
    write_ahead_log.open(path, disk=disk, replay=lambda _, batch: found.append(batch)).close()
    return found


@pytest.mark.parametrize("names", [OPEN_FILES, *([name] for name in OPEN_FILES)], ids=str)
def test_restored_files_have_earlier_and_later_batches(tmp_path, names):
    later = [bytes([number]) * 1000 for number in range(10)]
    with new_log(tmp_path) as log:
        for name in names:
            (tmp_path / name).unlink()
        log.append(b"meanwhile")
        assert log.missing_files() == names
        log.restore_files()
        assert log.missing_files() == []
        assert [log.read(log.append(batch), 1000) for batch in later] == later
    assert batches_in(tmp_path) == [b"first", b"meanwhile", *later]


def test_closed_files_stay_missing(tmp_path):
    names = ["segment-00000002", "snapshot-00000001"]
    with new_log(tmp_path) as log:
        while len(log.segments) < 3:
            log.append(bytes(1000))
        log.commit(b"", snapshot=log.write_snapshot())
        for name in names:
            (tmp_path / name).unlink()
        log.restore_files()
        assert log.missing_files() == names


@pytest.mark.parametrize("is_in_use", [False, True])
def test_nothing_is_written_into_another_directory_at_the_same_path(tmp_path, is_in_use):
    path = tmp_path / "data"
    with new_log(path) as log:
        while len(log.segments) < 3:
            log.append(bytes(1000))
        path.rename(tmp_path / "moved")
        with new_log(path, secret=b"x" * 16) as other:
            if not is_in_use:
                other.close()
            with pytest.raises(LostError, match="was moved"):
                log.restore_files()


def test_an_unfinished_spare_that_was_deleted_is_written_again(tmp_path):
    with new_log(tmp_path, segment_bytes=2 * segment_files.PIECE_BYTES) as log:
        (tmp_path / segment_files.UNFINISHED).unlink()
        assert log.missing_files() == []
        while len(log.segments) < 2:
            log.append(bytes(100_000))
        assert log.missing_files() == []


@pytest.mark.parametrize("nth", range(1, 33))
def test_a_log_that_survives_a_failed_restoration_loses_nothing_in_a_power_cut(nth):
    disk = SimulatedDisk()
    log = new_log("/log", disk)
    disk.remove_file(log._directory.path / "segment-00000001")
    healthy = disk.fault
    disk.fault = FailingCall(nth, errno.EIO)
    with suppress(StorageError):
        log.restore_files()
    disk.fault = healthy
    if log.is_usable:
        log.restore_files()
        log.append(b"second")
        disk.power_cut(Drawn(Random(nth)))
        assert batches_in("/log", disk) == [b"first", b"second"]
    else:
        with pytest.raises(StorageError):
            log.append(b"second")


@pytest.mark.parametrize("names", [OPEN_FILES, *([name] for name in OPEN_FILES)], ids=str)
def test_after_a_power_cut_during_a_restoration_a_log_is_whole_or_refused(names):
    disk = SimulatedDisk()
    log = new_log("/log", disk)
    for name in names:
        disk.remove_file(log._directory.path / name)
    log.append(b"second")
    moments = disk.moments_of(log.restore_files)
    for seed, moment in enumerate(moments * 3):
        survivor = SimulatedDisk(moment.power_cut(Drawn(Random(seed))))
        refusals = () if moment is moments[-1] else (CorruptError, LostError)
        with suppress(*refusals):
            assert batches_in("/log", survivor) == [b"first", b"second"], f"seed {seed}"
            assert UNFINISHED_COPY not in survivor.names(log._directory.path), f"seed {seed}"


def test_a_leftover_copy_that_is_linked_to_a_segment_is_not_overwritten(tmp_path):
    with new_log(tmp_path) as log:
        (tmp_path / UNFINISHED_COPY).hardlink_to(tmp_path / "segment-00000001")
        (tmp_path / "state").unlink()
        log.restore_files()
    assert batches_in(tmp_path) == [b"first"]


def test_a_deleted_segment_that_was_being_read_stays_readable(tmp_path):
    with new_log(tmp_path) as log:
        position = log.append(b"second")
        while len(log.segments) < 2:
            log.append(bytes(1000))
        for name in OPEN_FILES:
            (tmp_path / name).unlink()
        log.restore_files()
        assert log.read(position, 6) == b"second"


@pytest.mark.parametrize("batches_before", range(8))  # at each stage of the next spare
def test_no_segment_is_created_in_a_copy_of_the_directory(tmp_path, batches_before):
    path = tmp_path / "data"
    acknowledged = [b"first"]

    def append(count):
        for _ in range(count):
            log.append(bytes(1000))
            acknowledged.append(bytes(1000))

    with new_log(path) as log:
        append(batches_before)
        moved = path.rename(tmp_path / "moved")
        shutil.copytree(moved, path)
        copied = {file: file.read_bytes() for file in path.iterdir()}
        with pytest.raises(LostError):
            append(100)
        assert {file: file.read_bytes() for file in path.iterdir()} == copied
    assert batches_in(moved) == acknowledged
