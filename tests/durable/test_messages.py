"""The exact wording of errors and reports, which operators depend on."""

from __future__ import annotations

import errno
import re
from collections.abc import Callable

import pytest

from durable.stores import (
    BLOCK_BYTES,
    DIRECTORY,
    OWNER,
    SLOT_BYTES,
    STATE,
    content,
    filling,
    store_with,
)
from durable.test_faults import calls_of, disk_that_fails_once, init, open_and_close
from durable.test_format import patched, with_file
from paxos import MisuseError, durable
from paxos.durable import Answer
from paxos.durable.disk import real_disk
from paxos.durable.errors import DiskError, ForeignError
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.simulated_disk import SimulatedDisk

OLD, NEW = filling("o"), filling("n")


def failures(state: DiskState, action: Callable[[SimulatedDisk], object]) -> list[tuple[str, str]]:
    """For each call that an action makes: the path and the first words of what its failure says."""
    told: list[tuple[str, str]] = []
    for failing in range(calls_of(state, action)):
        with pytest.raises(DiskError) as caught:
            action(disk_that_fails_once(state, failing, errno.EIO))
        words = str(caught.value).removeprefix(f"{caught.value.path}: ").split(" (")[0]
        told.append((str(caught.value.path), words))
    return told


def test_a_failure_in_init_names_the_operation_and_path() -> None:
    assert failures(DiskState(), init) == [
        ("/store", "make failed"),
        ("/", "open failed"),
        ("/", "sync failed"),
        ("/", "close failed"),
        ("/store", "open failed"),
        ("/store", "lock failed"),
        ("/store/state", "open failed"),
        ("/store/state.new", "create failed"),
        ("/store/state.new", "write failed"),
        ("/store/state.new", "sync failed"),
        ("/store/state.new", "rename failed"),
        ("/store", "sync failed"),
        ("/store/state.new", "close failed"),
        ("/store", "close failed"),
    ]


def test_a_failure_in_open_names_the_operation_and_path() -> None:
    assert failures(store_with(OLD), open_and_close) == [
        ("/store", "open failed"),
        ("/store/state", "open failed"),
        ("/store", "lock failed"),
        ("/store/state", "size failed"),
        ("/store/state", "read failed"),
        ("/store/state", "write failed"),
        ("/store/state", "sync failed"),
        ("/store", "sync failed"),
        ("/store/state", "close failed"),
        ("/store", "close failed"),
    ]


def test_a_short_write_or_read_is_reported_with_its_path() -> None:
    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.taken_by_a_write = 512
    with pytest.raises(DiskError) as caught:
        store.save(NEW)
    assert caught.value.path == STATE
    assert f"{STATE}: wrote only 512 of {SLOT_BYTES} bytes at byte " in str(caught.value)

    class ShortReads(SimulatedDisk):
        def read_at(self, file: int, offset: int, length: int) -> bytes:
            return super().read_at(file, offset, length - 1)

    with pytest.raises(DiskError) as caught:
        durable.open(DIRECTORY, disk=ShortReads(store_with(OLD)))
    assert caught.value.path == STATE


def test_a_broken_store_names_its_file() -> None:
    disk = SimulatedDisk(store_with(OLD))
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = lambda method: errno.EIO
    with pytest.raises(DiskError):
        store.save(NEW)
    with pytest.raises(durable.BrokenError) as caught:
        store.save(NEW)
    assert caught.value.path == STATE


def test_an_owner_mismatch_is_reported_with_the_file() -> None:
    with pytest.raises(ForeignError) as caught:
        durable.open(DIRECTORY, node_id="Z", disk=SimulatedDisk(store_with(OLD)))
    assert caught.value.path == STATE
    assert "not to 'Z'" in str(caught.value)


def header(data: bytes) -> DiskState:
    return store_with(OLD).damage(STATE, 0, data)


@pytest.mark.parametrize(
    ("state", "answer", "what"),
    [
        (
            DiskState(),
            Answer.LOST,
            "/store: open failed (No such file or directory). Check the path",
        ),
        (
            header(b"\xff" * 4),
            Answer.CORRUPT,
            "/store/state: damaged at byte 0: the header is corrupt. This node",
        ),
        (
            header(bytes(BLOCK_BYTES)).damage(STATE, BLOCK_BYTES, bytes(512)),
            Answer.FOREIGN,
            "/store/state: this is not a store, or it is completely destroyed. Nothing was changed",
        ),
    ],
    ids=["lost", "corrupt", "foreign"],
)
@pytest.mark.parametrize("locked", [False, True], ids=["free", "in-use"])
def test_a_report_describes_the_store_and_whether_it_is_in_use(
    state: DiskState, answer: Answer, what: str, locked: bool
) -> None:
    disk = SimulatedDisk(state)
    if locked and answer is not Answer.LOST:
        assert disk.lock(disk.open_dir(DIRECTORY), shared=False)
    report = durable.inspect(DIRECTORY, disk=disk)
    assert (report.answer, report.locked) == (answer, locked and answer is not Answer.LOST)
    assert report.what.startswith(what)


