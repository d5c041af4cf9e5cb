"""A class with a database, and a program that writes its data with release 0.11.0."""

import asyncio
import shutil
import sys
from pathlib import Path
from uuid import uuid4

from boundary.write_old_data import running, settings_of
from paxos.objects import with_objects
from paxos.runtime import create_backup
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

TABLES = """
    create table books(id integer primary key autoincrement, title text);
    create table shelves(name text primary key, count) without rowid;
    create virtual table titles using fts5(title);
"""


class Books(SQLiteStateMachine):
    migrations = (TABLES, "alter table books add price default 5")

    @command
    def add(self, title: str) -> int:
        self.db.execute("insert into titles values (?)", [title])
        self.db.execute("replace into shelves values (?, 1)", [title[0]])
        return self.db.execute("insert into books(title) values (?)", [title]).lastrowid

    @command
    def add_untitled(self) -> None:
        self.db.execute("insert into books(title) values (?)", [uuid4().hex])

    @query
    def titles(self) -> list[str]:
        return [title for (title,) in self.db.execute("select title from books order by id")]


async def books(root, make, *, lagging="", killed=None):
    async with running(root, make) as (client, _, stop):
        await client.call(Books.add.call("Emma"))
        await create_backup(settings_of(root), root / "backup", node_id="A")
        await asyncio.sleep(0.1)
        if lagging:
            await stop(lagging)
        await client.call(Books.add.call("Ulysses"))
        if killed is not None:
            await asyncio.sleep(1)  # the nodes record their results
            shutil.copytree(root, killed)


async def untitled(root):
    async with running(root, Books) as (client, _, _):
        await client.call(Books.add_untitled.call())


async def write_all(root):
    await asyncio.gather(
        books(root / "objects", with_objects(Books)),
        books(root / "bare", Books, killed=root / "killed"),
        books(root / "lagging", Books, lagging="C"),
        books(root / "alone", Books),
        untitled(root / "untitled"),
    )


async def read(root):
    async with running(root, Books) as (client, _, _):
        sys.stdout.write(f"{await client.ask(Books.titles.call())}\n")


if __name__ == "__main__":
    action = {"write": write_all, "read": read}[sys.argv[1]]
    asyncio.run(action(Path(sys.argv[2])))
