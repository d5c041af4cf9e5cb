"""A database that records commands, and replays those of another, without any log."""

# ruff: noqa: S608 - the names are our own

import sqlite3
from contextlib import closing
from datetime import UTC, datetime

from paxos.sqlite import SQLiteStateMachine
from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._dbapi.current import current
from paxos.sqlite._disk.files import connect
from paxos.sqlite._reading.reader import Reader
from paxos.sqlite._steps.changes import is_migration
from paxos.sqlite._writing.recording import Recording
from paxos.sqlite._writing.replay import replay

NOW = datetime(2001, 9, 9, 1, 46, 40, 250_000, UTC)

OWN_TABLES = """
    pragma journal_mode = wal;
    create table _paxos_migrations(version integer primary key, checksum);
    create table _paxos_receipts(commands integer primary key, page);
"""


class Empty(SQLiteStateMachine):
    pass


class Node:
    def __init__(self, path):
        self.path = path
        self.file_checks = []
        self._machine = Empty()
        self.context = Context(self._machine, lambda: self.file_checks.append(True))
        self.version = 0
        self.seed = 0
        self.has_checksums = True
        self.recording = None
        with closing(sqlite3.connect(path)) as connection:
            connection.executescript(OWN_TABLES)
        self._connect()

    def _connect(self):
        self.guard = Guard(connect(self.path, "rw"), self.path, self.context)
        self.guard.control("pragma foreign_keys = on", "pragma synchronous = off")

    def reconnect(self):
        self.commit()
        self.guard.close()
        self._connect()

    def begin(self):
        if not self.guard.connection.in_transaction:
            self.guard.begin_transaction()

    def commit(self):
        if self.guard.connection.in_transaction:
            self.guard.control("commit")

    def new_recording(self, *, has_checksums=False):
        self.seed += 1
        self.recording = Recording(self.guard, NOW, self.seed, has_checksums=has_checksums)
        return self.recording

    def migrate(self, *scripts):
        self.commit()
        recording = self.new_recording()
        try:
            recording.migrate(self.version + 1, scripts, is_new=not self.version)
        finally:
            self.reconnect()
        self.version += len(scripts)
        return recording.changes()

    def record(self, command):
        """Run `command(db)`, and return its result and its changes."""
        self.begin()
        self.guard.control("savepoint _paxos_command")
        recording = self.new_recording(has_checksums=self.has_checksums)
        try:
            try:
                result = recording.run(lambda: command(current()))
            except Exception:
                recording.check(is_undone=True)
                raise
            recording.check()
        except BaseException:
            if self.guard.failure is None and self.guard.connection.in_transaction:
                self.guard.control("rollback to _paxos_command", "release _paxos_command")
            raise
        self.guard.control("release _paxos_command")
        return result, recording.changes()

    def suspend(self):
        """Commit the commands before the running one."""
        with self.guard.lock, self.recording.suspended():
            self.guard.control("rollback to _paxos_command", "commit")
            self.guard.control("begin immediate", "savepoint _paxos_command")

    def replay(self, changes):
        if is_migration(changes):
            self.commit()
            replay(self.guard, changes)
            self.reconnect()
        else:
            self.begin()
            replay(self.guard, changes)

    def rows(self, sql):
        return self.guard.execute(sql)

    def dump(self):
        names = self.rows(
            "select name, sql from sqlite_master where type = 'table' and name != '_paxos_receipts'"
            " and name not glob '*_data' and name not glob '*_idx' order by name"
        )
        tables = {}
        for name, sql in names:
            columns = "*" if "without rowid" in sql.lower() else "rowid, *"
            tables[name, sql] = repr(self.rows(f'select {columns} from "{name}" order by 1'))
        return tables

    def reader(self):
        self.commit()
        return Reader(self.path, self.context)


class Pair:
    """A leader and a follower, which must have equal rows after each step."""

    def __init__(self, directory):
        self.leader = Node(directory / "leader.sqlite")
        self.follower = Node(directory / "follower.sqlite")
        self.changes = b""

    def _follow(self):
        self.follower.replay(self.changes)
        assert self.follower.dump() == self.leader.dump()

    def migrate(self, *scripts):
        self.changes = self.leader.migrate(*scripts)
        self._follow()

    def do(self, command):
        result, self.changes = self.leader.record(command)
        self._follow()
        return result

    def run(self, sql, parameters=()):
        return self.do(lambda db: db.execute(sql, parameters).fetchall())

    def rows(self, sql):
        return self.follower.rows(sql)

    def close(self):
        self.leader.guard.close()
        self.follower.guard.close()
