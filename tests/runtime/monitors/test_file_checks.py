"""What a node does after each check for deleted files. `test_file_watch.py` has whole nodes."""

import asyncio
import errno
import os
import shutil
from types import SimpleNamespace

import pytest

from engine.service_cluster import Cluster, add
from paxos import Tick
from paxos._engine.events import SnapshotWanted, StepDown
from paxos.durable.errors import DiskError
from paxos.runtime._monitors import file_watch
from paxos.runtime._monitors.file_watch import CHECK_INTERVAL, POLL_INTERVAL, FileWatch
from paxos.store._archive import Archive
from paxos.store._disk_tasks import FinishSnapshot
from paxos.store._log_store import files_of
from paxos.store._task_results import TaskRefusedError
from runtime.event_loop import in_event_loop

OLD_SEGMENT = "segment-00000001"
LAST_SEGMENT = "segment-00000002"
SNAPSHOT = "snapshot-00000001"


class Node:
    """A real log of two segments, whose checks run when the test says so."""

    is_closed = False

    def __init__(self, root):
        self.data_dir = root / "A"
        self.cluster = Cluster("A", root=root)
        self.store = self.cluster.archives["A"].store
        self.cluster.archives["A"] = Archive(self.store)  # keeps the entries of its snapshot
        self.cluster.elect()
        while len(files_of(self.store).segments) < 2:
            self.cluster.call("A", add())
        self.cluster.call("A", add())
        self.inputs = []
        self.failures = []
        self.feed = self.inputs.append
        self.fail = self.failures.append
        self.background = self
        self.disk = self
        self.watch = FileWatch(self, self.cluster["A"], self.store)

    def call_later(self, delay, callback):
        self.delay = delay
        self.check = callback

    def perform(self, work, on_done):
        try:
            findings = work()
        except Exception as error:  # noqa: BLE001 - as on the disk thread
            on_done(None, error)
        else:
            on_done(findings, None)

    def take_snapshot(self):
        self.cluster.give("A", SnapshotWanted())
        self.cluster.run(0.1)
        assert self.store.snapshot

    def delete(self, *names):
        for name in names:
            (self.data_dir / name).unlink()

    def delays(self, checks):
        delays = []
        for _ in range(checks):
            self.check()
            delays.append(self.delay)
        return delays


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    with node.store:
        yield node


def test_an_intact_directory_is_left_alone(node, caplog):
    node.take_snapshot()
    assert node.delays(3) == [CHECK_INTERVAL] * 3
    assert (node.inputs, caplog.messages, node.store.first_kept) == ([], [], 0)


@pytest.mark.parametrize("name", ["state", LAST_SEGMENT])
def test_an_open_file_is_written_again_and_nothing_else_changes(node, name, caplog):
    node.take_snapshot()
    node.delete(name)
    node.check()
    assert (node.data_dir / name).exists()
    assert (node.inputs, node.store.first_kept) == ([], 0)
    assert name in caplog.text


def test_a_segment_that_the_snapshot_covers_needs_no_new_snapshot(node):
    node.take_snapshot()
    node.delete(OLD_SEGMENT)
    node.check()
    assert (files_of(node.store).missing_files(), node.inputs) == ([], [])


def test_a_segment_that_no_snapshot_covers_needs_one(node):
    node.delete(OLD_SEGMENT)
    node.check()
    assert node.inputs == [SnapshotWanted()]


@pytest.mark.parametrize("names", [[SNAPSHOT], [SNAPSHOT, OLD_SEGMENT]])
def test_no_segment_is_dropped_until_a_deleted_snapshot_is_replaced(node, names):
    node.take_snapshot()
    node.delete(*names)
    node.check()
    assert (node.inputs, node.store.first_kept) == ([SnapshotWanted()], 0)


def test_checks_become_rare_only_while_a_file_stays_missing(node):
    contents = (node.data_dir / OLD_SEGMENT).read_bytes()
    for _ in range(2):
        node.delete(OLD_SEGMENT)
        assert node.delays(6) == [5, 10, 20, 40, 60, 60]
        (node.data_dir / OLD_SEGMENT).write_bytes(contents)
        assert node.delays(1) == [5]


@in_event_loop
async def test_a_node_with_all_its_files_stops_at_once(node):
    loop = asyncio.get_running_loop()
    started = loop.time()
    await node.watch.finish()
    assert loop.time() - started < POLL_INTERVAL


@in_event_loop
async def test_a_stopping_node_waits_for_a_snapshot_that_covers_the_deleted_file(node):
    def begin_slow_snapshot(event):
        service.receive(event, node.cluster.now)
        asyncio.get_running_loop().call_later(10, node.cluster.give, "A", Tick())

    service = node.cluster["A"]
    node.feed = begin_slow_snapshot
    node.delete(OLD_SEGMENT)
    await node.watch.finish()
    assert node.store.snapshot is not None


def test_a_lost_directory_is_reported(node, caplog):
    node.delete("state")
    node.data_dir.rename(node.data_dir.with_name("moved"))
    node.check()
    assert "`paxos backup --node A FILE`" in caplog.text
    assert node.failures == []


def test_a_directory_that_is_deleted_during_a_snapshot_costs_only_that(node, monkeypatch):
    def finish_too_late(task, archive, real=FinishSnapshot.__call__):
        shutil.rmtree(node.data_dir)
        real(task, archive)

    monkeypatch.setattr(FinishSnapshot, "__call__", finish_too_late)
    with pytest.raises(TaskRefusedError):
        node.cluster.give("A", SnapshotWanted())
    assert node.store.snapshot is None
    assert files_of(node.store).is_usable


def fail_with(error):
    def fail(*_, **__):
        raise error

    return fail


def test_a_check_that_fails_is_logged_and_repeated(node, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", fail_with(OSError(errno.EMFILE, "Too many open files")))
        assert node.delays(3) == [5, 10, 20]
    assert "Too many open files" in caplog.text
    assert node.failures == []


def test_a_bug_in_a_check_stops_the_node(node, monkeypatch):
    bug = KeyError()
    monkeypatch.setattr(files_of(node.store), "missing_files", fail_with(bug))
    node.check()
    assert node.failures == [bug]


def test_a_failure_that_breaks_the_log_stops_the_node(node, monkeypatch):
    error = DiskError(node.data_dir, "write failed")
    monkeypatch.setattr(files_of(node.store), "missing_files", fail_with(error))
    node.store.close()
    node.check()
    assert node.failures == [error]


def with_database(monkeypatch, missing_files):
    receipts = SimpleNamespace(storage=SimpleNamespace(missing_files=missing_files))
    monkeypatch.setattr(file_watch, "durable_receipts", lambda _: receipts)


@pytest.mark.parametrize("others", [[], ["state"]], ids=["alone", "with the manifest"])
def test_a_leader_steps_down_once_before_it_copies_its_deleted_database(
    node, others, monkeypatch, caplog
):
    missing = []
    with_database(monkeypatch, missing.copy)
    node.check()
    assert node.inputs == []
    missing.append("state-1.sqlite")
    node.delete(*others)
    node.check()
    assert "state-1.sqlite" in caplog.text
    node.check()
    assert node.inputs == [StepDown(), SnapshotWanted(), SnapshotWanted()]


def test_a_database_that_the_node_has_replaced_during_the_check_is_not_reported(
    node, monkeypatch, caplog
):
    def replace_database():
        with_database(monkeypatch, list)
        return ["state-1.sqlite"]

    with_database(monkeypatch, replace_database)
    node.check()
    assert caplog.messages == []
