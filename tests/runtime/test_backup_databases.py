"""Which database of a data directory goes into a backup, and at which commit."""

import sqlite3
from contextlib import closing

from paxos.runtime._backup.database import database_in, pinned
from paxos.state_machine._disk.storage import STORAGE_DIR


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
