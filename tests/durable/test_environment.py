"""How a store interacts with other files, other hosts and its process."""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from pathlib import Path
from random import Random

import pytest

from durable.stores import OWNER, SECRET, store_with
from paxos import durable
from paxos.durable import write_ahead_log
from paxos.durable.errors import DiskError, FullError, NoHandleError, UnsupportedError
from paxos.proof.sim.disk_state import old
from paxos.proof.sim.simulated_disk import SimulatedDisk


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return a directory with a log that has two segments and a snapshot."""
    directory = tmp_path / "log"
    write_ahead_log.init(directory, OWNER, secret=SECRET, segment_bytes=8 * 512)
    with write_ahead_log.open(directory) as log:
        for _ in range(4):
            log.append(bytes(1000))
        snapshot = log.write_snapshot()
        snapshot.add(b"stream")
        log.commit(b"", first=2, snapshot=snapshot)
    return directory


@pytest.mark.parametrize(
    "name",
    [
        "segment-00000001.kept", "segment-1", "segment-old", "segment-00000001.new",
        "snapshot-20261221", "snapshot-2026-12-21", "snapshot-1", "snapshot-", "notes",
    ],
)  # fmt: skip
def test_unrelated_files_are_left_alone(directory: Path, name: str) -> None:
    (directory / name).write_text("mine")
    write_ahead_log.open(directory).close()
    assert (directory / name).read_text() == "mine"


@pytest.mark.parametrize(
    "name", ["segment-00000001", "snapshot-00000002", "snapshot-00000007.new", "segment.new"]
)
def test_leftover_files_of_a_crash_are_removed(directory: Path, name: str) -> None:
    (directory / name).write_bytes(b"")
    (directory / "segment-00000003").unlink()  # the spare: so a new one is made
    write_ahead_log.open(directory).close()
    assert not (directory / name).exists()


def test_the_working_directory_may_change(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(directory.parent)
    with write_ahead_log.open("log") as log:
        os.chdir("/")
        for _ in range(9):
            log.append(bytes(1000))
        log.write_snapshot().abandon()


@pytest.mark.parametrize("error", [errno.EAGAIN, errno.EACCES], ids=["NFS", "SMB"])
def test_only_one_host_can_open_a_store_on_a_network_share(
    directory: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    flock = fcntl.flock

    def on_a_share(handle: int, how: int) -> None:
        if not stat.S_ISDIR(os.fstat(handle).st_mode):  # else it stays on the machine
            try:
                flock(handle, how)
            except BlockingIOError:
                raise OSError(error, os.strerror(error)) from None

    monkeypatch.setattr(fcntl, "flock", on_a_share)
    with write_ahead_log.open(directory):
        with pytest.raises(durable.LockedError):
            durable.open(directory)
        assert durable.inspect(directory).locked
    assert not durable.inspect(directory).locked


def test_a_share_without_locks_is_refused(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def without_locks(*_: int) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", without_locks)
    with pytest.raises(UnsupportedError, match="a network file system that supports locks"):
        durable.open(directory)


@pytest.mark.parametrize("method", ["sync_folder", "sync", "lock", "rename"])
@pytest.mark.parametrize("number", [errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP])
def test_a_missing_feature_of_a_file_system_is_not_blamed_on_the_disk(
    method: str, number: int
) -> None:
    disk = SimulatedDisk()
    disk.fault = lambda called: number if called == method else None
    with pytest.raises(UnsupportedError, match="directory syncs"):
        init_log(disk, sectors=16)


def test_a_file_that_cannot_be_removed_yet_is_removed_by_the_next_opening() -> None:
    """On a share, a program that makes backups may hold it."""
    disk = SimulatedDisk()
    init_log(disk, sectors=8)
    with write_ahead_log.open("/log", disk=disk) as log:
        for _ in range(4):
            log.append(bytes(1000))
        disk.fault = lambda method: errno.EACCES if method == "remove_file" else None
        log.commit(b"", first=2)
        log.append(b"more")
        disk.fault = None
    assert "segment-00000001" in disk.names(Path("/log"))
    write_ahead_log.open("/log", disk=disk).close()
    assert "segment-00000001" not in disk.names(Path("/log"))


def test_an_incomplete_copy_is_named_as_a_possible_cause(directory: Path) -> None:
    (directory / "snapshot-00000001").unlink()
    with pytest.raises(durable.CorruptError, match="while its node ran may be incomplete"):
        write_ahead_log.open(directory)


def test_a_store_without_a_lock_file_is_inspected_and_opened(directory: Path) -> None:
    (directory / "lock").unlink()  # as older versions made it
    assert not durable.inspect(directory).locked
    assert not (directory / "lock").exists()
    write_ahead_log.open(directory).close()


def test_a_store_opens_even_if_no_file_can_be_created(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A store for one decision needs no new file, so older versions asked for no such right."""
    (directory / "lock").unlink()
    opened = os.open

    def refused(path: str, flags: int, *mode: int, dir_fd: int | None = None) -> int:
        if flags & os.O_CREAT:
            raise PermissionError(errno.EACCES, "Permission denied")
        return opened(path, flags, *mode, dir_fd=dir_fd)

    monkeypatch.setattr(os, "open", refused)
    with durable.open(directory), pytest.raises(durable.LockedError):
        durable.open(directory)


