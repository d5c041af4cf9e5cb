"""The format is stable, and misplaced data is never accepted."""

from __future__ import annotations

from pathlib import Path
from zlib import crc32

import pytest

from durable.stores import (
    BLOCK_BYTES,
    DIRECTORY,
    FILE_BYTES,
    OWNER,
    SECTOR_BYTES,
    SLOTS,
    STATE,
    content,
    filling,
    fixture,
    store_with,
)
from paxos import durable
from paxos.durable import Answer
from paxos.durable.errors import ForeignError
from paxos.proof.sim.disk_state import DiskState
from paxos.proof.sim.simulated_disk import SimulatedDisk

OLD, NEW = filling("o"), filling("n")
STORE = store_with(OLD, NEW)
NEWEST = SLOTS[1]


def summed(body: bytes) -> bytes:
    return crc32(body).to_bytes(4, "big") + body


def patched(offset: int, data: bytes, state: DiskState = STORE) -> DiskState:
    """Return a store in which this was changed, and the checksum fits again."""
    start, size = (0, BLOCK_BYTES) if offset < BLOCK_BYTES else (offset - offset % 512, 512)
    whole = bytearray(content(state))
    whole[offset : offset + len(data)] = data
    return state.damage(STATE, start, summed(bytes(whole[start + 4 : start + size])))


def inspected(state: DiskState) -> durable.Report:
    return durable.inspect(DIRECTORY, disk=SimulatedDisk(state))


def with_file(data: bytes) -> DiskState:
    """Return a disk whose state file has exactly these bytes."""
    return STORE.with_content(STATE, data)


def test_the_header_is_laid_out_as_documented() -> None:
    header = content(STORE)[:BLOCK_BYTES]
    assert header == summed(
        b"PaxosMem"  # magic
        b"\0\2"  # format version
        b"\0\0"
        b"\0\0\x10\0"  # bytes per slot
        + (b"\7cluster").ljust(65, b"\0")  # length, UTF-8
        + (b"\1a").ljust(65, b"\0")
        + (b"\nfirst life").ljust(65, b"\0")
        + bytes(BLOCK_BYTES - 4 - 8 - 2 - 2 - 4 - 3 * 65)
    )


def test_a_sector_is_laid_out_as_documented() -> None:
    last = content(STORE)[FILE_BYTES - SECTOR_BYTES :]
    assert last == summed(
        b"\0\2"  # format version
        b"\1"  # slot
        b"\1"  # saved, not initial
        b"\0\0\0\7"  # sector
        + len(NEW).to_bytes(4, "big")  # bytes of the whole state
        + b"\0\0\0\0\0\0\0\4"  # serial
        + b"n" * 488
    )


def test_a_new_store_has_the_bytes_of_its_fixture() -> None:
    assert content(store_with(b"first", b"second")) == fixture(2)


@pytest.mark.parametrize("version", [1, 2])
def test_each_format_is_read(version: int) -> None:
    report = inspected(with_file(fixture(version)))
    assert (report.answer, report.owner, report.state) == (Answer.SOUND, OWNER, b"second")


def test_a_store_with_a_later_format_is_foreign() -> None:
    state = patched(12, b"\0\3")
    assert inspected(state).answer is Answer.FOREIGN
    with pytest.raises(ForeignError, match="format 3, but this release reads 1 to 2"):
        durable.open(DIRECTORY, disk=SimulatedDisk(state))


def test_a_file_with_another_magic_is_foreign() -> None:
    assert inspected(patched(4, b"PaxosLog")).answer is Answer.FOREIGN


@pytest.mark.parametrize(
    ("offset", "data"),
    [
        (14, b"\0\1"),  # padding
        (16, b"\0\0\0\0"),  # no bytes per slot
        (16, b"\0\0\x10\1"),
        (16, b"\0\x20\0\0"),
        (20, b"\0"),  # an empty name
        (20, b"\xff"),
        (21, b"\xff"),  # no UTF-8
        (20 + 65 - 1, b"x"),  # behind the name
        (4095, b"x"),
    ],
)
def test_an_impossible_header_is_reported_as_corrupt(offset: int, data: bytes) -> None:
    report = inspected(patched(offset, data))
    assert report.answer is Answer.CORRUPT
    assert "damaged at byte 0" in report.what


