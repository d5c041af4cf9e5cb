"""The queries of one job share a read transaction, and nothing else."""

import sqlite3

import pytest

from paxos.errors import MisuseError
from paxos.sqlite._dbapi.current import current
from paxos.sqlite._reading.readers import Readers
from sqlite.recorder import Node

SECONDS = 10


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path / "rows.db")
    node.migrate("create table t(x); insert into t values (1)")
    yield node
    node.guard.close()


@pytest.fixture
def readers(node, monkeypatch):
    monkeypatch.setattr(node.context, "has_missing_files", lambda: False)
    readers = Readers(node.path, node.context)
    yield readers
    readers.close()


def rows(readers, sql="select * from t"):
    return readers.read(lambda: current().execute(sql).fetchall(), SECONDS)


def test_a_commit_is_seen_only_after_the_shared_transaction(node, readers):
    with readers.one_transaction():
        assert rows(readers) == [(1,)]
        node.migrate("alter table t add column y default 2")
        assert rows(readers) == [(1,)]
    assert rows(readers) == [(1, 2)]


def test_the_next_shared_transaction_sees_a_new_table(node, readers):
    with readers.one_transaction():
        rows(readers)
        rows(readers)
    node.migrate("create virtual table notes using fts5(text); insert into notes values ('tea')")
    with readers.one_transaction():
        assert rows(readers, "select text from notes where notes match 'tea'") == [("tea",)]


@pytest.mark.parametrize("sql", ["delete from t", "commit", "select missing from t"])
def test_a_failed_query_does_not_affect_the_next_one(readers, sql):
    with readers.one_transaction():
        with pytest.raises((MisuseError, sqlite3.Error)):
            rows(readers, sql)
        assert rows(readers) == [(1,)]


def test_a_cursor_ends_with_its_query(readers):
    with readers.one_transaction():
        cursor = readers.read(lambda: current().execute("select * from t"), SECONDS)
        with pytest.raises(MisuseError, match="has ended"):
            cursor.fetchall()


def test_an_interrupted_block_leaves_no_transaction_that_blocks_a_checkpoint(node, readers):
    def read_and_exit():
        with readers.one_transaction():
            rows(readers)
            raise SystemExit

    with pytest.raises(SystemExit):
        read_and_exit()
    node.migrate("insert into t values (2)")
    ((is_blocked, _, _),) = node.guard.execute("pragma wal_checkpoint(truncate)")
    assert not is_blocked
