"""What can still be read in damaged files."""

import pytest

from paxos.durable import Owner, segments, snapshot_files, state_file
from paxos.durable.disk import Directory, real_disk

OWNER = Owner("shop", "A", "of A")
OLD, NEW = b"old" * 200, b"new" * 200  # two sectors each


def with_bad_sectors(image, sectors):
    damaged = bytearray(image)
    for sector in sectors:
        damaged[sector * 512 + 100] ^= 1
    return bytes(damaged)


@pytest.mark.parametrize(
    ("bad", "found"),
    [
        ([], (NEW, True)),
        ([0, 10], (NEW, True)),
        ([9], (OLD, False)),
        (range(8), (NEW, False)),
        ([1, 8], None),
    ],
)
def test_the_newest_state_with_good_sectors_is_salvaged(bad, found):
    old = state_file.encode_slot(0, 4096, 1, OLD, saved=True)
    new = state_file.encode_slot(1, 4096, 2, NEW, saved=True)
    assert state_file.salvage(with_bad_sectors(old + new, bad), 4096) == found


@pytest.mark.parametrize("bad", [2, 3])
def test_the_batches_around_a_damaged_one_are_found(bad):
    image = bytes(512)
    for serial, payload in enumerate([b"first", OLD, NEW], 7):
        image += segments.encode_batch(payload, serial, salt=1)
    found = segments.intact_batches(with_bad_sectors(image, [bad]), salt=1)
    assert [*found] == [(512, 7, b"first"), (2048, 9, NEW)]


def test_a_segment_names_its_owner():
    assert segments.owner_in(segments.encode_header(OWNER, 1, 4096, 1)) == OWNER


def test_a_snapshot_can_be_read_without_its_checksums(tmp_path):
    stream = NEW * 200
    with Directory(real_disk(), tmp_path) as directory:
        writer = snapshot_files.SnapshotWriter(directory, OWNER, 1)
        writer.add(stream)
        writer.finish()
        file = directory.open(snapshot_files.snapshot_name(1))
        assert b"".join(snapshot_files.unchecked_blocks(file.read_at, len(stream))) == stream
