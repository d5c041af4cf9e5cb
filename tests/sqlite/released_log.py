"""Applies a log whose commands the revised rules would treat differently, and prints its effects.

`fixtures/effects-0.8.0.json` is the output of release 0.8.0.
"""

import json
import sqlite3
import sys
from uuid import UUID

from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.state_machine import ActivateVersion, ClientRequest, Replica, command, encode_request
from paxos.state_machine._types.versions import version_of
from sqlite.earlier import ClassicSQLite


class Family(ClassicSQLite):
    migrations = (
        """create table p(id integer primary key autoincrement, at default current_timestamp);
        create table c(p references p on delete cascade);
        insert into p values (1, 0), (2, 0); insert into c values (1), (2);
        delete from p where id = 1""",
        """create table next(id integer primary key, at not null); insert into next select * from p;
        drop table p; alter table next rename to p""",
    )

    @command
    def run(self, sql: str) -> str:
        return repr(self.db.execute(sql).fetchall())

    @command
    def use(self, feature: str) -> None:
        if feature == "with":
            with self.db:
                pass
        elif feature == "row_factory":
            self.db.row_factory = sqlite3.Row
        elif feature == "adapter":
            self.db.execute("select ?", [UUID(int=1)])
        elif feature == "drop":
            _unfinished = self.db.execute("select * from sqlite_master")
            self.db.execute("drop table c")
        else:
            self.db.execute(None)


STATEMENTS = (
    "insert into p default values",
    "select date('now')",
    "select random()",
    "savepoint mine",
    "create table d(p references p deferrable initially deferred)",
    "update p set id = 9223372036854775807",
    "select name from sqlite_temp_master",
    "select * from c",
)


def effects():
    calls = [*map(Family.run.call, STATEMENTS)]
    calls += map(Family.use.call, ["with", "row_factory", "adapter", "drop", "no text"])
    commands = [ClientRequest(None, 0, 0, call.payload) for call in calls]
    log = [ActivateVersion(version_of(6, 1), 0), *commands, ActivateVersion(2, 0), *commands]
    replica = Replica(with_objects(Family))
    outcomes = replica.apply(0, Commands(tuple(map(encode_request, log))))
    answers = [outcome.answer.decode(errors="ignore") for outcome in outcomes]
    return [*answers, replica.digest.hex(), replica.state_digest().hex()]


if __name__ == "__main__":
    sys.stdout.write(json.dumps(effects(), indent=1) + "\n")
