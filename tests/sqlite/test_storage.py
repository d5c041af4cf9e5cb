"""One replica with a durable database, and the formats that it writes."""

import errno
import os
import shutil
import sqlite3
from contextlib import closing, suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from unittest.mock import patch

import pytest

from paxos._engine.divergence.scanner import Scanner
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.runtime._process import large_files as _large_files
from paxos.sqlite import export_backup
from paxos.sqlite._calls import guard as _guard
from paxos.sqlite._node import copies as _copies
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    MachineError,
    Replica,
    command,
    decode_description,
    encode_description,
    encode_request,
)
from paxos.state_machine._database.storage import Place
from paxos.state_machine._declarations.positions import by_position
from paxos.state_machine._disk import stored
from paxos.state_machine._types.versions import version_of
from sqlite.shop import Orders, runs

FIXTURES = Path(__file__).parent / "fixtures"

CALLS = [
    by_position(Orders.place.call, "tea"),
    by_position(Orders.place.call, "refused"),
    by_position(Orders.place.call, "bug"),
    by_position(Orders.remind.call, "later", 60),
]
LOG = [
    Commands((encode_request(ActivateVersion(version_of(6, 1), 0)),)),
    *[Commands((encode_request(ClientRequest(None, 0, 0, call.payload)),)) for call in CALLS],
]


def replica_at(directory):
    place = Place(str(directory), "the owner")
    return Replica(partial(stored.made_at, place, with_objects(Orders)))


def replay(replica, entries):
    return [replica.apply(replica.applied_below, entry) for entry in entries]


def stop(replica):
    stored.durable_receipts(replica.machine).commit()
    stored.close(replica.machine)


def test_a_database_that_is_ahead_of_the_log_repeats_results_and_effects(tmp_path):
    first = replica_at(tmp_path)
    outcomes = replay(first, LOG)
    digest = first.state_digest()
    stop(first)
    runs.clear()
    second = replica_at(tmp_path)
    assert replay(second, LOG) == outcomes
    assert second.state_digest() == digest
    assert not runs


def test_a_kill_before_any_statement_of_a_commit_repeats_no_command(tmp_path):
    first = replica_at(tmp_path / "node")
    outcomes = replay(first, LOG)
    receipts = stored.durable_receipts(first.machine)
    copies = []

    def copy_files(_statement):
        copies.append(shutil.copytree(tmp_path / "node", tmp_path / str(len(copies))))

    receipts.storage.guard.connection.set_trace_callback(copy_files)
    receipts.commit()
    receipts.storage.guard.connection.set_trace_callback(None)
    assert copies
    for directory in copies:
        second = replica_at(directory)
        assert replay(second, LOG) == outcomes
        assert second.state_digest() == first.state_digest()


def test_a_command_that_applies_other_calls_is_replayed_as_one(tmp_path):
    class Batches(Orders):
        @command
        def batch(self, calls: list[bytes]) -> list[bytes]:
            return [self.apply(call) for call in calls]

    call = Batches.batch.call([CALLS[0].payload])
    log = [LOG[0], Commands((encode_request(ClientRequest(None, 0, 0, call.payload)),))]
    make = partial(stored.made_at, Place(str(tmp_path), "the owner"), with_objects(Batches))
    first = Replica(make)
    outcomes = replay(first, log)
    stop(first)
    second = Replica(make)
    assert replay(second, log) == outcomes
    assert second.machine.own.items() == ["tea"]


def test_a_database_that_is_ahead_is_copied_only_once_the_log_has_ended(tmp_path):
    first = replica_at(tmp_path)
    replay(first, LOG)
    stop(first)
    second = replica_at(tmp_path)
    replay(second, LOG[:2])
    with pytest.raises(MachineError, match="ahead of the log"):
        second.snapshot()
    stored.skip_ahead(second.machine)
    assert b"refused" in b"".join(second.snapshot())


@pytest.mark.parametrize(
    ("owner", "name"), [(stored.Receipts, "_add"), (_guard, "why_refuse_action")]
)
def test_an_interrupted_command_is_applied_once_after_a_restart(tmp_path, monkeypatch, owner, name):
    original = getattr(owner, name)

    def interrupt_once(*args, **kwargs):
        if name == "why_refuse_action" and args[0] != sqlite3.SQLITE_FUNCTION:
            return original(*args, **kwargs)
        monkeypatch.undo()
        raise KeyboardInterrupt

    call = Orders.run.call("insert into orders(item) values (lower('TEA'))")
    log = [LOG[0], Commands((encode_request(ClientRequest(None, 0, 0, call.payload)),))]
    first = replica_at(tmp_path)
    replay(first, log[:1])
    monkeypatch.setattr(owner, name, interrupt_once)
    with pytest.raises((KeyboardInterrupt, MachineError)):
        replay(first, log[1:])
    with suppress(MachineError):  # as a stopping node does
        stored.durable_receipts(first.machine).commit()
    stored.close(first.machine)
    second = replica_at(tmp_path)
    replay(second, log)
    assert second.machine.own.items() == ["tea"]


def test_a_database_of_another_history_stops_the_node(tmp_path):
    first = replica_at(tmp_path)
    replay(first, LOG)
    stop(first)
    with pytest.raises(MachineError, match="the log have different commands"):
        replay(replica_at(tmp_path), [LOG[0], LOG[2]])


def test_a_reader_keeps_the_old_database_after_a_snapshot_is_installed(tmp_path):
    peer = replica_at(tmp_path / "peer")
    replay(peer, LOG)
    stream = peer.snapshot()
    chunks = list(stream)
    replica = replica_at(tmp_path / "own")
    replay(replica, LOG[:2])
    with closing(replica.machine.own.open_reader()) as reader:
        assert reader.execute("select item from orders").fetchall() == [("tea",)]
        replica.restore(stream.description, chunks)
        stored.durable_receipts(replica.machine).storage.sync()
        assert reader.execute("select item from orders").fetchall() == [("tea",)]
    assert replica.machine.own.items() == ["tea", "refused"]
    assert not list((tmp_path / "own").glob("state-1*"))


