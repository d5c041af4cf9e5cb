# ruff: noqa: T201 - a script prints its report
"""Kills real processes with SQLite under load, also during transfers and migrations.

    cd tests && ../.venv/bin/python -m sqlite.kills SEED NUMBER_OF_KILLS

At the end, every acknowledged row must exist exactly once on every node.
"""

import asyncio
import logging
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from inspect import unwrap
from itertools import count, cycle
from pathlib import Path

from paxos import PaxosError, Quorums
from paxos.objects import join
from paxos.runtime import Cluster, LogClient, write_cluster_file
from paxos.runtime._recovery import recover
from paxos.runtime._sockets.listen import free_addresses
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query
from paxos.store import create_log_store

PATIENCE = 120.0

SLOW_MIGRATION = """
    insert into migrated values (1);
    with recursive n(i) as (select 1 union all select i + 1 from n where i < 1000000)
    select max(i) from n;
"""


class Rows(SQLiteStateMachine):
    migrations = ("create table rows(number, padding); create table migrated(x)",)
    query_seconds = PATIENCE

    @command
    def add(self, number: int) -> int:
        return self.db.execute("insert into rows values (?, zeroblob(2000))", [number]).lastrowid

    @query
    def contents(self) -> tuple[list[tuple[int, int]], int]:
        rows = self.db.execute("select number, rowid from rows").fetchall()
        return rows, self.db.execute("select count(*) from migrated").fetchone()[0]


async def serve(name, version):
    """Run a node whose log is short, so that a brief absence needs a transfer."""
    logging.basicConfig(level=logging.INFO)
    recover.KEPT_BESIDE_STORAGE = 10
    unwrap(create_log_store).__kwdefaults__["segment_bytes"] = 1 << 15
    migrations = (*Rows.migrations, *[SLOW_MIGRATION] * (int(version) - 1))
    machine = type("Rows", (Rows,), {"migrations": migrations})
    async with join("cluster.toml", name, machine=machine, data_dir=name):
        await asyncio.Future()


class Run:
    def __init__(self, directory, seed):
        self.directory = directory
        self.rng = random.Random(seed)
        self.processes = {}
        self.version = 1
        self.acknowledged = {}
        self.seen = Counter()
        self._numbers = count()
        self.cluster = Cluster(
            "kills",
            dict(zip("ABC", free_addresses(3), strict=True)),
            Quorums.majority("ABC"),
            value_bytes=4096,
            snapshot_entries=50,
            is_log=True,
        )
        write_cluster_file(directory / "cluster.toml", self.cluster)

    def start(self, names):
        for name in names:
            with (self.directory / f"{name}.log").open("ab") as log:
                words = [sys.executable, __file__, "serve", name, str(self.version)]
                self.processes[name] = subprocess.Popen(words, cwd=self.directory, stderr=log)

    def kill(self, names):
        self.check_alive()
        for name in list(names):
            process = self.processes.pop(name)
            process.kill()
            process.wait()
            self.seen["kills"] += 1

    def log_of(self, name):
        return (self.directory / f"{name}.log").read_text()

    def check_alive(self):
        for name, process in self.processes.items():
            assert process.poll() is None, self.log_of(name)[-3000:]

    async def until(self, is_done):
        deadline = time.monotonic() + PATIENCE
        while not is_done():
            self.check_alive()
            assert time.monotonic() < deadline, "timed out"
            await asyncio.sleep(0.01)

    async def writes(self, number):
        target = len(self.acknowledged) + number
        await self.until(lambda: len(self.acknowledged) >= target)

    async def write(self, client):
        for number in self._numbers:
            with suppress(PaxosError):
                self.acknowledged[number] = await client.call(Rows.add.call(number))
            await asyncio.sleep(0.01)

    async def kill_some(self, _client):
        victims = self.rng.sample("ABC", self.rng.choice([1, 2, 3]))
        self.kill(victims)
        self.start(victims)

    async def kill_in_transfer(self, _client):
        victim = self.rng.choice("ABC")
        await self.contents_of("ABC".replace(victim, ""))
        self.kill(victim)
        await self.writes(600)
        before = self.log_of(victim)
        self.start(victim)
        await self.until(lambda: "is fetching" in self.log_of(victim).removeprefix(before))
        await asyncio.sleep(self.rng.random() ** 3 / 4)
        victims = self.rng.choice([victim, victim, "ABC"])
        self.kill(victims)
        is_installed = "has installed" in self.log_of(victim).removeprefix(before)
        self.seen["right after a transfer" if is_installed else "during a transfer"] += 1
        self.start(victims)

    async def kill_in_migration(self, client):
        self.version += 1
        self.kill("ABC")
        self.start("ABC")
        await self.contents_of("ABC")
        activation = asyncio.create_task(self.activate(client))
        await asyncio.sleep(0.05 + self.rng.random() / 4)
        self.seen["right after a migration" if activation.done() else "during a migration"] += 1
        self.kill("ABC")
        self.start("ABC")
        await activation

    async def activate(self, client):
        async with asyncio.timeout(PATIENCE):
            while True:
                with suppress(PaxosError):
                    return await client.activate_version(self.version)
                await asyncio.sleep(0.1)

    async def contents_of(self, names):
        contents = []
        for name in names:
            async with LogClient(self.cluster, node_id=name, pinned=True) as client:
                contents.append(await client.ask(Rows.contents.call(), timeout=PATIENCE))
        return contents

    async def run(self, kills):
        self.start("ABC")
        steps = cycle([self.kill_in_transfer, self.kill_in_migration, *[self.kill_some] * 4])
        async with LogClient(self.cluster) as client:
            writers = [asyncio.create_task(self.write(client)) for _ in range(4)]
            try:
                while self.seen["kills"] < kills:
                    await self.writes(self.rng.randrange(20, 200))
                    await next(steps)(client)
                await self.writes(20)
            finally:
                for writer in writers:
                    writer.cancel()
            for rows, migrated in await self.contents_of("ABC"):
                assert len(dict(rows)) == len(rows), "a row exists twice"
                assert self.acknowledged.items() <= dict(rows).items(), "a row is missing"
                assert migrated == self.version - 1
        assert not [name for name in "ABC" if "diverged" in self.log_of(name)]
        return {**self.seen, "acknowledged rows": len(self.acknowledged)}


def run_kills(directory, seed, kills):
    run = Run(directory, seed)
    try:
        return asyncio.run(run.run(kills))
    finally:
        for process in run.processes.values():
            process.kill()
            process.wait()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        asyncio.run(serve(*sys.argv[2:]))
    else:
        with tempfile.TemporaryDirectory() as name:
            print(run_kills(Path(name), *map(int, sys.argv[1:])))
