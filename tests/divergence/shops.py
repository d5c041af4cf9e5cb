"""A shop, in memory or in SQLite, and edits of its source."""

import asyncio
from contextlib import suppress

from paxos.runtime import (
    LogClient,
)
from paxos.state_machine import CommandError

COMMON = """
from uuid import uuid4
from sqlite.earlier import ClassicSQLite
from paxos.state_machine import CommandError, Outbox, Timers, TypedStateMachine, command, query

PRICES = {"basic": 900, "free": 0}
PADDING = 0

class InMemory(TypedStateMachine):
    runs_on_every_node = True
    padding: bytes = bytes(PADDING)
    rows: list[str]

    def store(self, row):
        self.rows.append(row)

    @query
    def stored(self) -> list[str]:
        return self.rows

class InSQLite(ClassicSQLite):
    migrations = [f"create table rows(row); create table padding as select zeroblob({PADDING})"]
    query_seconds = 60

    def store(self, row):
        self.db.execute("insert into rows values (?)", [row])

    @query
    def stored(self) -> list[str]:
        return [row for (row,) in self.db.execute("select row from rows order by rowid")]

class Shop(InMemory):
    charges: Outbox[str]
    timers: Timers

    @command
    def renew(self, plan: str) -> str:
        self.store(str(PRICES[plan]))
        self.charges.put(plan)
        self.timers.set(plan, 3600, Shop.expire.call())
        return "done"

    @command
    def expire(self) -> None:
        pass
"""

SQLITE = ("Shop(InMemory)", "Shop(InSQLite)")
LARGE = ("PADDING = 0", "PADDING = 3 << 20")
RANDOM = ("str(PRICES[plan])", "str((PRICES[plan], uuid4()))")
REWORDED = ('"done"', '"renewed"')
REJECTS_EARLY = ("self.charges.put(plan)", "raise CommandError")
COMMENT = ("        return", "        # a comment\n        return")

REWRITES = {
    "now succeeds": ('"free"', '"pro"'),
    "now crashes": ('"basic"', '"other"'),
    "now rejects": ('return "done"', "raise CommandError"),
    "job": ("put(plan)", "put(plan * 2)"),
    "no job": ("self.charges.put(plan)", ""),
    "timer": ("3600", "7200"),
    "state": ("900", "1200"),
}


async def renew(nodes, machine):
    async with nodes.log.client() as client:
        with suppress(CommandError):
            await client.call(machine.make.renew.call("pro"))
        with suppress(CommandError):
            await client.call(machine.make.renew.call("basic"))
    await asyncio.sleep(0.3)  # of virtual time, in which the results are recorded


async def stored(nodes, machine, node_id="A"):
    async with LogClient(nodes.log.cluster, node_id=node_id, pinned=True) as client:
        return await client.ask(machine.make.stored.call())


async def take_snapshots(nodes, node_ids=None):
    for node_id in node_ids or nodes.servers:
        server = nodes.servers[node_id]
        async with LogClient(nodes.log.cluster, node_id=node_id, pinned=True) as client:
            await client.snapshot_part(0, server.replica.applied_below, 0)
