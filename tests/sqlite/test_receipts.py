"""When a database commits, and how its receipts stand in for commands after a restart."""

import sqlite3
from functools import partial

import pytest

from paxos import MisuseError
from paxos._history.call_receipts import COMMIT_BYTES
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    CommandError,
    MachineError,
    Replica,
    command,
    encode_request,
)
from paxos.state_machine._calls.sessions import NO_REQUEST
from paxos.state_machine._database.storage import COMMAND_OVERHEAD, Place
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.migrations import runs_migrations
from paxos.state_machine._replica.snapshots import SnapshotError
from paxos.state_machine._trust import Doubt
from paxos.state_machine._types.versions import version_of
from sqlite.earlier import request_for
from sqlite.node import INDEX, TABLE, Node, restored
from sqlite.shop import Orders
from sqlite.solo import App, Solo
from sqlite.test_ordinary_sql import LONG_WITH_DATES
from state_machine.replicas import run, submit


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def entry_of(*requests):
    return Commands(tuple(map(encode_request, requests)))


def replay(replica, requests):
    for request in requests:
        replica.apply(replica.applied_below, entry_of(request))


# Commits.

COMMITS = {
    "a reader": lambda node: node.machine.own.open_reader().close(),
    "a snapshot": lambda node: list(node.replica.snapshot()),
    "a long query": lambda node: node.replica.query(LONG_WITH_DATES),
    "an early commit": lambda node: node.receipts.commit_early(),
    "a migration": lambda node: node.migrate(),
    "an activation": lambda node: node.append(ActivateVersion(2, 0)),
}


@pytest.mark.parametrize("cause", COMMITS)
def test_each_of_these_commits_the_earlier_commands(node, cause):
    node.add(1)
    assert node.committed() == []
    COMMITS[cause](node)
    assert node.committed() == [1]


@pytest.mark.parametrize("cause", ["a long query", "an early commit"])
def test_an_unchecked_replay_is_not_committed(node, cause):
    node.add(1)
    node.doubt(Doubt.UNCHECKED_ROWS)
    COMMITS[cause](node)
    assert node.committed() == []


def test_a_scan_of_an_unchecked_replay_sees_its_rows_and_commits_nothing(node):
    node.add(1)
    node.doubt(Doubt.UNCHECKED_ROWS)
    chunks = list(node.machine.own.snapshot())
    assert node.committed() == []
    assert chunks == list(Solo(TABLE, log=node.log).machine.own.snapshot())


def test_a_scan_of_an_unchecked_replay_leaves_the_connection_as_it_was(node):
    node.doubt(Doubt.UNCHECKED_ROWS)
    list(node.machine.own.snapshot())
    with pytest.raises(MisuseError, match="only a command"):
        node.rows("delete from t")
    with pytest.raises(sqlite3.OperationalError, match="UTF-8"):
        node.rows("select cast(x'ff' as text)")


def test_an_early_commit_that_fails_leaves_the_error_to_the_next_command(node):
    node.add(1)
    node.guard.connection.set_progress_handler(lambda: True, 1)
    node.receipts.commit_early()
    node.guard.connection.set_progress_handler(None, 1)
    with pytest.raises(MachineError, match="interrupted"):
        node.add(2)


