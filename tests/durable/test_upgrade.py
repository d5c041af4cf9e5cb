"""A store of format 1 gets format 2 before its first change, and no fault on the way harms it."""

from __future__ import annotations

import errno
from collections.abc import Callable
from random import Random

import pytest

from durable.stores import (
    BLOCK_BYTES,
    DIRECTORY,
    OWNER,
    SECRET,
    SECTOR_BYTES,
    SLOTS,
    STATE,
    content,
    fixture,
    reopened,
    store_with,
)
from paxos import durable
from paxos.durable import Answer, write_ahead_log
from paxos.durable.errors import DiskError
from paxos.durable.state_file import with_checksum
from paxos.durable.write_ahead_log import WriteAheadLog
from paxos.proof.sim.disk_state import DiskState, crash_states, old
from paxos.proof.sim.simulated_disk import FailingCall, SimulatedDisk
from support.seeds import SEED

OLD_STORE = store_with().with_content(STATE, fixture(1))


def header_version(state: DiskState) -> int:
    return content(state)[13]


def versions(state: DiskState) -> set[int]:
    """Return the versions of the header and of all sectors."""
    image = content(state)
    return {header_version(state), *(image[at + 5] for at in range(4096, len(image), 512))}


def in_format_1(state: DiskState) -> DiskState:
    image = content(state)
    header = with_checksum(image[4:13] + b"\1" + image[14:BLOCK_BYTES], BLOCK_BYTES)
    sectors = [
        with_checksum(b"\0\1" + image[at + 6 : at + SECTOR_BYTES], SECTOR_BYTES)
        for at in range(BLOCK_BYTES, len(image), SECTOR_BYTES)
    ]
    return state.with_content(STATE, header + b"".join(sectors))


def assert_can_be_finished(state: DiskState) -> None:
    """Assert that the next process finds the same state, and that its upgrade is durable."""
    disk = SimulatedDisk(state)
    store = durable.open(DIRECTORY, disk=disk)
    assert store.state == b"second"
    store.upgrade_format()
    disk.power_cut(old)
    assert versions(disk.state) == {2}
    assert reopened(disk.state).state == b"second"


def moments_of_an_upgrade() -> list[DiskState]:
    disk = SimulatedDisk(OLD_STORE)
    return disk.moments_of(durable.open(DIRECTORY, disk=disk).upgrade_format)


def test_these_tests_write_format_1_as_its_releases_do() -> None:
    assert content(in_format_1(store_with(b"first", b"second"))) == fixture(1)


def test_opening_changes_nothing() -> None:
    disk = SimulatedDisk(OLD_STORE)
    durable.open(DIRECTORY, disk=disk).close()
    assert content(disk.state) == fixture(1)


def test_a_repair_keeps_the_format() -> None:
    disk = SimulatedDisk(OLD_STORE.damage(STATE, SLOTS[0], b"rot"))
    durable.open(DIRECTORY, disk=disk).close()
    assert versions(disk.state) == {1}
    assert durable.inspect(DIRECTORY, disk=disk).bad == ()


def test_a_save_upgrades() -> None:
    disk = SimulatedDisk(OLD_STORE)
    durable.open(DIRECTORY, disk=disk).save(b"third")
    disk.power_cut(old)
    assert versions(disk.state) == {2}
    assert reopened(disk.state).state == b"third"


def test_a_store_is_upgraded_once() -> None:
    disk = SimulatedDisk(OLD_STORE)
    with durable.open(DIRECTORY, disk=disk) as store:
        store.upgrade_format()
        assert len(disk.moments_of(store.upgrade_format)) == 1
    with durable.open(DIRECTORY, disk=disk) as store:
        assert len(disk.moments_of(store.upgrade_format)) == 1


@pytest.mark.parametrize(("saves", "answer"), [([], Answer.FRESH), ([b"first"], Answer.SOUND)])
def test_an_upgrade_is_no_save(saves: list[bytes], answer: Answer) -> None:
    disk = SimulatedDisk(in_format_1(store_with(*saves)))
    with durable.open(DIRECTORY, disk=disk) as store:
        store.upgrade_format()
    assert durable.inspect(DIRECTORY, disk=disk).answer is answer


def test_a_full_disk_can_be_upgraded() -> None:
    disk = SimulatedDisk(OLD_STORE)
    disk.capacity = disk.used
    durable.open(DIRECTORY, disk=disk).upgrade_format()
    assert versions(disk.state) == {2}


def check_crash(state: DiskState) -> None:
    assert header_version(state) == 2 or content(state) == fixture(1)
    assert_can_be_finished(state)


def test_some_crashes_leave_the_old_store_or_one_that_old_releases_refuse() -> None:
    random = Random(SEED)
    for moment in moments_of_an_upgrade():
        for state in [moment, *moment.some_power_cuts(4, random)]:
            check_crash(state)


@pytest.mark.long
def test_every_crash_leaves_the_old_store_or_one_that_old_releases_refuse() -> None:
    for state in crash_states(moments_of_an_upgrade()):
        check_crash(state)


@pytest.mark.parametrize("nth", range(3))
def test_an_upgrade_is_repeated_after_a_failed_sync(nth: int) -> None:
    disk = SimulatedDisk(OLD_STORE)
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = FailingCall(nth, errno.EIO, ["sync"])
    with pytest.raises(DiskError):
        store.upgrade_format()
    with pytest.raises(durable.BrokenError):
        store.save(b"third")
    assert_can_be_finished(disk.state)


@pytest.mark.parametrize("written", range(16))
def test_a_short_write_of_the_header_is_no_damage(written: int) -> None:
    disk = SimulatedDisk(OLD_STORE)
    store = durable.open(DIRECTORY, disk=disk)
    disk.fault = FailingCall(0, errno.EIO, ["write_at"])
    disk.taken_by_a_failing_write = written
    with pytest.raises(DiskError):
        store.upgrade_format()
    assert_can_be_finished(disk.state)


CHANGES: dict[str, Callable[[WriteAheadLog], object]] = {
    "append": lambda log: log.append(b"second"),
    "commit": lambda log: log.commit(b"label"),
    "note": lambda log: log.keep_note(b"note"),
    "snapshot": lambda log: log.write_snapshot(),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_each_change_of_a_log_begins_with_a_durable_upgrade(
    change: Callable[[WriteAheadLog], object],
) -> None:
    disk = SimulatedDisk()
    write_ahead_log.init(
        DIRECTORY, OWNER, secret=SECRET, segment_bytes=4096, manifest_bytes=4096, disk=disk
    )
    with write_ahead_log.open(DIRECTORY, disk=disk) as log:
        log.append(b"first")
    disk = SimulatedDisk(in_format_1(disk.state))
    log = write_ahead_log.open(DIRECTORY, disk=disk)
    assert versions(disk.state) == {1}
    with disk.recorded() as record:
        change(log)
    assert [str(call) for call in record.calls[:6]] == [f"write_at {STATE}", f"sync {STATE}"] * 3
    assert versions(disk.state.power_cut(old)) == {2}


def test_a_log_has_an_earlier_format_until_its_upgrade() -> None:
    disk = SimulatedDisk()
    write_ahead_log.init(
        DIRECTORY, OWNER, secret=SECRET, segment_bytes=4096, manifest_bytes=4096, disk=disk
    )
    with write_ahead_log.open(DIRECTORY, disk=SimulatedDisk(in_format_1(disk.state))) as log:
        assert log.has_earlier_format
        log.upgrade_format()
        assert not log.has_earlier_format