def init_log(disk: SimulatedDisk, *, sectors: int) -> None:
    """Create a log with segments of so many sectors."""
    write_ahead_log.init(
        "/log", OWNER, secret=SECRET, segment_bytes=512 * sectors, manifest_bytes=4096, disk=disk
    )


def test_init_needs_no_permission_to_list_the_parent() -> None:
    disk = SimulatedDisk()
    disk.make_dir(Path("/closed"))
    disk.make_dir(Path("/closed/store"))
    opened = iter([errno.EACCES])
    disk.fault = lambda method: next(opened, None) if method == "open_folder" else None
    durable.init("/closed/store", OWNER, initial=b"state", disk=disk)
    assert durable.inspect("/closed/store", disk=disk).state == b"state"


def no_handle(method: str) -> int | None:
    return errno.EMFILE if method in {"open_folder", "create_file", "open_file", "names"} else None


def test_a_log_survives_running_out_of_file_descriptors() -> None:
    disk = SimulatedDisk()
    init_log(disk, sectors=16)
    with write_ahead_log.open("/log", disk=disk) as log:
        log.append(b"first")
        disk.fault = no_handle
        for _ in range(15):  # the rest of this segment, and the next one
            log.append(b"more")
        assert isinstance(log.full, NoHandleError)
        with pytest.raises(NoHandleError, match="ulimit -n"):
            log.write_snapshot()
        for _ in range(14):
            log.append(b"more")
        with pytest.raises(FullError):
            log.append(b"too long")
        disk.fault = None
        log.append(b"last")
        assert log.full is None
    found: list[bytes] = []
    write_ahead_log.open("/log", replay=lambda _, batch: found.append(batch), disk=disk).close()
    assert found == [b"first", *[b"more"] * 29, b"last"]


def test_a_failed_sync_is_fatal_whatever_its_cause() -> None:
    disk = SimulatedDisk(store_with(b"old"))
    store = durable.open("/store", disk=disk)
    disk.fault = lambda method: errno.EMFILE if method == "sync" else None
    with pytest.raises(NoHandleError):
        store.save(b"new")
    disk.fault = None
    with pytest.raises(durable.BrokenError):
        store.save(b"new")


def test_a_note_survives_a_power_cut_and_a_damaged_note_reads_as_none() -> None:
    disk = SimulatedDisk()
    init_log(disk, sectors=16)
    with write_ahead_log.open("/log", disk=disk) as log:
        assert log.note() == b""
        log.keep_note(b"old")
        moments = disk.moments_of(lambda: log.keep_note(b"new"))
        assert log.note() == b"new"
        with disk.recorded() as record:
            log.keep_note(b"newest")
        assert [each for each in record.methods if each.startswith("sync")] == ["sync"]
    for moment in (*moments[::20], moments[-1]):
        for state in moment.some_power_cuts(8, Random(0)):
            with write_ahead_log.open("/log", disk=SimulatedDisk(state)) as log:
                assert log.note() in {b"old", b"new"}
    rotten = disk.state.damage(Path("/log/peer-disks"), 4, b"rot")
    with write_ahead_log.open("/log", disk=SimulatedDisk(rotten)) as log:
        assert log.note() == b"new", "the one before"


def test_a_note_survives_a_power_cut_although_earlier_ones_were_never_synced() -> None:
    disk = SimulatedDisk()
    init_log(disk, sectors=16)
    for _ in range(2):
        with write_ahead_log.open("/log", disk=disk) as log:
            disk.fault = lambda method: errno.EIO if method == "sync" else None
            with pytest.raises(DiskError):
                log.keep_note(b"lost")
            disk.fault = None
    with write_ahead_log.open("/log", disk=disk) as log:
        log.keep_note(b"kept")
    disk.power_cut(old)
    with write_ahead_log.open("/log", disk=disk) as log:
        assert log.note() == b"kept"


def test_a_note_that_fails_leaves_no_file_open() -> None:
    """It is written every ten seconds, also while the disk is full."""
    disk = SimulatedDisk()
    init_log(disk, sectors=16)
    with write_ahead_log.open("/log", disk=disk) as log:
        log.keep_note(b"old")
        before = disk.open_handles
        disk.fault = lambda method: errno.ENOSPC if method == "write_at" else None
        with pytest.raises(durable.FullError):
            log.keep_note(b"new")
        assert disk.open_handles == before


def test_an_unreadable_note_reads_as_none() -> None:
    disk = SimulatedDisk()
    init_log(disk, sectors=16)
    with write_ahead_log.open("/log", disk=disk) as log:
        log.keep_note(b"old")
        disk.fault = lambda method: errno.EIO if method == "read_at" else None
        assert log.note() == b""
        log.keep_note(b"new")
