"""Every disk error has a specific type and a remedy, and a failed save is permanent."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest

from durable.stores import DIRECTORY, OWNER, SLOTS, STATE, filling, reopened, store_with, torn_store
from paxos import durable
from paxos.durable.errors import DeniedError, DiskError, ForeignError, ReadOnlyError
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.simulated_disk import FailingCall, SimulatedDisk

OLD, NEW, TORN = filling("o"), filling("n"), filling("t")

NAMES = {
    errno.EIO: DiskError,
    errno.EINTR: DiskError,
    errno.ENOSPC: durable.FullError,
    errno.EDQUOT: durable.FullError,
    errno.EFBIG: durable.FullError,
    errno.EACCES: DeniedError,
    errno.EPERM: DeniedError,
    errno.EROFS: ReadOnlyError,
    errno.ENOENT: durable.LostError,
    errno.ENOTDIR: ForeignError,
    errno.ENAMETOOLONG: ForeignError,
    errno.EISDIR: ForeignError,
}


def init(disk: SimulatedDisk) -> None:
    durable.init(DIRECTORY, OWNER, initial=OLD, disk=disk)


def open_and_close(disk: SimulatedDisk) -> None:
    durable.open(DIRECTORY, disk=disk).close()


def calls_of(state: DiskState, action: Callable[[SimulatedDisk], object]) -> int:
    """Return how many calls an action makes, if the disk is well."""
    disk = SimulatedDisk(state)
    with disk.recorded() as record:
        action(disk)
    return len(record.calls)


def disk_that_fails_once(state: DiskState, failing: int, error: int) -> SimulatedDisk:
    """Return a disk whose n-th call fails, counted from 0."""
    disk = SimulatedDisk(state)
    disk.fault = FailingCall(failing, error)
    return disk


def every_call_fails(
    state: DiskState, action: Callable[[SimulatedDisk], object], error: int
) -> list[SimulatedDisk]:
    """Do it once for each call that it makes, and let that one fail."""
    disks: list[SimulatedDisk] = []
    for failing in range(calls_of(state, action)):
        disk = disk_that_fails_once(state, failing, error)
        with pytest.raises(NAMES[error]):
            action(disk)
        assert disk.open_handles == 0
        disks.append(disk)
    return disks


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC, errno.EINTR])
def test_init_reports_any_failure_and_can_be_retried(error: int) -> None:
    for disk in every_call_fails(DiskState(), init, error):
        again = SimulatedDisk(disk.state)
        if durable.inspect(DIRECTORY, disk=again).answer is durable.Answer.LOST:
            init(again)
        assert reopened(again.state).state == OLD


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC, errno.EINTR, errno.EACCES])
def test_open_reports_any_failure_and_loses_nothing(error: int) -> None:
    store = torn_store(OLD, torn=TORN).damage(STATE, SLOTS[1] + 600, b"rot")
    for disk in every_call_fails(store, open_and_close, error):
        assert reopened(disk.state).state == OLD


@pytest.mark.parametrize("method", ["write_at", "sync"])
@pytest.mark.parametrize("error", NAMES)
def test_save_reports_any_failure(method: str, error: int) -> None:
    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = lambda called: error if called == method else None
    with pytest.raises(NAMES[error]) as caught:
        store.save(NEW)
    assert caught.value.path == STATE
    assert reopened(disk.state).state in {OLD, NEW}


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_inspect_raises_only_if_it_cannot_produce_a_report(error: int) -> None:
    state = store_with(OLD)
    disks = every_call_fails(state, lambda disk: durable.inspect(DIRECTORY, disk=disk), error)
    assert {disk.state for disk in disks} == {state}


def test_sync_failure_is_final() -> None:
    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = lambda method: errno.EIO if method == "sync" else None
    with pytest.raises(DiskError) as first:
        store.save(NEW)
    disk.fault = None  # the disk is well again, and that changes nothing
    with disk.recorded() as record:
        for _ in range(2):
            with pytest.raises(durable.BrokenError, match="an earlier save failed") as later:
                store.save(OLD)
            assert later.value.__cause__ is first.value
        with pytest.raises(durable.BrokenError):
            _ = store.state
    assert not record.calls
    store.close()
    assert disk.open_handles == 0


def test_an_interrupted_save_also_makes_the_store_unusable() -> None:
    def interrupt(method: str) -> None:
        if method == "sync":
            raise KeyboardInterrupt

    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = interrupt
    with pytest.raises(KeyboardInterrupt):
        store.save(NEW)
    with pytest.raises(durable.BrokenError, match="KeyboardInterrupt"):
        store.save(NEW)


def test_a_short_write_is_a_failure() -> None:
    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.taken_by_a_write = 1024
    with pytest.raises(DiskError, match="wrote only 1024 of 4096 bytes at byte 8192"):
        store.save(NEW)
    with pytest.raises(durable.BrokenError):
        store.save(NEW)
    assert reopened(disk.state).state == OLD


def test_init_never_exposes_a_partially_written_store() -> None:
    disk = SimulatedDisk()
    disk.taken_by_a_write = 4096
    with pytest.raises(DiskError):
        init(disk)
    assert durable.inspect(DIRECTORY, disk=disk).answer is durable.Answer.LOST


def test_a_short_read_is_a_failure() -> None:
    class ShortReads(SimulatedDisk):
        def read_at(self, file: int, offset: int, length: int) -> bytes:
            return super().read_at(file, offset, length - 1)

    with pytest.raises(DiskError, match="read returned 12287 of 12288 bytes"):
        durable.open(DIRECTORY, disk=ShortReads(store_with(OLD)))


def test_a_failure_reports_the_operation_path_cause_and_remedy() -> None:
    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = lambda method: errno.ENOSPC
    with pytest.raises(durable.FullError) as caught:
        store.save(NEW)
    assert str(caught.value) == (
        "/store/state: write failed (No space left on device). Make room, then start again:"
        " what was acknowledged is still there."
    )
    assert isinstance(caught.value.__cause__, OSError)


def test_an_os_error_without_a_message_is_still_described() -> None:
    class Wordless(SimulatedDisk):
        def sync(self, file: int) -> None:
            raise OSError

    with pytest.raises(DiskError, match=r"sync failed \(OSError\(\)\)"):
        durable.open(DIRECTORY, disk=Wordless(store_with(OLD)))


@pytest.mark.parametrize(
    "error",
    [
        durable.BrokenError,
        durable.CorruptError,
        DeniedError,
        DiskError,
        ForeignError,
        durable.FullError,
        durable.LockedError,
        durable.LostError,
    ],
)
def test_every_error_of_the_storage_has_its_own_advice(error: type[durable.StorageError]) -> None:
    others = {each.advice for each in durable.StorageError.__subclasses__() if each is not error}
    assert error.advice not in others
