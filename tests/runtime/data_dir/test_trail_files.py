"""The files of the trail, on a real disk."""

import errno

from paxos.durable.disk import PosixDisk
from paxos.runtime._data_dir.trail_files import HISTORY_DIR, MAX_UNSAVED, TrailFiles
from paxos.state_machine._once.trail import SealedBlock


class FullDisk(PosixDisk):
    def sync(self, file):
        raise OSError(errno.ENOSPC, "No space left on device")


def save(files, *bounds, first_kept=0):
    for first, end in bounds:
        files.add(SealedBlock(first, end, b"data"))
    files.save(first_kept)


def test_the_tiny_blocks_that_a_follower_of_the_history_causes_are_all_kept(tmp_path):
    files = TrailFiles(PosixDisk(), tmp_path, "one")
    files.on_full = lambda: files.save(0)
    for slot in range(MAX_UNSAVED + 1):
        files.add(SealedBlock(slot, slot + 1, bytes(60)))
    assert files.block_of(0) == (0, 1, bytes(60))


def test_a_full_disk_keeps_no_unfinished_file(tmp_path):
    save(TrailFiles(FullDisk(), tmp_path, "one"), (0, 32))
    assert not [*(tmp_path / HISTORY_DIR).iterdir()]


def test_a_failing_disk_leaves_in_memory_only_what_the_log_has(tmp_path):
    files = TrailFiles(FullDisk(), tmp_path, "one")
    save(files, (0, 32), (32, 64), first_kept=40)
    assert (files.block_of(0), files.block_of(40)) == (None, (32, 64, b"data"))


def test_a_short_file_does_not_hide_the_one_that_a_replay_has_written(tmp_path):
    first = TrailFiles(PosixDisk(), tmp_path, "one")
    save(first, (0, 5))
    save(first, (5, 10))
    save(TrailFiles(PosixDisk(), tmp_path, "one"), (0, 32))
    assert TrailFiles(PosixDisk(), tmp_path, "one").block_of(20) == (0, 32, b"data")