def test_a_commit_is_due_from_enough_bytes_until_it_happens(node):
    node.add(1)
    assert not node.receipts.is_commit_due
    node.run("--" + " " * (COMMIT_BYTES // 2))
    node.do(lambda _: " " * (COMMIT_BYTES // 2 - 3 * COMMAND_OVERHEAD))
    assert node.receipts.is_commit_due
    node.receipts.commit()
    assert not node.receipts.is_commit_due


def test_no_commit_is_due_during_an_unchecked_replay(node):
    node.do(lambda _: " " * (COMMIT_BYTES - COMMAND_OVERHEAD))
    node.doubt(Doubt.UNCHECKED_ROWS)
    assert not node.receipts.is_commit_due


def test_a_command_cannot_commit_by_opening_a_reader(node):
    with pytest.raises(CommandError, match=MisuseError.__name__):
        node.do(lambda db: (db.execute("insert into t values (1)"), node.machine.own.open_reader()))
    assert node.committed() == []


def test_a_query_cannot_open_a_reader(node):
    with pytest.raises(MachineError, match="cannot open a reader"):
        node.look(lambda _: node.machine.own.open_reader())


def test_a_snapshot_omits_the_commits_after_its_start(node):
    node.add(1)
    expected = list(node.machine.own.snapshot())
    chunks = node.machine.own.snapshot()
    node.add(2)
    node.receipts.commit()
    assert list(chunks) == expected


@pytest.mark.parametrize("cause", ["a migration", "an activation"])
def test_a_migration_after_commands_asks_for_a_sync_even_in_a_replay(node, cause):
    node.add(1)
    assert not node.receipts.has_migrated
    COMMITS[cause](node)
    assert node.receipts.has_migrated
    node.kill()
    assert Node(node.directory, log=node.log).receipts.has_migrated


def test_the_migrations_of_a_new_cluster_ask_for_no_sync(node):
    node.append(ActivateVersion(2, 0))
    assert not node.receipts.has_migrated


@pytest.mark.parametrize("cause", ["a migration", "an activation"])
def test_a_command_after_a_migration_asks_for_no_further_sync(node, cause):
    node.add(1)
    COMMITS[cause](node)
    assert node.receipts.has_migrated
    node.receipts.has_migrated = False
    node.add(2)
    assert not node.receipts.has_migrated


# Restarts.


@pytest.mark.parametrize("covered", range(6))
def test_a_restart_continues_from_any_command_of_any_commit(node, covered):
    """Each commit has two commands, and the receipts before the snapshot are dropped."""
    snapshots = []
    for value in range(6):
        snapshots.append((node.snapshot(is_partial=True), len(node.log)))
        node.add(value)
        if value % 2:
            node.receipts.commit()
    node.storage.forget_receipts(covered)
    digest = node.replica.state_digest()
    node.stop()
    snapshot, entries = snapshots[covered]
    again = restored(node.directory, snapshot)
    replay(again, node.log[entries:])
    assert again.state_digest() == digest
    assert node.committed() == list(range(6))


@pytest.mark.parametrize("later", [(), (2,)])
def test_a_replay_of_a_command_whose_receipt_is_dropped_stops_the_node(node, later):
    node.add(1)
    node.receipts.commit()
    node.add(*later)
    node.storage.forget_receipts(1)
    node.stop()
    with pytest.raises(MachineError, match="no result for command 1"):
        Node(node.directory, log=node.log)


def test_a_database_that_lacks_one_command_of_its_snapshot_is_refused(node):
    node.add(1)
    node.receipts.commit()
    node.add(2)
    snapshot = node.snapshot(is_partial=True)
    node.kill()
    with pytest.raises(SnapshotError, match="it has 1 commands, but the log continues after 2"):
        restored(node.directory, snapshot)


def test_a_database_that_lacks_only_a_migration_of_its_snapshot_runs_it(tmp_path):
    ahead = Node(tmp_path / "ahead")
    ahead.append(ActivateVersion(2, 0))
    again = restored(tmp_path / "new", ahead.snapshot(is_partial=True))
    assert again.machine.own.read("select x from t indexed by i") == "[]"


def test_only_the_snapshots_in_its_block_are_partial(node):
    node.add("'a row'")
    _, chunks = node.snapshot(is_partial=True)
    assert b"a row" not in b"".join(chunks)
    with stored.snapshots_of(node.machine, are_partial=False):
        assert b"a row" in b"".join(node.replica.snapshot())


def test_a_restart_from_a_snapshot_asks_for_no_sync(node):
    node.add(1)
    snapshot = node.snapshot(is_partial=True)
    node.stop()
    assert not stored.durable_receipts(restored(node.directory, snapshot).machine).has_migrated


def test_a_call_that_fails_before_it_reaches_the_database_has_a_receipt_too(node):
    node.append(ClientRequest(None, 0, 0, b"junk"))
    node.receipts.commit()
    node.add(1)
    node.stop()
    assert Node(node.directory, log=node.log).replica.digest == node.replica.digest


def test_a_replay_does_not_count_as_running_commands(node):
    node.add(1)
    node.stop()
    again = Node(node.directory, log=node.log)
    assert not stored.has_run_commands(again.machine)
    again.add(2)
    assert stored.has_run_commands(again.machine)


@pytest.mark.parametrize("last", [lambda node: node.add(2), COMMITS["an activation"]])
def test_a_database_is_ahead_until_the_last_command_or_migration_is_replayed(node, last):
    node.add(1)
    last(node)
    node.stop()
    again = Node(node.directory, log=node.log[:-1])
    assert stored.is_ahead(again.machine)
    again.append(node.log[-1])
    assert not stored.is_ahead(again.machine)


@pytest.mark.parametrize("forgotten", [0, 1])
def test_skipping_ahead_keeps_all_rows_and_the_version(node, forgotten):
    start = node.log.copy()
    node.add(1)
    node.migrate()
    node.storage.forget_receipts(forgotten)
    expected = list(node.machine.own.snapshot())
    node.stop()
    again = Node(node.directory, log=start)
    stored.skip_ahead(again.machine)
    assert again.version == 2
    assert list(again.machine.own.snapshot()) == expected


def test_a_failed_migration_is_not_run_again_after_a_kill(node, caplog):
    node.add(1, 1)
    assert node.migrate()
    node.kill()
    caplog.clear()
    assert Node(node.directory, log=node.log).version == 1
    assert not caplog.messages


class Reminders(Orders):
    @command
    def cancel(self, item: str) -> None:
        self.timers.cancel(item)

    @command
    def remind_and_raise(self, item: str, is_bug: bool) -> None:
        self.remind(item, 60)
        raise KeyError if is_bug else CommandError("x" * 5000)


def reminders_at(directory):
    place = Place(str(directory), "the owner")
    replica = Replica(partial(stored.made_at, place, with_objects(Reminders)))
    submit(replica, ActivateVersion(version_of(8, 1), 0))
    return replica


REMINDERS = [
    ClientRequest(None, 0, 0, call.payload)
    for call in [
        Reminders.remind.call("canceled", 60),
        Reminders.remind_and_raise.call("kept", is_bug=False),
        Reminders.remind_and_raise.call("undone", is_bug=True),
        Reminders.cancel.call("canceled"),
        Reminders.remind.call("last", 90),
    ]
]


@pytest.mark.parametrize("replayed", range(len(REMINDERS) + 1))
def test_receipts_repeat_the_timers_and_jobs_with_or_without_the_log(tmp_path, replayed):
    first = reminders_at(tmp_path)
    for request in REMINDERS:
        replay(first, [request])
        stored.durable_receipts(first.machine).commit()
    expected = list(first.machine.snapshot())
    stored.close(first.machine)
    second = reminders_at(tmp_path)
    replay(second, REMINDERS[:replayed])
    stored.skip_ahead(second.machine)
    assert second.machine.timer_counts().pending == 2
    assert list(second.machine.snapshot()) == expected


# Entries that migrate.


def migration_of(node, versions=range(2, 3)):
    return request_for(node.storage, versions, 0)


def test_only_a_higher_version_of_the_class_runs_migrations(node):
    versions = [1, 2, version_of(8, 1), version_of(8, 2)]
    assert [runs_migrations(node.machine, it) for it in versions] == [False, True, False, True]


COUNTING = (TABLE, "insert into t values (2)", "insert into t values (3)")


def test_an_entry_that_would_skip_a_migration_does_nothing(tmp_path):
    node = Node(tmp_path, COUNTING)
    assert node.append(migration_of(node, range(3, 4))) == NO_REQUEST
    assert node.committed() == []


def test_entries_that_overlap_run_each_migration_once(tmp_path):
    node = Node(tmp_path, COUNTING)
    for versions in range(2, 3), range(2, 3), range(2, 4), range(2, 3):
        node.append(migration_of(node, versions))
    assert node.committed() == [2, 3]
    assert node.version == 3


def test_entries_with_and_without_scripts_run_each_migration_once(tmp_path):
    node = Node(tmp_path, COUNTING)
    node.append(migration_of(node))
    node.append(ActivateVersion(3, 0))
    assert node.committed() == [2, 3]


def test_an_entry_with_scripts_needs_no_revised_rules():
    solo = Solo(TABLE, INDEX, objects=6)
    solo.migrate()
    assert solo.version == 2


def test_a_comparison_of_the_rows_can_be_requested(node):
    run(node.replica, App.compare_rows.call())
    assert node.receipts.is_scan_requested
