"""How a node serves entries and snapshots to lagging nodes, and how long it keeps them."""

from contextlib import closing

import pytest

from paxos.store._archive import MAX_LENT, TIMEOUT, Archive
from paxos.store._disk_tasks import (
    AddPiece,
    BeginFetch,
    DropFetched,
    ReadEntries,
    ReadPiece,
    ReadSnapshot,
)
from paxos.store._log_store import files_of
from paxos.store._task_results import Entries
from store.stores import INITIAL, append, made, opened


@pytest.fixture
def lender():
    """An archive with 60 slots in many segments, whose tail for the slow is one slot."""
    store = opened(made())
    append(store, 60, size=1000)
    made_one = Archive(store, kept=1)
    yield made_one
    made_one.close()


def take(lender, chosen_below, stream=b"snapshot", now=0.0):
    """Take a snapshot, and trim the log."""
    lender.store.save_snapshot(chosen_below, INITIAL, [stream])
    lender.trim(now)


def offered(lender, recipient, slot, now=0.0):
    """Ask for entries from this slot on; return the end of the snapshot that comes instead."""
    found = lender.perform(ReadEntries(recipient, slot, now))
    return None if isinstance(found, Entries) else found.chosen_below


def piece(lender, recipient, chosen_below, offset=0, now=0.0):
    return lender.perform(ReadPiece(recipient, chosen_below, offset, 100, now))


def test_a_lagging_node_gets_entries_that_are_still_in_the_log(lender):
    lender.store.save_snapshot(30, INITIAL, [b"snapshot"])
    assert offered(lender, "D", 0) is None


def test_a_node_that_lacks_trimmed_entries_gets_the_snapshot(lender):
    take(lender, 30)
    assert lender.store.first_kept > 20
    assert offered(lender, "D", 0) == 30
    assert piece(lender, "D", 30, 4) == b"shot"
    assert piece(lender, "D", 30, 8) == b""


def test_a_snapshot_that_is_being_fetched_outlives_a_newer_one(lender):
    """Else a newcomer that is slower than the log would begin again forever."""
    take(lender, 30)
    assert offered(lender, "D", 0) == 30
    take(lender, 50, b"a newer one", 1.0)
    assert offered(lender, "D", 0, 1.0) == 30
    assert piece(lender, "D", 30, now=1.0) == b"snapshot"
    assert offered(lender, "E", 0, 1.0) == 50


def test_entries_after_a_snapshot_in_transfer_are_kept(lender):
    take(lender, 30)
    offered(lender, "D", 0)
    take(lender, 50, b"a newer one", 1.0)
    assert offered(lender, "D", 30, 1.0) is None


def test_a_node_that_catches_up_after_a_snapshot_is_not_sent_another(lender):
    """One page of entries does not bring it to the end of the log."""
    take(lender, 30)
    offered(lender, "D", 0)
    assert offered(lender, "D", 30, 1.0) is None
    take(lender, 50, b"a newer one", 2.0)
    assert offered(lender, "D", 35, 2.0) is None
    lender.trim(3.0)
    assert lender.store.first_kept <= 35
    assert offered(lender, "D", 59, 4.0) is None
    lender.trim(4.0)
    assert lender.store.first_kept > 35


def test_the_number_of_snapshots_in_transfer_is_limited(lender):
    """Each holds a file open, and anybody may say that it wants to join."""
    take(lender, 30)
    for number in range(MAX_LENT + 1):
        assert offered(lender, f"D{number}", 0, number / 10) == 30
    assert piece(lender, "D0", 30, now=7.0) == b""
    assert piece(lender, "D1", 30, now=7.0) == b"snapshot"


def test_nothing_is_kept_for_a_node_that_does_not_come_back(lender):
    take(lender, 30)
    offered(lender, "D", 0)
    late = TIMEOUT + 1
    take(lender, 50, b"a newer one", late)
    assert lender.store.first_kept > 30
    assert piece(lender, "D", 30, now=late) == b""
    assert offered(lender, "D", 0, late) == 50


def test_a_fetched_snapshot_that_is_dropped_leaves_no_file(lender):
    take(lender, 30)
    info = lender.store.snapshot
    before = len(lender.store._log._directory.names())
    lender.perform(BeginFetch(info))
    assert lender.perform(AddPiece(0, b"snap")) == 4
    lender.perform(DropFetched())
    assert len(lender.store._log._directory.names()) == before


def test_a_client_gets_the_newest_snapshot_if_it_is_new_enough(lender):
    take(lender, 30)
    assert lender.perform(ReadSnapshot("client 1", 31, 0, 4, 0.0)) is None
    info, data = lender.perform(ReadSnapshot("client 1", 30, 0, 4, 0.0))
    assert (info.chosen_below, data) == (30, b"snap")
    take(lender, 50, b"a newer one", 1.0)
    assert lender.perform(ReadSnapshot("client 1", 30, 4, 4, 1.0)) == (info, b"shot")


@pytest.mark.parametrize("is_tight", [False, True])
def test_a_tight_disk_keeps_no_entries_for_lagging_nodes(is_tight):
    store = opened(made())
    append(store, 60, size=1000)
    with closing(Archive(store, kept=20)) as archive:
        archive._is_tight = is_tight
        take(archive, 50)
        assert offered(archive, "D", 35) == (50 if is_tight else None)


def test_a_tight_disk_keeps_no_outdated_snapshot_for_a_node_that_is_fetching_it(lender):
    lender._is_tight = True
    take(lender, 30)
    offered(lender, "D", 0)
    take(lender, 50, b"a newer one", 1.0)
    assert lender.store.first_kept > 30
    assert piece(lender, "D", 30, now=1.0) == b""
    assert offered(lender, "D", 0, 1.0) == 50


def test_a_tight_disk_finishes_sending_its_newest_snapshot(lender):
    lender._is_tight = True
    take(lender, 30)
    offered(lender, "D", 0)
    lender.trim(1.0)
    assert piece(lender, "D", 30, now=1.0) == b"snapshot"


@pytest.mark.parametrize("is_tight", [False, True])
def test_a_disk_that_becomes_tight_is_trimmed_at_once(lender, is_tight):
    before = lender.file_bytes
    lender.store.save_snapshot(50, INITIAL, [b"snapshot"])
    lender.set_tight(0.0, is_tight=is_tight)
    assert files_of(lender.store).is_usable
    assert (lender.file_bytes < before) == is_tight


def test_an_unfinished_snapshot_counts_as_used_space(lender):
    take(lender, 30)
    before = lender.file_bytes
    lender.perform(BeginFetch(lender.store.snapshot))
    lender.perform(AddPiece(0, b"snap"))
    assert lender.file_bytes == before + len(b"snap")


def test_more_history_keeps_more_entries_within_its_size():
    first_kept = []
    for segments in 0, 2, 4, 1000:
        store = opened(made())
        append(store, 60, size=1000)
        files = files_of(store)
        size = segments * files.file_bytes // (len(files.segments) + 1)
        with closing(Archive(store, kept=0)) as archive:
            archive.history_bytes = lambda size=size: size
            take(archive, 60)
            assert len(files.segments) <= segments + 2  # and those that are being written
            first_kept.append(store.first_kept)
    assert first_kept[0] > first_kept[1] > first_kept[2] > first_kept[3] == 0


def test_a_tight_disk_keeps_no_history(lender):
    lender.history_bytes = lambda: 1 << 30
    lender._is_tight = True
    take(lender, 50)
    assert lender.store.first_kept > 40
