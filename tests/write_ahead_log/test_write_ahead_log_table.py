"""Every row of the table for a segment's tail, in every history that leads to it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import astuple
from itertools import combinations, product
from pathlib import Path
from typing import NamedTuple

import pytest

from durable.stores import OWNER, SECRET
from paxos.durable.segment_files import Manifest
from paxos.durable.segments import (
    FORMAT_VERSION,
    PAYLOAD_BYTES,
    TABLE,
    Tail,
    TailEvidence,
    decode_header,
    encode_batch,
    encode_header,
    free_sector,
    judge_tail,
    place_of,
    read_batches,
    salt_of,
    sectors_for,
)
from paxos.durable.snapshot_files import SnapshotID

SECTOR = 512
SALT, FREE = salt_of(SECRET, 1), free_sector(SECRET, 1)
ROT = (b"\x55" * SECTOR, bytes(SECTOR), b"\xff" * SECTOR)
SIZES = (1, PAYLOAD_BYTES + 1, 2 * PAYLOAD_BYTES + 1)
"""Batches of one, two and three sectors."""


def batch(serial: int, size: int) -> list[bytes]:
    """The sectors of a batch."""
    image = encode_batch(bytes([serial]) * size, serial, SALT)
    return [image[at : at + SECTOR] for at in range(0, len(image), SECTOR)]


class History(NamedTuple):
    """What was done, and what it left: a row of sectors."""

    acknowledged: tuple[int, ...]
    """The sizes of the batches whose sync returned."""

    in_flight: int
    survived: tuple[bool, ...]
    """Which sectors of the batch that was in flight are on the disk."""

    sectors: tuple[bytes, ...]

    @property
    def acknowledged_sectors(self) -> int:
        return sum(map(sectors_for, self.acknowledged))

    def with_rot(self, places: tuple[int, ...], content: bytes) -> bytes:
        sectors = list(self.sectors)
        for place in places:
            sectors[place] = content
        return b"".join(sectors)


def histories(most: int = 2) -> Iterator[History]:
    """Every sequence of at most so many acknowledged batches, and every part of one more."""
    for count in range(most + 1):
        for acknowledged in product(SIZES, repeat=count):
            before = [s for n, size in enumerate(acknowledged, 1) for s in batch(n, size)]
            for in_flight in SIZES:
                after = batch(count + 1, in_flight)
                for survived in product((False, True), repeat=len(after)):
                    left = [
                        s if is_there else FREE for s, is_there in zip(after, survived, strict=True)
                    ]
                    sectors = (*before, *left, FREE, FREE)
                    yield History(acknowledged, in_flight, survived, sectors)


def recovered(image: bytes) -> tuple[int, Tail]:
    """How many batches are whole, and what stands behind them."""
    at, serial = read_batches(image, 0, 1, SALT, lambda at, payload: None)
    return serial - 1, judge_tail(image, at, serial, SALT, FREE)


def test_each_case_matches_exactly_one_row() -> None:
    for values in product((False, True), repeat=len(astuple(TailEvidence(*[False] * 5)))):
        assert sum(row.when(TailEvidence(*values)) for row in TABLE) == 1


def test_a_log_without_bit_rot_recovers_all_acknowledged_batches() -> None:
    for history in histories():
        count, tail = recovered(b"".join(history.sectors))
        whole = all(history.survived)
        assert tail.row.sound
        assert count == len(history.acknowledged) + whole
        assert tail.torn == (any(history.survived) and not whole)
        assert not tail.bad


@pytest.mark.parametrize("how_many", [1, 2])
@pytest.mark.parametrize("content", ROT, ids=["text", "zeros", "ones"])
def test_bit_rot_never_silently_drops_an_acknowledged_batch(how_many: int, content: bytes) -> None:
    for history in histories():
        for places in combinations(range(len(history.sectors)), how_many):
            count, tail = recovered(history.with_rot(places, content))
            if tail.row.sound:
                least = len(history.acknowledged)
                assert least <= count <= least + all(history.survived)


def test_bit_rot_after_an_unfinished_batch_loses_nothing() -> None:
    for history in histories():
        start = history.acknowledged_sectors
        if history.survived[0]:
            continue
        for place in range(start + 1, len(history.sectors)):
            count, tail = recovered(history.with_rot((place,), ROT[0]))
            assert tail.row.sound
            assert count == len(history.acknowledged)
            assert tail.bad == (place * SECTOR,)


def test_bit_rot_in_the_last_acknowledged_batch_is_not_mistaken_for_a_torn_write() -> None:
    for history in histories():
        if history.acknowledged and not any(history.survived):
            last = sectors_for(history.acknowledged[-1])
            for place in range(history.acknowledged_sectors - last, history.acknowledged_sectors):
                _, tail = recovered(history.with_rot((place,), ROT[0]))
                assert not tail.row.sound


def test_a_later_batch_proves_that_a_damaged_batch_was_acknowledged() -> None:
    sectors = [*batch(1, 1), *batch(2, SIZES[1]), *batch(3, 1), FREE]
    sectors[1] = FREE  # a lost write: outside the model, and noticed all the same
    _, tail = recovered(b"".join(sectors))
    assert tail.row.what == "a batch is damaged, and later ones exist"


@pytest.mark.parametrize(
    "sectors",
    [
        [*batch(1, 1), *batch(1, 1), FREE],
        [*batch(1, 1), FREE, *batch(2, SIZES[2])[:1]],
        [*batch(1, 1), batch(2, SIZES[2])[0], batch(2, SIZES[1])[1], FREE],
        [*batch(1, 1), batch(2, SIZES[2])[0]],
    ],
    ids=["an earlier serial", "another place", "two batches of one serial", "beyond the end"],
)
def test_a_tail_that_no_crash_explains_is_corrupt(sectors: list[bytes]) -> None:
    _, tail = recovered(b"".join(sectors))
    assert tail.row.what == "sectors contradict each other, and no crash explains it"


def test_a_batch_that_extends_past_the_end_is_incomplete() -> None:
    count, tail = recovered(b"".join([*batch(1, 1), *batch(2, SIZES[2])[:2]]))
    assert (count, tail.row.sound) == (1, False)


def test_a_position_maps_to_its_sector() -> None:
    assert place_of((3 << 32) + 5 * PAYLOAD_BYTES + 7) == ("segment-00000003", 5 * SECTOR)


def test_a_partially_written_sector_is_not_acknowledged() -> None:
    whole = batch(2, 1)[0]
    for taken in (1, 100, SECTOR - 64):
        part = whole[:taken] + FREE[taken:]
        count, tail = recovered(b"".join([*batch(1, 1), part, FREE]))
        assert (count, tail.row.sound, tail.bad) == (1, True, (SECTOR,))


def test_every_row_is_reached() -> None:
    seen: set[str] = set()
    for history in histories(most=1):
        for places in ((), *combinations(range(len(history.sectors)), 1)):
            seen.add(recovered(history.with_rot(places, ROT[0]))[1].row.what)
    sectors = [*batch(1, 1), FREE, *batch(3, 1), FREE]
    seen.add(recovered(b"".join(sectors))[1].row.what)
    seen.add(recovered(b"".join([*batch(1, 1), *batch(1, 1)]))[1].row.what)
    assert seen == {row.what for row in TABLE}


def test_a_segment_that_is_full_ends_with_its_last_batch() -> None:
    count, tail = recovered(b"".join(batch(1, SIZES[2])))
    assert (count, tail.row.what) == (1, "the log ends with its last batch")


def test_the_end_is_found_quickly_behind_many_free_sectors() -> None:
    _, tail = recovered(batch(1, 1)[0] + FREE * 10_000)
    assert tail.used == SECTOR
    image = b"".join([*batch(1, 1), FREE, batch(2, SIZES[1])[1]]) + FREE * 10_000
    _, tail = recovered(image)
    assert (tail.torn, tail.used) == (True, 3 * SECTOR)


HEADER = (
    "9688de815061786f7353656700010000000020000000000000000001000000000000000107636c7573746572"
    "0000000000000000000000000000000000000000000000000000000000000000000000000000000000000000"
    "0000000000000000000000000001610000000000000000000000000000000000000000000000000000000000"
    "000000000000000000000000000000000000000000000000000000000000000000000a6669727374206c6966"
    "65"
)
"""The first sector of segment 1, of 8,192 bytes, whose first batch has serial 1."""

BATCH = "f9621c9200000000000000070000000000000005f80b52d46261746368"
"""A batch of the serial 7 in that segment: b"batch"."""

FREE_BEGINS = (
    "a3df473b098908fa46d63beeeb556f0483368117506512073ae53f8f5ad97396a1a719ed234319009cd1ae6b"
    "a0ba6006c3a22bd1df1ccf4be8db70d9ccfeae54"
)

MANIFEST = (
    "5061786f734c6f67000100007369787465656e206f6620627974657300002000000000000000000200000000"
    "00000003000000000000000400000000000000055555555555555555555555555555555555555555555555555"
    "5555555555555556c6162656c"
)
"""Of a log with segments 2 and 3, snapshot 4 of five bytes, and b"label"."""


def test_the_format_is_frozen() -> None:
    assert FORMAT_VERSION == 1
    header = bytes.fromhex(HEADER).ljust(SECTOR, b"\0")
    assert encode_header(OWNER, 1, 8192, 1) == header
    assert decode_header(Path("segment"), header, OWNER, 1, 8192) == 1
    sector = bytes.fromhex(BATCH).ljust(SECTOR, b"\0")
    assert encode_batch(b"batch", 7, SALT) == sector
    found: list[bytes] = []
    read_batches(sector, 0, 7, SALT, lambda at, payload: found.append(payload))
    assert found == [b"batch"]
    assert bytes.fromhex(FREE_BEGINS) * 8 == FREE
    manifest = Manifest(SECRET, 8192, 2, 3, SnapshotID(4, 5, b"\x55" * 32), b"label")
    assert manifest.encode() == bytes.fromhex(MANIFEST)
    assert Manifest.decode(Path("state"), bytes.fromhex(MANIFEST)) == manifest
