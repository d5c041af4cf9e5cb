"""Records random commands, or replays them in another process, which may have another SQLite.

Run as `python -m sqlite.random_writes lead|follow DIRECTORY`. The follower sometimes writes its
rows again, as a copy does, so that they store the defaults of added columns.
"""

import sqlite3
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random

from msgspec import msgpack

from paxos import MisuseError
from sqlite.recorder import Node
from support.seeds import SEED

COMMANDS = 1500

SCHEMA = """
    create table t(id integer primary key, i integer, r real, n numeric, b blob, x,
        kept real as (id * 2) stored, shown as (id + 1));
    create table keyed(k primary key, r real default 2, x) without rowid;
    create table bag(r real, x unique);
    create table child(parent references t on delete cascade on update set null, r real);
    create table totals(r real); insert into totals values (0);
    create view v as select id, x from t;
    create virtual table notes using fts5(text);
    create trigger counted after insert on child begin update totals set r = r + 1; end;
    create trigger viewed instead of insert on v begin insert into bag values (new.id, new.x); end;
    create trigger indexed after insert on t begin insert into notes values (hex(new.id)); end;
    insert into bag values (1, 1), (2.5, 2);
    alter table bag add late real default 3;
    alter table bag add later integer default '4';
"""

STATEMENTS = (
    "insert into t(i, r, n, b, x) values (?, ?, ?, ?, ?) returning *",
    "insert into t(r, x) select r, x from bag order by rowid limit 3",
    "insert or ignore into t(id, r) values (#, ?), (#, ?)",
    "insert or fail into bag(r, x) values (?, #), (?, #)",
    "replace into t(id, n) values (#, ?)",
    "update t set r = ?, x = r where id % 3 = # % 3",
    "update or ignore t set id = # where id = #",
    "update t set r = id, i = id + 0.0 where id < #",
    "update bag set r = ?",
    "update or replace bag set x = # where rowid = #",
    "update keyed set x = r, r = ?",
    "insert into keyed(k, x) values (#, ?) on conflict(k) do update set r = excluded.x",
    "insert into child select id, ? from t order by id limit 2",
    "insert into v values (#, ?)",
    "delete from t where id > #",
    "delete from bag where x = #",
    "delete from keyed",
    "delete from notes where rowid % 2",
    "savepoint s",
    "rollback to s",
    "release s",
    "alter table keyed add c# real default #",
    "create index i# on t(r)",
)

VALUES = (
    None,
    0,
    1,
    -7,
    2**53 + 1,
    2**62,
    0.0,
    -0.0,
    2.0,
    0.1,
    1e300,
    "",
    "é",
    "12",
    "1.5",
    b"\xff",
)


def run(rng, db):
    for template in rng.choices(STATEMENTS, k=rng.randrange(1, 5)):
        sql = "".join(str(rng.randrange(9)) if it == "#" else it for it in template)
        with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
            db.execute(sql, rng.choices(VALUES, k=sql.count("?"))).fetchall()


def lead(directory):
    rng = Random(SEED)
    node = Node(directory / "leader")
    steps = [node.migrate(SCHEMA)]
    for _ in range(COMMANDS):
        with suppress(MisuseError):
            steps.append(node.record(partial(run, rng))[1])
        if rng.random() < 0.1:
            node.commit()
    (directory / "steps").write_bytes(msgpack.encode(steps))


def rewrite_rows(node):
    node.commit()
    with closing(sqlite3.connect(node.path)) as other, other:
        other.execute("update bag set late = late, later = later")
        other.execute("update keyed set r = r")
    node.reconnect()


def follow(directory):
    rng = Random(SEED)
    node = Node(directory / "follower")
    for step in msgpack.decode((directory / "steps").read_bytes()):
        node.replay(step)
        if rng.random() < 0.02 or not node.guard.connection.in_transaction:
            rewrite_rows(node)


if __name__ == "__main__":
    sys.stderr.write(f"seed {SEED}\n")
    {"lead": lead, "follow": follow}[sys.argv[1]](Path(sys.argv[2]))
