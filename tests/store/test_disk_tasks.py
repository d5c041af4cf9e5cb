"""Each job does its part of a snapshot, and fails in a way that the node can act on."""

import errno
from hashlib import blake2b

import pytest

from paxos.durable import FullError, write_ahead_log
from paxos.durable.segment_files import is_of_a_log
from paxos.durable.store import inspect
from paxos.errors import FaultError, MisuseError
from paxos.store._archive import Archive
from paxos.store._disk_tasks import (
    AddChunk,
    AddPiece,
    BeginFetch,
    BeginSnapshot,
    CloseStore,
    DropSnapshot,
    FinishSnapshot,
    InstallFetched,
    OpenFetched,
    ReadEntries,
    SavePeerPositions,
    SnapshotInfo,
)
from paxos.store._task_results import TaskRefusedError
from store.stores import DIRECTORY, INITIAL, made, opened, state_of

STREAM = b"snapshot"
INFO = SnapshotInfo(2, INITIAL, len(STREAM), blake2b(STREAM, digest_size=32).digest())


@pytest.fixture
def disk():
    return made()


@pytest.fixture
def archive(disk):
    archive = Archive(opened(disk))
    yield archive
    archive.close()


def stored(archive):
    """Return the chunks of the installed snapshot, or None."""
    chunks = archive.stored_chunks(4)
    if chunks is None:
        return None
    found = [*chunks]
    chunks.close()
    return found


def test_a_state_is_saved(disk):
    Archive(opened(disk)).perform(state_of("tea"))
    disk.kill()
    with opened(disk) as store:
        assert store.state.votes == state_of("tea").votes


def test_finishing_a_snapshot_saves_the_state_first_so_that_the_entries_stay_valid(archive):
    archive.perform(BeginSnapshot())
    archive.perform(AddChunk(STREAM))
    archive.perform(FinishSnapshot(INFO, state_of("tea", "milk", "sugar", chosen=3), 0.0))
    assert stored(archive) == [b"snap", b"shot"]
    assert len(archive.perform(ReadEntries("D", 0, 0.0)).proposals) == 3


def test_a_dropped_snapshot_leaves_no_file(archive, disk):
    before = disk.names(DIRECTORY)
    for job in (BeginSnapshot(), AddChunk(STREAM), DropSnapshot()):
        archive.perform(job)
    assert (disk.names(DIRECTORY), stored(archive)) == (before, None)


@pytest.mark.parametrize("job", [AddChunk(b""), AddPiece(0, b""), OpenFetched(4), InstallFetched()])
def test_a_job_for_a_snapshot_that_was_not_started_fails(archive, job):
    with pytest.raises(FaultError, match="no snapshot is in progress"):
        archive.perform(job)


def test_a_fetched_snapshot_can_be_read_before_it_is_installed(archive):
    archive.perform(BeginFetch(INFO))
    archive.perform(AddPiece(0, STREAM))
    chunks = archive.perform(OpenFetched(8))
    assert ([*chunks], [*chunks], stored(archive)) == ([STREAM], [STREAM], None)
    chunks.close()
    archive.perform(InstallFetched())
    assert (stored(archive), archive.store.chosen_below) == ([b"snap", b"shot"], 2)


def test_a_fetched_snapshot_that_cannot_be_opened_is_refused_and_removed(archive, disk):
    before = disk.names(DIRECTORY)
    archive.perform(BeginFetch(INFO))
    archive.perform(AddPiece(0, STREAM))
    disk.fault = lambda method: errno.ENOSPC if method in {"write_at", "sync"} else None
    with pytest.raises(TaskRefusedError) as refusal:
        archive.perform(OpenFetched(8))
    disk.fault = None
    assert isinstance(refusal.value.__cause__, FullError)
    assert disk.names(DIRECTORY) == before


def test_a_slot_that_is_neither_in_the_log_nor_in_a_snapshot_is_a_fault(archive):
    with pytest.raises(FaultError, match="neither in the log nor in a snapshot"):
        archive.perform(ReadEntries("D", -1, 0.0))


def test_a_note_and_the_last_state_survive_closing(archive, disk):
    archive.perform(SavePeerPositions(b"note"))
    archive.perform(CloseStore(state_of("tea", chosen=1)))
    with opened(disk) as store:
        assert (store.note(), store.chosen_below) == (b"note", 1)


def test_a_note_that_does_not_fit_is_refused_and_the_old_one_stays(archive):
    archive.perform(SavePeerPositions(b"note"))
    with pytest.raises(MisuseError, match="bytes exceeds"):
        archive.perform(SavePeerPositions(bytes(write_ahead_log.NOTE_BYTES)))
    assert archive.store.note() == b"note"


def test_the_name_of_the_machine_survives_a_kill(disk):
    opened(disk).belong_to("Ledger")
    disk.kill()
    with opened(disk) as store:
        assert store.machine == "Ledger"


def test_the_store_of_a_log_is_distinguished_from_other_stores(disk):
    assert is_of_a_log(inspect(DIRECTORY, disk=disk).state)
    assert not is_of_a_log(b"the state of one decision")
