"""Each node's rows equal those of a plain database that ran the acknowledged commands once."""

import asyncio
import os
import re
import sqlite3
from collections import Counter
from contextlib import closing
from random import Random
from typing import NamedTuple

import pytest

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, Timers, command, query
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from variants import first_quick

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))
TIMEOUT = 120
CALLERS = 4
CALLS_EACH = 10

SCHEMA = """
    create table runs(id integer primary key, number unique);
    create table authors(id integer primary key autoincrement, name unique, posts default 0);
    create table posts(
        id integer primary key, author references authors on delete cascade, body, likes default 0
        check (likes < 6)
    );
    create table tags(tag primary key, post references posts on delete set null) without rowid;
    create table dice(throw default (random()));
    create virtual table search using fts5(body);
    create trigger posted after insert on posts begin
        update authors set posts = posts + 1 where id = new.author;
        insert into search(rowid, body) values (new.id, new.body);
    end;
    create trigger deleted after delete on posts begin
        delete from search where rowid = old.id;
    end;
    create trigger censored before update of body on posts when new.body = 'word0' begin
        select raise(fail, 'censored');
    end;
    insert into authors(name) values (1), (2), (3);
"""

STATEMENTS = (
    "insert into authors(name) values (#) returning id",
    "insert or fail into authors(name) values (#), (#)",
    "replace into authors(name) values (#)",
    "delete from authors where name = #",
    "insert into posts(author, body) select id, 'word# word#' from authors where name >= #",
    "insert into posts(author, body) select id, 'word#' from authors where name <= #",
    "insert into posts(author, body) values (#, 'word#')",
    "update or fail posts set likes = likes + #",
    "update posts set body = 'word' || (id + #) % 5",
    "delete from posts where id in (select rowid from search('word#') order by rowid limit 2)",
    "replace into tags select #, max(id) from posts",
    "insert into tags values ('count', null) on conflict(tag) do update set post = null",
    "select rowid from search('word#') order by rowid",
    "insert into dice default values returning throw",
    "insert into dice values (random()) returning throw",
    "create index by_author on posts(author)",
    "drop index by_author",
    "select missing from posts",
    "savepoint a",
    "savepoint a",
    "rollback to a",
    "rollback to a",
    "release a",
)
"""Each # stands for a small random number."""

DUMP = (
    *(f"select rowid, * from {it}" for it in ("runs", "authors", "posts", "dice", "search")),  # noqa: S608 - fixed names
    "select * from tags",
    "select * from sqlite_sequence",
    "select name from sqlite_master where name = 'by_author'",
    "select rowid from search('word1 OR word2') order by rowid",
)

type Result = list[list[int | str | None]] | str


class Batch(NamedTuple):
    number: int
    statements: list[str]
    fails: bool


def run_batch(database, batch):
    """Return the rows of each statement, or its error."""
    database.execute("insert into runs(number) values (?)", [batch.number])
    results = []
    for statement in batch.statements:
        try:
            results.append(list(map(list, database.execute(statement))))
        except sqlite3.Error as error:
            results.append(type(error).__name__)
    return results


def dump(database):
    return [list(map(list, database.execute(select))) for select in DUMP]


class Blog(SQLiteStateMachine):
    migrations = (SCHEMA,)
    query_seconds = 60

    timers: Timers

    @command
    def run(self, batch: Batch, later: Batch | None) -> list[Result]:
        results = run_batch(self.db, batch)
        if later is not None:
            self.timers.set(later.number, 0.01, Blog.run.call(later, None))
        if batch.fails:
            raise CommandError("as planned")
        return results

    @query
    def numbers(self) -> list[int]:
        return [number for (number,) in self.db.execute("select number from runs order by id")]