def test_installing_a_copy_leaves_the_old_files_to_the_next_sync(tmp_path):
    replica = replica_at(tmp_path)
    replay(replica, LOG)
    stream = replica.snapshot()
    chunks = list(stream)
    old = [tmp_path / "state-1.sqlite", tmp_path / "state-1.sqlite-wal"]
    sizes = [path.stat().st_size for path in old]
    replica.restore(stream.description, chunks)
    assert [path.stat().st_size for path in old] == sizes
    stored.durable_receipts(replica.machine).storage.sync()
    assert not list(tmp_path.glob("state-1*"))


@pytest.mark.parametrize("error", [OSError(errno.EMFILE, "too many open files"), MemoryError()])
def test_a_database_closes_even_if_its_directory_cannot_be_listed(tmp_path, error):
    replica = replica_at(tmp_path)
    replay(replica, LOG)
    with patch.object(Path, "glob", side_effect=error):
        stored.close(replica.machine)
    assert not (tmp_path / "state-1.sqlite-wal").exists()


def test_a_copy_does_not_adopt_the_wal_of_a_missing_database(tmp_path):
    peer = replica_at(tmp_path / "peer")
    replay(peer, LOG[:2])
    stream = peer.snapshot()
    chunks = list(stream)
    first = replica_at(tmp_path / "first")
    first.restore(stream.description, chunks)
    receipts = stored.durable_receipts(first.machine)
    first.machine.own.place("x" * 50_000)
    receipts.commit()
    receipts.storage.sync()
    first.machine.own.place("only in the WAL")
    receipts.commit()
    shutil.copytree(tmp_path / "first", tmp_path / "killed")
    (tmp_path / "killed" / "state-2.sqlite").unlink()
    second = replica_at(tmp_path / "killed")
    second.restore(stream.description, chunks)
    assert second.machine.own.items() == ["tea"]


def test_a_sync_removes_a_copy_that_was_never_installed(tmp_path):
    replica = replica_at(tmp_path)
    replay(replica, LOG)
    stream = replica.snapshot()
    chunks = list(stream)
    replica.restored(stream.description, chunks)
    assert list(tmp_path.glob("unfinished-*"))
    stored.durable_receipts(replica.machine).storage.sync()
    assert not list(tmp_path.glob("unfinished-*"))


def test_a_sync_does_not_disturb_an_open_transaction(tmp_path):
    replica = replica_at(tmp_path)
    replay(replica, LOG[:2])
    stored.durable_receipts(replica.machine).storage.sync()
    replay(replica, LOG[2:])
    assert replica.machine.own.items() == ["tea", "refused"]


def test_a_copy_is_synced_while_it_is_loaded(tmp_path, monkeypatch):
    peer = replica_at(tmp_path / "peer")
    replay(peer, LOG)
    stream = peer.snapshot()
    chunks = list(stream)
    synced = []
    monkeypatch.setattr(_large_files, "SYNC_BYTES", 1)
    monkeypatch.setattr(_copies, "sync_file", synced.append)
    replica_at(tmp_path / "own").restore(stream.description, chunks)
    assert len(synced) > 1


def test_a_scan_pauses_only_while_it_is_ahead_of_the_writes(tmp_path):
    def place(size):
        request = ClientRequest(None, 0, 0, Orders.place.call("x" * size).payload)
        replay(replica, [Commands((encode_request(request),))])

    replica = replica_at(tmp_path)
    replay(replica, LOG[:1])
    for _ in range(4):
        place(70_000)
    stored.durable_receipts(replica.machine).is_scan_requested = True
    scanner = Scanner(replica)
    scanner.start_if_due()
    assert scanner.step() > 0
    place(5000)
    pauses = list(takewhile(lambda step: isinstance(step, float), iter(scanner.step, None)))
    assert [pause > 0 for pause in pauses[-4:]] == [False, True, True, True]


def test_a_forked_child_does_not_close_the_connection(tmp_path, monkeypatch):
    replica = replica_at(tmp_path)
    replay(replica, LOG)
    storage = stored.durable_receipts(replica.machine).storage
    with monkeypatch.context() as patch:
        patch.setattr(os, "getpid", lambda: 0)
        storage.close()
    assert storage.guard.connection.in_transaction
    storage.guard.close()


def test_format_1_of_the_database_and_of_a_partial_snapshot_opens(tmp_path):
    """The snapshot covers two entries of `LOG`, and the database all of them."""
    shutil.copy(FIXTURES / "state-1.sqlite", tmp_path)
    encoded = (FIXTURES / "partial-description-2").read_bytes()
    description = decode_description(encoded)
    assert encode_description(description) == encoded
    runs.clear()
    replica = replica_at(tmp_path)
    replica.restore(description, [(FIXTURES / "partial-snapshot-1").read_bytes()])
    answers = [outcome.answer for (outcome,) in replay(replica, LOG[2:])]
    assert answers == [b"kept, but refused", b"the state machine failed with KeyError", b"\xc0"]
    assert replica.machine.timer_counts().pending == 1
    assert replica.machine.own.items() == ["tea", "refused"]
    assert not runs


def test_format_1_of_a_backup_opens(tmp_path):
    export_backup(FIXTURES / "backup-1", tmp_path / "plain")
    with closing(sqlite3.connect(tmp_path / "plain")) as plain:
        assert plain.execute("select * from orders").fetchall() == [(1, "tea"), (2, "refused")]
