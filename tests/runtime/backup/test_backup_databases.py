"""Which database of a data directory goes into a backup, and at which commit."""

import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from paxos.runtime import BackupError
from paxos.runtime._backup import create
from paxos.runtime._backup.database import database_in, pinned
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.store import open_log_store
from runtime.backup.test_rescue import rescued, run_log
from runtime.event_loop import in_event_loop
from sqlite.shop import open_shop
from sqlite.test_backups import OLD, back_up, get_ahead, restored


def test_the_database_with_the_highest_number_is_the_current_one(tmp_path):
    (tmp_path / STORAGE_DIR).mkdir()
    for number in 9, 11, 10:
        (tmp_path / STORAGE_DIR / f"state-{number}.sqlite").touch()
    assert database_in(tmp_path).name == "state-11.sqlite"


def test_a_commit_after_the_pin_is_not_copied(tmp_path):
    with closing(sqlite3.connect(tmp_path / "database")) as node:
        node.executescript("pragma journal_mode = wal; create table orders(item)")
        with pinned(tmp_path / "database") as copy_to:
            node.executescript("insert into orders values ('tea')")
            copy_to(str(tmp_path / "copy"))
    with closing(sqlite3.connect(tmp_path / "copy")) as copy:
        assert copy.execute("select * from orders").fetchall() == []


def test_a_directory_that_has_another_snapshot_after_the_pin_is_copied_again(tmp_path, monkeypatch):
    def copy_later_directory(_, target, copy=create._copy):
        if not copies:
            (tmp_path / "A").rename(tmp_path / "earlier")
            (tmp_path / "later" / "A").rename(tmp_path / "A")
        copies.append(target)
        copy(tmp_path / "A", target)

    copies = []
    run_log(tmp_path, 2, "A")
    run_log(tmp_path / "later", 8, "A", snapshot_entries=5)
    monkeypatch.setattr(create, "_copy", copy_later_directory)
    rescued(tmp_path, "A")
    assert len(copies) == 2


@in_event_loop
async def test_a_salvaged_database_that_is_ahead_is_suspect_and_keeps_its_rows(tmp_path):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await get_ahead(shop, has_other_vote=True)
        result = back_up(shop, "ahead", salvage=True)
        assert (result.backup.is_suspect, result.has_quorum) == (True, False)
        assert await restored(shop, lost_effects=1) == [*OLD, "last"]


@in_event_loop
async def test_a_backup_waits_only_for_a_running_node_and_not_forever(tmp_path, monkeypatch):
    async with open_shop(tmp_path, "A", snapshot_entries=20) as shop:
        await get_ahead(shop)
    waits = []
    monkeypatch.setattr(create, "time", SimpleNamespace(sleep=waits.append, time=float))
    with pytest.raises(BackupError, match="ahead of its log"):
        back_up(shop, "ahead")
    assert waits == []
    with open_log_store(tmp_path / "ahead"), pytest.raises(BackupError, match="ahead of its log"):
        back_up(shop, "ahead")
    assert waits == [*create.SAVE_DELAYS]