class Trial:
    def __init__(self, cluster, rng):
        self.cluster = cluster
        self.rng = rng
        self.batches = []
        self.results = {}
        """Those of each acknowledged batch."""

        self.timers = set()
        """The batches that an acknowledged one has scheduled."""

    def draw_batch(self, templates, *, fails):
        def digit(_match):
            return str(self.rng.randrange(5))

        drawn = self.rng.choices(templates, k=self.rng.randint(1, 7))
        batch = Batch(len(self.batches), [re.sub("#", digit, it) for it in drawn], fails)
        self.batches.append(batch)
        return batch

    async def call(self):
        batch = self.draw_batch(STATEMENTS, fails=self.rng.random() < 0.2)
        later = None
        if self.rng.random() < 0.2:  # nobody would learn the random numbers of a timer
            later = self.draw_batch([it for it in STATEMENTS if "dice" not in it], fails=False)
        calling = self.cluster.call(Blog.run.call(batch, later), timeout=TIMEOUT)
        if batch.fails:
            with pytest.raises(CommandError, match="as planned"):
                await calling
            return
        self.results[batch.number] = await calling
        if later is not None:
            self.timers.add(later.number)

    async def keep_calling(self):
        for _ in range(CALLS_EACH):
            await asyncio.sleep(self.rng.choice([0, 0.001, 0.02, 0.3]))
            await self.call()

    async def read(self):
        acknowledged = set(self.results)
        numbers = await self.cluster.ask(Blog.numbers.call(), timeout=TIMEOUT)
        assert acknowledged <= set(numbers)
        return numbers

    async def disturb(self):
        cluster = self.cluster
        leader = await cluster.leader()
        await asyncio.sleep(self.rng.uniform(0, 0.3))
        if self.rng.random() < 0.5:
            cluster.cut(leader, *set(cluster.nodes) - {leader})
            await asyncio.sleep(self.rng.choice([0.1, 3]))
            cluster.heal()
            return
        nodes = self.rng.choice([[leader], [self.rng.choice(cluster.nodes)], cluster.nodes])
        await cluster.crash(*nodes)
        await asyncio.sleep(self.rng.choice([0, 1]))
        await cluster.start(*nodes)

    async def run(self):
        """Return what each query has seen. The last one has seen all batches."""
        seen = []
        callers = asyncio.gather(*(self.keep_calling() for _ in range(CALLERS)))

        async def keep_reading():
            while not callers.done():
                await asyncio.sleep(self.rng.choice([0.002, 0.1]))
                seen.append(await self.read())

        async def keep_disturbing():
            while not callers.done():
                await self.disturb()

        await asyncio.gather(callers, keep_reading(), keep_disturbing())
        await self.cluster.advance(1)
        return [*seen, await self.read()]

    def rows_in_plain_database(self, numbers):
        """Run these batches, with the random numbers that their callers were told."""
        with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
            plain.executescript(f"pragma foreign_keys = on; {SCHEMA}")
            for number in numbers:
                batch = self.batches[number]
                told = self.results.get(number)
                pairs = zip(batch.statements, told or (), strict=told is not None)
                throws = iter([rows[0][0] for statement, rows in pairs if "dice" in statement])
                plain.create_function("random", 0, throws.__next__)
                plain.execute("begin")
                results = run_batch(plain, batch)
                plain.execute("commit")
                assert told in (None, results)
            return dump(plain)


async def check(seed):
    rng = Random(seed)
    snapshot_entries = rng.choice([10, 10_000])
    async with AsyncLocalCluster(Blog, seed=seed, snapshot_entries=snapshot_entries) as cluster:
        trial = Trial(cluster, rng)
        *earlier, numbers = await trial.run()
        assert Counter(numbers) == Counter([*trial.results, *trial.timers])
        assert all(seen == numbers[: len(seen)] for seen in earlier)
        expected = trial.rows_in_plain_database(numbers)
        for node in cluster.nodes:
            assert await cluster.program(node).read_local(Blog, lambda it: dump(it.db)) == expected


@pytest.mark.parametrize("seed", first_quick(range(FIRST_SEED, FIRST_SEED + 30), quick=3))
def test_all_nodes_hold_the_rows_of_the_acknowledged_commands(seed):
    run_in_virtual_time(check(seed))
