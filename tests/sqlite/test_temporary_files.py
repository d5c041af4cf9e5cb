"""Where SQLite keeps the journals of large statements."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from sqlite.solo import Solo

DESCRIPTORS = Path("/proc/self/fd")


@pytest.mark.skipif(not DESCRIPTORS.exists(), reason="SQLite unlinks these files at once")
def test_a_large_update_keeps_its_journal_next_to_the_database(tmp_path, monkeypatch):
    monkeypatch.delenv("SQLITE_TMPDIR", raising=False)
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("pragma temp_store_directory = ''")  # as in a new process
    solo = Solo("create table t as select zeroblob(500000) as x", directory=tmp_path / "it's")
    solo.run("update t set x = hex(x)")
    solo.run("update t set x = replace(x, '0', '1')")
    files = [link.resolve() for link in DESCRIPTORS.iterdir()]
    assert tmp_path / "it's" in {file.parent for file in files if "(deleted)" in file.name}


@pytest.mark.parametrize("chooser", ["nobody", "the operator", "another node"])
def test_a_node_chooses_the_directory_only_if_nobody_has(tmp_path, monkeypatch, chooser):
    own = tmp_path / "it's own"
    monkeypatch.setenv("SQLITE_TMPDIR", str(tmp_path) if chooser == "the operator" else "")
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("pragma temp_store_directory = ''")
        if chooser == "another node":
            Solo("", directory=tmp_path / "other")
        Solo("", directory=own)
        chosen = connection.execute("pragma temp_store_directory").fetchall()
    assert (chosen == [(str(own),)]) == (chooser == "nobody")