@pytest.mark.parametrize(
    ("offset", "data"),
    [
        (4, b"\0\3"),  # a sector of a later format version
        (6, b"\0"),  # of the other slot
        (7, b"\2"),  # neither saved nor initial
        (7, b"\0"),  # initial, among saved ones
        (8, b"\0\0\0\1"),  # of another place in its slot
        (12, b"\0\0\0\0"),  # of a state of another length
        (12, (8 * 488 + 1).to_bytes(4, "big")),  # of one that does not fit
        (16, bytes(8)),  # of no write
        (16, ((1 << 63) + 1).to_bytes(8, "big")),  # of one that never comes
    ],
)
@pytest.mark.parametrize("sector", [1536, 7 * 512])
def test_a_misplaced_sector_is_corrupt_despite_a_valid_checksum(
    offset: int, data: bytes, sector: int
) -> None:
    report = inspected(patched(NEWEST + sector + offset, data))
    assert report.answer is Answer.CORRUPT
    assert report.bad == (NEWEST + sector,)


@pytest.mark.parametrize("fields", [b"\2", b"\1" + bytes(4) + (8 * 488 + 1).to_bytes(4, "big")])
def test_an_impossible_slot_is_corrupt_even_if_its_sectors_agree(fields: bytes) -> None:
    state = STORE
    for number in range(8):
        data = fields[:1] + number.to_bytes(4, "big") + fields[5:]
        state = patched(NEWEST + 512 * number + 7, data, state)
    report = inspected(state)
    assert report.answer is Answer.CORRUPT
    assert report.bad == tuple(range(NEWEST, FILE_BYTES, 512))


def test_the_same_serial_in_both_slots_is_corrupt() -> None:
    state = STORE
    for number in range(8):
        state = patched(SLOTS[0] + 512 * number + 16, (4).to_bytes(8, "big"), state)
    report = inspected(state)
    assert report.answer is Answer.CORRUPT
    assert report.bad == ()
    assert "contradict each other" in report.what


@pytest.mark.parametrize("size", [0, 3, 4, 8, 11, 12, 512, 4095])
def test_a_file_truncated_in_its_header_is_corrupt(size: int) -> None:
    report = inspected(with_file(content(STORE)[:size]))
    assert report.answer is Answer.CORRUPT
    assert "damaged at byte 0" in report.what


@pytest.mark.parametrize("size", [4096, 5000, FILE_BYTES - 1])
def test_a_file_truncated_in_its_slots_is_reported_corrupt_at_its_end(size: int) -> None:
    report = inspected(with_file(content(STORE)[:size]))
    assert report.answer is Answer.CORRUPT
    assert f"damaged at byte {size}: the file should end at byte {FILE_BYTES}" in report.what


@pytest.mark.parametrize("more", [1, 4096, 3 << 20])
def test_an_overlong_file_is_reported_corrupt_at_its_expected_end(more: int) -> None:
    report = inspected(with_file(content(STORE) + bytes(more)))
    assert report.answer is Answer.CORRUPT
    assert f"damaged at byte {FILE_BYTES}" in report.what


def test_a_file_of_zeros_is_not_a_store() -> None:
    assert inspected(with_file(bytes(FILE_BYTES))).answer is Answer.FOREIGN


def test_a_recreated_store_is_distinguished_by_its_incarnation(tmp_path: Path) -> None:
    for life in ("first", "second"):
        owner = durable.Owner("cluster", "a", life)
        durable.init(tmp_path / life, owner, initial=b"")
    first, second = (durable.inspect(tmp_path / life).owner for life in ("first", "second"))
    assert first != second
    assert OWNER.incarnation == "first life"
