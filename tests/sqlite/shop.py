"""A class with a database, and a cluster of it on real files, in virtual time."""

import shutil
import sqlite3
from collections import Counter
from contextlib import asynccontextmanager, closing

from paxos import Timing
from paxos.blocking._task_block import TaskBlock
from paxos.objects._client.cluster import running_node
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, Outbox, Timers, command, query
from runtime.event_loop import until
from runtime.log_loopback import log_loopback, until_all_are_listed

runs = Counter()
"""How often `place` has run for each item, on all nodes together."""


class Orders(SQLiteStateMachine):
    migrations = ("create table orders(id integer primary key, item text)",)
    query_seconds = 60

    timers: Timers
    mail: Outbox[str]

    @command(atomic=False)
    def place(self, item: str) -> int:
        runs[item] += 1
        number = self.db.execute("insert into orders(item) values (?)", [item]).lastrowid
        if item == "refused":
            raise CommandError("kept, but refused")
        if item == "bug":
            raise KeyError(item)
        return number

    @command
    def remind(self, item: str, seconds: float) -> None:
        self.mail.put(item)
        self.timers.set(item, seconds, Orders.place.call(item))

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)

    @query
    def items(self) -> list[str]:
        return [item for (item,) in self.db.execute("select item from orders order by id")]


class PricedOrders(Orders):
    machine_name = "Orders"
    migrations = (*Orders.migrations, "alter table orders add column price default 5")

    @query
    def total(self) -> int:
        return self.db.execute("select coalesce(sum(price), 0) from orders").fetchone()[0]


class Shop:
    def __init__(self, loopback, broker):
        self.broker = broker
        self.cluster = loopback.cluster
        self.root = loopback.root
        self.nodes = {}
        self._blocks = {}

    async def start(self, names, machine=Orders):
        for name in names:
            settings = self.broker.settings(self.cluster, name) if self.broker else self.cluster
            block = TaskBlock(running_node(settings, name, self.root / name, machine=machine))
            self.nodes[name] = await block.enter()
            self._blocks[name] = block

    async def stop(self, names):
        for name in list(names):
            del self.nodes[name]
            await self._blocks.pop(name).leave()

    async def kill(self, names):
        """Leave the files as they are at this instant."""
        for name in names:
            shutil.copytree(self.root / name, self.root / f"killed {name}")
        await self.stop(names)
        for name in names:
            shutil.rmtree(self.root / name)
            (self.root / f"killed {name}").rename(self.root / name)

    async def place(self, *items, on="A"):
        for item in items:
            await self.nodes[on].call(Orders.place.call(item))

    async def items(self, name):
        return await self.nodes[name].read_local(Orders, lambda orders: orders.items())

    async def commit(self, names):
        for name in names:
            reader = await self.nodes[name].read_local(Orders, Orders.open_reader)
            reader.close()

    async def until_snapshot(self, name):
        await until(lambda: self.nodes[name].server.status().snapshot_below)

    async def until_all_are_listed(self):
        await until_all_are_listed({name: node.server for name, node in self.nodes.items()})

    def database(self, name):
        (path,) = (self.root / name / "database").glob("*.sqlite")
        return path

    def edit(self, name, sql):
        with closing(sqlite3.connect(self.database(name))) as connection:
            connection.executescript(sql)


@asynccontextmanager
async def open_shop(root, names="ABC", machine=Orders, joining="", broker=None, **settings):
    runs.clear()
    with log_loopback(root, names, joining) as loopback:
        shop = Shop(loopback.with_cluster(**{"timing": Timing()} | settings), broker)
        try:
            await shop.start(names, machine)
            yield shop
        finally:
            await shop.stop(shop.nodes)
