"""The record of results keeps what the next replay needs, through compactions and power cuts."""

import errno
from pathlib import Path

import pytest

from divergence.benches import OWNER
from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.first_run import (
    Code,
    FirstRun,
    Header,
    Page,
    Sample,
    compacted,
    decode_first_run,
    encode_page,
)
from paxos._engine.divergence.unsaved import UnsavedResults
from paxos.durable.disk import Directory
from paxos.proof.sim.disk_state import crash_states
from paxos.proof.sim.simulated_disk import FailingCall, SimulatedDisk
from paxos.runtime._data_dir import results
from paxos.runtime._data_dir.results import RESULTS_FILE, ResultsFile

CODE = Code({"pay": 1}, {})
HEADER = Header(OWNER, CODE)
RESULT = (7, ())
DIFFERENCE = Difference(3, 4, in_results=True)
DATA_DIR = Path("/node")


def file_with(*pages):
    return compacted(b"", HEADER, snapshot_below=0) + b"".join(map(encode_page, pages))


def merged(*pages):
    return decode_first_run(file_with(*pages), OWNER).page


def test_a_corrected_result_replaces_the_effects_of_its_slot():
    first = Page({3: RESULT, 4: RESULT}, effects={3: 1, 4: 1})
    page = merged(first, Page({4: (8, ())}))
    assert page == Page({3: RESULT, 4: (8, ())}, effects={3: 1})


def test_samples_last_until_they_are_replaced():
    first = Page(state=Sample(1, {}), stop_state=Sample(2, {}))
    second = Page(state=Sample(3, {}), stop_state=Sample(4, {}))
    assert merged(first, second, Page()) == second


@pytest.mark.parametrize(
    "page",
    [
        Page({2: RESULT, 5: RESULT}),
        Page({2: RESULT}, state=Sample(5, {})),
        Page({5: RESULT}, state=Sample(2, {})),
        Page(stop_state=Sample(5, {})),
    ],
)
@pytest.mark.parametrize(("snapshot_below", "is_kept"), [(5, True), (6, False)])
def test_a_compaction_drops_only_pages_that_a_snapshot_covers(page, snapshot_below, is_kept):
    data = compacted(file_with(page), HEADER, snapshot_below)
    assert decode_first_run(data, OWNER).page == (page if is_kept else Page())


def test_a_compaction_does_not_adopt_the_pages_of_another_node():
    other = OWNER._replace(incarnation="another")
    data = compacted(file_with(Page({5: RESULT})), Header(other, CODE), snapshot_below=0)
    assert decode_first_run(data, other).page == Page()


def test_a_record_of_a_later_format_is_ignored():
    data = compacted(b"", Header(OWNER, CODE, version=2), snapshot_below=0)
    assert decode_first_run(data, OWNER).code is None


def test_corrections_are_saved_once_and_only_after_they_are_accepted():
    unsaved = UnsavedResults()
    unsaved.hold_correction(3, RESULT, effects=9)
    unsaved.hold_correction(4, RESULT, effects=None)
    pages = []
    for _ in range(3):
        pages.append(unsaved.take(CODE, None).page)
        unsaved.accept_corrections()
    assert pages == [Page(), Page({3: RESULT, 4: RESULT}, effects={3: 9}), Page()]


def test_both_samples_are_forgotten():
    unsaved = UnsavedResults()
    unsaved.forget_samples(5)
    page = unsaved.take(CODE, None).page
    assert page.state == page.stop_state == Sample(5, {})


# The files.


@pytest.fixture
def disk():
    disk = SimulatedDisk()
    Directory.make(disk, DATA_DIR)
    return disk


@pytest.fixture
def file(disk):
    file = ResultsFile(disk, DATA_DIR, OWNER)
    file.save(FirstRun(CODE, Page({0: RESULT})), snapshot_below=0)
    return file


def saved_slots(disk):
    return tuple(ResultsFile(disk, DATA_DIR, OWNER).read().page.results)


def after_crashes(moments, read):
    return {read(SimulatedDisk(state)) for state in crash_states(moments)}


@pytest.mark.parametrize(
    "record",
    [
        FirstRun(CODE, Page({1: RESULT}, difference=DIFFERENCE)),
        FirstRun(None, Page({1: RESULT})),
    ],
    ids=["difference", "other code"],
)
def test_an_important_page_is_durable_and_never_costs_an_earlier_one(disk, file, record):
    assert not file.is_quick(record, snapshot_below=0)
    moments = disk.moments_of(lambda: file.save(record, snapshot_below=0))
    assert after_crashes(moments, saved_slots) == {(0,), (0, 1)}
    assert after_crashes([disk.state], saved_slots) == {(0, 1)}


def test_the_last_page_can_be_synced(disk, file):
    file.save(FirstRun(CODE, Page({1: RESULT})), snapshot_below=0, sync=True)
    assert after_crashes([disk.state], saved_slots) == {(0, 1)}


def test_ordinary_pages_are_appended_without_a_sync(disk, file):
    file.save(FirstRun(CODE, Page(difference=DIFFERENCE)), snapshot_below=0)
    disk.fault = FailingCall(0, errno.EIO, ["sync"])
    for slot in 1, 2:
        record = FirstRun(CODE, Page({slot: RESULT}, difference=DIFFERENCE))
        assert file.is_quick(record, snapshot_below=1)
        file.save(record, snapshot_below=1)
    assert (saved_slots(disk), disk.fault.nth) == ((0, 1, 2), 0)


def test_a_large_file_is_compacted_once_for_each_snapshot(disk, file, monkeypatch):
    monkeypatch.setattr(results, "MIN_COMPACTED_BYTES", 0)
    record = FirstRun(CODE, Page({1: RESULT}))
    file.save(record, snapshot_below=1)
    assert saved_slots(disk) == (1,)
    assert file.is_quick(record, snapshot_below=1)


def test_a_deleted_file_is_written_again(disk, file):
    disk.remove_file(DATA_DIR / RESULTS_FILE)
    for slot in 1, 2:
        file.save(FirstRun(CODE, Page({slot: RESULT})), snapshot_below=0)
    assert saved_slots(disk) == (2,)


def test_each_series_of_failures_is_logged_once(disk, file, caplog):
    for error in errno.ENOSPC, errno.ENOSPC, None, errno.ENOSPC:
        disk.fault = lambda _, error=error: error
        file.save(FirstRun(CODE, Page()), snapshot_below=0)
    assert len(caplog.records) == 2
