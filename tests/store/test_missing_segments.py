"""A snapshot replaces the segments that another program has deleted."""

import pytest

from paxos.durable.segments import segment_name
from paxos.store._log_store import files_of
from store.stores import DIRECTORY, INITIAL, append, made, opened, word


def without_segment(disk, number):
    store = opened(disk)
    append(store, 20, size=1000)
    disk.remove_file(DIRECTORY / segment_name(number))
    assert files_of(store).missing_files() == [segment_name(number)]
    return store


@pytest.mark.parametrize("number", [1, 2, 3])
@pytest.mark.parametrize("below", [18, 20, 30])
def test_a_store_opens_as_soon_as_the_snapshot_is_installed(number, below):
    disk = made()
    without_segment(disk, number).save_snapshot(below, INITIAL, [b"snapshot"])
    disk.kill()
    with opened(disk) as store:
        assert store.chosen_below == max(below, 20)
        kept = [entry.value for entry in store.entries(store.first_kept, 1 << 20)]
        assert kept == [word(slot, 1000) for slot in range(store.first_kept, 20)]


def test_a_missing_segment_with_later_votes_is_not_dropped():
    with without_segment(made(), 2) as store:
        store.save_snapshot(7, INITIAL, [b"snapshot"])
        assert files_of(store).missing_files() == [segment_name(2)]