def test_a_corrupt_slot_in_use_is_reported_as_in_use() -> None:
    state = store_with(OLD, NEW).damage(STATE, BLOCK_BYTES + SLOT_BYTES, b"rot")
    disk = SimulatedDisk(state)
    assert disk.lock(disk.open_dir(DIRECTORY), shared=False)
    report = durable.inspect(DIRECTORY, disk=disk)
    assert (report.answer, report.locked) == (Answer.CORRUPT, True)


def test_contradictory_slots_are_reported_at_the_offset_of_the_first() -> None:
    """Both slots hold the serial 2: no crash explains it."""
    store = store_with(OLD)
    from paxos.durable.state_file import encode_slot

    image = encode_slot(0, SLOT_BYTES, 2, OLD, saved=True)
    report = durable.inspect(DIRECTORY, disk=SimulatedDisk(store.damage(STATE, BLOCK_BYTES, image)))
    assert f"damaged at byte {BLOCK_BYTES}: the slots contradict each other" in report.what


def test_an_open_store_is_not_reported_as_in_use_by_another() -> None:
    with durable.open(DIRECTORY, disk=SimulatedDisk(store_with(OLD))) as store:
        assert store.report.locked is False


@pytest.mark.parametrize(
    ("misuse", "words"),
    [
        (lambda: closed_store().save(NEW), "this store is closed: open it again"),
        (
            lambda: real_disk("win32"),
            "Windows cannot sync a directory, so a node could lose its data in a power cut: run",
        ),
        (
            lambda: durable.init(
                DIRECTORY, OWNER, initial=OLD, disk=SimulatedDisk(store_with(OLD))
            ),
            "/store already holds a store: open it, or use another directory",
        ),
    ],
    ids=["closed", "windows", "init-twice"],
)
def test_a_misuse_error_suggests_the_fix(misuse: object, words: str) -> None:
    assert callable(misuse)
    with pytest.raises(MisuseError, match="^" + re.escape(words)):
        misuse()


def closed_store() -> durable.Store:
    store = durable.open(DIRECTORY, disk=SimulatedDisk(store_with(OLD)))
    store.close()
    return store


@pytest.mark.parametrize(
    ("state", "words"),
    [
        (patched(4, b"PaxosLog"), "this is not a store. Nothing"),
        (patched(12, b"\0\3"), "this store has format 3, but this release reads 1 to 2. If a"),
        (
            patched(20, b"\0"),
            "damaged at byte 0: the header has invalid fields. This node",
        ),
        (with_file(content(store_with(OLD))[:-512]), "damaged at byte 11776: the file should end"),
    ],
    ids=["another-magic", "a-later-format", "no-header-of-ours", "too-short"],
)
def test_an_invalid_file_is_reported_with_its_path(state: DiskState, words: str) -> None:
    with pytest.raises(durable.StorageError) as caught:
        durable.open(DIRECTORY, disk=SimulatedDisk(state))
    assert caught.value.path == STATE
    assert str(caught.value).startswith(f"{STATE}: {words}")


def test_a_locked_store_is_reported_with_its_directory() -> None:
    disk = SimulatedDisk(store_with(OLD))
    assert disk.lock(disk.open_dir(DIRECTORY), shared=False)
    with pytest.raises(durable.LockedError) as caught:
        durable.open(DIRECTORY, disk=disk)
    assert caught.value.path == DIRECTORY
    assert str(caught.value).startswith(f"{DIRECTORY}: another process has this store open. Stop")


def test_an_init_in_progress_is_reported_as_lost_and_locked() -> None:
    disk = SimulatedDisk()
    disk.make_dir(DIRECTORY)
    assert disk.lock(disk.open_dir(DIRECTORY), shared=False)
    report = durable.inspect(DIRECTORY, disk=disk)
    assert (report.answer, report.locked) == (Answer.LOST, True)
