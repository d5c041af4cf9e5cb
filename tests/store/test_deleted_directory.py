"""A node whose data directory was deleted may have the last copy, so a backup must still work."""

import shutil
import weakref
from contextlib import suppress

import pytest

from durable.stores import SECRET
from paxos.durable.errors import CorruptError, LostError
from paxos.store import create_log_store, open_log_store
from paxos.store._archive import TIMEOUT, Archive
from paxos.store._disk_tasks import (
    AddChunk,
    BeginFetch,
    BeginSnapshot,
    DropSnapshot,
    FinishSnapshot,
    ReadEntries,
    ReadSnapshot,
)
from paxos.store._log_store import files_of
from paxos.store._memory_snapshot import MemorySnapshot
from paxos.store._snapshot_info import SnapshotInfo
from paxos.store._task_results import TaskRefusedError
from store.stores import INITIAL, OWNER, SEGMENT_BYTES, WINDOW, append

STREAM = b"snapshot"
INFO = SnapshotInfo(5, INITIAL, len(STREAM), bytes(32))


@pytest.fixture
def data_dir(tmp_path):
    return tmp_path / "A"


@pytest.fixture
def archive(data_dir):
    create_log_store(
        data_dir, OWNER, INITIAL, window=WINDOW, secret=SECRET, segment_bytes=SEGMENT_BYTES
    )
    archive = Archive(open_log_store(data_dir))
    append(archive.store, 5)
    yield archive
    archive.close()


def write(archive):
    archive.perform(BeginSnapshot())
    archive.perform(AddChunk(STREAM))


def finish(archive, now=0.0):
    archive.perform(FinishSnapshot(INFO, archive.store.state, now))


def backup_of(archive, below=5):
    return archive.perform(ReadSnapshot("a client", below, 0, 100, 0.0))


def test_a_backup_comes_from_memory_and_recreates_nothing(archive, data_dir):
    shutil.rmtree(data_dir)
    write(archive)
    with pytest.raises(TaskRefusedError, match="only in memory"):
        finish(archive)
    archive.perform(DropSnapshot())
    assert backup_of(archive) == (INFO, STREAM)
    assert backup_of(archive, below=6) is None
    assert not data_dir.exists()


def test_a_snapshot_that_cannot_be_fetched_leaves_the_log_usable(archive, data_dir):
    shutil.rmtree(data_dir)
    with pytest.raises(TaskRefusedError, match="create failed"):
        archive.perform(BeginFetch(INFO))
    append(archive.store, 1)


def test_a_save_that_needs_a_new_segment_works_once_the_directory_is_back(archive, data_dir):
    moved = data_dir.rename(data_dir.with_name("moved"))
    with pytest.raises(TaskRefusedError, match="the directory is gone"):
        archive.perform(lambda it: append(it.store, 60, size=1000))
    before = archive.store.state.chosen_below
    moved.rename(data_dir)
    append(archive.store, 60, size=1000)
    assert archive.store.state.chosen_below == before + 60


def test_a_lost_file_that_breaks_the_log_stops_the_node(archive, data_dir):
    def lose_a_file(_):
        with files_of(archive.store)._guard.final:
            raise LostError(data_dir, "rename failed")

    with pytest.raises(LostError):
        archive.perform(lose_a_file)


def test_a_deleted_snapshot_counts_as_none(archive, data_dir):
    archive.store.save_snapshot(5, INITIAL, [STREAM])
    shutil.rmtree(data_dir)
    assert backup_of(archive) is None


@pytest.mark.parametrize("file", ["segment", "snapshot"])
def test_a_read_for_a_peer_fails_alone(archive, data_dir, file):
    append(archive.store, 60, size=1000)
    if file == "snapshot":
        archive.store.save_snapshot(60, INITIAL, [STREAM])
        archive.store.trim(0)
    shutil.rmtree(data_dir)
    with pytest.raises(TaskRefusedError, match="`paxos backup FILE` before any node") as refused:
        archive.perform(ReadEntries("C", 0, 0.0))
    assert f"this {file} " in str(refused.value.__cause__)


def test_an_earlier_backup_does_not_keep_its_snapshot_in_memory(archive, data_dir):
    shutil.rmtree(data_dir)
    snapshots = weakref.WeakSet()
    for now in 0.0, TIMEOUT + 1:
        write(archive)
        snapshots.add(archive.writing)
        with suppress(TaskRefusedError):
            finish(archive, now)
        backup_of(archive)
    assert len(snapshots) == 1


def test_a_damaged_snapshot_is_still_an_error(archive, data_dir):
    archive.store.save_snapshot(5, INITIAL, [STREAM])
    (path,) = data_dir.glob("snapshot-*")
    path.write_bytes(b"damaged")
    with pytest.raises(CorruptError):
        backup_of(archive)


def test_a_snapshot_in_memory_takes_only_the_next_chunk():
    snapshot = MemorySnapshot()
    assert [snapshot.add(0, STREAM), snapshot.add(0, STREAM)] == [len(STREAM)] * 2


def test_an_abandoned_snapshot_frees_its_memory():
    snapshot = MemorySnapshot()
    snapshot.add(0, STREAM)
    snapshot.give_up()
    assert snapshot.wanted == 0
