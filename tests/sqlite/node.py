"""One replica whose database is in a directory, so that it can be killed and restarted."""

import sqlite3
from contextlib import closing
from functools import partial

from paxos.objects import with_objects
from paxos.sqlite._disk.files import current_in
from paxos.state_machine import Replica
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk import stored
from paxos.state_machine._trust import Trust
from sqlite.solo import Solo, app

TABLE = "create table t(x)"
INDEX = "create unique index i on t(x)"


class Node(Solo):
    def __init__(self, directory, scripts=(TABLE, INDEX), log=None):
        super().__init__(*scripts, directory=directory, log=log)
        self.directory = directory
        self.receipts = stored.durable_receipts(self.machine)
        self.storage = self.receipts.storage

    def add(self, *values):
        for value in values:
            self.run(f"insert into t values ({value})")  # noqa: S608 - the test's own values

    def doubt(self, doubt):
        trust = Trust()
        stored.share_trust(self.machine, trust)
        trust.set(doubt, "the code was edited")

    def committed(self):
        with closing(sqlite3.connect(current_in(self.directory))) as connection:
            return [value for (value,) in connection.execute("select x from t order by rowid")]

    def stop(self):
        self.receipts.commit()
        self.kill()

    def snapshot(self, *, is_partial=False):
        with stored.snapshots_of(self.machine, are_partial=is_partial):
            stream = self.replica.snapshot()
            chunks = list(stream)
        return stream.description, chunks


def replica_at(directory, scripts=(TABLE, INDEX), owner="the owner"):
    """Return a replica that has not opened its database yet."""
    make = with_objects(app(*scripts))
    return Replica(partial(stored.made_at, Place(str(directory), owner), make))


def restored(directory, snapshot):
    replica = replica_at(directory)
    replica.restore(*snapshot)
    return replica
